//! Puts a replica's [`Condition`] together, from its member's, its storage's, its progress and its contact with a leader.
//!
//! The [`Monitor`](crate::fleet::Monitor) has it checked, and everything else only reads the result. An unfit replica
//! forwards its calls, gives up the leadership and lets the others win elections. It still votes, and replicates for as
//! long as it can.

mod outage;
mod storage;

pub(super) use storage::StorageCheck;
pub(crate) use storage::check_storage;

use super::Group;
use crate::condition::{Condition, Contact, Fault, Suitability};
use crate::raft::Role;
use outage::Outage;
use parking_lot::Mutex;
use quorate_core::MemberId;
use tokio::sync::{Notify, watch};

/// The result of a replica's latest check.
#[derive(Default)]
pub(crate) struct LatestCondition {
    check: Mutex<(Condition, Outage)>,
    /// Notified at each check that finds the replica [in trouble](Condition::is_in_trouble).
    trouble: Notify,
}

impl LatestCondition {
    /// A new leader ends an outage without waiting for the next check, if its entries can arrive.
    pub(in crate::keyspace) fn get(&self, role: &watch::Receiver<Role>) -> Condition {
        let (condition, outage) = *self.check.lock();
        if condition.contact != Contact::InTouch && !condition.loses_entries() && outage.is_ended_by(&role.borrow()) {
            return Condition { contact: Contact::InTouch, ..condition };
        }
        condition
    }
}

impl Group {
    pub(crate) fn condition(&self) -> Condition {
        self.latest_condition.get(&self.role)
    }

    /// Updates the condition, and wakes the waiting calls if the replica is in trouble. Call it
    /// [`CHECKS_PER_ELECTION`](crate::condition::CHECKS_PER_ELECTION) times per election timeout.
    pub(crate) fn check_condition(&self) -> Condition {
        let is_out_of_service =
            self.state.failure().is_some() || self.state.quarantine_reason().is_some() || self.raft.lineage.is_held();
        let (_, outage) = *self.latest_condition.check.lock();
        let mut condition = self.with_fault(Condition {
            has_symptom: is_out_of_service || self.is_apply_waiting() || self.is_disk_full(),
            has_backlog: self.has_backlog(),
            is_stuck: self.is_stuck(),
            is_idle: self.raft.is_quiescent(),
            is_election_overdue: self.is_election_overdue(),
            ..Condition::default()
        });
        let outage = self.next_outage(outage);
        condition.contact = Contact::after(outage.length, self.options.raft.election);
        if condition.loses_entries() {
            // Finding the fault has taken that long.
            condition.contact = condition.contact.max(Contact::CutOff);
        }
        *self.latest_condition.check.lock() = (condition, outage);
        if condition.is_in_trouble() {
            self.latest_condition.trouble.notify_waiters();
        }
        condition
    }

    /// Resolves at the next check that finds the replica [in trouble](Condition::is_in_trouble).
    pub(crate) async fn wait_for_trouble(&self) {
        self.latest_condition.trouble.notified().await;
    }

    /// How well another member's replica could serve or lead, by its last report and this member's link to it.
    pub(crate) fn suitability_of(&self, member: MemberId) -> Suitability {
        self.peers.conditions.suitability(member, self.state.keyspace_id)
    }

    /// Whether the voters whose processes have not visibly ended are too few for a quorum.
    pub(crate) fn is_quorum_gone(&self) -> bool {
        !self.raft.is_majority(|voter| !self.peers.conditions.is_gone(voter))
    }

    /// Applies a new verdict on the storage before the next check, because a full disk must take no more writes.
    fn update_fault(&self) {
        let (condition, _) = &mut *self.latest_condition.check.lock();
        *condition = self.with_fault(*condition);
    }

    fn with_fault(&self, condition: Condition) -> Condition {
        if let Some(fault) = self.storage_fault() {
            return Condition { fault: Some(fault), is_recovering: false, ..condition };
        }
        let conditions = &self.peers.conditions;
        let Some(verdict) = conditions.verdict().filter(|_| !self.raft.is_sole_voter()) else {
            return Condition { fault: None, is_recovering: false, ..condition };
        };
        // The verdict is relative to the default keyspace's voters. This keyspace may have others.
        let spares_keyspace =
            verdict.fault == Fault::DropsLargePackets && !conditions.drops_large_packets_to(&self.raft.voters_in_log());
        Condition { fault: Some(verdict.fault), is_recovering: verdict.is_recovering || spares_keyspace, ..condition }
    }
}
