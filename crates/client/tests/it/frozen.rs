//! A member that stops responding while its connections stay open.

use std::time::{Duration, Instant};

use quorate_testkit::wait::WAIT_TIMEOUT;

use crate::common::{Cluster, LONG_TTL_SECONDS, NEVER};

mod slow {
    use super::*;

    /// Pings and timeouts are off, so only the health checks can notice the member.
    #[tokio::test]
    async fn mirrors_and_locks_leave_a_frozen_member() {
        let Some(cluster) = Cluster::start(3).await else { return };
        let db =
            cluster.client_with(crate::common::options().timeout(NEVER).ping(NEVER, Duration::from_secs(3))).await.db();
        let session = db.session(LONG_TTL_SECONDS).await.unwrap();
        let mirror = db.mirror("lock/").await.unwrap();
        let mut lock = session.lock("lock").await.unwrap();
        for member in 0..3 {
            cluster.leader().await;
            cluster.freeze(member, true);
            let frozen = Instant::now();
            let hand_over = async {
                let (next, ()) = tokio::try_join!(session.lock("lock"), lock.unlock()).unwrap();
                mirror.sync().await.unwrap();
                next
            };
            lock = tokio::time::timeout(WAIT_TIMEOUT, hand_over).await.unwrap();
            println!("member {member} held things up for {:?}", frozen.elapsed());
            assert!(mirror.get(lock.key()).is_some());
            cluster.freeze(member, false);
        }
    }
}
