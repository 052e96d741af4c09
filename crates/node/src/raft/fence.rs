//! Keeps the remains of a lost group away from the group that was rebuilt from one of its replicas.
//!
//! The old replicas may return and elect a leader among themselves, in any term. Raft cannot tell their entries from
//! the new group's, so the new group's log starts far ahead, and messages from far behind are rejected before Raft sees
//! them. The other direction needs nothing: an old replica takes the new leader's snapshot like any other.
//!
//! A leader that lacks committed entries is kept from Raft in the same way, because Raft assumes that there is none.

use super::codec::last_of;
use super::types::LogId;
use quorate_core::Term;
use quorate_proto::peer as pb;
use quorate_storage::Store;
use std::io;

/// More entries than a replica of a working group ever lags behind.
const INDEX_STEP: u64 = 1 << 40;

/// More elections than the lost group can have held unseen.
const TERM_STEP: u64 = 1 << 20;

/// The entry after which a new group starts, if the old one is known to have reached `last`.
///
/// If two replicas start a new group each, they must pass different ranks. The higher one then fences the other.
pub(crate) fn new_group_start(last: LogId, rank: usize) -> LogId {
    let steps = rank as u64 + 1;
    LogId { term: Term::new(last.term.get() + steps * TERM_STEP), index: last.index + steps * INDEX_STEP }
}

/// Fails if a peer whose log reaches `index` belongs to a group that this replica's has replaced.
pub(crate) fn check_not_fenced(store: &Store, index: u64) -> io::Result<()> {
    if store.applied().index.saturating_sub(index) > INDEX_STEP / 2 {
        return Err(io::Error::other("the sender's group lost its quorum, and was recovered without it"));
    }
    Ok(())
}

/// Fails if an append comes from a group that this replica's has replaced.
pub(super) fn check_append_not_fenced(store: &Store, append: &pb::Append) -> io::Result<()> {
    // A new leader sends no commit index until it has committed an entry.
    check_not_fenced(store, log_ids(append).map(|id| id.index).max().unwrap_or(0))
}

/// Whether an append of the current or a later leader contradicts an entry that this replica has applied.
///
/// That takes a majority without the entry, so one of its members must have lost it in a rollback that no peer saw.
/// This replica may then have the only copy of acknowledged writes, which Raft would overwrite.
pub(super) fn contradicts_applied(store: &Store, append: &pb::Append) -> bool {
    let Some(applied) = last_of(store.applied()) else { return false };
    log_ids(append).any(|id| id.index <= applied.index && id.term > applied.term)
}

/// Entries that the sender's log has.
fn log_ids(append: &pb::Append) -> impl Iterator<Item = LogId> {
    let of_entries = append.entries.iter().map(|entry| LogId { term: Term::new(entry.term), index: entry.index });
    append.prev.into_iter().chain(append.leader_commit).map(LogId::from).chain(of_entries)
}
