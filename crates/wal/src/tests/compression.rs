//! Compressed entries. The model tests cover them under crashes.

use super::{DIR, all, append, entry, open, options, run, segment_path};
use crate::fault::FaultDisk;
use crate::{BodyCipher, CheckVisitor, Disk, GroupLog, LogEntry, StagedLog, WalFault, check_encrypted};
use std::path::Path;
use std::sync::Arc;

const SEGMENT_BYTES: u64 = 4 << 10;

fn entries() -> Vec<LogEntry> {
    (0..20).map(|index| entry(1, index, [index as u8; 3000])).collect()
}

struct Reversing;

impl BodyCipher for Reversing {
    fn overhead_bytes(&self) -> usize {
        1
    }

    fn seal(&self, _: &[u8], body: &[u8], out: &mut Vec<u8>) {
        out.extend(body.iter().rev().chain(b"!"));
    }

    fn open(&self, _: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        Some(sealed.strip_suffix(b"!")?.iter().rev().copied().collect())
    }
}

struct Collector(Vec<LogEntry>);

impl CheckVisitor for Collector {
    fn entry(&mut self, _: u32, entry: LogEntry) -> Result<(), Box<dyn std::error::Error>> {
        self.0.push(entry);
        Ok(())
    }

    fn fault(&mut self, fault: WalFault) {
        panic!("{fault:?}");
    }
}

#[test]
fn compression_starts_with_the_next_segment_and_survives_encryption() {
    run(async {
        let disk = FaultDisk::new();
        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        log.wal.set_compression(true);
        let wal = log.wal.clone();
        append(&wal.group(1), entries()).await.unwrap();
        log.close().await;
        assert_eq!([1, 2].map(|sequence| disk.content(&segment_path(sequence))[8]), [1, 2]);
        assert_eq!(wal.metrics().segments, 3);
        assert_eq!(all(&wal.group(1)), entries());

        let staged = StagedLog::new(&disk, Path::new(DIR));
        staged.write(&wal, &Reversing).unwrap();
        staged.install().unwrap();
        let mut checked = Collector(Vec::new());
        assert_eq!(check_encrypted(&disk, Path::new(DIR), &Reversing, &mut checked).unwrap().segments, 1);
        assert_eq!(checked.0, entries());
        let reopened = GroupLog::open_read_only(Arc::new(disk), options(SEGMENT_BYTES), Some(Arc::new(Reversing)), 1);
        // A reader's limit counts what it will hold in memory.
        assert_eq!(reopened.unwrap().unwrap().read(5..20, 7000).unwrap(), entries()[5..7]);
    });
}

/// The fixture has [`entries`] in group 1, in three segments of which the last two have version 2.
#[test]
fn a_stored_compressed_log_keeps_opening() {
    run(async {
        let disk = FaultDisk::new();
        for (sequence, segment) in (1..).zip(include_bytes!("compressed.wal").chunks(SEGMENT_BYTES as usize)) {
            disk.create(&segment_path(sequence)).unwrap().write_at(0, segment).unwrap();
        }
        let log = open(&disk, &options(SEGMENT_BYTES)).unwrap();
        assert_eq!(all(&log.wal.group(1)), entries());
        log.close().await;
    });
}
