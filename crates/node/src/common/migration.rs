//! Recognizes what `quorate migrate` does on its target. [`quorate_proto::migration`] describes the leases.

use quorate_core::{Command, CompareTarget, Lease, LeaseId, Revision, Txn, View};
use quorate_proto::migration::{self, HOLD_TTL_SECONDS, RESERVED_IDS};

const LOCK: LeaseId = LeaseId::new(migration::LOCK);

pub(crate) const LEASES_IN_USE: LeaseId = LeaseId::new(migration::LEASES_IN_USE);

pub(crate) const HOLD: Lease =
    Lease { id: LeaseId::new(migration::HOLD), ttl_seconds: HOLD_TTL_SECONDS, remaining_ttl_seconds: 0 };

pub(crate) fn is_reserved(id: LeaseId) -> bool {
    RESERVED_IDS.contains(&id.get())
}

/// Whether the copying begins or ends with this command, so that the earlier times must be forgotten.
pub(crate) fn takes_or_releases_lock(command: &Command) -> bool {
    matches!(command, Command::LeaseGrant { id: LOCK, .. } | Command::LeaseRevoke { id: LOCK })
}

/// Whether the transaction repeats a revision of the source.
pub(crate) fn is_copy(txn: &Txn) -> bool {
    txn.compares.first().is_some_and(|compare| compare.target == CompareTarget::Lease(LOCK))
}

pub(crate) fn is_copying(view: &impl View) -> bool {
    view.lease(LOCK).is_some()
}

/// Whether the history may be one that `migrate` has made up, in place of what the source had compacted. It ends such a
/// history with the keyspace's first compaction.
pub(crate) fn may_be_made_up(view: &impl View) -> bool {
    is_copying(view) && view.compacted() == Revision::ZERO
}
