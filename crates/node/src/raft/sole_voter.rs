//! Lets the only voter of a group serve linearizable reads without asking Raft.
//!
//! Another member can acknowledge a write, or become a voter, only through entries that this leader has sent to it. If
//! the leader has applied all of those and is still the only voter, its state has every acknowledged write.

use super::codec;
use super::handle::RaftGroup;
use super::state_machine::ApplyHooks;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct SoleVoter {
    /// No later entry has left this member.
    sent_index: AtomicU64,
    /// A stored membership, and whether this member is its only voter.
    decoded: Mutex<(Bytes, bool)>,
}

impl SoleVoter {
    /// Call before the entry at `index` is sent.
    pub fn record_sent(&self, index: u64) {
        self.sent_index.fetch_max(index, Ordering::SeqCst);
    }
}

impl<H: ApplyHooks> RaftGroup<H> {
    /// Whether the applied state has every write that was acknowledged before this call.
    pub(crate) fn is_current_without_quorum(&self) -> bool {
        let role = self.role.borrow().clone();
        if !role.is_leader {
            return false;
        }
        // In this order, so that the membership is at least as new as the entries that were sent.
        let sent_index = self.sole_voter.sent_index.load(Ordering::SeqCst);
        let Some(applied) = codec::last_of(self.store.applied()) else { return false };
        applied.term == role.term
            && applied.index >= sent_index
            && self.is_only_applied_voter()
            && !self.lineage.is_held()
    }

    fn is_only_applied_voter(&self) -> bool {
        let stored = self.store.membership();
        let mut decoded = self.sole_voter.decoded.lock();
        if decoded.0.as_ptr_range() != stored.as_ptr_range() {
            let is_only =
                codec::decode_membership(&stored).is_ok_and(|membership| membership.voter_ids().eq([self.id]));
            *decoded = (stored, is_only);
        }
        decoded.1
    }
}
