//! Gets a keyspace's last writes into its continuous backups before it is deleted.
//!
//! Its leader pauses writes first, or there would always be newer ones. The pause ends by itself, so a deletion that
//! fails leaves nothing to clean up.

use super::{Fleet, active_replicas, is_in_cluster_backup};
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_proto::fleet_v1::KeyspaceRecord;
use quorate_proto::fleet_v1::request::Kind;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A failing backup must not prevent a deletion. This is below the clients' usual timeout of 5 s.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Covers the wait and the deletion.
const PAUSE: Duration = Duration::from_secs(8);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Fleet {
    pub(crate) fn has_backup(&self, record: &KeyspaceRecord) -> bool {
        let has_own = record.settings.as_ref().is_some_and(|settings| settings.backup_url.is_some());
        has_own || self.config.options.archive_log_bytes > 0 && is_in_cluster_backup(record)
    }

    /// Returns until when the backups have every acknowledged write, or `None` if they did not catch up in time.
    pub(crate) async fn complete_backups(&self, record: &KeyspaceRecord) -> Option<Instant> {
        let pause_end = Instant::now() + PAUSE;
        let ask = |member| async move {
            // Only the leader succeeds, and there may be an election.
            while self.call(member, Kind::CompleteBackups(record.id)).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let mut calls: FuturesUnordered<_> = active_replicas(record).map(|replica| ask(replica.member_id)).collect();
        timeout(WAIT_MAX, calls.next()).await.ok().flatten().map(|()| pause_end)
    }

    pub(super) async fn pause_for_backups(&self, keyspace: KeyspaceId) -> Result<(), Error> {
        let replica = self.replica_of(keyspace).filter(|replica| replica.kind().is_in_catalog());
        let group = &replica.ok_or(Error::NotLeader)?.group;
        let role = group.role();
        if !role.is_leader {
            return Err(Error::NotLeader);
        }
        group.archive_hold.pause_writes(Instant::now() + PAUSE);
        let archived = async {
            // Lets the writes that were already queued reach the log.
            group.write_no_op().await?;
            let last = group.log.state().last.map_or(0, |(_, index)| index);
            while !group.archive_hold.is_restorable(last) {
                sleep(POLL_INTERVAL).await;
            }
            if group.role() == role { Ok(()) } else { Err(Error::LeaderChanged) }
        };
        timeout(WAIT_MAX, archived).await.unwrap_or(Err(Error::Timeout))
    }
}
