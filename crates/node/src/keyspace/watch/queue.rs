//! The event queue of one live watcher. It has event and byte limits, and never splits a revision.

use super::{WatchMetrics, WatchOptions};
use quorate_core::{Record, Revision};
use quorate_sabotage::rarely;
use std::collections::VecDeque;
use std::sync::Arc;

/// The size of an event in addition to its key and value.
const EVENT_BYTES: usize = size_of::<Record>();

/// The capacity that an empty queue retains. It is small because watchers are numerous and mostly idle.
const IDLE_CAPACITY: usize = 16;

/// The size of an event for the purpose of all byte limits.
pub(super) fn event_bytes(record: &Record) -> usize {
    EVENT_BYTES + record.payload_bytes()
}

/// One watcher's undelivered events, in order. Only whole revisions are added and removed, so the front is always the
/// start of a revision.
pub(super) struct Queue {
    events: VecDeque<Arc<Record>>,
    bytes: usize,
    metrics: Arc<WatchMetrics>,
}

impl Queue {
    pub(super) fn new(metrics: &Arc<WatchMetrics>) -> Self {
        Self { events: VecDeque::new(), bytes: 0, metrics: metrics.clone() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Adds whole revisions. If they do not fit, adds nothing and returns the first undelivered revision, from which
    /// the watcher must read history.
    pub(super) fn push(&mut self, batch: &[Arc<Record>], options: &WatchOptions) -> Result<(), Revision> {
        let bytes: usize = batch.iter().map(|record| event_bytes(record)).sum();
        let fits = self.events.len() + batch.len() <= options.queue_events_max
            && self.bytes + bytes <= options.queue_bytes_max
            && self.metrics.pending_bytes() + bytes as u64 <= options.hub_queue_bytes_max as u64
            && self.metrics.try_charge_pending(bytes, &options.budget);
        if !fits || rarely!(WatchOverflow) {
            let first = self.events.front().or(batch.first());
            return first.map_or(Ok(()), |record| Err(record.rev.main));
        }
        self.events.extend(batch.iter().cloned());
        self.bytes += bytes;
        self.metrics.pending_add(batch.len(), bytes);
        Ok(())
    }

    /// The first queued revision.
    pub(super) fn front_revision(&self) -> Option<Revision> {
        self.events.front().map(|record| record.rev.main)
    }

    /// Takes the events for one message: whole revisions up to `until`, and at least one if any is available.
    pub(super) fn take(&mut self, options: &WatchOptions, until: Option<Revision>) -> Vec<Arc<Record>> {
        let mut size = MessageSize::new(options);
        let is_due = |record: &Record| until.is_none_or(|until| record.rev.main <= until);
        let count = self.events.iter().take_while(|record| is_due(record) && size.add(record)).count();
        let taken: Vec<_> = self.events.drain(..count).collect();
        if self.events.is_empty() {
            self.events.shrink_to(IDLE_CAPACITY);
        }
        let bytes = taken.iter().map(|record| event_bytes(record)).sum();
        self.bytes -= bytes;
        self.metrics.pending_sub(taken.len(), bytes);
        taken
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.metrics.pending_sub(self.events.len(), self.bytes);
    }
}

/// Decides where a message ends: at the first revision boundary after it is full.
pub(super) struct MessageSize<'a> {
    options: &'a WatchOptions,
    revision: Revision,
    revisions: usize,
    bytes: usize,
}

impl<'a> MessageSize<'a> {
    pub(super) fn new(options: &'a WatchOptions) -> Self {
        Self { options, revision: Revision::ZERO, revisions: 0, bytes: 0 }
    }

    /// Counts the next record, unless it begins a revision and the message is full.
    pub(super) fn add(&mut self, record: &Record) -> bool {
        if record.rev.main != self.revision {
            let full =
                self.revisions >= self.options.message_revisions_max || self.bytes >= self.options.message_bytes_max;
            if self.revisions > 0 && (full || rarely!(SmallWatchMessage)) {
                return false;
            }
            self.revision = record.rev.main;
            self.revisions += 1;
        }
        self.bytes += event_bytes(record);
        true
    }

    /// Counts additional bytes for a record, such as its `prev_kv` or its copies for other watchers.
    pub(super) fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// The size so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The last revision that was counted.
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }
}
