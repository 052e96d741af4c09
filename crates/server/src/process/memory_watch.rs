//! Compares the process's real memory use with its limit, because the budget cannot count everything.
//!
//! As the use nears the limit, the allocator returns what is free, then the record cache shrinks, and at last the budget
//! takes no more large work. Page cache does not count, because the kernel reclaims it.

use parking_lot::Mutex;
use quorate_node::Node;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Percentages of the member's memory, above which each step is taken.
const PURGE_PERCENT: u64 = 70;
const SHRINK_PERCENT: u64 = 75;
const SHORT_PERCENT: u64 = 88;
/// A shortage lasts until the use is below this.
const RELIEF_PERCENT: u64 = 80;

/// The next sample comes before this rate of growth could reach [`SHRINK_PERCENT`].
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
    /// All of it.
    All,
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
        while let Some(node) = self.node.upgrade() {
            let mut usage = self.sample();
            if usage.exceeds(PURGE_PERCENT) {
                (self.purge)(Purge::All);
                usage = self.sample();
            } else if last_purge.elapsed() >= INTERVAL_MAX {
                (self.purge)(Purge::Idle);
                last_purge = Instant::now();
            }
            if let Some(node) = &*node.lock() {
                respond(node, usage);
            }
            drop(node);
            std::thread::sleep(usage.interval());
        }
    }

    fn sample(&self) -> Usage {
        Usage { used_bytes: quorate_os::unreclaimable_bytes().unwrap_or(0), memory_bytes: self.memory_bytes }
    }
}

fn respond(node: &Node, usage: Usage) {
    node.limit_record_cache(usage.cache_bytes_max(node.record_cache_bytes()));
    let budget = node.budget();
    let was_short = budget.is_short();
    if usage.is_short(was_short) == was_short {
        return;
    }
    budget.set_short(!was_short);
    let (used_mib, memory_mib) = (usage.used_bytes >> 20, usage.memory_bytes >> 20);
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
    fn part(self, percent: u64) -> u64 {
        self.memory_bytes / 100 * percent
    }

    fn exceeds(self, percent: u64) -> bool {
        self.used_bytes > self.part(percent)
    }

    /// The size at which a cache that has `cache_bytes` now leaves the use at [`SHRINK_PERCENT`].
    fn cache_bytes_max(self, cache_bytes: u64) -> u64 {
        self.part(SHRINK_PERCENT).saturating_add(cache_bytes).saturating_sub(self.used_bytes)
    }

    fn is_short(self, was_short: bool) -> bool {
        self.exceeds(if was_short { RELIEF_PERCENT } else { SHORT_PERCENT })
    }

    fn interval(self) -> Duration {
        let millis = self.part(SHRINK_PERCENT).saturating_sub(self.used_bytes) / GROWTH_BYTES_PER_MILLISECOND;
        Duration::from_millis(millis).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_gives_way_before_work_does_and_a_shortage_outlasts_its_threshold() {
        // Of 1000 bytes, with 100 in the cache.
        for (used_bytes, cache_bytes_max, becomes_short, stays_short) in
            [(300, 550, false, false), (790, 60, false, false), (860, 0, false, true), (890, 0, true, true)]
        {
            let usage = Usage { used_bytes, memory_bytes: 1000 };
            let actual = (usage.cache_bytes_max(100), usage.is_short(false), usage.is_short(true));
            assert_eq!(actual, (cache_bytes_max, becomes_short, stays_short), "{used_bytes}");
        }
    }
}
