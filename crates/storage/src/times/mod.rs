//! A sparse, bounded map between revisions and the times in their log entries.
//!
//! Each replica keeps its own, and no command reads it, so replicas may differ in how much they know. The newest writes
//! are told apart to the millisecond, older ones to the second, and the oldest are forgotten.

mod lookup;
mod span;
mod stored;
#[cfg(test)]
mod tests;

pub(crate) use stored::StoredTimes;

use crate::codec::{Decoder, Encoder};
use crate::{ReadView, Writer};
use bytes::Bytes;
use quorate_core::{Revision, View};
use span::Span;
use std::collections::VecDeque;

/// This many of the newest spans are never merged.
const EXACT_SPANS: usize = 64;
/// The fewest spans in a sealed chunk.
const CHUNK_SPANS: usize = 96;
/// At that size, the chunks cover 27 hours in which every second has a write.
const CHUNKS_MAX: usize = 1024;
/// The number of open spans at which the older ones are merged.
const OPEN_SPANS_MAX: usize = 2 * EXACT_SPANS + CHUNK_SPANS;

/// Spans in the order of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RevisionTimes {
    /// The number of the oldest chunk.
    first_chunk: u32,
    sealed: VecDeque<Bytes>,
    /// The last chunk. Empty only if the whole map is.
    open: Vec<Span>,
}

impl RevisionTimes {
    /// Notes an entry that took the store from one revision to another, or left it where it was.
    fn record(&mut self, before: Revision, last: Revision, time_ms: u64) {
        match self.open.last_mut().filter(|newest| newest.last == before) {
            Some(newest) if before == last || newest.last_ms == time_ms => newest.last = last,
            // Even without a write, this tells which revision was current from now on.
            Some(_) | None => self.open.push(Span { before, last, first_ms: time_ms, last_ms: time_ms }),
        }
        if self.open.len() >= OPEN_SPANS_MAX {
            self.merge_older();
        }
    }

    fn merge_older(&mut self) {
        let exact = self.open.split_off(self.open.len() - EXACT_SPANS);
        self.open.dedup_by(|later, earlier| earlier.absorb(*later));
        if self.open.len() >= CHUNK_SPANS {
            self.sealed.push_back(span::encode(&self.open).into());
            self.open.clear();
        }
        if self.sealed.len() > CHUNKS_MAX {
            self.sealed.pop_front();
            self.first_chunk += 1;
        }
        self.open.extend(exact);
    }

    /// Keeps the numbering of the chunks, so that the stored ones count as expired.
    fn clear(&mut self) {
        *self = Self { first_chunk: self.first_chunk + self.sealed.len() as u32, ..Self::default() };
    }

    /// Forgets the writes after `revision`.
    pub fn truncate(&mut self, revision: Revision) {
        loop {
            self.open.retain(|span| span.before < revision || span.last <= revision);
            if let Some(newest) = self.open.last_mut() {
                newest.last = newest.last.min(revision);
                return;
            }
            let Some(chunk) = self.sealed.pop_back() else { return };
            self.open = span::decode(&chunk).collect();
        }
    }

    fn spans(&self) -> impl Iterator<Item = Span> {
        self.sealed.iter().flat_map(|chunk| span::decode(chunk)).chain(self.open.iter().copied())
    }

    /// All chunks, each after its length.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::default();
        self.sealed.iter().for_each(|chunk| out.bytes(chunk));
        out.bytes(&span::encode(&self.open));
        out.0.into()
    }

    /// Reads the output of [`Self::encode`], for a store at `revision`.
    pub fn decode(encoded: &[u8], revision: Revision) -> Self {
        let mut input = Decoder::new(encoded);
        let sealed = std::iter::from_fn(|| input.bytes()).take(CHUNKS_MAX + 1).collect();
        let mut times = Self { sealed, ..Self::default() };
        times.truncate(revision);
        times
    }
}

#[doc(hidden)]
impl Writer<'_> {
    /// Call after the last command of a log entry. `before` is the revision that its first command saw.
    pub fn record_time(&mut self, before: Revision, time_ms: u64) {
        self.generation.times.lock().record(before, self.revision(), time_ms);
    }

    /// Makes every earlier time unknown.
    pub fn forget_times(&mut self) {
        self.generation.times.lock().clear();
    }
}

/// Times are in milliseconds since the Unix epoch. `now_ms` only serves to recognize a clock that was ahead.
#[doc(hidden)]
impl ReadView {
    /// The revision before the first write at or after `time_ms`, or up to a second earlier. `None` if that is not known.
    pub fn revision_at(&self, time_ms: u64, now_ms: u64) -> Option<Revision> {
        self.times().revision_at(time_ms, self.revision(), now_ms)
    }

    /// A time in the second of each of these ascending revisions, if it is known. The times never decrease.
    pub fn times_of(&self, revisions: &[Revision], now_ms: u64) -> Vec<Option<u64>> {
        self.times().times_of(revisions, now_ms)
    }

    /// A copy, so that a lookup does not hold up the writer.
    fn times(&self) -> RevisionTimes {
        self.generation.times.lock().clone()
    }
}
