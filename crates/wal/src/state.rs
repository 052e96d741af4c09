//! Per-group state. [`GroupState`] is what callers see and includes queued operations. [`WrittenState`] covers only
//! what the writer has processed, and determines which segments can be freed.
//!
//! Both are updated by the same five operations. A group's indexes are consecutive, and a higher index always has a
//! later position in the log.

use crate::error::WalError;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;

/// One entry of a group's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The term in which the entry was proposed.
    pub term: u64,
    /// The entry's index. Indexes are consecutive within a group.
    pub index: u64,
    /// The opaque payload, at most [`RECORD_BODY_BYTES_MAX`](crate::RECORD_BODY_BYTES_MAX) bytes. It is cached in
    /// memory, so a slice of a larger buffer keeps that whole buffer alive.
    pub body: Bytes,
}

/// The state of a group's log, including queued operations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogState {
    /// The last saved vote.
    pub vote: Option<Bytes>,
    /// The last saved committed position. After a crash it may be an older one.
    pub committed: Option<Bytes>,
    /// Term and index of the last purged entry.
    pub purged: Option<(u64, u64)>,
    /// Term and index of the last entry, or of the last purged entry if none remain.
    pub last: Option<(u64, u64)>,
}

/// The position of a record on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub sequence: u64,
    pub offset: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    /// Not durable yet. The ticket distinguishes entries that reuse an index after a truncation.
    Queued(u64),
    Durable(Position),
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub term: u64,
    /// The size of the body before compression. Limits count this, because readers hold it in memory.
    pub body_bytes: u32,
    /// The size of the body on disk, once it is durable.
    pub stored_bytes: u32,
    pub location: Location,
    /// `None` after eviction from the cache. Only durable entries are evicted.
    pub body: Option<Bytes>,
}

impl Entry {
    pub fn is_compressed(&self) -> bool {
        (1..self.body_bytes).contains(&self.stored_bytes)
    }

    fn record_bytes(&self) -> u64 {
        crate::format::record_bytes(self.body_bytes as usize) as u64
    }
}

/// A group and its state. Callers hold the lock while queueing an operation, so that the queue order matches the
/// in-memory order.
#[derive(Debug)]
pub(crate) struct Group {
    pub id: u32,
    pub state: Mutex<GroupState>,
}

#[derive(Debug, Default)]
pub(crate) struct GroupState {
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<(u64, u64)>,
    /// The index of `entries[0]`. Meaningless if `entries` is empty.
    pub first_index: u64,
    pub entries: VecDeque<Entry>,
    /// The size of the records in `entries`, before compression.
    pub record_bytes: u64,
    pub next_ticket: u64,
}

impl GroupState {
    /// Term and index of the last entry, or of the last purged one.
    pub fn last(&self) -> Option<(u64, u64)> {
        match self.entries.back() {
            Some(entry) => Some((entry.term, self.end_index() - 1)),
            None => self.purged,
        }
    }

    /// One past the index of the last entry.
    pub fn end_index(&self) -> u64 {
        self.first_index + self.entries.len() as u64
    }

    /// The required index of the next entry. `None` if the group is empty and has never purged: any index is valid.
    pub fn expected_index(&self) -> Option<u64> {
        if self.entries.is_empty() { self.purged.map(|(_, index)| index + 1) } else { Some(self.end_index()) }
    }

    pub fn entry(&self, index: u64) -> Option<&Entry> {
        let at = index.checked_sub(self.first_index)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    pub fn entry_mut(&mut self, index: u64) -> Option<&mut Entry> {
        let at = index.checked_sub(self.first_index)?;
        self.entries.get_mut(usize::try_from(at).ok()?)
    }

    /// Adds an entry. The caller has checked its index.
    pub fn push(&mut self, index: u64, entry: Entry) {
        if self.entries.is_empty() {
            self.first_index = index;
        }
        self.record_bytes += entry.record_bytes();
        self.entries.push_back(entry);
    }

    /// Removes entries from `first_removed` onward. Returns whether any were removed.
    pub fn truncate(&mut self, first_removed: u64) -> bool {
        let mut removed = false;
        while self.end_index() > first_removed
            && let Some(entry) = self.entries.pop_back()
        {
            self.record_bytes -= entry.record_bytes();
            removed = true;
        }
        removed
    }

    /// Removes entries up to and including `index`. Returns whether the purged position advanced.
    pub fn purge(&mut self, term: u64, index: u64) -> bool {
        if self.purged.is_some_and(|(_, purged)| purged >= index) {
            return false;
        }
        self.purged = Some((term, index));
        while self.first_index <= index
            && let Some(entry) = self.entries.pop_front()
        {
            self.record_bytes -= entry.record_bytes();
            self.first_index += 1;
        }
        true
    }

    /// Checks that `entries` are consecutive and follow the last index.
    pub fn check_follows(&self, group: u32, entries: &[LogEntry]) -> Result<(), WalError> {
        let mut expected = self.expected_index();
        for entry in entries {
            if let Some(expected) = expected.filter(|&expected| expected != entry.index) {
                return Err(WalError::OutOfOrder { group, expected, got: entry.index });
            }
            expected = Some(entry.index + 1);
        }
        Ok(())
    }
}

/// A group's written state: the values for the next segment's preamble, and the segments that hold its entries.
#[derive(Debug, Default)]
pub(crate) struct WrittenState {
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<(u64, u64)>,
    /// The index range held by each segment, in ascending order.
    spans: VecDeque<Span>,
}

#[derive(Debug, Clone, Copy)]
struct Span {
    sequence: u64,
    first: u64,
    last: u64,
}

impl WrittenState {
    /// Builds the written state of a freshly recovered group, whose entries are all on disk.
    pub fn recovered(state: &GroupState) -> WrittenState {
        let mut written = WrittenState {
            vote: state.vote.clone(),
            committed: state.committed.clone(),
            purged: state.purged,
            spans: VecDeque::new(),
        };
        for (index, entry) in (state.first_index..).zip(&state.entries) {
            if let Location::Durable(position) = entry.location {
                written.append(index, position.sequence);
            }
        }
        written
    }

    pub fn append(&mut self, index: u64, sequence: u64) {
        match self.spans.back_mut() {
            Some(span) if span.sequence == sequence => span.last = index,
            Some(_) | None => self.spans.push_back(Span { sequence, first: index, last: index }),
        }
    }

    pub fn truncate(&mut self, first_removed: u64) {
        while let Some(span) = self.spans.back_mut() {
            if span.first < first_removed {
                span.last = span.last.min(first_removed - 1);
                return;
            }
            self.spans.pop_back();
        }
    }

    pub fn purge(&mut self, term: u64, index: u64) {
        self.purged = Some((term, index));
        while let Some(span) = self.spans.front_mut() {
            if span.last > index {
                span.first = span.first.max(index + 1);
                return;
            }
            self.spans.pop_front();
        }
    }

    /// One past the index of the last entry, or 0 if there is none.
    pub fn end_index(&self) -> u64 {
        self.spans.back().map_or(0, |span| span.last + 1)
    }

    /// The oldest segment that holds an entry of this group.
    pub fn oldest_segment(&self) -> Option<u64> {
        self.spans.front().map(|span| span.sequence)
    }
}
