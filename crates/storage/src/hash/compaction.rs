//! Keeps the hash at the latest compacted revision available after the compaction.
//!
//! etcd hashes the whole keyspace while it compacts, and serves that hash for the compacted revision. Our compaction
//! reads only the records since the previous one, so it checksums just those. The older records in the hash are still
//! live and are read on request; the two CRCs are then combined. As in etcd, nothing is persisted.

use super::encode;
use crate::store::Generation;
use crate::write_buffer::StoredRecord;
use crate::{Result, StorageError};
use quorate_core::{Rejection, Rev, Revision};

/// A running CRC-32C of the records in `(previous, target]`.
///
/// Compaction adds each record before it removes anything up to that record, so every record from `next` on still
/// exists.
#[derive(Clone, Copy)]
pub(crate) struct CompactionDigest {
    pub previous: Revision,
    pub target: Revision,
    next: Rev,
    crc: u32,
    bytes: usize,
}

impl CompactionDigest {
    pub fn new(previous: Revision, target: Revision) -> Self {
        Self { previous, target, next: Rev::new(previous.next(), 0), crc: 0, bytes: 0 }
    }

    fn wants(&self, rev: Rev) -> bool {
        rev >= self.next && rev.main <= self.target
    }
}

impl Generation {
    /// Adds the records to the digest that are not there yet. Callers pass records in order and skip none.
    pub(crate) fn digest_records(&self, records: &[StoredRecord]) {
        let Some(digest) = &mut *self.compaction_digest.lock() else { return };
        let mut entry = Vec::new();
        for StoredRecord { record, .. } in records {
            if digest.wants(record.rev) {
                entry.clear();
                encode(record, &mut entry);
                digest.crc = crc32c::crc32c_append(digest.crc, &entry);
                digest.bytes += entry.len();
                digest.next = Rev::new(record.rev.main, record.rev.sub + 1);
            }
        }
    }

    /// Adds the next records that compaction has not reached. Once none are left, returns `prefix_crc` extended by the
    /// digest.
    pub(super) fn complete_digest(&self, target: Revision, prefix_crc: u32) -> Result<Option<u32>> {
        let current = || {
            let digest = self.compaction_digest.lock().filter(|digest| digest.target == target);
            digest.ok_or(StorageError::Rejected(Rejection::Compacted))
        };
        let chunk = self.read_chunk(current()?.next, target)?;
        self.digest_records(&chunk);
        let digest = current()?;
        Ok(chunk.is_empty().then(|| crc32c::crc32c_combine(prefix_crc, digest.crc, digest.bytes)))
    }
}
