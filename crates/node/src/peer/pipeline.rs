//! Limits the batches in flight according to the distance that they travel.
//!
//! On a local network, a few slots keep the peers busy, and requests that wait for a slot form large batches. Between
//! zones, that wait would last for much of a round trip, so there are extra slots. They open at even intervals.
//! Otherwise a burst would fill them with batches of one request, and the rest would wait as long as before.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// The resolution of tokio's timers.
const SPACING_MIN: Duration = Duration::from_millis(1);

/// A request then waits for at most this fraction of the time that it spends on the network.
const EXTRA_SLOTS_MAX: usize = 32;

/// How many more batches may be in flight if each spends `transit` on the network.
pub(crate) fn extra_slots(transit: Duration) -> usize {
    (transit.div_duration_f32(SPACING_MIN) as usize).min(EXTRA_SLOTS_MAX)
}

pub(crate) struct Pipeline {
    local_slots: usize,
    slots: Arc<Slots>,
    last_start: Instant,
}

#[derive(Default)]
struct Slots {
    taken: AtomicUsize,
    freed: Notify,
}

/// Permission to have one batch in flight. Released on drop.
pub(crate) struct Slot(Arc<Slots>);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Ordering::AcqRel);
        self.0.freed.notify_one();
    }
}

impl Pipeline {
    /// Creates a pipeline that has `local_slots` on a local network.
    pub fn new(local_slots: usize) -> Self {
        Self { local_slots, slots: Arc::default(), last_start: Instant::now() }
    }

    /// Waits for a request and a slot, and then takes all that are queued. `None` once the queue is closed.
    pub async fn next_batch<T>(
        &mut self,
        queue: &mut mpsc::Receiver<T>,
        transit: impl Fn() -> Duration,
    ) -> Option<(Vec<T>, Slot)> {
        let first = queue.recv().await?;
        let slot = self.acquire(transit).await;
        let mut batch = Vec::with_capacity(queue.len() + 1);
        batch.push(first);
        batch.extend((0..queue.len()).map_while(|_| queue.try_recv().ok()));
        Some((batch, slot))
    }

    /// Waits for a slot. `transit` returns the time that a batch spends on the network.
    pub async fn acquire(&mut self, transit: impl Fn() -> Duration) -> Slot {
        while let Some(extra_taken) = self.slots.taken.load(Ordering::Acquire).checked_sub(self.local_slots) {
            let transit = transit();
            let extra = extra_slots(transit);
            if extra_taken >= extra {
                self.slots.freed.notified().await;
                continue;
            }
            let due = self.last_start + transit / extra as u32;
            if Instant::now() >= due {
                break;
            }
            // Either event may have opened a slot.
            let _ = tokio::time::timeout_at(due, self.slots.freed.notified()).await;
        }
        self.last_start = Instant::now();
        self.slots.taken.fetch_add(1, Ordering::AcqRel);
        Slot(self.slots.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When each slot opens, in milliseconds, if none is released.
    async fn openings(transit: Duration) -> Vec<u128> {
        let mut pipeline = Pipeline::new(2);
        let start = Instant::now();
        let mut held = Vec::new();
        while let Ok(slot) = tokio::time::timeout(Duration::from_secs(60), pipeline.acquire(|| transit)).await {
            held.push((slot, start.elapsed().as_millis()));
        }
        held.into_iter().map(|(_, at)| at).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn extra_slots_open_evenly_over_the_transit_time() {
        assert_eq!(openings(Duration::from_micros(900)).await, [0, 0]);
        assert_eq!(openings(Duration::from_millis(4)).await, [0, 0, 1, 2, 3, 4]);
        assert_eq!(openings(Duration::from_millis(320)).await[1..], (0..=320).step_by(10).collect::<Vec<_>>());
    }
}
