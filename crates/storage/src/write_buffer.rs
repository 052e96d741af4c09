//! The write buffer: committed changes that are not in the engine yet, in log order.
//!
//! Write-back removes only whole log entries, so the engine never holds part of one.
//!
//! One bulk delete can exceed the buffer's limit many times over. Its memory is already allocated, so blocking other
//! writes until it reaches the engine would save nothing. The largest one therefore does not count towards the limit.

use crate::Applied;
use bytes::Bytes;
use quorate_core::{Change, Record, Rev, Revision, SystemChange};
use std::collections::VecDeque;

/// Estimated memory per record, excluding its key and value.
const RECORD_BYTES: usize = size_of::<StoredRecord>() + 32;
/// Estimated memory per entry.
const ENTRY_BYTES: usize = size_of::<Entry>() + 32;
/// The number of keys from which a delete counts as a bulk delete. No write-back batch of small commands has as many.
pub(crate) const BULK_DELETE_KEYS: usize = 1 << 15;
/// Record slots that stay allocated in a mostly empty buffer.
const RECORD_SLOTS_KEPT: usize = 1 << 16;

#[derive(Clone, Debug)]
pub(crate) struct StoredRecord {
    pub record: Record,
    /// Whether this is the last record of its revision.
    pub last: bool,
}

/// The effects of one command or membership change, excluding its records.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub applied: Applied,
    /// The number of records that belong to this entry.
    pub records: usize,
    /// The current and compacted revisions after this entry.
    pub revision: Revision,
    pub compacted: Revision,
    pub system: Vec<SystemChange>,
    pub membership: Option<Bytes>,
}

#[derive(Debug, Default)]
pub(crate) struct WriteBuffer {
    records: VecDeque<StoredRecord>,
    entries: VecDeque<Entry>,
    /// The number of entries eligible for write-back. A log entry with several commands is committed one command at a
    /// time. If write-back split it, a crash in between would lose the remaining commands.
    sealed: usize,
    bytes: usize,
    /// The revision of each buffered bulk delete, and the size of its tombstones.
    bulk_deletes: VecDeque<(Revision, usize)>,
}

/// The oldest entries, copied for write-back. They stay readable in the buffer until [`WriteBuffer::pop`].
pub(crate) struct WriteBackBatch {
    pub records: Vec<StoredRecord>,
    pub entries: Vec<Entry>,
}

fn record_bytes(record: &Record) -> usize {
    RECORD_BYTES + record.payload_bytes()
}

fn tombstones(records: &[Record]) -> impl Iterator<Item = &Record> {
    records.iter().filter(|record| record.change == Change::Delete)
}

pub(crate) fn is_bulk_delete(records: &[Record]) -> bool {
    records.len() >= BULK_DELETE_KEYS && tombstones(records).nth(BULK_DELETE_KEYS - 1).is_some()
}

impl WriteBuffer {
    pub fn push(&mut self, entry: Entry, records: &[Record]) {
        debug_assert_eq!(entry.records, records.len());
        self.bytes += ENTRY_BYTES + records.iter().map(record_bytes).sum::<usize>();
        if is_bulk_delete(records) {
            self.bulk_deletes.push_back((entry.revision, tombstones(records).map(record_bytes).sum()));
        }
        self.entries.push_back(entry);
        let count = records.len();
        let stored = |(i, record): (usize, &Record)| StoredRecord { record: record.clone(), last: i + 1 == count };
        self.records.extend(records.iter().enumerate().map(stored));
    }

    /// Makes everything pushed so far eligible for write-back.
    pub fn seal(&mut self) {
        self.sealed = self.entries.len();
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The bytes that count towards the buffer's limit.
    pub fn limited_bytes(&self) -> usize {
        self.bytes - self.bulk_deletes.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0)
    }

    /// Whether there is nothing to write back.
    pub fn is_empty(&self) -> bool {
        self.sealed == 0
    }

    pub fn get(&self, rev: Rev) -> Option<Record> {
        let i = self.records.binary_search_by_key(&rev, |entry| entry.record.rev).ok()?;
        Some(self.records[i].record.clone())
    }

    /// The revision of the oldest record.
    pub fn first_rev(&self) -> Option<Rev> {
        self.records.front().map(|entry| entry.record.rev)
    }

    /// Returns up to `count` records, starting at `from` and ending with revision `to`.
    pub fn range(&self, from: Rev, to: Revision, count: usize) -> Vec<StoredRecord> {
        let start = self.records.partition_point(|entry| entry.record.rev < from);
        self.records.range(start..).take_while(|entry| entry.record.rev.main <= to).take(count).cloned().collect()
    }

    /// Copies as many of the oldest log entries as fit in `bytes_max`, but at least one unless the buffer is empty.
    pub fn peek(&self, bytes_max: usize) -> WriteBackBatch {
        let (mut records, mut entries, mut bytes) = (0, 0, 0);
        let mut previous = None;
        for entry in self.entries.range(..self.sealed) {
            bytes +=
                self.records.range(records..records + entry.records).map(|r| record_bytes(&r.record)).sum::<usize>();
            if entries > 0 && bytes > bytes_max && previous != Some(entry.applied) {
                break;
            }
            previous = Some(entry.applied);
            records += entry.records;
            entries += 1;
        }
        WriteBackBatch {
            records: self.records.range(..records).cloned().collect(),
            entries: self.entries.range(..entries).cloned().collect(),
        }
    }

    /// Removes the entries that [`WriteBuffer::peek`] returned.
    pub fn pop(&mut self, batch: &WriteBackBatch) {
        let bytes = batch.records.iter().map(|entry| record_bytes(&entry.record)).sum::<usize>();
        self.bytes -= bytes + batch.entries.len() * ENTRY_BYTES;
        self.sealed -= batch.entries.len();
        self.records.drain(..batch.records.len());
        self.entries.drain(..batch.entries.len());
        if let Some(newest) = batch.entries.last() {
            self.bulk_deletes.retain(|(revision, _)| *revision > newest.revision);
        }
        if self.records.capacity() > 4 * self.records.len().max(RECORD_SLOTS_KEPT) {
            self.records.shrink_to(RECORD_SLOTS_KEPT);
        }
    }
}
