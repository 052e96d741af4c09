//! Groups that are idle or removed must not keep the shared segments.

use super::{all, append, entry, open, options, run, settle, vote};
use crate::GroupLog;
use crate::fault::FaultDisk;

const SEGMENT_BYTES: u64 = 4 << 10;

/// Writes about one segment per index, and keeps only the last entry.
async fn churn(group: &GroupLog, indexes: std::ops::Range<u64>) {
    for index in indexes {
        append(group, vec![entry(1, index, [7; 3 << 10])]).await.unwrap();
        group.purge(1, index - 1).unwrap();
    }
    settle().await;
}

#[test]
fn an_idle_group_learns_which_entries_keep_old_segments() {
    run(async {
        let log = open(&FaultDisk::new(), &options(SEGMENT_BYTES)).unwrap();
        let idle = log.wal.group(1);
        append(&idle, vec![entry(1, 0, "a"), entry(1, 1, "b")]).await.unwrap();
        let busy = log.wal.group(2);
        churn(&busy, 1..9).await;
        append(&idle, vec![entry(1, 2, "c")]).await.unwrap();
        assert_eq!((log.wal.metrics().segments, idle.pinned_bytes()), (8, 7 * SEGMENT_BYTES));
        assert_eq!([0, 6, 7].map(|kept| idle.last_pinning(kept * SEGMENT_BYTES)), [Some(1), Some(1), None]);
        idle.purge(1, 1).unwrap();
        settle().await;
        assert_eq!((log.wal.metrics().segments, all(&idle).len()), (1, 1));
        log.close().await;
    });
}

#[test]
fn a_removed_group_has_no_entries_and_eventually_disappears() {
    run(async {
        let disk = FaultDisk::new();
        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        let removed = log.wal.group(1);
        vote(&removed, "term 1").await.unwrap();
        append(&removed, vec![entry(1, 0, "a")]).await.unwrap();
        removed.save_committed("0".into()).unwrap();
        log.wal.remove_group(1).unwrap();
        log.close().await;

        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        assert_eq!((log.wal.groups(), all(&log.wal.group(1))), (vec![1], vec![]));
        log.wal.group(1).save_committed("0".into()).unwrap();
        log.wal.remove_group(1).unwrap();
        churn(&log.wal.group(2), 1..4).await;
        log.close().await;

        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        assert_eq!(log.wal.groups(), [2]);
        log.close().await;
    });
}
