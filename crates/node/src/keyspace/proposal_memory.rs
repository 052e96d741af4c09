//! Limits the bytes of one group's proposals in flight. A write waits for room, in the order of arrival.
//!
//! Large writes may take only a part of the limit, so that small ones do not wait behind a burst of them.

use tokio::sync::{Semaphore, SemaphorePermit};

/// A write of up to this size is small.
const SMALL_BYTES_MAX: usize = 64 << 10;

pub(super) struct ProposalMemory {
    bytes_max: usize,
    all: Semaphore,
    large: Semaphore,
}

/// Released on drop.
pub(super) struct Reserved<'a> {
    _all: SemaphorePermit<'a>,
    _large: SemaphorePermit<'a>,
}

impl ProposalMemory {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, all: Semaphore::new(bytes_max), large: Semaphore::new(large_bytes_max(bytes_max)) }
    }

    /// The bytes that a write counts for, or `None` if it can never fit. `copied_bytes` are the values that it stores
    /// again without containing them.
    pub fn cost(&self, command_bytes: usize, copied_bytes: usize) -> Option<usize> {
        (command_bytes <= self.bytes_max).then(|| command_bytes.saturating_add(copied_bytes).min(self.bytes_max))
    }

    /// Returns `None` if the write has to wait.
    pub fn try_reserve(&self, cost: usize) -> Option<Reserved<'_>> {
        let _large = self.large.try_acquire_many(self.large_permits(cost)).ok()?;
        Some(Reserved { _all: self.all.try_acquire_many(permits(cost)).ok()?, _large })
    }

    /// Waits for room. Cancel-safe.
    pub async fn reserve(&self, cost: usize) -> Reserved<'_> {
        let _large = self.large.acquire_many(self.large_permits(cost)).await.expect("it is never closed");
        Reserved { _all: self.all.acquire_many(permits(cost)).await.expect("it is never closed"), _large }
    }

    fn large_permits(&self, cost: usize) -> u32 {
        if cost <= SMALL_BYTES_MAX { 0 } else { permits(cost.min(large_bytes_max(self.bytes_max))) }
    }
}

fn large_bytes_max(bytes_max: usize) -> usize {
    bytes_max - bytes_max / 4
}

fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_small_write_overtakes_large_ones_that_wait() {
        let memory = ProposalMemory::new(4 * MIB);
        let running = memory.try_reserve(3 * MIB).unwrap();
        let mut waiting = memory.reserve(MIB).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        assert!(memory.try_reserve(100).is_some() && memory.reserve(100).now_or_never().is_some());
        drop(running);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn every_write_within_the_limit_fits_alone() {
        let memory = ProposalMemory::new(4 * MIB);
        assert!(memory.try_reserve(memory.cost(4 * MIB, 100 * MIB).unwrap()).is_some());
        assert_eq!(memory.cost(4 * MIB + 1, 0), None);
    }
}
