//! Lets a caller trade the speed of its writes for the latency of others on the same disk.

use std::cell::Cell;

pub(super) const SMALL_SYNC_BYTES: usize = 128 << 10;

thread_local! {
    /// The most that an engine should write between two fsyncs.
    pub(super) static SYNC_BYTES_MAX: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Runs `work`, whose writes to redb on this thread are synced in much smaller parts than usual. They take longer, and
/// delay other fsyncs on the same disk less. This has no effect on sled, which writes from its own threads.
pub fn with_small_syncs<T>(work: impl FnOnce() -> T) -> T {
    let previous = SYNC_BYTES_MAX.replace(SMALL_SYNC_BYTES);
    let result = work();
    SYNC_BYTES_MAX.set(previous);
    result
}
