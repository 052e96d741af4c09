//! Gets a keyspace's last writes into its continuous backups before it is deleted.
//!
//! Its leader pauses writes first, or there would always be newer ones. The pause ends by itself, so a deletion that
//! fails leaves nothing to clean up.

use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::options::NodeOptions;
use crate::fleet::listed::active_replicas;
use crate::fleet::replicas::Replicas;
use crate::fleet::settings::is_in_cluster_backup;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{KeyspaceRecord, Response};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A failing backup must not prevent a deletion. This is below the clients' usual timeout of 5 s.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Covers the wait and the deletion.
const PAUSE: Duration = Duration::from_secs(8);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn has_backup(record: &KeyspaceRecord, options: &NodeOptions) -> bool {
    let has_own = record.settings.as_ref().is_some_and(|settings| settings.backup_url.is_some());
    has_own || options.archive_log_bytes > 0 && is_in_cluster_backup(record)
}

/// Returns until when the backups have every acknowledged write, or `None` if they did not catch up in time.
///
/// `call` sends a request to the member with that ID.
pub(crate) async fn complete_backups<F>(record: &KeyspaceRecord, call: impl Fn(u64, Kind) -> F) -> Option<Instant>
where
    F: Future<Output = Result<Response, Error>>,
{
    let call = &call;
    let pause_end = Instant::now() + PAUSE;
    let ask = |member| async move {
        // Only the leader succeeds, and there may be an election.
        while call(member, Kind::CompleteBackups(record.id)).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let mut calls: FuturesUnordered<_> = active_replicas(record).map(|replica| ask(replica.member_id)).collect();
    timeout(WAIT_MAX, calls.next()).await.ok().flatten().map(|()| pause_end)
}

pub(crate) async fn pause_for_backups(replicas: &Replicas, keyspace: KeyspaceId) -> Result<(), Error> {
    let replica = replicas.of_keyspace(keyspace).filter(|replica| replica.kind().is_in_catalog());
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
