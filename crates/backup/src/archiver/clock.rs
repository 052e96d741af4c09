//! The wall clock, and the time that retention goes by.
//!
//! A clock that jumps ahead would make retention delete what is still needed, which correcting the clock cannot undo. A
//! jump is therefore believed only after it has lasted for an hour. The same goes for the time at which the member
//! starts, because a machine can boot with a wrong clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const TRUST_AFTER: Duration = Duration::from_hours(1);

pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

pub(super) struct RetentionClock {
    /// Two earlier readings of the wall clock, oldest first, each with the monotonic time.
    readings: [(u64, Instant); 2],
    started: Instant,
}

impl RetentionClock {
    pub(super) fn new() -> Self {
        Self { readings: [(now_ms(), Instant::now()); 2], started: Instant::now() }
    }

    /// Points before this time have expired. 0 if `retention` is zero, which keeps everything, and after the start.
    pub(super) fn cutoff_ms(&mut self, retention: Duration) -> u64 {
        let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        if retention_ms == 0 || self.started.elapsed() < retention.min(TRUST_AFTER) {
            return 0;
        }
        self.trusted_ms(now_ms(), Instant::now()).saturating_sub(retention_ms)
    }

    fn trusted_ms(&mut self, wall_ms: u64, now: Instant) -> u64 {
        if now - self.readings[1].1 >= TRUST_AFTER {
            self.readings = [self.readings[1], (wall_ms, now)];
        }
        self.readings.iter().map(|(ms, at)| ms + (now - *at).as_millis() as u64).fold(wall_ms, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_ahead_is_believed_only_once_it_has_lasted() {
        const HOUR_MS: u64 = 3_600_000;
        const JUMP_MS: u64 = 1000 * HOUR_MS;
        let start = Instant::now();
        let mut clock = RetentionClock { readings: [(0, start); 2], started: start };
        let times =
            [0, 1, 2].map(|hours| clock.trusted_ms(JUMP_MS + hours * HOUR_MS, start + Duration::from_hours(hours)));
        assert_eq!(times, [0, HOUR_MS, JUMP_MS + 2 * HOUR_MS]);
    }

    #[test]
    fn the_time_at_the_start_expires_nothing() {
        assert_eq!(RetentionClock::new().cutoff_ms(Duration::from_hours(168)), 0);
    }
}
