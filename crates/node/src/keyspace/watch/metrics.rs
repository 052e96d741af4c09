//! Watch metrics, stored in atomics so that they can be read without a lock.

use crate::common::budget::{Budget, Charge, Use};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Queued events are charged in steps of this size, and the first is free, so that few events touch the budget.
const CHARGE_STEP_BYTES: usize = 64 << 10;

/// The gauges and counters of one hub. Each is exact, but reading several does not give a consistent snapshot.
#[derive(Debug, Default)]
pub struct WatchMetrics {
    watchers: AtomicU64,
    watched_key_bytes: AtomicU64,
    streams: AtomicU64,
    slow_watchers: AtomicU64,
    pending_events: AtomicU64,
    pending_bytes: AtomicU64,
    pending_charge: OnceLock<Charge>,
    events_total: AtomicU64,
    overflows_total: AtomicU64,
}

impl WatchMetrics {
    /// The number of watchers.
    pub fn watchers(&self) -> u64 {
        self.watchers.load(Ordering::Relaxed)
    }

    /// The total size of the watched keys.
    pub fn watched_key_bytes(&self) -> u64 {
        self.watched_key_bytes.load(Ordering::Relaxed)
    }

    /// The number of open streams.
    pub fn streams(&self) -> u64 {
        self.streams.load(Ordering::Relaxed)
    }

    /// The number of watchers reading history because they started in the past or fell behind.
    pub fn slow_watchers(&self) -> u64 {
        self.slow_watchers.load(Ordering::Relaxed)
    }

    /// The number of events queued for live watchers.
    pub fn pending_events(&self) -> u64 {
        self.pending_events.load(Ordering::Relaxed)
    }

    /// The size of the queued events. An event queued for two watchers counts twice.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes.load(Ordering::Relaxed)
    }

    /// The number of events delivered so far.
    pub fn events_total(&self) -> u64 {
        self.events_total.load(Ordering::Relaxed)
    }

    /// The number of times a live watcher fell behind and its queue was dropped.
    pub fn overflows_total(&self) -> u64 {
        self.overflows_total.load(Ordering::Relaxed)
    }

    /// Whether the budget has room for this many more queued bytes.
    pub(super) fn try_charge_pending(&self, bytes: usize, budget: &Budget) -> bool {
        let charge = self.pending_charge.get_or_init(|| budget.empty(Use::WatchEvents));
        let missing = (self.pending_bytes() as usize + bytes).saturating_sub(charge.amount() + CHARGE_STEP_BYTES);
        missing == 0 || charge.try_add(missing.next_multiple_of(CHARGE_STEP_BYTES)).is_ok()
    }

    pub(super) fn pending_add(&self, events: usize, bytes: usize) {
        self.pending_events.fetch_add(events as u64, Ordering::Relaxed);
        self.pending_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn pending_sub(&self, events: usize, bytes: usize) {
        self.pending_events.fetch_sub(events as u64, Ordering::Relaxed);
        let left = self.pending_bytes.fetch_sub(bytes as u64, Ordering::Relaxed) as usize - bytes;
        if let Some(charge) = self.pending_charge.get().filter(|charge| charge.amount() >= left + CHARGE_STEP_BYTES) {
            charge.resize(left - left % CHARGE_STEP_BYTES);
        }
    }

    pub(super) fn delivered(&self, events: usize) {
        self.events_total.fetch_add(events as u64, Ordering::Relaxed);
    }

    pub(super) fn overflowed(&self) {
        self.overflows_total.fetch_add(1, Ordering::Relaxed);
    }
}

/// A guard that adds to a gauge and subtracts the same amount when dropped.
pub(super) struct Counted {
    amount: u64,
    metrics: Arc<WatchMetrics>,
    gauge: fn(&WatchMetrics) -> &AtomicU64,
}

impl Counted {
    pub(super) fn watcher(metrics: &Arc<WatchMetrics>) -> Self {
        Self::new(metrics, 1, |metrics| &metrics.watchers)
    }

    pub(super) fn watched_keys(metrics: &Arc<WatchMetrics>, bytes: u64) -> Self {
        Self::new(metrics, bytes, |metrics| &metrics.watched_key_bytes)
    }

    pub(super) fn stream(metrics: &Arc<WatchMetrics>) -> Self {
        Self::new(metrics, 1, |metrics| &metrics.streams)
    }

    pub(super) fn slow_watcher(metrics: &Arc<WatchMetrics>) -> Self {
        Self::new(metrics, 1, |metrics| &metrics.slow_watchers)
    }

    fn new(metrics: &Arc<WatchMetrics>, amount: u64, gauge: fn(&WatchMetrics) -> &AtomicU64) -> Self {
        gauge(metrics).fetch_add(amount, Ordering::Relaxed);
        Self { amount, metrics: metrics.clone(), gauge }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        (self.gauge)(&self.metrics).fetch_sub(self.amount, Ordering::Relaxed);
    }
}
