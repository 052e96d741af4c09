//! Per-machine time. Each machine runs tick by tick on its own paused tokio runtime, and its clock may drift.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Converts between a machine's local time and world time.
#[derive(Debug)]
pub struct MachineClock {
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// World time and local time at the start of the current tick.
    tick_world: Duration,
    tick_local: Option<Instant>,
    /// Local time at the end of the tick. Tokio's timers have millisecond resolution, so a tick may overshoot. The next
    /// tick is then shorter.
    tick_end: Option<Instant>,
    /// Local seconds per world second.
    rate: f64,
}

impl MachineClock {
    /// Creates a clock that starts at world time `now`.
    pub fn new(now: Duration, rate: f64) -> MachineClock {
        MachineClock { inner: Mutex::new(Inner { tick_world: now, tick_local: None, tick_end: None, rate }) }
    }

    /// Starts a tick at world time `now` and returns the local time at which it ends. `missed` is the world time
    /// skipped since the previous tick. Must be called inside the machine's runtime.
    pub fn begin_tick(&self, now: Duration, tick: Duration, missed: Duration) -> Instant {
        let mut inner = self.inner.lock();
        let start = inner.tick_end.unwrap_or_else(Instant::now) + missed.mul_f64(inner.rate);
        let end = start + tick.mul_f64(inner.rate);
        inner.tick_world = now;
        inner.tick_local = Some(start);
        inner.tick_end = Some(end);
        end
    }

    pub fn set_rate(&self, rate: f64) {
        self.inner.lock().rate = rate;
    }

    /// Converts a world duration to a local one.
    pub fn local(&self, world: Duration) -> Duration {
        world.mul_f64(self.inner.lock().rate)
    }

    /// The current world time, or the start time before the first tick. Must be called inside the machine's runtime.
    pub fn world_now(&self) -> Duration {
        let inner = self.inner.lock();
        match inner.tick_local {
            Some(local) => inner.tick_world + (Instant::now() - local).div_f64(inner.rate),
            None => inner.tick_world,
        }
    }
}
