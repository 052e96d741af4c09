//! Estimates how long the network takes to reach a peer and return.
//!
//! A response also waits for queues and disks, so the estimate is the fastest recent one. A busy peer on the local
//! network thus does not look distant.

use std::time::Duration;
use tokio::time::Instant;

/// How often a peer is probed, so that every window has a response that did not wait for a disk.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The minimum over the current window and the one before it.
#[derive(Debug, Default)]
pub(super) struct RoundTrip {
    current: Option<Window>,
    previous_min: Option<Duration>,
    pub last_response: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    start: Instant,
    min: Duration,
}

impl RoundTrip {
    pub fn record(&mut self, sent: Instant, received: Instant) {
        let took = received - sent;
        self.last_response = Some(received);
        match &mut self.current {
            Some(window) if received - window.start < PROBE_INTERVAL => window.min = window.min.min(took),
            Some(_) | None => {
                self.previous_min = self.current.map(|window| window.min);
                self.current = Some(Window { start: received, min: took });
            }
        }
    }

    /// `None` unless the peer has responded recently.
    pub fn estimate(&self) -> Option<Duration> {
        let current = self.current.filter(|window| window.start.elapsed() < PROBE_INTERVAL * 3)?;
        Some(current.min.min(self.previous_min.unwrap_or(Duration::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_estimate_ignores_slow_responses_but_follows_a_longer_route() {
        let mut round_trip = RoundTrip::default();
        for (pause_s, took_ms, expected_ms) in [(0, 9, 9), (1, 2, 2), (1, 300, 2), (5, 40, 2), (5, 41, 40)] {
            tokio::time::advance(Duration::from_secs(pause_s)).await;
            let sent = Instant::now();
            tokio::time::advance(Duration::from_millis(took_ms)).await;
            round_trip.record(sent, Instant::now());
            assert_eq!(round_trip.estimate(), Some(Duration::from_millis(expected_ms)));
        }
        tokio::time::advance(PROBE_INTERVAL * 3).await;
        assert_eq!(round_trip.estimate(), None);
    }
}
