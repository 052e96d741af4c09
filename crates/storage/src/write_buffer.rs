//! The write buffer: committed changes that are not in the engine yet, in log order.
//!
//! Write-back removes only whole log entries, so the engine never holds part of one.
//!
//! One bulk delete can exceed the buffer's limit many times over. Its memory is already allocated, so blocking other
//! writes until it reaches the engine would save nothing. The largest one therefore does not count towards the limit.

use crate::Applied;
use crate::system_tables::SystemKey;
use bytes::Bytes;
use quorate_core::{Change, Record, Rev, Revision, SystemChange};
use std::collections::VecDeque;
use std::sync::Arc;

/// Estimated memory per record, excluding its key and value.
const RECORD_BYTES: usize = size_of::<(Record, bool)>() + 32;
/// Estimated memory per entry.
const ENTRY_BYTES: usize = size_of::<Entry>() + 32;
/// The number of keys from which a delete counts as a bulk delete. No write-back batch of small commands has as many.
pub(crate) const BULK_DELETE_KEYS: usize = 1 << 15;

/// The records of one command, in order. Clones share them.
pub type SharedRecords = Arc<Vec<Record>>;

#[derive(Clone)]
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
    /// How many bytes `system` adds to the users and roles.
    pub auth_growth: usize,
    /// Receipts and rows of the catalog. An empty value deletes its row.
    pub rows: Vec<(SystemKey, Bytes)>,
    pub membership: Option<Bytes>,
}

#[derive(Debug, Default)]
pub(crate) struct WriteBuffer {
    /// The records of consecutive revisions. None is empty.
    revisions: VecDeque<SharedRecords>,
    entries: VecDeque<Entry>,
    /// The number of entries eligible for write-back. A log entry with several commands is committed one command at a
    /// time. If write-back split it, a crash in between would lose the remaining commands.
    sealed: usize,
    bytes: usize,
    /// The sum of [`copied_bytes`].
    copied_bytes: usize,
    /// The revision of each buffered bulk delete, and the size of its tombstones.
    bulk_deletes: VecDeque<(Revision, usize)>,
}

/// The oldest entries, for write-back. They stay readable in the buffer until [`WriteBuffer::pop`].
pub(crate) struct WriteBackBatch {
    revisions: Vec<SharedRecords>,
    pub entries: Vec<Entry>,
    record_bytes: usize,
}

impl WriteBackBatch {
    /// The records, each with whether it is the last of its revision.
    pub fn records(&self) -> impl Iterator<Item = (&Record, bool)> + Clone {
        self.revisions.iter().flat_map(|records| with_last(records))
    }
}

fn with_last(records: &[Record]) -> impl Iterator<Item = (&Record, bool)> + Clone {
    records.iter().enumerate().map(|(index, record)| (record, index + 1 == records.len()))
}

fn entry_bytes(entry: &Entry) -> usize {
    ENTRY_BYTES + entry.auth_growth
}

/// A change of a user or role holds all of it. That takes memory, but no more space in the engine.
fn copied_bytes(entry: &Entry) -> usize {
    let bytes = |change: &SystemChange| {
        if let SystemChange::RoleSet(_, role) = change {
            size_of_val(role.permissions.as_slice())
        } else if let SystemChange::UserSet(_, user) = change {
            user.roles.iter().map(|role| size_of::<String>() + role.len()).sum()
        } else {
            0
        }
    };
    entry.system.iter().map(bytes).sum()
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
    pub fn push(&mut self, entry: Entry, records: &SharedRecords) {
        debug_assert_eq!(entry.records, records.len());
        self.bytes += entry_bytes(&entry) + records.iter().map(record_bytes).sum::<usize>();
        self.copied_bytes += copied_bytes(&entry);
        if is_bulk_delete(records) {
            self.bulk_deletes.push_back((entry.revision, tombstones(records).map(record_bytes).sum()));
        }
        self.entries.push_back(entry);
        if !records.is_empty() {
            self.revisions.push_back(records.clone());
        }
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
        self.bytes + self.copied_bytes - self.bulk_deletes.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0)
    }

    pub fn has_bulk_delete(&self) -> bool {
        !self.bulk_deletes.is_empty()
    }

    /// Whether there is nothing to write back.
    pub fn is_empty(&self) -> bool {
        self.sealed == 0
    }

    pub fn get(&self, rev: Rev) -> Option<Record> {
        self.revisions.get(self.index_of(rev.main)?)?.get(rev.sub as usize).cloned()
    }

    /// Where `revision` is or will be in `revisions`, unless it is older than all of them.
    fn index_of(&self, revision: Revision) -> Option<usize> {
        usize::try_from(revision.get() - self.first_rev()?.main.get()).ok()
    }

    /// The revision of the oldest record.
    pub fn first_rev(&self) -> Option<Rev> {
        self.revisions.front().map(|records| records[0].rev)
    }

    /// Returns up to `count` records, starting at `from` and ending with revision `to`.
    pub fn range(&self, from: Rev, to: Revision, count: usize) -> Vec<StoredRecord> {
        let start = self.index_of(from.main).unwrap_or(0).min(self.revisions.len());
        let revisions = self.revisions.range(start..).take_while(|records| records[0].rev.main <= to);
        let records = revisions.flat_map(|records| with_last(&records[records.partition_point(|it| it.rev < from)..]));
        records.take(count).map(|(record, last)| StoredRecord { record: record.clone(), last }).collect()
    }

    /// Returns as many of the oldest log entries as fit in `bytes_max`, but at least one unless the buffer is empty.
    pub fn peek(&self, bytes_max: usize) -> WriteBackBatch {
        let mut batch = WriteBackBatch { revisions: Vec::new(), entries: Vec::new(), record_bytes: 0 };
        for entry in self.entries.range(..self.sealed) {
            let records = (entry.records > 0).then(|| &self.revisions[batch.revisions.len()]);
            let bytes = batch.record_bytes + records.map_or(0, |records| records.iter().map(record_bytes).sum());
            if bytes > bytes_max && batch.entries.last().is_some_and(|previous| previous.applied != entry.applied) {
                break;
            }
            batch.revisions.extend(records.cloned());
            batch.entries.push(entry.clone());
            batch.record_bytes = bytes;
        }
        batch
    }

    /// Removes the entries that [`WriteBuffer::peek`] returned.
    pub fn pop(&mut self, batch: &WriteBackBatch) {
        self.bytes -= batch.record_bytes + batch.entries.iter().map(entry_bytes).sum::<usize>();
        self.copied_bytes -= batch.entries.iter().map(copied_bytes).sum::<usize>();
        self.sealed -= batch.entries.len();
        self.revisions.drain(..batch.revisions.len());
        self.entries.drain(..batch.entries.len());
        if let Some(newest) = batch.entries.last() {
            self.bulk_deletes.retain(|(revision, _)| *revision > newest.revision);
        }
    }
}
