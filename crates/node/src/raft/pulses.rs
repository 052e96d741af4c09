//! Connects a named keyspace's [liveness](super::liveness) to openraft.
//!
//! A follower answers pulses from Raft's state. A leader still asks openraft for the heartbeats that a follower needs,
//! and for the lease that writes need.

use super::liveness::TICKS_PER_ELECTION;
use super::liveness::leading::RaftSample;
use super::options::leader_lease;
use super::read_quorum::ReadQuorum;
use super::state_machine::{ApplyHooks, StateMachine};
use super::types::Types;
use super::view::RaftView;
use crate::common::rare_path;
use futures::FutureExt as _;
use openraft::{Instant as _, Raft, ReadPolicy};
use openraft_rt_tokio::TokioInstant;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{LedGroup, PulseAnswer};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::coop::unconstrained;

pub(super) struct Pulses<H: ApplyHooks> {
    pub raft: Raft<Types, StateMachine<H>>,
    pub view: Arc<RaftView>,
    pub reads: Arc<ReadQuorum<H>>,
    pub election: Duration,
    /// False for the default keyspace, which has openraft's own heartbeats.
    pub is_enabled: bool,
}

impl<H: ApplyHooks> Pulses<H> {
    /// Handles this group's entry in a pulse from `leader`.
    pub fn answer(&self, leader: MemberId, group: &LedGroup) -> PulseAnswer {
        // The role cannot change while it is borrowed.
        let role = self.view.role.borrow();
        let judge = || {
            // A hold that begins after this check waits for the lock, and then clears the result.
            if role.stopped || self.view.lineage.has_left_group() {
                return PulseAnswer::Absent;
            }
            // Only a heartbeat sets the leader's commit index, so a replica that has restarted asks for one.
            if role.leader != Some(leader) || role.term.get() != group.term || self.view.contact.commit_index() == 0 {
                return PulseAnswer::NeedsHeartbeat;
            }
            let is_up_to_date =
                self.view.contact.commit_index() == group.index && self.view.commit_index() == group.index;
            if is_up_to_date { PulseAnswer::UpToDate } else { PulseAnswer::Following }
        };
        self.view.liveness.record_pulse(leader, group, judge, || self.raft.runtime_config().elect(false))
    }

    /// Whether pulses show that the group has a leader. openraft would not know, and would support a challenger.
    pub fn show_a_leader(&self) -> bool {
        let is_vouching = self.view.liveness.as_leader(|leading| leading.is_vouching());
        let is_recent = || self.view.liveness.since_pulse().is_some_and(|age| age < leader_lease(self.election));
        self.is_enabled && is_vouching.unwrap_or_else(is_recent)
    }

    /// Call it before each tick of a replica that is not quiescent. Renewing its lease takes one of `renewals`.
    pub fn prepare_tick(&self, renewals: &mut usize) {
        let Some(term) = self.view.liveness.as_leader(|leading| leading.term) else { return };
        let is_transferring = self.view.contact.is_transferring(term);
        if is_transferring {
            // Only an election ends a transfer that has failed.
            self.view.liveness.count_tick_without_leading();
        }
        let membership = self.view.membership();
        let others =
            membership.nodes().filter(|(member, _)| **member != self.view.id).map(|(id, node)| (*id, node.replica));
        let index = self.view.last_index();
        let sample = RaftSample {
            index,
            is_committed: self.view.commit_index() == index,
            acknowledged: self.view.quorum_acknowledged(),
            is_leaving: is_transferring
                || self.view.liveness.is_silent.load(Ordering::Relaxed)
                || self.view.lineage.has_left_group(),
        };
        let since_response = self.view.since_response();
        let is_silent = |member| since_response.get(&member).is_none_or(|age| *age > self.election / 3);
        let work = self.view.liveness.as_leader(|leading| {
            if leading.term != term {
                return None;
            }
            leading.set_members(membership.membership().get_joint_config(), others);
            leading.observe(sample);
            if leading.is_quiescent {
                rare_path::reached("quiescence");
            }
            let may_send = !leading.is_quiescent && !leading.is_muted;
            may_send.then(|| (leading.needs_heartbeat(is_silent), leading.take_returned()))
        });
        let Some((needs_heartbeat, returned)) = work.flatten() else { return };
        // One group whose Raft is blocked or has stopped must not hold up the others' ticks.
        if !returned.is_empty() {
            unconstrained(self.raft.trigger().reset_backoff(returned)).now_or_never();
        }
        let next_renewal = self.election / TICKS_PER_ELECTION + self.view.quorum_round_trip();
        if needs_heartbeat || (*renewals > 0 && !self.has_lease_after(next_renewal)) {
            *renewals = renewals.saturating_sub(1);
            unconstrained(self.raft.trigger().heartbeat()).now_or_never();
        }
    }

    /// Whether openraft would take a write that begins after `delay`. Only acknowledged appends and heartbeats extend
    /// its lease.
    fn has_lease_after(&self, delay: Duration) -> bool {
        let time_to_reach_raft = self.election / 10;
        let lasts = |time: TokioInstant| time.elapsed() + delay + time_to_reach_raft < leader_lease(self.election);
        self.view.quorum_acknowledged().is_some_and(lasts) || self.view.is_sole_voter()
    }

    /// Prepares a leader for a write. If its lease has run out, this waits for one round of heartbeats.
    pub async fn prepare_write(&self) {
        if self.is_enabled {
            self.view.liveness.as_leader(|leading| leading.record_write(TokioInstant::now()));
            if !self.has_lease_after(Duration::ZERO) {
                self.renew_lease().await;
            }
        }
    }

    /// Prepares a leader for a transfer, which needs a response to a new request.
    pub async fn prepare_transfer(&self) {
        if self.is_enabled {
            self.view.liveness.wake();
            // openraft skips an ordinary heartbeat just after an append, and no timer would send another.
            self.renew_lease().await;
        }
    }

    async fn renew_lease(&self) {
        // If no quorum responds, the request itself fails.
        let _ = Box::pin(self.reads.read_log_id(ReadPolicy::ReadIndex.into())).await;
    }
}
