//! Compares the process's real memory use with its limit, because the budget cannot count everything.
//!
//! As the use nears the limit, the allocator returns what is free, then the record cache shrinks, then the budget takes
//! less work, and at last no more large work or data. Page cache does not count, because the kernel reclaims it.

use crate::auth::PASSWORD_CHECK_BYTES;
use parking_lot::Mutex;
use quorate_node::Node;
use quorate_node::budget::{Budget, Use};
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The use above which a step is taken.
#[derive(Clone, Copy)]
struct Threshold {
    percent: u64,
    /// A small member acts sooner, once only this much is free. A password check or a large response takes as much
    /// there as anywhere.
    free_bytes_min: u64,
}

const PURGE: Threshold = Threshold { percent: 70, free_bytes_min: 64 << 20 };
const SHRINK: Threshold = Threshold { percent: 75, free_bytes_min: 56 << 20 };
const TIGHT: Threshold = Threshold { percent: 80, free_bytes_min: 48 << 20 };
const SHORT: Threshold = Threshold { percent: 88, free_bytes_min: 24 << 20 };
/// A shortage lasts until the use is below this.
const RELIEF: Threshold = Threshold { percent: 80, free_bytes_min: 28 << 20 };

/// Data stops growing once it leaves only this much, because the remedy needs a login, deletes and a compaction.
const DATA_FULL_FREE_BYTES: u64 = 36 << 20;
/// It may grow again once it leaves this much. Writes take about the difference, and stop with the growth.
const DATA_RELIEF_FREE_BYTES: u64 = 46 << 20;

/// A member with this much memory or less cannot spare what the allocator keeps for reuse.
const SMALL_MEMORY_BYTES: u64 = 256 << 20;

/// The next sample comes before this rate of growth could reach [`SHRINK`].
const GROWTH_BYTES_PER_MILLISECOND: u64 = 1 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Also how often the allocator purges without pressure. It would otherwise do that only during later allocations,
/// which an idle member may not make.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Which of its free memory the allocator is to return to the operating system.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purge {
    /// What has been unused for a while.
    Idle,
    /// All of it, and until the next purge also whatever is freed.
    All,
    /// The same, and from now on it wastes as little as it can, at some cost in speed.
    Compact,
}

/// The thread that takes the samples. It ends after this is dropped.
pub(super) struct MemoryWatch {
    node: Arc<Mutex<Option<Node>>>,
}

/// Ends [`MemoryWatch::protect`] on drop.
pub(super) struct Protection<'a>(&'a MemoryWatch);

impl MemoryWatch {
    /// Without `memory_bytes`, it only purges now and then.
    pub fn start(memory_bytes: Option<u64>, purge: fn(Purge)) -> io::Result<Self> {
        let node = Arc::default();
        if memory_bytes.is_some_and(|bytes| bytes <= SMALL_MEMORY_BYTES) {
            // Before the data is loaded.
            purge(Purge::Compact);
        }
        let sampler = Sampler { memory_bytes: memory_bytes.unwrap_or(u64::MAX), purge, node: Arc::downgrade(&node) };
        std::thread::Builder::new().name("quorate-memory".into()).spawn(|| sampler.run())?;
        Ok(Self { node })
    }

    /// Lets the samples act on the cache and the budget of `node`.
    pub fn protect(&self, node: &Node) -> Protection<'_> {
        *self.node.lock() = Some(node.clone());
        Protection(self)
    }
}

impl Drop for Protection<'_> {
    fn drop(&mut self) {
        *self.0.node.lock() = None;
    }
}

struct Sampler {
    memory_bytes: u64,
    purge: fn(Purge),
    node: Weak<Mutex<Option<Node>>>,
}

impl Sampler {
    fn run(self) {
        let mut last_purge = Instant::now();
        let mut left_by_data_bytes = u64::MAX;
        while let Some(node) = self.node.upgrade() {
            let mut usage = self.sample();
            if self.memory_bytes <= SMALL_MEMORY_BYTES {
                (self.purge)(Purge::Compact);
                usage = self.sample();
            } else if usage.exceeds(PURGE) {
                (self.purge)(Purge::All);
                usage = self.sample();
            } else if last_purge.elapsed() >= INTERVAL_MAX {
                (self.purge)(Purge::Idle);
                last_purge = Instant::now();
            }
            if let Some(node) = &*node.lock() {
                respond(node, usage);
                left_by_data_bytes = limit_data(node.budget(), usage, left_by_data_bytes);
            }
            drop(node);
            std::thread::sleep(usage.interval());
        }
    }

    fn sample(&self) -> Usage {
        Usage { used_bytes: quorate_os::unreclaimable_bytes().unwrap_or(0), memory_bytes: self.memory_bytes }
    }
}

/// The index takes more than it counts if its keys are long, and the rest of a small member takes more than its part.
/// Returns the memory that the data leaves, which must be too little in two samples in a row.
fn limit_data(budget: &Budget, usage: Usage, previous_bytes: u64) -> u64 {
    let password_bytes = if budget.used(Use::PasswordChecks) > 0 { PASSWORD_CHECK_BYTES } else { 0 };
    let left_bytes = usage.free_bytes().saturating_add(budget.charged_bytes().0 as u64 + password_bytes);
    if left_bytes.max(previous_bytes) < DATA_FULL_FREE_BYTES {
        budget.stop_state_growth();
    } else if usage.free_bytes() > DATA_RELIEF_FREE_BYTES {
        budget.allow_state_growth();
    }
    left_bytes
}

fn respond(node: &Node, usage: Usage) {
    let budget = node.budget();
    budget.set_free_bytes(usage.free_bytes());
    node.limit_record_cache(usage.cache_bytes_max(node.record_cache_bytes()));
    budget.set_tight(usage.exceeds(TIGHT));
    let was_short = budget.is_short();
    if usage.is_short(was_short) == was_short {
        return;
    }
    budget.set_short(!was_short);
    let used_mib = usage.used_bytes >> 20;
    let memory_mib = usage.memory_bytes >> 20;
    if was_short {
        tracing::info!(used_mib, memory_mib, "memory is available again");
    } else {
        tracing::warn!(used_mib, memory_mib, "short of memory; large requests wait or are rejected");
    }
}

#[derive(Clone, Copy)]
struct Usage {
    used_bytes: u64,
    memory_bytes: u64,
}

impl Usage {
    fn part(self, Threshold { percent, free_bytes_min }: Threshold) -> u64 {
        let leaving_free = self.memory_bytes.saturating_sub(free_bytes_min).max(self.memory_bytes / 2);
        leaving_free.min(self.memory_bytes / 100 * percent)
    }

    fn free_bytes(self) -> u64 {
        self.memory_bytes.saturating_sub(self.used_bytes)
    }

    fn exceeds(self, threshold: Threshold) -> bool {
        self.used_bytes > self.part(threshold)
    }

    /// The size at which a cache that has `cache_bytes` now leaves the use at [`SHRINK`].
    fn cache_bytes_max(self, cache_bytes: u64) -> u64 {
        self.part(SHRINK).saturating_add(cache_bytes).saturating_sub(self.used_bytes)
    }

    fn is_short(self, was_short: bool) -> bool {
        self.exceeds(if was_short { RELIEF } else { SHORT })
    }

    fn interval(self) -> Duration {
        let millis = self.part(SHRINK).saturating_sub(self.used_bytes) / GROWTH_BYTES_PER_MILLISECOND;
        Duration::from_millis(millis).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_gives_way_before_work_does_and_a_shortage_outlasts_its_threshold() {
        // In MiB, of 1000 with 100 in the cache.
        for (used_mib, cache_mib_max, becomes_short, stays_short) in
            [(300, 550, false, false), (790, 60, false, false), (860, 0, false, true), (890, 0, true, true)]
        {
            let usage = Usage { used_bytes: used_mib << 20, memory_bytes: 1000 << 20 };
            let actual = (usage.cache_bytes_max(100 << 20) >> 20, usage.is_short(false), usage.is_short(true));
            assert_eq!(actual, (cache_mib_max, becomes_short, stays_short), "{used_mib}");
        }
    }

    #[test]
    fn a_small_member_takes_less_work_sooner() {
        let tight_mib = |mib: u64| Usage { used_bytes: 0, memory_bytes: mib << 20 }.part(TIGHT) >> 20;
        assert_eq!([64, 128, 1000].map(tight_mib), [32, 80, 800]);
    }
}
