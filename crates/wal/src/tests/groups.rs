//! Groups that are idle or removed must not keep the shared segments.

use super::{all, append, entry, open, options, run, segment_path, settle, vote};
use crate::fault::FaultDisk;
use crate::{Disk, GroupLog, LogEntry};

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

/// Several sectors, so that a power cut can tear their copy.
fn stuck_entries() -> Vec<LogEntry> {
    (5..9).map(|index| entry(2, index, [index as u8; 400])).collect()
}

#[test]
fn a_rewrite_frees_old_segments_and_survives_a_power_cut_at_any_step() {
    for (operations, seed) in (0..12).flat_map(|operations| (0..8).map(move |seed| (operations, seed))) {
        run(async {
            let disk = FaultDisk::new();
            let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
            let stuck = log.wal.group(1);
            append(&stuck, stuck_entries()).await.unwrap();
            churn(&log.wal.group(2), 1..6).await;
            disk.cut_power_at(disk.operations() + operations);
            assert!(stuck.rewrite(all(&stuck)).await.unwrap());
            settle().await;
            log.abandon().await;
            disk.power_cut(seed);

            let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
            let stuck = log.wal.group(1);
            assert_eq!(all(&stuck), stuck_entries(), "cut after {operations} operations with seed {seed}");
            assert!(stuck.rewrite(all(&stuck)).await.unwrap());
            append(&stuck, vec![entry(2, 9, [9; 3 << 10])]).await.unwrap();
            settle().await;
            assert_eq!(all(&stuck)[..4], stuck_entries(), "the copies have left the cache");
            assert!(!disk.files().contains(&segment_path(4)));
            log.close().await;
        });
    }
}

#[test]
fn a_rewrite_of_outdated_entries_does_nothing() {
    run(async {
        let log = open(&FaultDisk::new(), &options(SEGMENT_BYTES)).unwrap();
        let group = log.wal.group(1);
        append(&group, stuck_entries()).await.unwrap();
        group.truncate_after(Some(7)).unwrap();
        append(&group, vec![entry(3, 8, "new")]).await.unwrap();
        assert!(!group.rewrite(stuck_entries()).await.unwrap());
        assert_eq!(all(&group).pop(), Some(entry(3, 8, "new")));
        log.close().await;
    });
}

/// The fixture has [`stuck_entries`] in group 1, followed by their rewrite.
#[test]
fn a_stored_rewrite_record_keeps_opening() {
    run(async {
        let disk = FaultDisk::new();
        disk.create(&segment_path(1)).unwrap().write_at(0, include_bytes!("rewrite.wal")).unwrap();
        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        assert_eq!(all(&log.wal.group(1)), stuck_entries());
        log.close().await;
    });
}

#[test]
fn segments_grow_to_the_configured_size_and_pin_only_their_own_size() {
    const MIB: u64 = 1 << 20;
    run(async {
        let disk = FaultDisk::new();
        let log = open(&disk, &options(3 * MIB)).unwrap();
        let idle = log.wal.group(1);
        append(&idle, vec![entry(1, 0, "a")]).await.unwrap();
        let busy = log.wal.group(2);
        let mut index = 0;
        while log.wal.metrics().segments < 5 {
            append(&busy, vec![entry(1, index, vec![7; 200 << 10])]).await.unwrap();
            settle().await;
            index += 1;
        }
        let lengths = [1, 2, 3, 4, 5].map(|sequence| disk.open(&segment_path(sequence)).unwrap().len().unwrap());
        // The last one has a single entry, so its length shows that it was preallocated.
        assert_eq!(lengths, [MIB, 2 * MIB, 3 * MIB, 3 * MIB, 3 * MIB]);
        assert_eq!(idle.pinned_bytes(), 9 * MIB);
        log.close().await;
    });
}
