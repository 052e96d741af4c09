//! The one retry policy: a delay that doubles up to a limit, at a pace that depends on who is waiting.
//!
//! It draws no random numbers itself, so it also runs in a deterministic simulation.

use std::time::Duration;

/// The delays between the attempts of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    /// For a cheap attempt that a deadline depends on, such as reaching a new leader or renewing a lease.
    pub const URGENT: Self = Self::from_millis(20, 50);
    /// For a client's request to a cluster that is unavailable or busy.
    pub const REQUEST: Self = Self::from_millis(20, 500);
    /// For a task that waits for another member, a disk or an operator.
    pub const BACKGROUND: Self = Self::from_millis(250, 1000);
    /// For expensive work, such as restarting a replica or uploading a backup.
    pub const COSTLY: Self = Self::from_millis(1000, 32_000);
    /// After a lost compare-and-swap.
    pub const CONFLICT: Self = Self::from_millis(1, 32);

    const fn from_millis(first: u64, longest: u64) -> Self {
        Self { next: Duration::from_millis(first), longest: Duration::from_millis(longest) }
    }

    /// Changes the limit.
    pub fn up_to(self, longest: Duration) -> Self {
        Self { next: self.next.min(longest), longest }
    }

    /// Shortens all delays by up to half, so that callers which failed together do not retry together.
    pub fn with_jitter(self, random: u8) -> Self {
        let shorten = |delay: Duration| delay - delay * u32::from(random) / 512;
        Self { next: shorten(self.next), longest: shorten(self.longest) }
    }

    /// The delay before the next attempt.
    pub const fn delay(&self) -> Duration {
        self.next
    }

    /// The limit, for a caller that does not count its attempts.
    pub const fn longest(&self) -> Duration {
        self.longest
    }

    /// Returns the delay, and doubles it for the next time.
    pub fn advance(&mut self) -> Duration {
        let doubled = self.longest.min(self.next * 2);
        std::mem::replace(&mut self.next, doubled)
    }

    /// Sleeps until the next attempt.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.advance()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit() {
        let millis = |mut backoff: Backoff| [(); 7].map(|()| backoff.advance().as_millis());
        assert_eq!(millis(Backoff::REQUEST), [20, 40, 80, 160, 320, 500, 500]);
        assert_eq!(millis(Backoff::REQUEST.with_jitter(128)), [15, 30, 60, 120, 240, 375, 375]);
        assert_eq!(millis(Backoff::COSTLY.up_to(Duration::from_millis(5))), [5; 7]);
    }
}
