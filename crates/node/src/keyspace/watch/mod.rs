//! Delivers changes to watchers with no gaps, duplicates or split revisions, independently of the transport.
//!
//! Each group has one [`WatchHub`]. Once a change is visible to readers, the apply thread calls [`WatchHub::publish`],
//! which queues it for the matching watchers. A [`WatchStream`] multiplexes many watchers. Its owner calls
//! [`WatchStream::next`] and sends the messages in order. History reads and `prev_kv` lookups happen in `next`, so a
//! slow client delays only itself.
//!
//! # Watcher states
//!
//! A watcher's position is `next_revision`, the first revision that it has not received.
//!
//! ```text
//!                     create
//!                       |
//!         start > published, or 0      start <= published
//!               |                              |
//!               v          overflow            v
//!          +--------+  ------------------>  +------------+
//!          |  Live  |                       | CatchingUp | --- next_revision < compacted ---> Canceled
//!          +--------+  <------------------  +------------+
//!                    next_revision == published + 1
//! ```
//!
//! - `Live`: the watcher is in the hub's index, and publishing adds to its queue. `next_revision` is the front of the
//!   queue, or published + 1 if the queue is empty.
//! - `CatchingUp { next_revision }`: the watcher is not in the index and has no queue. It reads chunks from [`History`]
//!   together with the stream's other lagging watchers. Only a few streams read at a time.
//! - Overflow: a queue that exceeds its event limit, its byte limit or the hub's byte limit is dropped, and the watcher
//!   catches up from the first revision that it held. This also happens to watchers of a revision that produces too
//!   many events, and to all live watchers when a snapshot replaces the state ([`WatchHub::advance`]).
//! - A watcher returns to `Live` under the hub's lock, and only if it has missed no revision. Publishing takes the same
//!   lock, so each revision arrives either from history or through the queue, exactly once.
//!
//! # Guarantees
//!
//! - Ordered, unique, reliable: until it is canceled, a watcher receives every change in its range from its start
//!   revision, exactly once and in order. If compaction overtakes it, it is canceled and the client is notified.
//! - Atomic: the changes of one revision arrive in one message, unless the watcher accepts fragments.
//! - Bookmarkable: no event with a revision <= P follows a [`WatchMessage::Progress`] for revision P.
//! - Bounded: [`WatchOptions`] limits requests, queues, chunks and watchers. On a node's streams, a watcher for which
//!   one revision needs more than [`Config::answer_bytes_max`](crate::Config::answer_bytes_max) is canceled as if that
//!   revision had been compacted.
//!
//! Lock order: the hub's lock, then a stream's. `publish` holds the hub's lock. A record that matches no watcher costs
//! one hash lookup and one tree descent.

mod history_scheduler;
mod hub;
mod inbox;
mod index;
mod memory;
mod metrics;
mod queue;
mod stream;
#[cfg(test)]
mod tests;
mod types;

pub use hub::WatchHub;
pub use inbox::WatchControl;
pub use metrics::WatchMetrics;
pub use stream::WatchStream;
pub use types::{MessageDetails, WatchCreate, WatchEvent, WatchMessage};

use crate::common::budget::Budget;
use crate::common::error::Error;
use quorate_core::{KeyRange, Record, Rev, Revision};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// The source from which lagging watchers catch up, implemented by the store. Reads are blocking but short, because
/// callers stop a scan after about a thousand revisions.
pub trait History: Send + Sync + 'static {
    /// The latest revision visible to readers.
    fn revision(&self) -> Revision;

    /// The oldest readable revision, or 0 if nothing has been compacted. It advances before anything is deleted, so
    /// checking it after a scan shows whether the scan was complete.
    fn compacted(&self) -> Revision;

    /// The revisions before and after each jump that a forced recovery made without compacting the history.
    fn jumps(&self) -> Vec<(Revision, Revision)> {
        Vec::new()
    }

    /// Visits all records of the revisions `from..=to`, in order, until `visit` breaks.
    ///
    /// # Errors
    /// [`Rejection::Compacted`](quorate_core::Rejection::Compacted) if `from` has just been compacted, in which case
    /// [`compacted`](Self::compacted) reflects that. Any other error is an I/O failure or corruption, and ends the
    /// stream.
    fn scan(&self, from: Revision, to: Revision, visit: &mut dyn FnMut(Record) -> ControlFlow<()>)
    -> Result<(), Error>;

    /// Like [`scan`](Self::scan), but may skip the records outside `ranges`, and may end before `to`. Returns the last
    /// revision that it covers unless `visit` breaks, which is at least `from`.
    ///
    /// # Errors
    /// Those of [`scan`](Self::scan).
    fn scan_ranges(
        &self,
        _ranges: &[&KeyRange],
        from: Revision,
        to: Revision,
        visit: &mut dyn FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Revision, Error> {
        self.scan(from, to, visit).map(|()| to)
    }

    /// Returns the record at `rev`, or `None` if it has been compacted.
    ///
    /// # Errors
    /// An I/O failure or corruption, which ends the stream.
    fn previous(&self, rev: Rev) -> Result<Option<Record>, Error>;

    /// Whether [`previous`](Self::previous) would now have to read the disk for `rev`.
    fn needs_disk(&self, _rev: Rev) -> bool {
        false
    }
}

/// Maps the progress interval to a jitter to add to it, so that streams do not all send notifications at once.
pub type ProgressJitter = Arc<dyn Fn(Duration) -> Duration + Send + Sync>;

/// The limits and intervals of a hub.
#[derive(Clone, Debug)]
pub struct WatchOptions {
    /// How often an idle watcher with `progress_notify` receives a progress notification.
    pub progress_interval: Duration,
    /// The most requests per stream waiting for [`WatchStream::next`]. At the limit, a progress request is dropped and
    /// any other request ends the stream. A caller that waits for [`WatchControl::ready`] never exceeds it.
    pub stream_requests_max: usize,
    /// The most watchers per stream. Further create requests are rejected.
    pub stream_watchers_max: usize,
    /// The most watchers per hub. Further create requests are rejected.
    pub hub_watchers_max: usize,
    /// The most events queued for one watcher. On overflow, the queue is dropped and the watcher reads history.
    pub queue_events_max: usize,
    /// The most bytes queued for one watcher before its queue overflows.
    pub queue_bytes_max: usize,
    /// The most bytes queued across the hub. The queue that would exceed it overflows. An event counts once for each
    /// watcher that it is queued for.
    pub hub_queue_bytes_max: usize,
    /// The most events that one revision may produce, counted per watcher. Beyond that, its watchers read history.
    pub fan_out_events_max: usize,
    /// The most revisions in one message or one chunk of history.
    pub message_revisions_max: usize,
    /// The size at which a message or chunk of history takes no more revisions. In a message, `prev_kv` counts too.
    pub message_bytes_max: usize,
    /// Watchers and their events are charged to it.
    #[doc(hidden)]
    pub budget: Budget,
}

impl Default for WatchOptions {
    fn default() -> Self {
        Self {
            progress_interval: Duration::from_secs(600),
            stream_requests_max: 4096,
            stream_watchers_max: 100_000,
            hub_watchers_max: 1_000_000,
            queue_events_max: 1024,
            queue_bytes_max: 4 << 20,
            hub_queue_bytes_max: 256 << 20,
            fan_out_events_max: 1 << 20,
            message_revisions_max: 1000,
            message_bytes_max: 1 << 20,
            budget: Budget::new(None),
        }
    }
}
