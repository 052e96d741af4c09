//! Stops the heartbeats of an idle group. `docs/adr/2026-12-29-quiescence.md` gives the design.
//!
//! The leader's member then lists the group in its *pulses*: one message to each peer for all such groups, which
//! openraft never sees. A follower does not campaign while they arrive. The leader resumes its heartbeats before it
//! appends an entry, and as soon as a follower misses or rejects a pulse.
//!
//! Pulses decide only when an election may start and which members count as reachable. They never confirm a read or
//! commit an entry.

use super::handle::{RaftGroup, leader_lease};
use super::state_machine::ApplyHooks;
use super::types::LogId;
use crate::common::rare_path;
use crate::env::thread_random_u64;
use openraft::ReadPolicy;
use parking_lot::Mutex;
use quorate_core::{MemberId, Term};
use quorate_proto::fleet_v1::IdleGroup;
use quorate_sabotage::rarely;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Ticks without a write before a group quiesces. The next write then takes one more round trip, so a keyspace
/// that is written every few seconds should stay awake.
const IDLE_TICKS_MIN: u32 = 25;

/// A follower campaigns between 100% and this much of an election timeout after the last pulse, as after a heartbeat.
const CAMPAIGN_PERCENT_MAX: u64 = 130;

/// One replica's state. It holds no storage, so a pulse in flight does not keep a stopped replica's files open.
#[derive(Default)]
pub(crate) struct Quiescence {
    leading: Mutex<Leading>,
    following: Mutex<Following>,
    /// Tells all waiters that either role's quiescence has ended.
    woken: Notify,
    pulse_is_late: Notify,
}

#[derive(Default)]
struct Leading {
    idle_ticks: u32,
    is_quiescent: bool,
    /// Whether openraft's lease may have run out for lack of heartbeats. It rejects writes without one.
    needs_lease: bool,
    /// The end of the log when the group last quiesced.
    term: Term,
    index: u64,
    /// These outlast the quiescence, because openraft's own times are stale until its next heartbeat is acknowledged.
    followers: Vec<Follower>,
}

struct Follower {
    member: MemberId,
    replica: u32,
    /// When the latest heartbeat or pulse that it acknowledged was sent.
    acknowledged: Instant,
}

#[derive(Default)]
struct Following {
    /// Elections are suspended while this is set.
    last_pulse: Option<Instant>,
    /// The sender and the content of that pulse, unless this replica's role has changed since.
    accepted: Option<(MemberId, IdleGroup)>,
    /// See [`RaftGroup::enable_elections`].
    may_campaign: bool,
}

/// A pulse or its acknowledgement is late after this long, which leaves time for a heartbeat before any election.
fn late_after(election: Duration) -> Duration {
    election / 2
}

impl Quiescence {
    /// Resumes the heartbeats, and restarts the idle time.
    pub fn wake(&self) {
        let mut leading = self.leading.lock();
        leading.idle_ticks = 0;
        if std::mem::take(&mut leading.is_quiescent) {
            self.woken.notify_waiters();
        }
    }

    /// Whether this replica sends or gets pulses in place of heartbeats. A follower notices the end of that up to an
    /// election timeout late.
    pub fn is_quiescent(&self) -> bool {
        self.leading.lock().is_quiescent || self.following.lock().last_pulse.is_some()
    }

    /// Waits until [`Self::is_quiescent`] is false.
    pub async fn wait_until_awake(&self) {
        self.wait_while(|| self.is_quiescent()).await;
    }

    /// Waits until this replica, as the leader, must send heartbeats again.
    pub(super) async fn wait_until_woken(&self) {
        self.wait_while(|| self.leading.lock().is_quiescent).await;
    }

    async fn wait_while(&self, condition: impl Fn() -> bool) {
        loop {
            let woken = self.woken.notified();
            if !condition() {
                return;
            }
            woken.await;
        }
    }

    /// Forgets a leadership that has ended.
    pub(super) fn resign(&self) {
        *self.leading.lock() = Leading::default();
        self.woken.notify_waiters();
    }

    /// Makes the next pulse pass all checks again. Call it after publishing the new role.
    pub(super) fn record_role_change(&self) {
        self.following.lock().accepted = None;
    }

    /// Ends a follower's quiescence once Raft has stopped, so that the member's periodic checks see the replica.
    pub(super) fn record_stop(&self) {
        *self.following.lock() = Following::default();
        self.woken.notify_waiters();
    }

    /// Accepts a pulse that repeats the last one. This needs none of the replica's other memory, which is rarely in the
    /// processor's cache. If it returns false, [`RaftGroup::accept_pulse`] decides.
    pub fn accept_repeated_pulse(&self, leader: MemberId, group: &IdleGroup, now: Instant) -> bool {
        let mut following = self.following.lock();
        let is_repeated = following.last_pulse.is_some() && following.accepted == Some((leader, *group));
        if is_repeated {
            following.last_pulse = Some(now);
        }
        is_repeated
    }

    /// `None` once the pulses have been missing for an election timeout.
    pub(super) fn since_pulse(&self) -> Option<Duration> {
        self.following.lock().last_pulse.map(|time| time.elapsed())
    }

    /// Checks for late pulses in both directions, and calls `send` for each member that needs one from this replica.
    /// The caller does this for every replica once per tick, which saves each of them a timer.
    pub fn collect_pulses(&self, now: Instant, election: Duration, mut send: impl FnMut(MemberId, IdleGroup)) {
        let is_late = |time: Instant| now.saturating_duration_since(time) > late_after(election);
        if self.following.lock().last_pulse.is_some_and(is_late) {
            self.pulse_is_late.notify_one();
        }
        let leading = self.leading.lock();
        if !leading.is_quiescent {
            return;
        }
        if leading.followers.iter().any(|follower| is_late(follower.acknowledged)) {
            drop(leading);
            return self.wake();
        }
        for follower in &leading.followers {
            let group = IdleGroup { replica_id: follower.replica, term: leading.term.get(), index: leading.index };
            send(follower.member, group);
        }
    }

    /// Records that `member` accepted the pulse that was sent at `sent`.
    pub fn record_acknowledgement(&self, member: MemberId, sent: Instant) {
        if let Some(follower) = self.leading.lock().followers.iter_mut().find(|it| it.member == member) {
            follower.acknowledged = follower.acknowledged.max(sent);
        }
    }

    pub(super) fn since_response(&self, member: MemberId) -> Option<Duration> {
        self.leading.lock().followers.iter().find(|it| it.member == member).map(|it| it.acknowledged.elapsed())
    }

    /// The age of the latest pulse that reached a majority. All members of a quiescent group vote.
    pub(super) fn since_quorum_ack(&self) -> Option<Duration> {
        let leading = self.leading.lock();
        let times = || leading.followers.iter().map(|follower| follower.acknowledged);
        let followers_needed = leading.followers.len().div_ceil(2);
        let reached_majority = |sent: &Instant| times().filter(|time| time >= sent).count() >= followers_needed;
        times().filter(reached_majority).max().map(|sent| sent.elapsed())
    }
}

impl<H: ApplyHooks> RaftGroup<H> {
    pub(crate) fn quiescence(&self) -> Arc<Quiescence> {
        self.quiescence.clone()
    }

    /// See [`Quiescence::is_quiescent`].
    pub(crate) fn is_quiescent(&self) -> bool {
        self.quiescence.is_quiescent()
    }

    /// Counts a tick of the leader of `term`. Returns true if the group has quiesced and needs no further ticks.
    pub(super) fn quiesce_if_idle(&self, term: Term) -> bool {
        let idle_ticks = {
            let mut leading = self.quiescence.leading.lock();
            leading.idle_ticks = leading.idle_ticks.saturating_add(1);
            leading.idle_ticks
        };
        if idle_ticks < IDLE_TICKS_MIN && !rarely!(Failpoint::EarlyQuiescence) {
            return false;
        }
        let index = self.last_index();
        let Some(followers) = self.settled_followers(index) else { return false };
        let mut leading = self.quiescence.leading.lock();
        // A write may have arrived meanwhile.
        if leading.idle_ticks == idle_ticks {
            *leading = Leading { idle_ticks, is_quiescent: true, needs_lease: true, term, index, followers };
            rare_path::reached("quiescence");
        }
        leading.is_quiescent
    }

    /// The followers, if all of them vote, respond and have the log up to `index`, and that is committed.
    fn settled_followers(&self, index: u64) -> Option<Vec<Follower>> {
        let membership = self.membership();
        let [voters] = membership.membership().get_joint_config().as_slice() else { return None };
        if self.commit_index() != index || !voters.contains(&self.id) {
            return None;
        }
        let matching = self.matching();
        let since_response = self.since_response();
        let others = membership.nodes().filter(|(member, _)| **member != self.id);
        let followers = others.map(|(member, node)| {
            let silence = since_response.get(member).filter(|silence| **silence < late_after(self.election))?;
            let acknowledged = Instant::now().checked_sub(*silence)?;
            let is_settled = voters.contains(member) && matching.get(member) == Some(&index);
            is_settled.then_some(Follower { member: *member, replica: node.replica, acknowledged })
        });
        followers.collect()
    }

    /// The index for a linearizable read that leaves the group quiescent. The caller must still confirm the term.
    ///
    /// The entry was committed in this leader's term when the group quiesced. A leader replicates only what is in its
    /// log, so while that ends there, it has committed nothing later.
    pub(super) fn quiescent_log_end(&self) -> Option<LogId> {
        let end = {
            let leading = self.quiescence.leading.lock();
            leading.is_quiescent.then_some(LogId { term: leading.term, index: leading.index })?
        };
        let is_log_end = self.log.state().last == Some((end.term.get(), end.index));
        (is_log_end && self.replica_term()?.term == end.term.get()).then_some(end)
    }

    /// Prepares a leader for a write or a transfer. After a quiescence, this waits for one round of heartbeats.
    pub(super) async fn wake(&self) {
        self.quiescence.wake();
        if self.quiescence.leading.lock().needs_lease {
            // If no quorum responds, the request itself fails.
            let _ = Box::pin(self.read_log_id(ReadPolicy::ReadIndex.into())).await;
            let mut leading = self.quiescence.leading.lock();
            leading.needs_lease = leading.is_quiescent;
        }
    }

    /// Handles a pulse from `leader`. Returns false if a heartbeat would tell this replica or that leader something new.
    pub(crate) fn accept_pulse(&self, leader: MemberId, group: &IdleGroup) -> bool {
        let role = self.role.borrow().clone();
        let follows = role.leader == Some(leader) && role.term.get() == group.term;
        // Only a heartbeat sets the leader's commit index, so a replica that has restarted asks for one.
        if !follows || self.leader_commit_index() != group.index || self.commit_index() != group.index {
            return false;
        }
        let mut following = self.quiescence.following.lock();
        following.accepted = Some((leader, *group));
        if following.last_pulse.replace(Instant::now()).is_none() {
            self.raft.runtime_config().elect(false);
        }
        drop(following);
        // The role may have changed, and cleared `accepted`, just before that was set.
        if *self.role.borrow() != role {
            self.quiescence.record_role_change();
        }
        true
    }

    /// Whether pulses show that the group has a leader. openraft would not know, and would support a challenger.
    pub(super) fn has_recent_pulse(&self) -> bool {
        let received = self.quiescence.since_pulse();
        received.into_iter().chain(self.quiescence.since_quorum_ack()).any(|age| age < leader_lease(self.election))
    }

    pub(super) fn allow_campaigns(&self) {
        let mut following = self.quiescence.following.lock();
        following.may_campaign = true;
        self.raft.runtime_config().elect(following.last_pulse.is_none());
    }

    /// Hands elections back to openraft whenever the pulses end. It campaigns at once unless heartbeats have resumed.
    /// Never returns.
    pub(super) async fn resume_elections(&self) {
        loop {
            self.quiescence.pulse_is_late.notified().await;
            let Some(last_pulse) = self.quiescence.following.lock().last_pulse else { continue };
            let spread_ms = self.election.as_millis() as u64 * (CAMPAIGN_PERCENT_MAX - 100) / 100;
            let timeout = self.election + Duration::from_millis(thread_random_u64() % (spread_ms + 1));
            tokio::time::sleep_until(last_pulse + timeout).await;
            let mut following = self.quiescence.following.lock();
            if following.last_pulse == Some(last_pulse) {
                following.last_pulse = None;
                self.raft.runtime_config().elect(following.may_campaign);
                self.quiescence.woken.notify_waiters();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_quorum_is_as_recent_as_its_slowest_member() {
        tokio::time::advance(Duration::from_secs(10)).await;
        for (ages, expected) in
            [(&[][..], None), (&[7], Some(7)), (&[7, 2], Some(2)), (&[7, 2, 4], Some(4)), (&[7, 2, 9, 4], Some(4))]
        {
            let quiescence = Quiescence::default();
            let times = ages.iter().map(|age| Instant::now() - Duration::from_secs(*age));
            quiescence.leading.lock().followers =
                times.map(|acknowledged| Follower { member: MemberId::new(0), replica: 0, acknowledged }).collect();
            assert_eq!(quiescence.since_quorum_ack(), expected.map(Duration::from_secs), "{ages:?}");
        }
    }

    #[test]
    fn only_an_unchanged_pulse_to_an_unchanged_replica_skips_the_checks() {
        let leader = MemberId::new(1);
        let group = IdleGroup { replica_id: 2, term: 3, index: 4 };
        let now = Instant::now();
        for change in [Quiescence::record_role_change, Quiescence::record_stop] {
            let quiescence = Quiescence::default();
            *quiescence.following.lock() =
                Following { last_pulse: Some(now), accepted: Some((leader, group)), may_campaign: true };
            assert!(quiescence.accept_repeated_pulse(leader, &group, now));
            assert!(!quiescence.accept_repeated_pulse(MemberId::new(9), &group, now));
            assert!(!quiescence.accept_repeated_pulse(leader, &IdleGroup { index: 5, ..group }, now));
            change(&quiescence);
            assert!(!quiescence.accept_repeated_pulse(leader, &group, now));
        }
    }
}
