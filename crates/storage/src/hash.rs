//! Computes etcd's `HashKV`, byte for byte. Members compare it to detect divergence.

mod compaction;

pub(crate) use compaction::CompactionDigest;

use crate::low_priority::yield_if_due;
use crate::store::Generation;
use crate::{ReadView, Result, StorageError, Store};
use prost::encoding::encode_varint;
use quorate_core::{Change, KeyRange, Record, Rejection, Revision, View};
use std::ops::ControlFlow;

/// A hash over the history of a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the bucket name `key`, followed by every included record in order.
    pub hash: u32,
    /// The compacted revision at the time of hashing, or 0 if there was no compaction (etcd reports -1).
    pub compact_revision: Revision,
    /// The newest revision included.
    pub hash_revision: Revision,
}

/// Computes a hash incrementally. Holds back compaction until it is dropped.
pub struct Hasher {
    view: ReadView,
    /// The revision at which the next step starts.
    next: Revision,
    hash: HashKv,
    any_live: bool,
    /// Whether the records above the hash's compacted revision come from the [`CompactionDigest`].
    uses_digest: bool,
}

impl Store {
    /// Starts hashing the records in `(compacted, revision]`, plus older records that are the current version of a live
    /// key at `revision`. Revision 0 means the newest. The result is the same on every member and engine.
    ///
    /// Fails with [`StorageError::Rejected`] if the revision is compacted or in the future.
    pub fn hasher(&self, revision: Revision) -> Result<Hasher> {
        let view = self.view();
        let compacted = view.compacted();
        let revision = if revision.get() <= 0 { view.revision() } else { revision };
        if revision < compacted {
            return Err(StorageError::Rejected(Rejection::Compacted));
        }
        if revision > view.revision() {
            return Err(StorageError::Rejected(Rejection::FutureRevision));
        }
        let everything = KeyRange::From { start: bytes::Bytes::new() };
        let mut any_live = false;
        view.generation().index.range(&everything, revision, &mut |_, _| {
            any_live = true;
            ControlFlow::Break(())
        });
        let hash = HashKv { hash: crc32c::crc32c(b"key"), compact_revision: compacted, hash_revision: revision };
        Ok(Hasher { view, next: Revision::INITIAL, hash, any_live, uses_digest: false })
    }

    /// Starts hashing the history as it was before the compaction to `revision`. The result carries the previous
    /// compacted revision. Returns `None` unless that compaction is the latest, and was applied since the store was
    /// opened or installed.
    pub fn compaction_hasher(&self, revision: Revision) -> Option<Hasher> {
        let view = self.view();
        let digest = (*view.generation().compaction_digest.lock())?;
        if digest.target != revision || view.compacted() != revision {
            return None;
        }
        let hash = HashKv { hash: crc32c::crc32c(b"key"), compact_revision: digest.previous, hash_revision: revision };
        // etcd's filter is always on here, because a compaction keeps at least the record at its own revision.
        Some(Hasher { view, next: Revision::INITIAL, hash, any_live: true, uses_digest: true })
    }

    /// Runs [`Store::hasher`] to completion, which reads every record.
    pub fn hash_kv(&self, revision: Revision) -> Result<HashKv> {
        let mut hasher = self.hasher(revision)?;
        loop {
            if let Some(hash) = hasher.step(usize::MAX)? {
                return Ok(hash);
            }
        }
    }
}

impl Hasher {
    /// Hashes about `records_max` more records, in whole revisions. Returns the hash when done. Blocks on disk I/O.
    pub fn step(&mut self, records_max: usize) -> Result<Option<HashKv>> {
        let HashKv { mut hash, compact_revision: compacted, hash_revision: revision } = self.hash;
        let generation = self.view.generation();
        let mut entry = Vec::new();
        let mut seen = 0;
        let mut last = self.next;
        let mut rest = None;
        let end = if self.uses_digest { compacted } else { revision };
        generation.scan(self.next, end, compacted, &mut |record| {
            if seen >= records_max && record.rev.main != last {
                rest = Some(record.rev.main);
                return ControlFlow::Break(());
            }
            yield_if_due();
            seen += 1;
            last = record.rev.main;
            if is_hashed(generation, &record, compacted, revision, self.any_live) {
                entry.clear();
                encode(&record, &mut entry);
                hash = crc32c::crc32c_append(hash, &entry);
            }
            ControlFlow::Continue(())
        })?;
        self.hash.hash = hash;
        match rest {
            Some(next) => {
                self.next = next;
                Ok(None)
            }
            None if self.uses_digest => {
                self.next = end.next();
                Ok(generation.complete_digest(revision, hash)?.map(|hash| HashKv { hash, ..self.hash }))
            }
            None => Ok(Some(self.hash)),
        }
    }
}

fn is_hashed(
    generation: &Generation,
    record: &Record,
    compacted: Revision,
    revision: Revision,
    any_live: bool,
) -> bool {
    if record.rev.main > compacted {
        return true;
    }
    // etcd skips a tombstone at exactly the compacted revision, because older etcd releases compact it away.
    if record.change == Change::Delete {
        return false;
    }
    if any_live {
        generation.index.is_current(record, revision)
    } else {
        // An etcd quirk: with no live keys its filter is off, so every record that survived compaction is hashed.
        generation.index.retains(record, compacted, revision)
    }
}

/// Encodes a record as in etcd's database: the revision, then the `mvccpb.KeyValue` (only the key for a tombstone).
fn encode(record: &Record, out: &mut Vec<u8>) {
    out.extend_from_slice(&record.rev.main.get().to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&u64::from(record.rev.sub).to_be_bytes());
    match &record.change {
        Change::Delete => {
            out.push(b't');
            bytes_field(1, &record.key, out);
        }
        Change::Put { create_revision, version, lease, value } => {
            bytes_field(1, &record.key, out);
            int_field(2, create_revision.get(), out);
            int_field(3, record.rev.main.get(), out);
            int_field(4, *version, out);
            bytes_field(5, value, out);
            int_field(6, lease.get(), out);
        }
    }
}

fn int_field(field: u8, value: i64, out: &mut Vec<u8>) {
    if value != 0 {
        out.push(field << 3);
        encode_varint(value.cast_unsigned(), out);
    }
}

fn bytes_field(field: u8, value: &[u8], out: &mut Vec<u8>) {
    if !value.is_empty() {
        out.push(field << 3 | 2);
        encode_varint(value.len() as u64, out);
        out.extend_from_slice(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::{LeaseId, Rev};

    #[test]
    fn encoding_matches_etcd() {
        let put = Record {
            rev: Rev::new(Revision::new(300), 1),
            key: "k".into(),
            change: Change::Put {
                create_revision: Revision::new(2),
                version: 3,
                lease: LeaseId::new(-1),
                value: "vv".into(),
            },
            replaces: None,
        };
        let mut bytes = Vec::new();
        encode(&put, &mut bytes);
        let expected = b"\0\0\0\0\0\0\x01\x2c_\0\0\0\0\0\0\0\x01\x0a\x01k\x10\x02\x18\xac\x02\x20\x03\x2a\x02vv\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        assert_eq!(bytes, expected);

        let delete = Record { change: Change::Delete, ..put };
        bytes.clear();
        encode(&delete, &mut bytes);
        assert_eq!(bytes, b"\0\0\0\0\0\0\x01\x2c_\0\0\0\0\0\0\0\x01t\x0a\x01k");
    }
}
