//! Limits how many watch streams read history at once.
//!
//! A stream with wide ranges reads all the history it missed. If thousands did so concurrently, each would read more slowly
//! than new writes arrive and none would catch up. Instead a few read at a time while the rest wait in a queue.

use super::inbox::Inbox;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of streams per hub that may read history at once.
pub(super) const READERS: usize = 4;

/// The chunks a stream may read before moving to the back of the queue. Most streams catch up within this limit, and
/// one that is far behind cannot block the rest.
const CHUNKS_PER_TICKET: usize = 256;

/// A hub's queue of streams that need history.
#[derive(Default)]
pub(super) struct HistoryScheduler {
    /// The first [`READERS`] streams may read. A stream is queued only while its owner is waiting for a message, so a
    /// slow client never blocks other streams.
    queue: Mutex<BTreeMap<u64, Arc<Inbox>>>,
    next_number: AtomicU64,
}

/// A stream's position in the queue. The stream keeps its number while it is out of the queue to deliver a message.
#[derive(Default)]
pub(super) struct Ticket {
    number: u64,
    chunks_left: usize,
    is_queued: bool,
}

impl Ticket {
    /// Joins the queue and returns whether the stream may read a chunk now. If not, it is woken when it may.
    pub(super) fn may_read(&mut self, scheduler: &HistoryScheduler, inbox: &Arc<Inbox>) -> bool {
        if self.chunks_left == 0 {
            self.leave(scheduler);
            self.number = scheduler.next_number.fetch_add(1, Ordering::Relaxed);
            self.chunks_left = CHUNKS_PER_TICKET;
        }
        self.is_queued = true;
        let mut queue = scheduler.queue.lock();
        queue.entry(self.number).or_insert_with(|| inbox.clone());
        let may_read = queue.keys().take(READERS).any(|number| *number == self.number);
        self.chunks_left -= usize::from(may_read);
        may_read
    }

    /// Leaves the queue, if queued, and wakes the next stream that may read.
    pub(super) fn leave(&mut self, scheduler: &HistoryScheduler) {
        if !std::mem::take(&mut self.is_queued) {
            return;
        }
        let mut queue = scheduler.queue.lock();
        queue.remove(&self.number);
        if let Some(inbox) = queue.values().nth(READERS - 1) {
            inbox.wake();
        }
    }
}
