//! Limits the number of handshakes in flight.
//!
//! A new handshake is always admitted. At the limit the oldest one is evicted, so stalled clients cannot lock out new
//! ones.

use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::oneshot;

pub(crate) struct HandshakeLimiter {
    max: usize,
    in_flight: Mutex<InFlight>,
}

#[derive(Default)]
struct InFlight {
    next_id: u64,
    /// In arrival order, and therefore sorted by ID.
    permits: VecDeque<(u64, oneshot::Sender<()>)>,
}

/// A slot for one handshake, released on drop.
pub(crate) struct Permit<'a> {
    limiter: &'a HandshakeLimiter,
    id: u64,
    evicted: oneshot::Receiver<()>,
}

impl HandshakeLimiter {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, in_flight: Mutex::default() }
    }

    pub(crate) fn acquire(&self) -> Permit<'_> {
        let (sender, evicted) = oneshot::channel();
        let mut in_flight = self.in_flight.lock();
        if in_flight.permits.len() >= self.max {
            // Dropping the sender notifies the permit's holder.
            in_flight.permits.pop_front();
        }
        let id = in_flight.next_id;
        in_flight.next_id += 1;
        in_flight.permits.push_back((id, sender));
        Permit { limiter: self, id, evicted }
    }
}

impl Permit<'_> {
    /// Resolves when a newer handshake evicts this one.
    pub(crate) async fn evicted(&mut self) {
        // Nothing is ever sent: the channel only closes.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut in_flight = self.limiter.in_flight.lock();
        if let Ok(at) = in_flight.permits.binary_search_by_key(&self.id, |(id, _)| *id) {
            in_flight.permits.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Duration, timeout};

    #[tokio::test]
    async fn oldest_handshake_is_evicted_at_the_limit() {
        let limiter = HandshakeLimiter::new(2);
        let mut first = limiter.acquire();
        let mut second = limiter.acquire();
        assert!(timeout(Duration::from_millis(10), first.evicted()).await.is_err());
        let third = limiter.acquire();
        timeout(Duration::from_secs(10), first.evicted()).await.unwrap();
        assert!(timeout(Duration::from_millis(10), second.evicted()).await.is_err());
        drop(third);
        let _fourth = limiter.acquire();
        assert!(timeout(Duration::from_millis(10), second.evicted()).await.is_err(), "a slot was free");
        drop((first, second));
        assert_eq!(limiter.in_flight.lock().permits.len(), 1);
    }
}
