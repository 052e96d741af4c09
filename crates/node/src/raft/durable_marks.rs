//! Records when recent log entries became durable on this member.
//!
//! The log store adds marks. The apply task reads them for latency metrics, and the leader to detect a slow disk.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::time::Instant;

/// Entries are normally applied soon after they become durable, so older marks are dropped.
const MARKS_MAX: usize = 256;

/// A queue of marks, shared between clones.
#[derive(Clone, Default)]
pub(super) struct DurableMarks(Arc<Mutex<VecDeque<Mark>>>);

struct Mark {
    /// Orders the appends. The index cannot, because a truncation lowers it.
    append: u64,
    last_index: u64,
    at: Instant,
}

impl DurableMarks {
    /// Records that the append with this sequence number is durable, and so are all entries up to `last_index`.
    pub(super) fn mark(&self, append: u64, last_index: u64) {
        let mut marks = self.0.lock();
        // The WAL reports the appends of one fsync newest first.
        if marks.back().is_some_and(|newest| newest.append > append) {
            return;
        }
        if marks.len() == MARKS_MAX {
            marks.pop_front();
        }
        marks.push_back(Mark { append, last_index, at: Instant::now() });
    }

    /// The last index of the latest durable append, or 0.
    pub(super) fn newest(&self) -> u64 {
        self.0.lock().back().map_or(0, |mark| mark.last_index)
    }

    /// Returns when `index` became durable, if known. Drops the marks below it, but always keeps the newest one.
    pub(super) fn take(&self, index: u64) -> Option<Instant> {
        let mut marks = self.0.lock();
        while marks.len() > 1 && marks.front().is_some_and(|mark| mark.last_index < index) {
            marks.pop_front();
        }
        marks.front().filter(|mark| index <= mark.last_index).map(|mark| mark.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_covers_all_earlier_entries() {
        let marks = DurableMarks::default();
        assert_eq!(marks.take(1), None);
        marks.mark(1, 5);
        assert!(marks.take(3).is_some() && marks.take(5).is_some());
        assert_eq!((marks.take(6), marks.newest()), (None, 5));
        for index in 10..10 + 2 * MARKS_MAX as u64 {
            marks.mark(index, index);
        }
        assert_eq!(marks.0.lock().len(), MARKS_MAX);
    }

    /// Otherwise a leader that falls idle after such an fsync would seem to have a slow disk.
    #[test]
    fn an_earlier_append_of_the_same_fsync_does_not_lower_the_durable_index() {
        let marks = DurableMarks::default();
        marks.mark(2, 9);
        marks.mark(1, 8);
        assert_eq!(marks.newest(), 9);
        marks.mark(3, 7);
        assert_eq!(marks.newest(), 7, "after a truncation");
    }
}
