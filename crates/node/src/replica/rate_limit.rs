//! Limits the rate of a replica's requests. Time comes from tokio, so that a simulation stays deterministic.

use parking_lot::Mutex;
use quorate_proto::limit::{Limit, RECENT};
use quorate_proto::quorate_v1::LimitUsage;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// An idle replica saves up the requests of this long.
const BURST: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct RateLimit {
    /// 0 for no limit.
    per_second: AtomicU32,
    /// When the admitted requests would have ended, had they arrived evenly at the limit.
    busy_until: Mutex<Option<Instant>>,
    pub admitted: AtomicU64,
    /// The requests that had to wait, or were rejected.
    pub throttled: AtomicU64,
    last_throttled: Mutex<Option<Instant>>,
}

impl RateLimit {
    pub(crate) fn set(&self, per_second: u32) {
        self.per_second.store(per_second, Relaxed);
    }

    /// Counts a request that has to wait, or is rejected.
    pub fn count_throttled(&self) {
        self.throttled.fetch_add(1, Relaxed);
        *self.last_throttled.lock() = Some(Instant::now());
    }

    /// `None` if there is no limit.
    pub fn usage(&self) -> Option<LimitUsage> {
        let is_reached = self.last_throttled.lock().is_some_and(|time| time.elapsed() < RECENT);
        (self.per_second.load(Relaxed) > 0).then(|| Limit::Rate.usage(0, 0, is_reached))
    }

    /// Counts a request if it is within the limit, and returns whether it is.
    pub fn admit(&self) -> bool {
        let is_admitted = Duration::from_secs(1).checked_div(self.per_second.load(Relaxed)).is_none_or(|cost| {
            let now = Instant::now();
            let mut busy_until = self.busy_until.lock();
            let until = busy_until.map_or(now, |until| until.max(now)) + cost;
            (until <= now + BURST).then(|| *busy_until = Some(until)).is_some()
        });
        self.admitted.fetch_add(u64::from(is_admitted), Relaxed);
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_one_second_is_admitted_and_then_the_rate() {
        let limit = RateLimit::default();
        let admitted = || (0..1000).filter(|_| limit.admit()).count();
        assert_eq!(admitted(), 1000);
        limit.set(100);
        assert_eq!(admitted(), 100);
        tokio::time::advance(Duration::from_millis(250)).await;
        assert_eq!(admitted(), 25);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(admitted(), 100);
    }
}
