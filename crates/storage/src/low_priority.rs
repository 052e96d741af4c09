//! Lets a caller trade the speed of its bulk work for the latency of others on the same cores and disk.
//!
//! A request wakes several threads in turn, and each can wait for the whole time slice of a busy one. Bulk work
//! therefore offers its core to them far more often than the kernel would take it. A lower thread priority would not do:
//! an unprivileged thread cannot raise it again, and could starve while it holds the store's locks.

#![allow(clippy::disallowed_methods, reason = "the clock only decides when to yield, which changes no result")]

use std::cell::Cell;
use std::time::{Duration, Instant};

pub(crate) const SMALL_SYNC_BYTES: usize = 128 << 10;

/// The least work between two yields.
const SLICE_MIN: Duration = Duration::from_micros(100);

/// The work waits in its yields at most this many times as long as it runs, so that it finishes on a saturated machine.
const WAIT_FACTOR_MAX: u32 = 4;

thread_local! {
    /// `None` at normal priority.
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs `work`, during which the store's loops on this thread yield the core often, and its writes to redb are synced
/// in small parts. This has no effect on sled's writes, which it makes from its own threads.
pub fn with_low_priority<T>(work: impl FnOnce() -> T) -> T {
    let previous = NEXT_YIELD.replace(Some(Instant::now() + SLICE_MIN));
    let result = work();
    NEXT_YIELD.set(previous);
    result
}

/// The most that an engine should write between two fsyncs.
pub(crate) fn sync_bytes_max() -> usize {
    if NEXT_YIELD.get().is_some() { SMALL_SYNC_BYTES } else { usize::MAX }
}

/// Call it in each iteration of a long loop, outside the locks that readers need.
pub(crate) fn yield_if_due() {
    let Some(due) = NEXT_YIELD.get() else { return };
    let yielded = Instant::now();
    if yielded >= due {
        std::thread::yield_now();
        let resumed = Instant::now();
        NEXT_YIELD.set(Some(resumed + SLICE_MIN.max((resumed - yielded) / WAIT_FACTOR_MAX)));
    }
}
