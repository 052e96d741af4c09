//! Creates the replicas of a keyspace that is being restored or undeleted.
//!
//! The first replica gets its engine from an upload or from the trash, and is the only voter. Its log starts after an
//! entry that an empty replica lacks, so Raft sends each of those a snapshot. A member whose trash has the same data
//! starts from that entry too, and needs none.
//!
//! The log is written before the marker. If the engine is then lost, the replica fails at that gap instead of starting
//! empty.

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
use crate::trash::Reusable;
use bytes::Bytes;
use quorate_core::{MemberId, Term};
use quorate_proto::fleet_v1::{KeyspaceRecord, Restore};
use quorate_storage::Store;
use quorate_wal::WalError;

/// Creates the files of replica `id`. `neighbour` is any store on the same disk.
pub(in crate::fleet) async fn create_replica(
    storage: &ReplicaStorage,
    uploads: &Uploads,
    neighbour: &Store,
    record: &KeyspaceRecord,
    restore: Restore,
    id: u32,
) -> Result<(), Error> {
    if id == restore.replica_id {
        return create_first(storage, uploads, record, restore).await;
    }
    let copy = blocking(|| prepare_copy(storage, record, restore)).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot use the copy in the trash; waiting for a snapshot instead");
        None
    });
    if let Some(copy) = copy {
        // No member has the ID 0, so this grants no candidate a vote.
        begin_log(storage, id, RESTORED_LOG_ID.term, MemberId::new(0)).await?;
        return blocking(|| create_from_copy(storage, record, id, copy));
    }
    let catalog = storage.catalog.current()?;
    if let Some(deleted) = catalog.undeleted_by(record) {
        blocking(|| storage.trash.make_room_for_snapshot(&catalog, deleted.record.id, neighbour))?;
    }
    blocking(|| storage.files().create(id, &record.name))
}

async fn create_first(
    storage: &ReplicaStorage,
    uploads: &Uploads,
    record: &KeyspaceRecord,
    restore: Restore,
) -> Result<(), Error> {
    let id = restore.replica_id;
    // Makes the first leader use a new term.
    let new_term = |revision: i64| Term::new(first_term(revision.unsigned_abs(), storage.env.wall_clock_ms()));
    let Some(Staged { store, files: staged, .. }) = uploads.take(restore.upload_id) else {
        let copy = blocking(|| prepare_copy(storage, record, restore))?.ok_or(RestoreError::Interrupted)?;
        begin_log(storage, id, new_term(copy.revision.get()), storage.member).await?;
        return blocking(|| create_from_copy(storage, record, id, copy));
    };
    let membership = first_membership(storage.member, id)?;
    let term = new_term(store.revision().get());
    blocking(move || raft::rewrite_membership(&store, membership))?;
    begin_log(storage, id, term, storage.member).await?;
    blocking(move || {
        let files = storage.files();
        files.create(id, &record.name)?;
        let target = files.engine_dir(id);
        storage.env.move_engine_dir(&staged.engine, &target).context(target.display())?;
        drop(staged);
        Ok(())
    })
}

fn first_membership(member: MemberId, replica: u32) -> Result<Bytes, Error> {
    let nodes = [(member, MemberNode { replica, ..MemberNode::default() })].into();
    Ok(raft::first_membership(nodes, RESTORED_LOG_ID)?)
}

/// `None` unless this is an undelete, and the trash has the data that the first replica starts with.
fn prepare_copy(
    storage: &ReplicaStorage,
    record: &KeyspaceRecord,
    restore: Restore,
) -> Result<Option<Reusable>, Error> {
    let catalog = storage.catalog.current()?;
    let first = record.replicas.iter().find(|replica| replica.id == restore.replica_id);
    let Some((deleted, first)) = catalog.undeleted_by(record).zip(first) else { return Ok(None) };
    let membership = first_membership(MemberId::new(first.member_id), first.id)?;
    storage.trash.prepare_reuse(&catalog, deleted.record.id, restore.upload_id, membership)
}

fn create_from_copy(storage: &ReplicaStorage, record: &KeyspaceRecord, id: u32, copy: Reusable) -> Result<(), Error> {
    let files = storage.files();
    files.create(id, &record.name)?;
    storage.trash.move_out(copy, &files.engine_dir(id))
}

async fn begin_log(storage: &ReplicaStorage, id: u32, vote_term: Term, voted_for: MemberId) -> Result<(), Error> {
    let LogId { term, index } = RESTORED_LOG_ID;
    let log = storage.wal.group(id);
    let (completion, durable) = wal_completion();
    log.purge(term.get(), index)?;
    log.save_vote(raft::vote_of(term.max(vote_term), voted_for), completion)?;
    Ok(durable.await.unwrap_or(Err(WalError::Closed))?)
}
