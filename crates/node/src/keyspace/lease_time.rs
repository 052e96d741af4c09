//! The time by which leases age. It stands still while clients cannot renew them.
//!
//! That is the case while the process is suspended, and while renewals wait at the leader without any of them
//! finishing. A renewal waits for the entries before it, which a stalled disk can hold up while heartbeats continue.

use std::time::Duration;

#[derive(Debug)]
pub struct LeaseTime {
    gap_max: Duration,
    wait_max: Duration,
    /// The latest time passed to `at`.
    last_read: Duration,
    elapsed: Duration,
    /// Counts the waits that have begun.
    waits: u64,
    /// When the time stops, unless a wait ends first.
    stops_at: Option<Duration>,
}

/// One renewal's wait for the confirmation of the leadership.
pub struct Wait(u64);

impl LeaseTime {
    /// Creates a clock that must be read at least every `gap_max`. A longer gap is treated as a suspension. It also
    /// stops once renewals have waited for `wait_max`.
    pub fn new(gap_max: Duration, wait_max: Duration) -> Self {
        Self { gap_max, wait_max, last_read: Duration::ZERO, elapsed: Duration::ZERO, waits: 0, stops_at: None }
    }

    /// Converts the monotonic time `now`. The result never decreases.
    pub fn at(&mut self, now: Duration) -> Duration {
        if now.saturating_sub(self.last_read) <= self.gap_max {
            self.elapsed += now.min(self.stops_at.unwrap_or(now)).saturating_sub(self.last_read);
        }
        self.last_read = self.last_read.max(now);
        self.elapsed
    }

    /// A wait that fails or is cancelled counts until a later one ends, because its client is about to try again.
    pub fn begin_wait(&mut self, now: Duration) -> Wait {
        self.waits += 1;
        self.stops_at.get_or_insert(now + self.wait_max);
        Wait(self.waits)
    }

    pub fn end_wait(&mut self, now: Duration, wait: Wait) {
        self.at(now);
        let is_latest = wait.0 == self.waits;
        self.stops_at = self.stops_at.filter(|_| !is_latest).map(|_| now + self.wait_max);
    }

    pub fn is_stopped(&self, now: Duration) -> bool {
        self.stops_at.is_some_and(|stops_at| now >= stops_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_stops_only_while_no_wait_ends() {
        let s = Duration::from_secs;
        let mut time = LeaseTime::new(s(100), s(2));
        let [first, second, _cancelled] = [0, 0, 0].map(|now| time.begin_wait(s(now)));
        time.end_wait(s(2), first);
        time.end_wait(s(4), second);
        assert_eq!([time.at(s(5)), time.at(s(20))], [s(5), s(6)]);
        assert!(time.is_stopped(s(20)));
        let retry = time.begin_wait(s(21));
        time.end_wait(s(30), retry);
        assert_eq!(time.at(s(40)), s(16));
    }
}
