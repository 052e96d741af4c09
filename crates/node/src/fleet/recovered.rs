//! Tells whether a replica may start, if the catalog lists its keyspace as [recovered](crate::recovery).

use crate::env::Env;
use crate::raft;
use quorate_core::Revision;
use quorate_proto::fleet_v1::{Fork, ForkCause, KeyspaceRecord, LogPosition, Recovery};
use quorate_storage::{Store, bump_amount};

/// Why a listed replica must not run, although its files may be intact. A recovery can still choose it.
pub(crate) fn disqualification(record: &KeyspaceRecord, id: u32, first_trusted_id: u32) -> Option<&'static str> {
    let trusted_since = match record.recovery {
        Some(recovery) if recovery.replica_id == id => recovery.id,
        Some(recovery) if id < recovery.id => return Some("the keyspace was recovered from another replica"),
        Some(_) | None => id,
    };
    (trusted_since < first_trusted_id).then_some("its member's disk was restored from an old copy")
}

/// The recovery for which replica `id` has been chosen, if it has not started the new group yet.
pub(super) fn due_recovery(record: &KeyspaceRecord, id: u32, store: &Store) -> Option<Recovery> {
    let applied = || raft::last_of(store.applied()).unwrap_or_default();
    record
        .recovery
        .filter(|recovery| recovery.replica_id == id && applied().index < recovery.start.unwrap_or_default().index)
}

/// The bump with which `recovery` continues from data at `revision`.
pub(crate) fn bump_for(recovery: Recovery, revision: Revision) -> u64 {
    let is_too_small = bump_amount(revision, recovery.revision_bump) < recovery.least_bump;
    if is_too_small { recovery.least_bump } else { recovery.revision_bump }
}

/// A fork that begins now, with a new ID.
pub(crate) fn new_fork(env: &dyn Env, cause: ForkCause, start: LogPosition) -> Fork {
    let id = env.random_u64().max(1);
    Fork { id, cause: cause.into(), time_millis: env.wall_clock_ms(), start: Some(start), ..Fork::default() }
}
