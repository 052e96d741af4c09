//! Lets the only voter of a group serve linearizable reads without asking Raft.
//!
//! Another member can acknowledge a write, or become a voter, only through entries that this leader has sent to it. If
//! the leader has applied all of those and is still the only voter, its state has every acknowledged write.

use super::codec;
use super::view::RaftView;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_storage::Store;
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

    /// Whether the applied state has every write that was acknowledged before this call.
    pub fn is_current(&self, view: &RaftView, store: &Store) -> bool {
        let role = view.role.borrow().clone();
        if !role.is_leader {
            return false;
        }
        // In this order, so that the membership is at least as new as the entries that were sent.
        let sent_index = self.sent_index.load(Ordering::SeqCst);
        let Some(applied) = codec::last_of(store.applied()) else { return false };
        applied.term == role.term
            && applied.index >= sent_index
            && self.is_only_applied_voter(view.id, store)
            && !view.lineage.is_held()
    }

    fn is_only_applied_voter(&self, id: MemberId, store: &Store) -> bool {
        let stored = store.membership();
        let mut decoded = self.decoded.lock();
        if decoded.0.as_ptr_range() != stored.as_ptr_range() {
            let is_only = codec::decode_membership(&stored).is_ok_and(|membership| membership.voter_ids().eq([id]));
            *decoded = (stored, is_only);
        }
        decoded.1
    }
}
