//! Limits the memory that watch streams use for large revisions, such as the deletion of a whole prefix.
//!
//! A stream that finds the memory in use waits for it. A watcher is canceled if it alone needs more than the limit, or
//! if the memory stays in use for too long.

use crate::common::budget::{Budget, Charge, Use};
use crate::common::error::Error;
use quorate_core::{KeyRange, Record, Revision};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A message or a chunk of history is charged only for what exceeds this size. A watcher that accepts fragments gets
/// them at this size.
pub(super) const UNCHARGED_BYTES: usize = 4 << 20;

/// The memory of a watcher, apart from its keys.
const WATCHER_BYTES: usize = 768;

/// A stream with more watchers than this leaves the last of the memory to the others.
pub(super) const FEW_WATCHERS: usize = 64;

/// The memory of a watcher, whose keys are in its request, in the index and in its stream's rights.
pub(super) fn watcher_bytes(range: &KeyRange) -> usize {
    WATCHER_BYTES + 2 * range.bytes()
}

/// The delay before a stream asks for memory again.
const BACKOFF: Duration = Duration::from_millis(100);

/// How long a stream waits for memory. A stalled client can hold its part indefinitely.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The records that one watcher receives in one or more messages.
#[derive(Default)]
pub(super) struct Records {
    pub list: Vec<Arc<Record>>,
    pub charge: Option<Charge>,
}

impl Records {
    /// Counts `bytes` against `budget` until the records are dropped.
    pub fn charge(&mut self, budget: &Budget, bytes: usize) -> Result<(), Error> {
        Ok(self.charge.get_or_insert_with(|| budget.empty(Use::WatchHistory)).try_add(bytes)?)
    }
}

/// A revision for which a watcher got no memory.
pub(super) struct Shortage {
    pub revision: Revision,
    /// [`Error::TooManyAnswerBytes`] if a later attempt may succeed.
    pub error: Error,
}

/// A stream's wait for memory.
#[derive(Default)]
pub(super) struct MemoryWait {
    since: Option<Instant>,
    retry_at: Option<Instant>,
}

impl MemoryWait {
    /// Schedules another attempt. Returns false if none is worthwhile.
    pub fn schedule_retry(&mut self, shortage: &Shortage) -> bool {
        let now = Instant::now();
        let may_retry = shortage.error == Error::TooManyAnswerBytes && now < *self.since.get_or_insert(now) + WAIT_MAX;
        self.retry_at = may_retry.then(|| now + BACKOFF).or(self.retry_at);
        may_retry
    }

    /// Schedules another attempt, however long the stream has waited.
    pub fn back_off(&mut self) {
        self.retry_at = Some(Instant::now() + BACKOFF);
    }

    /// When the next attempt is due, if one is scheduled.
    pub fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Whether it is too early for the next attempt.
    pub fn is_backing_off(&mut self) -> bool {
        self.retry_at = self.retry_at.filter(|at| *at > Instant::now());
        self.retry_at.is_some()
    }
}
