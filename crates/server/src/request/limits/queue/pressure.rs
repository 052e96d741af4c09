//! Tells a burst, which waits, from a lasting overload, whose excess is rejected.
//!
//! All limits are amounts of time at the queue's recent rate, so they need no setting. A window in which no call has
//! succeeded does not count: the cause is then an election or a stalled disk, and not the load.

use std::time::Duration;
use tokio::time::Instant;

pub(super) const WINDOW: Duration = Duration::from_millis(500);

/// For how many windows a queue must hold more than a second of work before any call is rejected.
const LONG_WINDOWS_MAX: u32 = 3;

/// A queue that is draining may hold this many seconds of work. More would time out anyway.
const BURST_SECONDS: usize = 5;

/// An overload ends after this long without a rejection. A busy connection delivers its calls in clumps.
const CALM: Duration = Duration::from_secs(1);

/// The recent history of one queue.
pub(super) struct Pressure {
    window_start: Instant,
    /// The calls that have succeeded in each window, newest first.
    successes: [usize; 3],
    /// The queue's length at the end of the previous window.
    last_length: usize,
    /// The windows at whose end the queue was long, and those of them in which it did not shrink.
    long_windows: u32,
    standing_windows: u32,
    /// The end of the last window with a rejection.
    last_rejection: Instant,
}

impl Pressure {
    pub fn new() -> Self {
        Self {
            window_start: Instant::now(),
            successes: [0; 3],
            last_length: 0,
            long_windows: 0,
            standing_windows: 0,
            last_rejection: Instant::now(),
        }
    }

    pub fn count_success(&mut self) {
        self.successes[0] += 1;
    }

    pub fn count_rejection(&mut self) {
        self.last_rejection = self.window_start + WINDOW;
    }

    /// The calls that have succeeded in the last second.
    pub fn per_second(&self) -> usize {
        let [current, previous, oldest] = self.successes;
        previous + current.max(oldest)
    }

    /// Whether the queue stands without draining. That lasts until it is [`CALM`].
    pub fn is_overloaded(&self) -> bool {
        self.standing_windows >= LONG_WINDOWS_MAX
    }

    /// How many calls may go on waiting. `None` while it is too early to tell.
    ///
    /// An overload keeps one second of work. Rejecting lowers the rate, so the rest would be rejected anyway, but late.
    pub fn length_max(&self) -> Option<usize> {
        let seconds = if self.is_overloaded() { 1 } else { BURST_SECONDS };
        (self.long_windows >= LONG_WINDOWS_MAX).then(|| self.per_second() * seconds)
    }

    /// Ends the current window if that is due, and returns whether any call has succeeded in it. A queue of up to
    /// `short_length` calls is never long.
    pub fn advance(&mut self, now: Instant, length: usize, short_length: usize) -> Option<bool> {
        let windows = now.saturating_duration_since(self.window_start).as_nanos() / WINDOW.as_nanos();
        if windows == 0 {
            return None;
        }
        let has_progressed = self.successes[0] > 0;
        if has_progressed || length == 0 {
            self.assess(now, length, short_length);
        }
        for _ in 0..windows.min(self.successes.len() as u128) {
            self.successes.rotate_right(1);
            self.successes[0] = 0;
        }
        self.window_start = if windows == 1 { self.window_start + WINDOW } else { now };
        Some(has_progressed)
    }

    fn assess(&mut self, now: Instant, length: usize, short_length: usize) {
        let has_shrunk = length < std::mem::replace(&mut self.last_length, length);
        let is_long = if self.is_overloaded() {
            now < self.last_rejection + CALM
        } else {
            length > self.per_second().max(short_length)
        };
        if is_long {
            self.long_windows = self.long_windows.saturating_add(1);
            self.standing_windows = self.standing_windows.saturating_add(u32::from(!has_shrunk));
        } else {
            self.long_windows = 0;
            self.standing_windows = 0;
        }
    }
}
