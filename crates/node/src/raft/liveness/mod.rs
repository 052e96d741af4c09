//! Keeps the leaders of named keyspaces in office at a cost that follows the number of members, not of groups.
//! `docs/contributing/adr/2026-12-29-quiescence.md` gives the design.
//!
//! On each tick, a member sends each peer one *pulse*, which lists the groups that it leads. openraft never sees it. A
//! follower campaigns only when the pulses end. Silence is counted in ticks, and a member that does not run does not
//! tick, so its own pause never looks like another's failure.
//!
//! Pulses decide only when an election may start and which members count as reachable. They never confirm a read or
//! commit an entry.
//!
//! This folder only keeps the state. [`super::pulses`] and [`super::elections`] connect it to openraft.

mod following;
pub(super) mod leading;

use super::role::Role;
use following::Following;
use leading::Leading;
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{LedGroup, PulseAnswer};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// With fewer, one lost heartbeat would end the leader's lease.
pub(crate) const TICKS_PER_ELECTION: u32 = 5;

/// One replica's state. It holds no storage, so a pulse in flight does not keep a stopped replica's files open.
#[derive(Default)]
pub(crate) struct Liveness {
    leading: Mutex<Option<Leading>>,
    following: Mutex<Following>,
    /// Tells all waiters that the quiescence may have ended.
    woken: Notify,
    /// Notified on each tick that finds the leader overdue.
    pub(super) leader_is_overdue: Notify,
    /// See [`RaftGroup::yield_elections`](super::RaftGroup::yield_elections).
    pub(super) yields_elections: AtomicBool,
    pub(super) refuses_leadership: AtomicBool,
    /// See [`RaftGroup::set_silent`](super::RaftGroup::set_silent).
    pub(super) is_silent: AtomicBool,
}

impl Liveness {
    /// Whether the group is idle, so that periodic work can skip this replica.
    pub fn is_quiescent(&self) -> bool {
        self.as_leader(|leading| leading.is_quiescent).unwrap_or_else(|| self.following.lock().is_quiescent())
    }

    /// Waits until [`Self::is_quiescent`] is false.
    pub async fn wait_until_awake(&self) {
        loop {
            let woken = self.woken.notified();
            if !self.is_quiescent() {
                return;
            }
            woken.await;
        }
    }

    /// `None` unless this replica leads.
    pub(super) fn as_leader<T>(&self, action: impl FnOnce(&mut Leading) -> T) -> Option<T> {
        let mut leading = self.leading.lock();
        let leading = leading.as_mut()?;
        let was_quiescent = leading.is_quiescent;
        let result = action(leading);
        if was_quiescent && !leading.is_quiescent {
            self.woken.notify_waiters();
        }
        Some(result)
    }

    /// Counts a tick, and calls `send` for each member whose pulse must list this group.
    pub fn tick(&self, send: impl FnMut(MemberId, LedGroup)) {
        if self.as_leader(|leading| leading.tick(send)).is_none() {
            self.count_tick_without_leading();
        }
    }

    pub(super) fn count_tick_without_leading(&self) {
        if self.following.lock().tick() {
            self.leader_is_overdue.notify_one();
            self.woken.notify_waiters();
        }
    }

    /// Records a member's answer to the pulse that listed `group` and was sent at `sent`.
    pub fn record_answer(&self, member: MemberId, group: &LedGroup, answer: PulseAnswer, sent: Instant) {
        self.as_leader(|leading| leading.record_answer(member, group, answer, sent));
    }

    pub(super) fn record_role_change(&self, role: &Role) {
        let mut leading = self.leading.lock();
        let continued = leading.take().filter(|leading| leading.term == role.term);
        *leading = role.is_leader.then(|| continued.unwrap_or_else(|| Leading::new(role.term)));
        self.following.lock().record_role_change(role);
        self.woken.notify_waiters();
    }

    /// Whether this leader must send no appends, because it hears from no quorum or its entries reach none. Otherwise
    /// its messages could prevent a connected quorum from electing another.
    pub(super) fn is_muted(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed) || self.as_leader(|leading| leading.is_muted) == Some(true)
    }

    /// Whether replication to `member` may pause for long. Its next answer to a pulse then ends the pause.
    pub(super) fn try_suspend_replication(&self, member: MemberId) -> bool {
        self.as_leader(|leading| leading.try_suspend_replication(member)) == Some(true)
    }

    /// The age of the latest pulse that found `member` up to date.
    pub(super) fn since_response(&self, member: MemberId) -> Option<Duration> {
        Some(self.as_leader(|leading| leading.acknowledged_by(member))??.elapsed())
    }

    /// The age of the latest pulse that found a majority up to date.
    pub(super) fn since_quorum_ack(&self) -> Option<Duration> {
        Some(self.as_leader(|leading| leading.acknowledged_by_quorum())??.elapsed())
    }
}
