//! Records client requests and their outcomes, with start and end times.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

pub use quorate_checker::history::{Entry, Op, Outcome, Seen};
use quorate_proto::mvccpb::KeyValue;

/// Converts a key-value pair to the checker's representation.
pub fn seen(kv: KeyValue) -> Seen {
    Seen {
        value: String::from_utf8_lossy(&kv.value).into_owned(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
    }
}

/// The history shared by the clients of one test.
#[derive(Debug)]
pub struct History {
    epoch: Instant,
    entries: Mutex<Vec<Entry>>,
    completed: AtomicUsize,
}

impl Default for History {
    fn default() -> History {
        History::since(Instant::now())
    }
}

impl History {
    /// An empty history whose times count from `epoch`.
    pub fn since(epoch: Instant) -> History {
        History { epoch, entries: Mutex::new(Vec::new()), completed: AtomicUsize::new(0) }
    }

    /// The time since the epoch.
    pub fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// The number of successful requests so far.
    pub fn completed(&self) -> usize {
        self.completed.load(Ordering::Relaxed)
    }

    /// Records a request that was sent at `start` and has just completed.
    ///
    /// # Panics
    /// When another recorder panicked.
    pub fn record(&self, start: Duration, op: Op, outcome: Outcome) {
        let end = self.now();
        if outcome != Outcome::Unknown {
            self.completed.fetch_add(1, Ordering::Relaxed);
        }
        self.entries.lock().expect("no recorder panics").push(Entry { start, end, op, outcome });
    }

    /// Everything recorded so far.
    ///
    /// # Panics
    /// When a recorder panicked.
    pub fn entries(&self) -> Vec<Entry> {
        self.entries.lock().expect("no recorder panics").clone()
    }
}
