//! Coordinates log purging with replication.
//!
//! openraft defers a purge for as long as it is sending the affected entries to a follower, with no time limit. A
//! forced purge makes the replication stream give up and send a snapshot instead.

use super::state_machine::{ApplyHooks, StateMachine};
use super::types::{RaftLogId, Types};
use openraft::Raft;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use quorate_sabotage::rarely;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Raft ignores a request for a snapshot while it builds an earlier one. The purge then gets only as far as that.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);

/// Purges up to `upto` once a snapshot covers it, which Raft requires. The caller must have requested the snapshot.
pub(super) async fn purge_after_snapshot<H: ApplyHooks>(
    raft: Raft<Types, StateMachine<H>>,
    target: Arc<PurgeTarget>,
    upto: u64,
    force: bool,
) {
    if rarely!(SnapshotBeforePurge) {
        sleep(Duration::from_millis(5)).await;
    }
    let index = |log_id: &Option<RaftLogId>| log_id.as_ref().map_or(0, RaftLogId::index);
    let mut metrics = raft.metrics();
    let covered =
        async { while index(&metrics.borrow_watched().snapshot) < upto && metrics.changed().await.is_ok() {} };
    let _ = timeout(SNAPSHOT_TIMEOUT, covered).await;
    let upto = {
        let metrics = metrics.borrow_watched();
        target.next(upto.min(index(&metrics.snapshot)), index(&metrics.purged))
    };
    // An error means that Raft has stopped, so there is nothing to purge.
    let _ = raft.trigger().purge_log(upto).await;
    if force {
        target.force();
    }
}

/// Shared by a Raft group and its replication streams.
#[derive(Debug, Default)]
pub(super) struct PurgeTarget {
    /// The index to purge up to.
    target: AtomicU64,
    /// A follower that still needs an entry at or below this index gets a snapshot.
    overdue: AtomicU64,
}

impl PurgeTarget {
    /// Returns the index to purge up to, given that the log is purged up to `purged` and may be purged up to `upto`.
    ///
    /// A target stays fixed until it is reached. If it advanced with every flush, it would stay ahead of a lagging
    /// follower and nothing would ever be purged.
    pub(super) fn next(&self, upto: u64, purged: u64) -> u64 {
        let target = self.target.load(Relaxed);
        let next = if purged < target { target } else { upto };
        self.target.store(next, Relaxed);
        next
    }

    /// Stops waiting for followers that are behind the current target.
    pub(super) fn force(&self) {
        self.overdue.fetch_max(self.target.load(Relaxed), Relaxed);
    }

    /// Whether a follower whose next entry follows `index` must get a snapshot instead.
    pub(super) fn is_overdue(&self, index: u64) -> bool {
        index < self.overdue.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_fixed_until_reached() {
        let target = PurgeTarget::default();
        assert_eq!(target.next(100, 0), 100);
        assert_eq!(target.next(200, 60), 100);
        assert!(!target.is_overdue(60), "the purge is not forced yet");
        target.force();
        assert!(target.is_overdue(99) && !target.is_overdue(100));
        assert_eq!(target.next(300, 100), 300);
    }
}
