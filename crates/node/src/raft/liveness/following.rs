//! Answers a leader's pulses, and notices when they end.

use super::{Liveness, TICKS_PER_ELECTION};
use crate::raft::role::Role;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{LedGroup, PulseAnswer};
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Following {
    /// Ticks since this replica started, or last heard from a leader.
    silent_ticks: u32,
    last_pulse: Option<Instant>,
    /// The sender and the content of that pulse, if it found this replica up to date and nothing has changed since.
    up_to_date: Option<(MemberId, LedGroup)>,
}

impl Following {
    pub fn is_quiescent(&self) -> bool {
        self.up_to_date.is_some_and(|(_, group)| !group.is_awake)
    }

    /// The first tick may come just after a pulse, so this can be a tick short of the election timeout.
    pub fn is_leader_overdue(&self) -> bool {
        self.silent_ticks >= TICKS_PER_ELECTION
    }

    /// Returns whether the leader is overdue.
    pub fn tick(&mut self) -> bool {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        if self.is_leader_overdue() {
            self.up_to_date = None;
        }
        self.is_leader_overdue()
    }

    pub fn record_role_change(&mut self, role: &Role) {
        self.up_to_date = None;
        if role.leader.is_some() {
            self.silent_ticks = 0;
        }
    }
}

impl Liveness {
    /// Accepts a pulse that repeats the last one. This needs none of the replica's other memory, which is rarely in the
    /// processor's cache. If it returns false, [`Pulses::answer`](crate::raft::pulses::Pulses::answer) decides.
    pub fn accept_repeated_pulse(&self, leader: MemberId, group: &LedGroup, now: Instant) -> bool {
        let mut following = self.following.lock();
        let is_repeated = following.up_to_date == Some((leader, *group));
        if is_repeated {
            following.last_pulse = Some(now);
            following.silent_ticks = 0;
        }
        is_repeated
    }

    /// Records a pulse if `judge` finds that this replica follows its sender, and returns that answer. Calls
    /// `end_campaign` if the leader was overdue. Both run under the lock that [`Self::wake`] takes.
    pub(in crate::raft) fn record_pulse(
        &self,
        leader: MemberId,
        group: &LedGroup,
        judge: impl FnOnce() -> PulseAnswer,
        end_campaign: impl FnOnce(),
    ) -> PulseAnswer {
        let mut following = self.following.lock();
        let answer = judge();
        if !matches!(answer, PulseAnswer::UpToDate | PulseAnswer::Following) {
            return answer;
        }
        if following.is_leader_overdue() {
            end_campaign();
        }
        if following.is_quiescent() {
            self.woken.notify_waiters();
        }
        let up_to_date = (answer == PulseAnswer::UpToDate).then_some((leader, *group));
        *following = Following { silent_ticks: 0, last_pulse: Some(Instant::now()), up_to_date };
        answer
    }

    pub(in crate::raft) fn is_leader_overdue(&self) -> bool {
        self.following.lock().is_leader_overdue()
    }

    /// Skips the rest of the election timeout.
    pub(in crate::raft) fn set_leader_overdue(&self) {
        self.following.lock().silent_ticks = TICKS_PER_ELECTION;
    }

    /// Counts an append or a heartbeat from the leader like a pulse. An earlier version sends none for a busy group.
    pub(in crate::raft) fn record_append(&self) {
        let mut following = self.following.lock();
        if following.is_quiescent() {
            self.woken.notify_waiters();
        }
        following.silent_ticks = 0;
        following.up_to_date = None;
    }

    pub(in crate::raft) fn since_pulse(&self) -> Option<Duration> {
        self.following.lock().last_pulse.map(|time| time.elapsed())
    }

    /// Ends the quiescence in either role, so that the next tick or pulse looks at the replica itself.
    pub(in crate::raft) fn wake(&self) {
        if self.as_leader(super::Leading::wake).is_none() {
            self.following.lock().up_to_date = None;
            self.woken.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::Term;

    #[test]
    fn only_an_unchanged_pulse_to_an_unchanged_replica_skips_the_checks() {
        let leader = MemberId::new(1);
        let group = LedGroup { replica_id: 2, term: 3, index: 4, is_awake: false };
        let now = Instant::now();
        let changes: [fn(&Liveness); 4] = [
            Liveness::record_append,
            Liveness::wake,
            |liveness| (0..TICKS_PER_ELECTION).for_each(|_| liveness.tick(|_, _| {})),
            |liveness| {
                let role =
                    Role { leader: None, term: Term::new(3), is_leader: false, is_learner: false, stopped: true };
                liveness.record_role_change(&role);
            },
        ];
        for change in changes {
            let liveness = Liveness::default();
            liveness.following.lock().up_to_date = Some((leader, group));
            assert!(liveness.accept_repeated_pulse(leader, &group, now));
            assert!(!liveness.accept_repeated_pulse(MemberId::new(9), &group, now));
            assert!(!liveness.accept_repeated_pulse(leader, &LedGroup { index: 5, ..group }, now));
            change(&liveness);
            assert!(!liveness.accept_repeated_pulse(leader, &group, now));
        }
    }
}
