//! Tells a replica that works from one that only responds.
//!
//! A replica is healthy if its applied index follows the commit index. Lag alone is not a stall: a replica that is
//! catching up advances, and so does not count.

use super::Group;
use quorate_core::MemberId;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long an index must stand still, unless [`STALL_ELECTIONS`] take longer.
const STALL_AFTER: Duration = Duration::from_secs(10);
const STALL_ELECTIONS: u32 = 5;

/// After standing still for this many election timeouts, a replica is stuck, and lets the others win an election.
const STUCK_ELECTIONS: u32 = 2;

/// For how many election timeouts without a leader an unfit replica does so. It may have the longest log, and then no other can win.
const YIELD_ELECTIONS: u32 = 3;

/// With more committed entries left to apply, a replica has a backlog. It exceeds what a leader has in flight.
pub(crate) const BACKLOG_ENTRIES: u64 = 64;

/// Why a replica has made no progress for a while, or is about to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stall {
    #[error("it has no leader")]
    NoLeader,
    #[error("{}", quorate_proto::state::NOT_COMMITTING)]
    NotCommitting,
    #[error("it does not apply the entries that its leader has committed")]
    NotApplying,
    #[error("its disk is full, so the other replicas serve its clients")]
    DiskFull,
}

/// What [`Group::observe_progress`] has seen.
#[derive(Default)]
pub(super) struct Progress {
    leaderless: Duration,
    applied: Standstill,
    /// The match index of each follower. Leader only.
    followers: BTreeMap<MemberId, Standstill>,
}

/// For how long an index has stayed below its target without advancing.
#[derive(Clone, Copy, Default)]
struct Standstill {
    index: u64,
    length: Duration,
}

impl Standstill {
    fn after(self, elapsed: Duration, index: u64, target: u64) -> Self {
        let is_stuck = index == self.index && index < target;
        Self { index, length: if is_stuck { self.length + elapsed } else { Duration::ZERO } }
    }
}

impl Group {
    /// Takes a sample. The caller passes its interval, so that a pause of the whole process is not a stall.
    /// Returns whether the replica has a leader, and has applied all that it should.
    pub(crate) fn observe_progress(&self, elapsed: Duration) -> bool {
        let is_leader = self.role().is_leader;
        let target = match is_leader {
            true => self.raft.last_index(),
            // A transfer has its own timeouts.
            false if self.is_receiving_snapshot() => 0,
            false => self.raft.leader_commit_index(),
        };
        let matching = self.raft.matching();
        let has_leader = self.has_leader();
        let mut progress = self.progress.lock();
        progress.leaderless = if has_leader { Duration::ZERO } else { progress.leaderless + elapsed };
        progress.applied = progress.applied.after(elapsed, self.state.applied().index, target);
        let followers = matching.into_iter().filter(|_| is_leader).map(|(member, index)| {
            let before = progress.followers.get(&member).copied().unwrap_or_default();
            (member, before.after(elapsed, index, target))
        });
        progress.followers = followers.collect();
        if !progress.applied.length.is_zero() {
            self.storage_check.report_symptom();
        }
        has_leader && progress.applied.index >= target
    }

    /// See [`Condition::is_stuck`](crate::condition::Condition::is_stuck).
    pub(super) fn is_stuck(&self) -> bool {
        self.progress.lock().applied.length >= self.options.raft.election * STUCK_ELECTIONS
    }

    /// See [`Condition::is_election_overdue`](crate::condition::Condition::is_election_overdue).
    pub(super) fn is_election_overdue(&self) -> bool {
        self.progress.lock().leaderless >= self.options.raft.election * YIELD_ELECTIONS
    }

    /// Whether this replica has committed entries to apply, and has applied none between the last two samples.
    pub(super) fn is_apply_waiting(&self) -> bool {
        let applied = self.progress.lock().applied;
        let index = self.state.applied().index;
        !applied.length.is_zero() && applied.index == index && index < self.known_commit_index()
    }

    /// The leader's commit index, as far as this replica knows it.
    pub(super) fn known_commit_index(&self) -> u64 {
        if self.role().is_leader { self.raft.commit_index() } else { self.raft.leader_commit_index() }
    }

    /// Why this replica makes no progress, if it does not.
    pub(crate) fn stall(&self) -> Option<Stall> {
        if self.storage_fault().is_some() && self.is_disk_full() {
            return Some(Stall::DiskFull);
        }
        let progress = self.progress.lock();
        if self.is_stall(progress.leaderless) {
            return Some(Stall::NoLeader);
        }
        let stall = if self.role().is_leader { Stall::NotCommitting } else { Stall::NotApplying };
        self.is_stall(progress.applied.length).then_some(stall)
    }

    /// Whether this replica is far behind with applying the committed entries.
    ///
    /// A follower receives a long log much sooner than it applies it, and Raft sees only what it has received. Its
    /// clients wait for the backlog. If it leads, so do all writes, because each holds a slot until it is applied here.
    pub(crate) fn has_backlog(&self) -> bool {
        self.known_commit_index().saturating_sub(self.state.applied().index) > BACKLOG_ENTRIES
    }

    /// Whether this replica has a reason to think that it lacks more than the entries in flight.
    pub(crate) fn may_be_stale(&self) -> bool {
        let is_behind = self.is_apply_waiting() || self.has_backlog() || self.is_receiving_snapshot();
        is_behind || !self.has_leader() || self.is_disk_full() || self.condition().fault.is_some()
    }

    /// Whether a member lacks entries of this leader, and has acknowledged none for a while.
    pub(crate) fn is_follower_stalled(&self, member: MemberId) -> bool {
        self.progress.lock().followers.get(&member).is_some_and(|follower| self.is_stall(follower.length))
    }

    pub(crate) fn is_receiving_snapshot(&self) -> bool {
        self.state.metrics.snapshots_in_flight.load(Ordering::Relaxed) > 0
    }

    fn is_stall(&self, length: Duration) -> bool {
        length >= STALL_AFTER.max(self.options.raft.election * STALL_ELECTIONS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_index_that_is_behind_and_does_not_advance_stands_still() {
        let mut standstill = Standstill::default();
        for (index, target, seconds) in
            [(5, 5, 0), (5, 5, 0), (5, 9, 1), (5, 20, 2), (6, 20, 0), (6, 20, 1), (20, 20, 0)]
        {
            standstill = standstill.after(Duration::from_secs(1), index, target);
            assert_eq!(standstill.length.as_secs(), seconds, "at {index} of {target}");
        }
    }
}
