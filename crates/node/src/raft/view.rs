//! [`RaftView`]: the questions about a running replica that several jobs ask. It changes nothing and never waits.

use super::codec;
use super::leader_contact::LeaderContact;
use super::lineage::Lineage;
use super::liveness::Liveness;
use super::role::Role;
use super::types::{StoredMembership, Types};
use crate::peer::Peers;
use openraft::Instant as _;
use openraft::metrics::RaftMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use openraft_rt_tokio::TokioInstant;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use quorate_wal::GroupLog;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub(super) struct RaftView {
    pub id: MemberId,
    pub role: watch::Receiver<Role>,
    pub metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    pub log: GroupLog,
    pub lineage: Arc<Lineage>,
    pub liveness: Arc<Liveness>,
    pub contact: LeaderContact,
    pub peers: Arc<Peers>,
}

impl RaftView {
    /// The latest membership in the log.
    pub fn membership(&self) -> Arc<StoredMembership> {
        self.metrics.borrow_watched().membership_config.clone()
    }

    /// The network's round-trip time from this member to the nearest majority of the voters.
    pub fn quorum_round_trip(&self) -> Duration {
        let membership = self.membership();
        let voters = || membership.membership().voter_ids();
        let mut round_trips: Vec<_> = voters().filter_map(|id| self.peers.round_trip(id)).collect();
        round_trips.sort_unstable();
        round_trips.truncate(voters().count() / 2);
        round_trips.pop().unwrap_or_default()
    }

    /// The last index in this member's log.
    pub fn last_index(&self) -> u64 {
        self.metrics.borrow_watched().last_log_index.unwrap_or(0)
    }

    /// This member's commit index.
    pub fn commit_index(&self) -> u64 {
        self.metrics.borrow_watched().local_committed.as_ref().map_or(0, |l| l.index())
    }

    /// Whether the group has at most one voter, so that a leader is a quorum by itself.
    pub fn is_sole_voter(&self) -> bool {
        self.membership().voter_ids().count() <= 1
    }

    /// How long ago this member last heard from a leader, or became one; `None` if it never did.
    pub fn since_contact(&self) -> Option<Duration> {
        self.contact.ago().into_iter().chain(self.liveness.since_pulse()).min()
    }

    /// The time since each peer last responded, omitting peers that never have. Leader only.
    pub fn since_response(&self) -> BTreeMap<MemberId, Duration> {
        let metrics = self.metrics.borrow_watched();
        let responses = metrics.heartbeat.iter().flatten();
        let since_pulse = |id| self.liveness.since_response(id).unwrap_or(Duration::MAX);
        responses.filter_map(|(id, at)| Some((*id, at.as_ref()?.elapsed().min(since_pulse(*id))))).collect()
    }

    /// This replica's term. It comes from the log, which has every vote before the candidate hears of it.
    pub fn replica_term(&self) -> Option<pb::ReplicaTerm> {
        let vote = self.log.state().vote.filter(|_| !self.role.borrow().stopped && !self.lineage.has_left_group())?;
        let term = codec::vote_from_bytes(&vote).ok()?.leader_id().term;
        Some(pb::ReplicaTerm { member_id: self.id.get(), replica_id: self.log.id(), term })
    }

    /// When a quorum last acknowledged an append or a heartbeat of this leader.
    pub fn quorum_acknowledged(&self) -> Option<TokioInstant> {
        self.metrics.borrow_watched().last_quorum_acked.map(|time| *time)
    }
}
