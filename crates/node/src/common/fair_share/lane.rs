//! Spaces the steps of one kind of bulk work in one keyspace.
//!
//! If steps take 4 ms and may have a concurrency of 0.5, one starts every 8 ms. Their duration is measured, so the pace
//! follows the machine and slows when that is overloaded.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Timers fire up to this late. The next steps may make up for that.
const SLACK: Duration = Duration::from_millis(2);

/// A step that waited for an election or a stuck disk says nothing about the next one.
const DURATION_MAX: Duration = Duration::from_millis(100);

/// A keyspace's small writes share entries with its large ones, and so can wait this long.
const SPACING_MAX: Duration = Duration::from_millis(100);

/// An estimate of the time that encoding and sending a response takes after its step has ended.
const SEND_NANOS_PER_BYTE: u64 = 4;

#[derive(Default)]
pub(super) struct Lane {
    /// When the next step may start. The lock also queues the steps.
    next_start: tokio::sync::Mutex<Option<Instant>>,
    /// A moving average.
    duration: Mutex<Option<Duration>>,
}

/// A step in progress. Dropping it measures the step.
pub(crate) struct Turn {
    lane: Arc<Lane>,
    started: Instant,
    on_network: Duration,
    sending: Duration,
}

impl Lane {
    /// Returns `None` if pacing has ended meanwhile.
    pub async fn turn(self: &Arc<Self>, concurrency: impl Fn() -> Option<f64>) -> Option<Turn> {
        let mut next_start = self.next_start.lock().await;
        let concurrency = concurrency()?;
        let due = next_start.unwrap_or_else(Instant::now);
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        let started = Instant::now();
        let spacing = self.duration.lock().unwrap_or(SLACK).div_f64(concurrency).min(SPACING_MAX);
        *next_start = Some(due + (started - due).saturating_sub(SLACK) + spacing);
        Some(Turn { lane: self.clone(), started, on_network: Duration::ZERO, sending: Duration::ZERO })
    }
}

impl Turn {
    /// Leaves out the time that the step will spend on the network, where it delays no neighbour.
    pub fn excluding(mut self, on_network: Duration) -> Self {
        self.on_network = on_network;
        self
    }

    /// Ends a step whose result has yet to be sent to a client.
    pub fn end_with_response(mut self, cost_bytes: usize) {
        self.sending = Duration::from_nanos(cost_bytes as u64 * SEND_NANOS_PER_BYTE);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let took = (self.started.elapsed().saturating_sub(self.on_network) + self.sending).min(DURATION_MAX);
        let mut duration = self.lane.duration.lock();
        *duration = Some(duration.map_or(took, |average| (average * 3 + took) / 4));
    }
}
