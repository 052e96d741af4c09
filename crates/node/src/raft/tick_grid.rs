//! Makes many Raft groups send their heartbeats at the same instants.
//!
//! openraft gives each leader its own timer. With many groups, those wake-ups and the separate socket writes of
//! their heartbeats are most of a member's CPU time.

use super::handle::{MUTED_LEASES, RaftGroup, leader_lease};
use super::state_machine::ApplyHooks;
use quorate_core::Term;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The instants `origin + n * period`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TickGrid {
    pub origin: Instant,
    pub period: Duration,
}

impl TickGrid {
    pub fn next_after(self, now: Instant) -> Instant {
        let offset = now.checked_duration_since(self.origin).map_or(0, |offset| offset.as_nanos() + 1);
        self.origin + Duration::from_nanos(offset.next_multiple_of(self.period.as_nanos().max(1)) as u64)
    }

    /// Replaces the group's heartbeat timer, until Raft stops. The network sends no appends while `is_muted` is set.
    pub(super) async fn drive<H: ApplyHooks>(self, group: RaftGroup<H>, is_muted: Arc<AtomicBool>) {
        let mut role = group.role();
        let lead_each_term = async {
            while let Ok(now) = role.wait_for(|role| role.is_leader || role.stopped).await.map(|role| role.clone())
                && !now.stopped
            {
                tokio::select! {
                    biased;
                    _ = role.wait_for(|role| !role.is_leader || role.term != now.term) => {}
                    () = self.send_heartbeats(&group, now.term, &is_muted) => {}
                }
                is_muted.store(false, Ordering::Relaxed);
                group.quiescence.resign();
            }
        };
        tokio::select! {
            biased;
            () = lead_each_term => {}
            () = group.resume_elections() => {}
        }
    }

    /// Never returns.
    async fn send_heartbeats<H: ApplyHooks>(self, group: &RaftGroup<H>, term: Term, is_muted: &AtomicBool) {
        let elected = Instant::now();
        loop {
            if !is_muted.load(Ordering::Relaxed) && group.quiesce_if_idle(term) {
                group.quiescence.wait_until_woken().await;
            } else {
                tokio::time::sleep_until(self.next_after(Instant::now())).await;
            }
            let silence = group.since_quorum_ack().unwrap_or_else(|| elected.elapsed());
            let must_mute = is_in_muted_phase(silence, leader_lease(group.election)) && !group.is_sole_voter();
            is_muted.store(must_mute, Ordering::Relaxed);
            if !must_mute {
                // An error means that Raft has stopped.
                let _ = group.raft.trigger().tick().await;
            }
        }
    }
}

/// Whether a leader that has not heard from a quorum for `silence` must [send nothing](MUTED_LEASES).
fn is_in_muted_phase(silence: Duration, lease: Duration) -> bool {
    let phase = (lease * MUTED_LEASES).as_nanos().max(1);
    silence.checked_sub(lease).is_some_and(|expired| (expired.as_nanos() / phase).is_multiple_of(2))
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

    #[test]
    fn a_leader_without_a_quorum_alternates_between_silence_and_heartbeats() {
        let is_muted = |seconds| is_in_muted_phase(Duration::from_secs(seconds), Duration::from_secs(1));
        assert_eq!([0, 1, 3, 4, 6, 7].map(is_muted), [false, true, true, false, false, true]);
    }
}
