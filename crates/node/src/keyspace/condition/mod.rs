//! Puts a replica's [`Condition`] together, from its member's, its storage's and its progress.
//!
//! An unfit replica forwards its calls, gives up the leadership and lets the others win elections. It still votes, and
//! replicates for as long as it can.

mod storage;

pub(super) use storage::StorageCheck;
pub(crate) use storage::check_storage;

use super::Group;
use crate::condition::{Condition, Fault};
use quorate_core::MemberId;

impl Group {
    pub(crate) fn condition(&self) -> Condition {
        let (fault, is_recovering) = self.fault().unzip();
        Condition {
            fault,
            is_recovering: is_recovering == Some(true),
            has_backlog: self.has_backlog(),
            is_stuck: self.is_stuck(),
            is_idle: self.raft.is_quiescent(),
            is_election_overdue: self.is_election_overdue(),
        }
    }

    /// Whether this replica should execute its clients' calls itself.
    pub(crate) fn is_fit(&self) -> bool {
        self.fault().is_none()
    }

    /// Whether another member's replica is fit, as last reported, and this member can reach it.
    pub(crate) fn is_member_fit(&self, member: MemberId) -> bool {
        self.peers.conditions.is_fit(member, self.state.keyspace_id)
    }

    /// Whether this replica has a problem that the others on its member need not have, even if only briefly. It should
    /// then be given no calls and no leadership.
    pub(crate) fn has_own_problem(&self) -> bool {
        let is_out_of_service =
            self.state.failure().is_some() || self.state.quarantine_reason().is_some() || self.raft.lineage.is_held();
        let is_behind = self.is_apply_waiting() || self.has_backlog();
        is_out_of_service || is_behind || self.is_disk_full() || self.storage_fault().is_some()
    }

    /// The fault, and whether the replica is recovering from it.
    fn fault(&self) -> Option<(Fault, bool)> {
        if let Some(fault) = self.storage_fault() {
            return Some((fault, false));
        }
        let verdict = self.peers.conditions.verdict().filter(|_| !self.raft.is_sole_voter())?;
        Some((verdict.fault, verdict.is_recovering))
    }
}
