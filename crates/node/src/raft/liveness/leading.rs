//! What a leader knows of its followers from their answers to its pulses. Does no I/O and reads no clock.

#[cfg(test)]
mod tests;

use super::TICKS_PER_ELECTION;
use crate::raft::follower_acks::is_majority;
use openraft_rt_tokio::TokioInstant;
use quorate_core::{MemberId, Term};
use quorate_proto::fleet_v1::{LedGroup, PulseAnswer};
use quorate_sabotage::rarely;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// A follower that leaves more pulses in a row unanswered is absent.
const UNANSWERED_MAX: u32 = TICKS_PER_ELECTION - 1;

/// Ticks without a write before a group quiesces. The next write then takes one more round trip, so a keyspace
/// that is written every few seconds should stay awake.
const IDLE_TICKS_MIN: u32 = 5 * TICKS_PER_ELECTION;

/// How long a leader vouches for a group whose Raft waits for a quorum in vain. It may only be overloaded.
const STUCK_TICKS_MAX: u32 = 2 * TICKS_PER_ELECTION;

#[derive(Default)]
pub(in crate::raft) struct Leading {
    pub term: Term,
    /// The end of the log at the latest tick.
    pub index: u64,
    pub is_quiescent: bool,
    /// Whether too few followers answer for a quorum.
    pub is_muted: bool,
    /// Whether it wants another to be elected, although it reaches a quorum.
    is_withdrawn: bool,
    /// Ticks since the last write.
    idle_ticks: u32,
    /// Ticks in which a quorum answered the pulses, while Raft waited for it and got no acknowledgement.
    stuck_ticks: u32,
    last_write: Option<TokioInstant>,
    /// [`RaftSample::acknowledged`] at the latest tick.
    raft_acknowledged: Option<TokioInstant>,
    /// The sets of voters, which include the leader. A joint membership has two.
    voters: Vec<BTreeSet<MemberId>>,
    followers: BTreeMap<MemberId, Follower>,
}

/// The state of the leader's Raft at a tick.
#[derive(Clone, Copy)]
pub(in crate::raft) struct RaftSample {
    pub index: u64,
    pub is_committed: bool,
    /// When the latest append or heartbeat that a quorum has acknowledged was sent.
    pub acknowledged: Option<TokioInstant>,
    /// Whether it is transferring its leadership, has gone silent, or is out of service.
    pub is_leaving: bool,
}

#[derive(Default)]
struct Follower {
    replica: u32,
    unanswered: u32,
    /// Its latest answer, with the index of that pulse.
    answer: Option<(PulseAnswer, u64)>,
    /// When the latest pulse that found it up to date was sent.
    acknowledged: Option<Instant>,
    is_replication_suspended: bool,
}

impl Follower {
    fn is_present(&self) -> bool {
        self.unanswered <= UNANSWERED_MAX
    }

    /// Whether it has answered the latest pulse or the one before.
    fn is_prompt(&self) -> bool {
        self.unanswered <= 1
    }
}

impl Leading {
    pub fn new(term: Term) -> Self {
        Self { term, ..Self::default() }
    }

    /// `others` are all members but the leader, each with its replica's ID.
    pub fn set_members(&mut self, voters: &[BTreeSet<MemberId>], others: impl Iterator<Item = (MemberId, u32)>) {
        voters.clone_into(&mut self.voters);
        let mut known = std::mem::take(&mut self.followers);
        for (member, replica) in others {
            let same = known.remove(&member).filter(|follower| follower.replica == replica);
            self.followers.insert(member, same.unwrap_or(Follower { replica, ..Follower::default() }));
        }
    }

    pub fn wake(&mut self) {
        self.idle_ticks = 0;
        self.is_quiescent = false;
    }

    /// Call it before Raft gets the write, so that a Raft that is blocked is noticed too.
    pub fn record_write(&mut self, now: TokioInstant) {
        self.wake();
        self.last_write = Some(now);
    }

    /// Decides whether the group is stuck or may quiesce. Call it before each tick, unless the group is quiescent.
    pub fn observe(&mut self, raft: RaftSample) {
        let needs_followers = !self.has_quorum(|_| false);
        let is_waiting = !raft.is_committed || (needs_followers && raft.acknowledged < self.last_write);
        let has_advanced = raft.acknowledged != self.raft_acknowledged;
        let is_stuck = needs_followers && is_waiting && !has_advanced && !self.is_muted;
        self.index = raft.index;
        self.raft_acknowledged = raft.acknowledged;
        self.stuck_ticks = if is_stuck { self.stuck_ticks.saturating_add(1) } else { 0 };
        self.is_withdrawn = raft.is_leaving || self.stuck_ticks > STUCK_TICKS_MAX;
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        let is_idle = self.idle_ticks >= IDLE_TICKS_MIN || rarely!(EarlyQuiescence);
        self.is_quiescent = is_idle && !is_waiting && self.is_vouching() && self.is_settled();
    }

    pub fn tick(&mut self, mut send: impl FnMut(MemberId, LedGroup)) {
        for follower in self.followers.values_mut() {
            follower.unanswered = follower.unanswered.saturating_add(1);
        }
        self.is_muted = !self.has_quorum(Follower::is_present);
        if self.is_muted {
            self.is_quiescent = false;
        }
        let term = if self.is_vouching() { self.term.get() } else { 0 };
        let is_awake = !self.is_quiescent;
        for (member, follower) in &self.followers {
            send(*member, LedGroup { replica_id: follower.replica, term, index: self.index, is_awake });
        }
    }

    /// Whether its pulses keep the followers from campaigning.
    pub fn is_vouching(&self) -> bool {
        !self.is_muted && !self.is_withdrawn
    }

    pub fn record_answer(&mut self, member: MemberId, group: &LedGroup, answer: PulseAnswer, sent: Instant) {
        let Some(follower) = self.followers.get_mut(&member) else { return };
        let is_outdated = follower.replica != group.replica_id || ![0, self.term.get()].contains(&group.term);
        if is_outdated || answer == PulseAnswer::Absent {
            return;
        }
        follower.unanswered = 0;
        follower.answer = Some((answer, group.index));
        if answer == PulseAnswer::UpToDate {
            follower.acknowledged = follower.acknowledged.max(Some(sent));
        }
        if answer != PulseAnswer::UpToDate || follower.is_replication_suspended {
            self.is_quiescent = false;
        }
        self.is_muted = self.is_muted && !self.has_quorum(Follower::is_present);
    }

    /// `is_silent` tells whether a member has acknowledged nothing for a while.
    pub fn needs_heartbeat(&self, is_silent: impl Fn(MemberId) -> bool) -> bool {
        let needs_one = |(member, follower): (&MemberId, &Follower)| match follower.answer {
            _ if !follower.is_present() => false,
            Some((PulseAnswer::NeedsHeartbeat, _)) => true,
            Some((PulseAnswer::Following, _)) => is_silent(*member),
            Some((PulseAnswer::UpToDate | PulseAnswer::Absent, _)) | None => false,
        };
        // A write that Raft has rejected is never acknowledged. A heartbeat tells that from a Raft that is blocked.
        self.stuck_ticks > 1 || self.followers.iter().any(needs_one)
    }

    /// Whether the membership is not changing, and every follower is either up to date or absent.
    fn is_settled(&self) -> bool {
        let [voters] = self.voters.as_slice() else { return false };
        let is_up_to_date = |follower: &Follower| {
            follower.answer == Some((PulseAnswer::UpToDate, self.index)) && !follower.is_replication_suspended
        };
        let all_vote = voters.len() == self.followers.len() + 1;
        all_vote && self.followers.values().filter(|follower| follower.is_present()).all(is_up_to_date)
    }

    pub fn try_suspend_replication(&mut self, member: MemberId) -> bool {
        let Some(follower) = self.followers.get_mut(&member).filter(|follower| !follower.is_prompt()) else {
            return false;
        };
        follower.is_replication_suspended = true;
        true
    }

    /// The members that answer again, and whose replication the caller must now resume.
    pub fn take_returned(&mut self) -> Vec<MemberId> {
        let mut returned = Vec::new();
        for (member, follower) in &mut self.followers {
            if follower.is_prompt() && std::mem::take(&mut follower.is_replication_suspended) {
                returned.push(*member);
            }
        }
        returned
    }

    pub fn acknowledged_by(&self, member: MemberId) -> Option<Instant> {
        self.followers.get(&member)?.acknowledged
    }

    pub fn acknowledged_by_quorum(&self) -> Option<Instant> {
        let times = self.followers.values().filter_map(|follower| follower.acknowledged);
        times.filter(|sent| self.has_quorum(|follower| follower.acknowledged >= Some(*sent))).max()
    }

    /// Whether the leader and the followers that count are a majority.
    fn has_quorum(&self, counts: impl Fn(&Follower) -> bool) -> bool {
        is_majority(&self.voters, |voter| self.followers.get(&voter).is_none_or(&counts))
    }
}
