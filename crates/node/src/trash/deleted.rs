//! The copies of deleted keyspaces. They stay while the catalog has their tombstones and the disk has room.
//!
//! A copy whose deletion the catalog does not know, because a recovery or a restore has lost that, stays until an
//! operator purges it.

use super::{Trash, measure};
use crate::cluster::catalog::Catalog;
use crate::common::error::Error;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::replicas::{StoredReplica, UNENCRYPTED};
use crate::raft::{self, Stored};
use crate::timeline::history::{self, recency};
use quorate_proto::quorate_v1::{DeletedReplica, TrashEntry};
use quorate_storage::Store;
use quorate_wal::GroupLog;
use std::sync::Arc;

/// A stopped replica of a deleted keyspace.
pub(crate) struct Closing<'a> {
    pub keyspace_id: u32,
    pub files: &'a StoredReplica,
    pub log: &'a GroupLog,
    pub store: Arc<Store>,
    /// Whether it has neither forgotten entries nor diverged from the other replicas.
    pub is_trusted: bool,
}

/// Whether `bytes` more would leave the disk of `neighbour` no room for deleted keyspaces. They go while half a reserve
/// is still spare, so that this happens before NOSPACE is raised.
pub(crate) fn is_short_of_space(neighbour: &Store, bytes: u64) -> Result<bool, Error> {
    Ok(neighbour.engine_disk()?.is_some_and(|disk| disk.spare_bytes() < bytes + disk.reserve_bytes() / 2))
}

impl Trash {
    /// Applies the replica's whole log, and renames its engine into the trash. An engine that something else keeps open,
    /// or that is on another mount, cannot be renamed, and is copied instead.
    pub fn keep_deleted(&self, replica: Closing) -> Result<(), Error> {
        let Closing { keyspace_id, files, log, store, is_trusted } = replica;
        let DataIdentity { cluster_id, member_id: member, .. } = self.identity;
        let applied = raft::last_of(store.applied());
        let is_own = |origin: DeletedReplica| origin.cluster_id == cluster_id.get() && origin.replica_id == log.id();
        // The engine was moved before a crash, and this empty one has taken its place.
        let was_moved =
            applied.is_none() && self.entries().iter().filter_map(|entry| entry.deleted_replica).any(is_own);
        if was_moved || !self.is_durable() {
            return Ok(());
        }
        let stored = Stored { cluster_id: cluster_id.get(), member, store: &store, log };
        let standing = stored.brief_standing().map_err(Error::fatal)?;
        let mut history = history::of(&standing).clone();
        if history::is_forking(&standing) {
            // An earlier attempt has added it.
            history.forks.pop();
        }
        let has_gap = log.state().purged.is_some_and(|(_, purged)| purged > applied.unwrap_or_default().index);
        let mut origin = DeletedReplica::default();
        origin.cluster_id = cluster_id.get();
        origin.keyspace_id = keyspace_id;
        origin.replica_id = log.id();
        (origin.term, origin.index) = recency(standing.last_log);
        origin.is_intact = is_trusted && !has_gap && store.corruption().is_none();
        let mut entry = self.describe(&files.keyspace, log, &history, standing.last_log, "its keyspace was deleted");
        entry.deleted_replica = Some(origin);
        if store.is_shared() || !self.can_rename_engines() {
            return self.write(entry, &store, Some(log));
        }
        // If a recovery undoes the deletion before the rename, the uncommitted entries must not return to the group.
        raft::leave_timeline(member, log, &store)?;
        measure(&mut entry, &store)?;
        drop(store);
        let mut identity = self.identity.clone();
        if files.has_marker(UNENCRYPTED, self.env.as_ref())? {
            identity.data_key = None;
        }
        self.move_in(entry, &files.engine_dir, &identity)
    }

    /// The ID of the keyspace that `entry` is a copy of, if `catalog` knows that it was deleted.
    pub fn deleted_id(&self, catalog: &Catalog, entry: &TrashEntry) -> Option<u32> {
        let origin = entry.deleted_replica.filter(|origin| origin.cluster_id == self.identity.cluster_id.get())?;
        Some(origin.keyspace_id).filter(|id| catalog.has_allocated(*id) && catalog.get(*id).is_none())
    }

    pub fn has_deleted(&self) -> bool {
        self.entries.lock().values().any(|entry| entry.deleted_replica.is_some())
    }

    /// The number of entries that may have writes which a keyspace lacks. A copy of a deleted keyspace is one only if a
    /// recovery has undone the deletion. If the catalog is another cluster's, as after a restore, nothing was lost.
    pub fn count_recovered(&self, catalog: &Catalog) -> usize {
        let may_have_lost_writes = |entry: &&TrashEntry| {
            let Some(origin) = entry.deleted_replica else { return true };
            origin.cluster_id == self.identity.cluster_id.get()
                && catalog.get(origin.keyspace_id).is_some_and(|record| record.name == entry.keyspace)
        };
        self.entries.lock().values().filter(may_have_lost_writes).count()
    }

    /// The disk space that [`Self::make_room`] can free.
    pub fn deleted_bytes(&self, catalog: &Catalog) -> u64 {
        let entries = self.entries.lock();
        entries.values().filter(|entry| self.deleted_id(catalog, entry).is_some()).map(|entry| entry.disk_bytes).sum()
    }

    /// Erases the copies whose tombstones are gone.
    pub fn follow_purges(&self, catalog: &Catalog) -> Result<(), Error> {
        let is_purged = |entry: &&TrashEntry| self.deleted_id(catalog, entry).is_some_and(|id| catalog.has_purged(id));
        self.entries().iter().filter(is_purged).try_for_each(|entry| self.purge(&entry.id))
    }

    /// Erases the oldest copies until `bytes` more fit on the disk of `neighbour`.
    pub fn make_room(&self, catalog: &Catalog, neighbour: &Store, bytes: u64) -> Result<(), Error> {
        while is_short_of_space(neighbour, bytes)? {
            let copies = self.entries().into_iter().filter(|entry| self.deleted_id(catalog, entry).is_some());
            let Some(oldest) = copies.min_by_key(|entry| entry.time_millis) else { break };
            tracing::warn!(keyspace = oldest.keyspace, "disk space is low; erasing a deleted keyspace early");
            self.purge(&oldest.id)?;
        }
        Ok(())
    }
}
