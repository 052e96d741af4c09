//! Makes many Raft groups send their heartbeats at the same instants.
//!
//! openraft gives each leader its own timer. With many idle groups, those wake-ups and the separate socket writes of
//! their heartbeats are most of a member's CPU time.

use super::handle::RaftGroup;
use super::state_machine::ApplyHooks;
use std::time::Duration;
use tokio::time::Instant;

/// The instants `origin + n * period`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TickGrid {
    pub origin: Instant,
    pub period: Duration,
}

impl TickGrid {
    fn next_after(self, now: Instant) -> Instant {
        let offset = now.checked_duration_since(self.origin).map_or(0, |offset| offset.as_nanos() + 1);
        self.origin + Duration::from_nanos(offset.next_multiple_of(self.period.as_nanos().max(1)) as u64)
    }

    /// Replaces the group's heartbeat timer, until Raft stops.
    pub(super) async fn drive<H: ApplyHooks>(self, group: RaftGroup<H>) {
        let mut role = group.role();
        while role.wait_for(|role| role.is_leader || role.stopped).await.is_ok_and(|role| !role.stopped) {
            if tokio::time::timeout_at(self.next_after(Instant::now()), role.changed()).await.is_err() {
                // An error means that Raft has stopped.
                let _ = group.raft.trigger().tick().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_tick_is_on_the_grid_and_in_the_future() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let grid = TickGrid { origin: at(50), period: Duration::from_millis(200) };
        assert_eq!([0, 50, 249, 250].map(|ms| grid.next_after(at(ms))), [50, 250, 250, 450].map(at));
    }
}
