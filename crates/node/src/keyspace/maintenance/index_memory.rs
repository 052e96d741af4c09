//! Divides a member's key index memory among its replicas, so that the largest is the first to reject writes.

use parking_lot::Mutex;
use std::sync::Arc;

/// A delete whose tombstones take no more than this is never rejected.
const TOMBSTONE_BYTES_ALWAYS_ALLOWED: u64 = 1 << 20;

/// How far the tombstones of one revision may exceed a limit on index memory.
pub(super) fn tombstone_allowance(bytes_max: u64) -> u64 {
    bytes_max / 4
}

/// The memory that all of a member's key indexes may use.
pub(crate) struct IndexMemory {
    bytes_max: u64,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    replicas: u64,
    bytes: u64,
}

/// One replica's part, which is released on drop.
pub(super) struct IndexShare {
    memory: Arc<IndexMemory>,
    bytes: u64,
}

impl IndexMemory {
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { bytes_max, usage: Mutex::default() })
    }

    /// The memory that the tombstones of one delete may take: what the indexes leave of their limit, and a quarter of
    /// that limit more. It is never zero, because deleting is how an index that is too large shrinks.
    pub fn tombstone_bytes_max(&self) -> u64 {
        let bytes_max = self.bytes_max;
        let left = bytes_max.saturating_add(tombstone_allowance(bytes_max)).saturating_sub(self.usage.lock().bytes);
        left.max(bytes_max / 8).max(TOMBSTONE_BYTES_ALWAYS_ALLOWED)
    }

    pub(super) fn share(self: &Arc<Self>) -> IndexShare {
        self.usage.lock().replicas += 1;
        IndexShare { memory: self.clone(), bytes: 0 }
    }
}

impl IndexShare {
    /// Records the size of this replica's index, and returns the size at which it must stop growing.
    ///
    /// That is four fifths of what the others leave. A replica that moves here can use up the rest, so a quarter of an
    /// equal share is always allowed.
    pub fn update(&mut self, bytes: u64) -> u64 {
        let (mut usage, max) = (self.memory.usage.lock(), self.memory.bytes_max);
        let others = usage.bytes - std::mem::replace(&mut self.bytes, bytes);
        usage.bytes = others + bytes;
        if usage.replicas == 1 { max } else { (max.saturating_sub(others) / 5 * 4).max(max / usage.replicas / 4) }
    }
}

impl Drop for IndexShare {
    fn drop(&mut self) {
        let mut usage = self.memory.usage.lock();
        usage.replicas -= 1;
        usage.bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_follows_what_the_other_replicas_use() {
        let memory = IndexMemory::new(1000);
        let mut large = memory.share();
        let mut small = memory.share();
        assert_eq!((large.update(800), small.update(100), large.update(800)), (800, 160, 720));
        assert_eq!((large.update(5000), small.update(100)), (720, 125));
        drop(large);
        assert_eq!((small.update(100), memory.share().update(0)), (1000, 720));
    }
}
