//! [`Role`]: who leads a group, as published from openraft's metrics.

use super::types::Types;
use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;
use quorate_core::{MemberId, Term};

/// This member's view of the group's leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Role {
    /// The leader, if known.
    pub leader: Option<MemberId>,
    /// The current term.
    pub term: Term,
    /// Whether this member believes it is the leader. It may have been deposed, so reads confirm with a quorum.
    pub is_leader: bool,
    /// Whether this member is a learner (or in no membership at all).
    pub is_learner: bool,
    /// Whether Raft has stopped.
    pub stopped: bool,
}

/// Whether the effective membership has this replica, or `None` if it does not have this member at all.
///
/// Raft identifies nodes by member. While a new replica receives the log, it passes through memberships that list an
/// earlier replica on its member. Campaigning in one of those would split the group.
pub(super) fn is_listed(metrics: &RaftServerMetrics<Types>, replica: u32) -> Option<bool> {
    metrics.membership_config.membership().get_node(&metrics.id).map(|node| node.replica == replica)
}

pub(super) fn read_role(metrics: &RaftServerMetrics<Types>, replica: u32) -> Role {
    Role {
        leader: metrics.current_leader,
        term: Term::new(metrics.vote.leader_id().term),
        is_leader: metrics.state == ServerState::Leader && metrics.current_leader == Some(metrics.id),
        is_learner: metrics.state == ServerState::Learner || is_listed(metrics, replica) == Some(false),
        stopped: metrics.state == ServerState::Shutdown,
    }
}
