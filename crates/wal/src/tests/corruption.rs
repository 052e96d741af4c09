//! Tests that on-disk corruption is reported with its file and offset, and is never returned as data.

use super::{DIR, all, append, entry, open, options, run, segment_path, settle, vote};
use crate::fault::FaultDisk;
use crate::format::{Kind, Record, SEGMENT_HEADER_BYTES, SegmentHeader, encode_record};
use crate::{Disk, FORMAT_VERSION, GroupLog, LogEntry, LogState, WalError, WalOptions};
use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

const SEGMENT_BYTES: u64 = 2 << 10;

/// Returns a cleanly closed log with two groups and several segments, and its contents.
async fn closed_log() -> (FaultDisk, Contents) {
    let disk = FaultDisk::new();
    let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
    for index in 0..20 {
        append(&log.wal.group(1), vec![entry(1, index, [b'a'; 130])]).await.unwrap();
        append(&log.wal.group(2), vec![entry(1, index, [b'b'; 61])]).await.unwrap();
    }
    vote(&log.wal.group(1), "for me").await.unwrap();
    let contents = contents(&log.wal);
    log.close().await;
    (disk, contents)
}

type Contents = Vec<(LogState, Vec<LogEntry>)>;

fn contents(wal: &crate::Wal) -> Contents {
    [1, 2].map(|group| (wal.group(group).state(), all(&wal.group(group)))).to_vec()
}

/// The error from opening the log.
async fn open_error(disk: &FaultDisk) -> WalError {
    match open(disk, &options(SEGMENT_BYTES)) {
        Ok(_) => panic!("expected the open to fail"),
        Err(error) => error,
    }
}

#[test]
fn any_flipped_bit_in_a_closed_log_is_found_or_harmless() {
    run(async {
        let (disk, expected) = closed_log().await;
        let mut found = 0;
        let mut harmless = 0;
        for name in disk.list(Path::new(DIR)).unwrap() {
            let path = Path::new(DIR).join(name);
            // Flip one bit in every byte, varying which bit.
            for byte in 0..disk.content(&path).len() as u64 {
                let copy = disk.copy();
                copy.flip_bit(&path, byte * 8 + byte % 8);
                match open(&copy, &options(SEGMENT_BYTES)) {
                    Ok(log) => {
                        assert_eq!(contents(&log.wal), expected, "byte {byte} of {}", path.display());
                        log.abandon().await;
                        harmless += 1;
                    }
                    Err(WalError::Corrupt { path: named, offset, .. }) => {
                        assert_eq!(named, path);
                        assert!(offset <= byte, "the first bad record begins at or before the flip");
                        found += 1;
                    }
                    Err(error) => panic!("byte {byte} of {}: {error}", path.display()),
                }
            }
        }
        assert!(found > 3000 && harmless > 100, "found {found}, harmless {harmless}");
    });
}

#[test]
fn a_floor_above_a_live_entry_is_corruption_and_frees_nothing() {
    run(async {
        let (disk, _) = closed_log().await;
        let files = disk.files();
        let last = (1..).take_while(|sequence| files.contains(&segment_path(*sequence))).last().unwrap();
        let path = segment_path(last);
        let nonce = SegmentHeader::decode(&path, &disk.content(&path)[..SEGMENT_HEADER_BYTES as usize]).unwrap().nonce;
        // The preamble begins with the floor.
        let floor = Record { group: 0, kind: Kind::Floor, term: 0, index: last, body: &[] };
        let mut bytes = Vec::new();
        encode_record(&mut bytes, nonce, SEGMENT_HEADER_BYTES as u32, &floor);
        disk.overwrite(&path, SEGMENT_HEADER_BYTES as usize, &bytes);

        let error = open_error(&disk).await.to_string();
        assert!(error.contains("segment 0000000000000001 is in use"), "{error}");
        assert_eq!(disk.files(), files);
    });
}

#[test]
fn bit_flip_in_an_open_log_is_detected_on_read() {
    run(async {
        let (disk, _) = closed_log().await;
        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        disk.flip_bit(&segment_path(1), 8 * 200);
        let error = log.wal.group(1).read(0..2, u64::MAX).unwrap_err();
        assert_matches!(error, WalError::Corrupt { path, .. } if path == segment_path(1));
        log.abandon().await;
    });
}

#[test]
fn invalid_record_is_a_torn_tail_only_in_the_last_batch() {
    run(async {
        let disk = FaultDisk::new();
        let log = open(&disk, &options(64 << 10)).unwrap();
        let group = log.wal.group(1);
        append(&group, vec![entry(1, 0, "first")]).await.unwrap();
        append(&group, vec![entry(1, 1, "second"), entry(1, 2, "third")]).await.unwrap();
        log.abandon().await;
        let path = segment_path(1);
        let find =
            |needle: &[u8]| disk.content(&path).windows(needle.len()).position(|at| at == needle).unwrap() as u64;

        // The last batch may be torn. Its records before the invalid one survive.
        let torn = disk.copy();
        torn.flip_bit(&path, find(b"third") * 8);
        let log = open(&torn, &options(64 << 10)).unwrap();
        assert_eq!(all(&log.wal.group(1)), [entry(1, 0, "first"), entry(1, 1, "second")]);
        log.abandon().await;
        // A valid record after the invalid one in the same batch is part of the torn tail and is discarded too.
        let torn = disk.copy();
        torn.flip_bit(&path, find(b"second") * 8);
        let log = open(&torn, &options(64 << 10)).unwrap();
        assert_eq!(all(&log.wal.group(1)), [entry(1, 0, "first")]);
        // The new record ends where "third" began. Crash instead of closing, as the mark would overwrite "third".
        append(&log.wal.group(1), vec![entry(2, 1, "SECOND")]).await.unwrap();
        log.abandon().await;
        let log = open(&torn, &options(64 << 10)).unwrap();
        assert_eq!(all(&log.wal.group(1)), [entry(1, 0, "first"), entry(2, 1, "SECOND")]);
        log.abandon().await;
        // The first batch was durable when the second was written, so this is corruption.
        let corrupt = disk.copy();
        corrupt.flip_bit(&path, find(b"first") * 8);
        let error = open(&corrupt, &options(64 << 10)).err().unwrap();
        let WalError::Corrupt { path: named, offset, problem } = error else { panic!("{error}") };
        assert_eq!((named, offset), (path.clone(), find(b"first") - 48));
        assert!(problem.contains("a record of a later batch follows"), "{problem}");
    });
}

#[test]
fn corrupt_preamble_is_never_a_torn_tail() {
    run(async {
        let disk = FaultDisk::new();
        let log = open(&disk, &options(1 << 10)).unwrap();
        vote(&log.wal.group(1), "for me").await.unwrap();
        append(&log.wal.group(1), vec![entry(1, 0, [0; 700]), entry(1, 1, [1; 700])]).await.unwrap();
        log.abandon().await;
        // Simulate a power loss right after the second segment was created.
        let path = segment_path(2);
        let preamble_end = crate::format::u64_at(&disk.content(&path), 40);
        disk.open(&path).unwrap().set_len(preamble_end).unwrap();
        let log = open(&disk.copy(), &options(1 << 10)).unwrap();
        assert_eq!(log.wal.group(1).state().vote, Some("for me".into()));
        log.abandon().await;
        // The last two bytes are the vote's padding, which the checksum does not cover.
        for byte in 64..preamble_end - 2 {
            let copy = disk.copy();
            copy.flip_bit(&path, byte * 8);
            let error = open(&copy, &options(1 << 10)).err().expect("expected the open to fail");
            let WalError::Corrupt { path: named, offset, .. } = error else { panic!("{error}") };
            assert!(named == path && offset <= byte && offset >= 64, "offset {offset} for byte {byte}");
        }
    });
}

#[test]
fn missing_segment_is_detected() {
    run(async {
        let (disk, _) = closed_log().await;
        let dir = Path::new(DIR);
        let segments = disk.list(dir).unwrap().iter().filter(|name| !name.starts_with("spare")).count() as u64;
        assert!(segments >= 3);
        for sequence in 1..segments {
            let copy = disk.copy();
            copy.remove(&segment_path(sequence)).unwrap();
            let error = open_error(&copy).await;
            assert_matches!(&error, WalError::Missing { path } if *path == segment_path(sequence), "{error}");
        }
    });
}

#[test]
fn foreign_wal_files_are_rejected_and_other_files_ignored() {
    run(async {
        let (disk, expected) = closed_log().await;
        let dir = Path::new(DIR);
        let with = |name: &str, content: &[u8]| {
            let copy = disk.copy();
            copy.create(&dir.join(name)).unwrap().write_at(0, content).unwrap();
            copy
        };
        let log = open(&with("notes.txt", b"hello"), &options(SEGMENT_BYTES)).unwrap();
        assert_eq!(contents(&log.wal), expected);
        log.abandon().await;
        let error = open_error(&with("backup.wal", b"hello")).await;
        assert_matches!(&error, WalError::Foreign { path } if path.ends_with("backup.wal"), "{error}");
        let next = next_segment_name(&disk);
        let error = open_error(&with(&next, &[0; 4096])).await;
        assert_matches!(&error, WalError::Foreign { path } if path.ends_with(&next), "{error}");
        assert!(error.to_string().contains("move it out"), "{error}");
    });
}

/// The name that the next segment would have.
fn next_segment_name(disk: &FaultDisk) -> String {
    let names = disk.list(Path::new(DIR)).unwrap();
    let segments = names.iter().filter(|name| !name.starts_with("spare")).count();
    format!("{:016x}.wal", segments + 1)
}

#[test]
fn newer_format_version_is_rejected() {
    run(async {
        let (disk, _) = closed_log().await;
        let name = next_segment_name(&disk);
        let mut header = *b"QRTEWAL\n\x02\0\0\0........followed by a header layout unknown to this build";
        header[8..12].copy_from_slice(&(FORMAT_VERSION + 1).to_le_bytes());
        disk.create(&Path::new(DIR).join(name)).unwrap().write_at(0, &header).unwrap();
        let error = open_error(&disk).await;
        assert_matches!(error, WalError::NewerFormat { version: 3, supported: 2, .. }, "{error}");
        assert!(error.to_string().contains("format version 3"), "{error}");
    });
}

#[test]
fn renamed_segment_is_rejected() {
    run(async {
        let (disk, _) = closed_log().await;
        disk.remove(&segment_path(1)).unwrap();
        disk.rename(&segment_path(2), &segment_path(1)).unwrap();
        disk.rename(&segment_path(3), &segment_path(2)).unwrap();
        let error = open_error(&disk).await;
        assert_matches!(error, WalError::Missing { .. } | WalError::Corrupt { .. }, "{error}");
    });
}

/// Extends [`closed_log`] with a purge in group 1 and more entries in group 2.
async fn purged_log() -> FaultDisk {
    let (disk, _) = closed_log().await;
    let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
    log.wal.group(1).purge(1, 1).unwrap();
    for index in 20..26 {
        append(&log.wal.group(2), vec![entry(2, index, [b'b'; 61])]).await.unwrap();
    }
    vote(&log.wal.group(2), "for her").await.unwrap();
    log.close().await;
    disk
}

#[test]
fn corrupt_sealed_segment_is_skipped_if_its_entries_are_applied() {
    run(async {
        let disk = purged_log().await;
        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        let expected = contents(&log.wal);
        let segments = log.wal.metrics().segments;
        assert!(segments >= 3, "{segments}");
        log.abandon().await;
        let with_applied = |applied: [u64; 2]| WalOptions {
            state_has: [(1, (1, applied[0])), (2, (1, applied[1]))].into(),
            ..options(SEGMENT_BYTES)
        };
        let mut recovered = 0;
        let mut rejected = 0;
        for sequence in 1..segments {
            for byte in (0..disk.content(&segment_path(sequence)).len() as u64).step_by(7) {
                for applied in [0, 5, 12, 18] {
                    let copy = disk.copy();
                    copy.flip_bit(&segment_path(sequence), byte * 8 + byte % 8);
                    if open(&copy, &options(SEGMENT_BYTES)).is_ok() {
                        continue;
                    }
                    let Ok(log) = open(&copy, &with_applied([applied, applied])) else {
                        rejected += 1;
                        continue;
                    };
                    // The vote and all unapplied entries survive.
                    for (now, before) in contents(&log.wal).iter().zip(&expected) {
                        assert_eq!((&now.0.vote, now.0.last), (&before.0.vote, before.0.last));
                        assert_eq!(now.0.purged, Some((1, applied)));
                        let kept: Vec<_> = before.1.iter().filter(|entry| entry.index > applied).cloned().collect();
                        assert_eq!(now.1, kept);
                    }
                    settle().await;
                    log.close().await;
                    // The log now opens without `state_has`.
                    let log = open(&copy, &options(SEGMENT_BYTES)).unwrap();
                    assert_eq!(contents(&log.wal)[0].0.purged, Some((1, applied)));
                    log.abandon().await;
                    recovered += 1;
                }
            }
        }
        assert!(recovered > 100 && rejected > 100, "recovered {recovered}, rejected {rejected}");
    });
}

/// A log with a corrupt first segment, which holds all entries of the idle group 2 and of the removed group 3.
async fn corrupt_log_with_idle_groups() -> FaultDisk {
    let disk = FaultDisk::new();
    let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
    for group in [1, 2, 3] {
        vote(&log.wal.group(group), "for her").await.unwrap();
        append(&log.wal.group(group), vec![entry(1, 0, "only"), entry(1, 1, "here")]).await.unwrap();
    }
    for index in 2..20 {
        append(&log.wal.group(1), vec![entry(1, index, [b'a'; 130])]).await.unwrap();
    }
    log.wal.remove_group(3).unwrap();
    log.close().await;
    disk.flip_bit(&segment_path(1), 8 * 400);
    disk
}

fn with_state(state_has: &[(u32, (u64, u64))]) -> WalOptions {
    WalOptions { state_has: state_has.iter().copied().collect(), ..options(SEGMENT_BYTES) }
}

#[test]
fn segment_is_skipped_only_if_idle_groups_have_applied_its_entries() {
    run(async {
        let disk = corrupt_log_with_idle_groups().await;
        let busy = (1, (1, 19));
        // Group 2 has no state, or lacks its last entry. Group 4 is not in the log at all.
        for states in [&[busy][..], &[busy, (2, (1, 0))], &[busy, (2, (1, 1)), (4, (1, 5))]] {
            let error = open(&disk.copy(), &with_state(states)).err();
            assert_matches!(error, Some(WalError::Corrupt { path, .. }) if path == segment_path(1), "{states:?}");
        }
        let log = open(&disk, &with_state(&[busy, (2, (1, 1))])).unwrap();
        // Lets the preparer free the skipped segment.
        settle().await;
        log.close().await;
        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        let idle = log.wal.group(2).state();
        assert_eq!((idle.vote.as_deref(), idle.last), (Some(&b"for her"[..]), Some((1, 1))));
        log.abandon().await;
    });
}

#[test]
fn one_group_is_read_without_the_others_and_without_a_write() {
    run(async {
        let disk = corrupt_log_with_idle_groups().await;
        let files = || -> Vec<_> {
            let names = disk.list(Path::new(DIR)).unwrap().into_iter();
            names.map(|name| (disk.content(&Path::new(DIR).join(&name)), name)).collect()
        };
        let before = files();
        let read = |options| GroupLog::open_read_only(Arc::new(disk.clone()), options, None, 1);
        let log = read(with_state(&[(1, (1, 17))])).unwrap().unwrap();
        assert_eq!(all(&log), [18, 19].map(|index| entry(1, index, [b'a'; 130])));
        assert_matches!(log.purge(1, 19), Err(WalError::Closed));
        assert!(matches!(read(with_state(&[(1, (1, 0))])), Err(WalError::Corrupt { .. })));
        assert!(read(WalOptions { node_nonce: 7, ..with_state(&[]) }).unwrap().is_none());
        assert!(files() == before);
    });
}

#[test]
fn segment_is_not_skipped_if_the_applied_term_differs() {
    run(async {
        let disk = purged_log().await;
        disk.flip_bit(&segment_path(1), 8 * 400);
        let open = |term| {
            let state_has = [(1, (term, 18)), (2, (1, 18))].into();
            open(&disk.copy(), &WalOptions { state_has, ..options(SEGMENT_BYTES) })
        };
        assert!(open(2).is_err());
        open(1).unwrap().abandon().await;
    });
}
