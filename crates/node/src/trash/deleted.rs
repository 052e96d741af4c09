//! The copies of deleted keyspaces. They stay while the catalog has their tombstones and the disk has room.
//!
//! A copy whose deletion the catalog does not know, because a recovery has lost that, is treated like any other entry.

use super::Trash;
use crate::cluster::catalog::Catalog;
use crate::common::error::Error;
use crate::raft::{self, Stored};
use quorate_proto::fleet_v1::KeyspaceRecord;
use quorate_proto::quorate_v1::{DeletedReplica, TrashEntry};
use quorate_storage::Store;

impl Trash {
    /// Keeps a copy of a stopped replica, unless the disk has no room for it.
    pub fn keep_deleted(
        &self,
        catalog: &Catalog,
        record: &KeyspaceRecord,
        replica: Stored,
        is_trusted: bool,
    ) -> Result<(), Error> {
        let applied = raft::last_of(replica.store.applied()).unwrap_or_default();
        let has_gap = replica.log.state().purged.is_some_and(|(_, purged)| purged > applied.index);
        let mut origin = DeletedReplica::default();
        origin.cluster_id = self.identity.cluster_id.get();
        origin.keyspace_id = record.id;
        origin.replica_id = replica.log.id();
        origin.is_intact = is_trusted && !has_gap;
        let needed_bytes = replica.store.engine_usage()?.file_bytes;
        let missing_bytes = || {
            Ok::<_, Error>(
                replica.store.engine_disk()?.map_or(0, |disk| needed_bytes.saturating_sub(disk.spare_bytes())),
            )
        };
        // Older copies give way only if that helps.
        if (1..=self.deleted_bytes(catalog)).contains(&missing_bytes()?) {
            self.make_room(catalog, replica.store, needed_bytes)?;
        }
        if missing_bytes()? > 0 {
            tracing::warn!(
                keyspace = record.name,
                needed_bytes,
                "no disk space to keep a deleted keyspace; erasing it"
            );
            return Ok(());
        }
        self.keep_as(&record.name, replica, "its keyspace was deleted", Some(origin))
    }

    /// The ID of the keyspace that `entry` is a copy of, if `catalog` knows that it was deleted.
    pub fn deleted_id(&self, catalog: &Catalog, entry: &TrashEntry) -> Option<u32> {
        let origin = entry.deleted_replica.filter(|origin| origin.cluster_id == self.identity.cluster_id.get())?;
        Some(origin.keyspace_id).filter(|id| catalog.has_allocated(*id) && catalog.get(*id).is_none())
    }

    pub fn has_deleted(&self) -> bool {
        self.entries.lock().values().any(|entry| entry.deleted_replica.is_some())
    }

    /// The number of entries that stay until an operator purges them.
    pub fn count_recovered(&self, catalog: &Catalog) -> usize {
        self.entries.lock().values().filter(|entry| self.deleted_id(catalog, entry).is_none()).count()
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

    /// Erases the oldest copies until `bytes` more fit on the disk of `neighbour`. It leaves a margin of half the reserve,
    /// so that this happens before NOSPACE is raised.
    pub fn make_room(&self, catalog: &Catalog, neighbour: &Store, bytes: u64) -> Result<(), Error> {
        while neighbour.engine_disk()?.is_some_and(|disk| disk.spare_bytes() < bytes + disk.reserve_bytes() / 2) {
            let copies = self.entries().into_iter().filter(|entry| self.deleted_id(catalog, entry).is_some());
            let Some(oldest) = copies.min_by_key(|entry| entry.time_millis) else { break };
            tracing::warn!(keyspace = oldest.keyspace, "disk space is low; erasing a deleted keyspace early");
            self.purge(&oldest.id)?;
        }
        Ok(())
    }
}
