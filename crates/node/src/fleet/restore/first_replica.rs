//! Turns a staged engine into the first replica of a restored keyspace.

use super::error::RestoreError;
use super::staging::Staged;
use super::uploads::Uploads;
use crate::common::error::{Context, Error};
use crate::common::revision_clock::first_term;
use crate::data_dir::storage::wal_completion;
use crate::env::blocking;
use crate::fleet::storage::ReplicaStorage;
use crate::raft::{self, LogId, MemberNode};
use crate::snapshot::restore::RESTORED_LOG_ID;
use quorate_core::Term;
use quorate_proto::fleet_v1::Restore;
use quorate_wal::WalError;

/// Creates the replica's files, with itself as the only voter. Its log starts after an entry that no other replica has,
/// so they get a Raft snapshot.
///
/// The log is written before the marker. If the engine is then lost, the replica fails at that gap instead of starting
/// empty.
pub(in crate::fleet) async fn create_first_replica(
    storage: &ReplicaStorage,
    uploads: &Uploads,
    keyspace: &str,
    restore: Restore,
) -> Result<(), Error> {
    let lost = || Error::from(RestoreError::Interrupted);
    let Staged { store, files: staged } = uploads.take(restore.upload_id).ok_or_else(lost)?;
    let id = restore.replica_id;
    let nodes = [(storage.member, MemberNode { replica: id, ..MemberNode::default() })].into();
    let membership = raft::first_membership(nodes, RESTORED_LOG_ID)?;
    let first_term = first_term(store.revision().get().unsigned_abs(), storage.env.wall_clock_ms());
    blocking(move || raft::rewrite_membership(&store, membership))?;

    let (LogId { term, index }, log) = (RESTORED_LOG_ID, storage.wal.group(id));
    let (completion, durable) = wal_completion();
    log.purge(term.get(), index)?;
    // Makes the first leader use a new term.
    log.save_vote(raft::vote_of(term.max(Term::new(first_term)), storage.member), completion)?;
    durable.await.unwrap_or(Err(WalError::Closed))?;

    blocking(move || {
        let files = storage.files();
        files.create(id, keyspace)?;
        let target = files.engine_dir(id);
        storage.env.move_engine_dir(&staged.engine, &target).context(target.display())?;
        drop(staged);
        Ok(())
    })
}
