//! Makes many Raft groups tick at the same instants.
//!
//! openraft ticks each group about five times per heartbeat, at a random phase. With many idle groups, those wake-ups and
//! the separate socket writes of their heartbeats are most of a member's CPU time.

use std::time::Duration;
use tokio::time::Instant;

/// openraft's only other use of `sleep_until` batches I/O notifications for a microsecond, and must not be delayed.
const DELAY_MIN: Duration = Duration::from_micros(10);

tokio::task_local! {
    static CURRENT: Option<TickGrid>;
}

/// The instants `origin + n * period`. A group sends heartbeats and starts elections only at those.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TickGrid {
    pub origin: Instant,
    pub period: Duration,
}

impl TickGrid {
    /// Extends a sleep that starts now to the next instant of the grid.
    pub(super) fn extend(self, delay: Duration) -> Duration {
        if delay < DELAY_MIN {
            return delay;
        }
        let now = Instant::now();
        let offset = (now + delay).saturating_duration_since(self.origin).as_nanos();
        self.origin + Duration::from_nanos(offset.next_multiple_of(self.period.as_nanos().max(1)) as u64) - now
    }
}

/// The grid of the group that the current task belongs to.
pub(super) fn current() -> Option<TickGrid> {
    CURRENT.try_with(|grid| *grid).ok().flatten()
}

/// Runs one of a group's tasks.
pub(super) fn scope<F: Future>(grid: Option<TickGrid>, task: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(grid, task)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_are_delayed_but_not_io_notifications() {
        let ms = Duration::from_millis;
        let grid = TickGrid { origin: Instant::now(), period: ms(200) };
        tokio::time::advance(ms(50)).await;
        let delays = [Duration::from_micros(1), ms(20), ms(150), ms(151)];
        assert_eq!(delays.map(|delay| grid.extend(delay)), [delays[0], ms(150), ms(150), ms(350)]);
    }
}
