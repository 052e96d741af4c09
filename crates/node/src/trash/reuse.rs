//! Turns this member's copy of a deleted keyspace into a replica of the undeleted one, by renaming its engine.
//!
//! The catalog names the data that a restored keyspace starts from by an upload ID. An undelete uploads nothing, and
//! uses a hash of its source's log position instead. Each member can therefore tell whether its own copy has the same
//! data, and only the others need a snapshot.
//!
//! The engine takes its entry along, and returns to the trash if the undelete is abandoned. The new keyspace has
//! acknowledged no write until then.

use super::error::TrashError;
use super::{ENTRY, FORMAT, Trash, is_short_of_space};
use crate::cluster::catalog::Catalog;
use crate::common::error::{Context, Error};
use crate::data_dir::identity::IDENTITY_FILE;
use crate::data_dir::text_file::{read_message, remove_file, write_message};
use crate::raft;
use crate::snapshot::restore::without_members;
use bytes::Bytes;
use quorate_core::Revision;
use quorate_proto::quorate_v1::TrashEntry;
use quorate_storage::{NewCluster, REVISION_BUMP, Store};
use sha2::{Digest, Sha256};
use std::path::Path;
use std::sync::Arc;

/// The copy of `trash/ID.entry` in the directory of an engine that has left the trash.
const ORIGIN_FILE: &str = "ENTRY";

/// An entry whose engine is ready to start a new Raft group.
pub(crate) struct Reusable {
    entry: TrashEntry,
    /// After any bump.
    pub revision: Revision,
}

impl Trash {
    /// The upload ID under which an undelete starts from entry `id`. `None` if the entry has to be uploaded.
    pub fn upload_id(&self, id: &str, revision_bump: u64) -> Result<Option<u64>, Error> {
        let Some(entry) = self.entries.lock().get(id).cloned() else { return Ok(None) };
        Ok(self.open_as_replica(&entry)?.map(|store| content_id(&entry, &store, revision_bump)))
    }

    /// `None` if the entry has another engine or data key than this member's replicas, as after a rejoin, or if
    /// it is on another mount.
    fn open_as_replica(&self, entry: &TrashEntry) -> Result<Option<Arc<Store>>, Error> {
        let (_, identity, ciphers) = self.unlock(&entry.id)?;
        let is_compatible = identity.data_dir_id == self.identity.data_dir_id
            && identity.engine == self.config.engine
            && ciphers.is_some() == self.ciphers.is_some();
        (is_compatible && self.can_rename_engines()).then(|| self.read(&entry.id)).transpose()
    }

    fn copies_of(&self, catalog: &Catalog, deleted_id: u32) -> Vec<TrashEntry> {
        self.entries().into_iter().filter(|entry| self.deleted_id(catalog, entry) == Some(deleted_id)).collect()
    }

    /// Finds the copy of a deleted keyspace that has the data of `upload_id`, and starts its log again with
    /// `membership`. It remains an entry with the same keys.
    pub fn prepare_reuse(
        &self,
        catalog: &Catalog,
        deleted_id: u32,
        upload_id: u64,
        membership: Bytes,
    ) -> Result<Option<Reusable>, Error> {
        for entry in self.copies_of(catalog, deleted_id) {
            let Some(store) = self.open_as_replica(&entry)? else { continue };
            let bump = [0, REVISION_BUMP].into_iter().find(|bump| content_id(&entry, &store, *bump) == upload_id);
            let Some(revision_bump) = bump else { continue };
            let store = (!store.is_shared()).then_some(store).and_then(Arc::into_inner).ok_or(TrashError::InUse)?;
            let start = NewCluster { membership, ..without_members(revision_bump) };
            let revision = store.restore_in_place(start)?;
            return Ok(Some(Reusable { entry, revision }));
        }
        Ok(None)
    }

    /// Renames the engine to `engine_dir`, and removes its entry.
    pub fn move_out(&self, Reusable { entry, .. }: Reusable, engine_dir: &Path) -> Result<(), Error> {
        let _changing = self.changing.lock();
        let disk = self.env.disk();
        let dir = self.dir.join(&entry.id);
        if !self.has(&entry.id) {
            return Err(TrashError::FilesMissing { dir }.into());
        }
        write_message(disk.as_ref(), &dir, &dir.join(ORIGIN_FILE), FORMAT, &entry)?;
        let moved = self.env.move_engine_dir(&dir, engine_dir);
        // A rename that fails may still have happened.
        if moved.is_ok() || !self.has_engine(&entry.id) {
            self.entries.lock().remove(&entry.id);
        }
        moved.context(dir.display())?;
        tracing::info!(entry = entry.id, "took the engine of an undeleted keyspace out of the trash");
        // A rotation of the master key would miss this copy of the data key.
        remove_file(disk.as_ref(), engine_dir, &engine_dir.join(IDENTITY_FILE))?;
        remove_file(disk.as_ref(), &self.dir, &self.path(&entry.id, ENTRY))
    }

    /// The entry that the engine in `engine_dir` came from, if its keyspace is still deleted.
    pub fn abandoned_entry(&self, catalog: &Catalog, engine_dir: &Path) -> Result<Option<TrashEntry>, Error> {
        let entry = read_message::<TrashEntry>(self.env.disk().as_ref(), &engine_dir.join(ORIGIN_FILE), FORMAT)?;
        Ok(entry.filter(|entry| self.deleted_id(catalog, entry).is_some_and(|id| catalog.get_deleted(id).is_some())))
    }

    /// Undoes [`Self::move_out`]. The engine must be closed.
    pub fn move_back(&self, entry: TrashEntry, engine_dir: &Path) -> Result<(), Error> {
        self.move_in(entry, engine_dir, &self.identity)
    }

    /// Erases the copies of a keyspace that is being undeleted, if its snapshot would not fit beside them. Otherwise an
    /// older deleted keyspace would have to go.
    pub fn make_room_for_snapshot(&self, catalog: &Catalog, deleted_id: u32, neighbour: &Store) -> Result<(), Error> {
        for entry in self.copies_of(catalog, deleted_id) {
            if is_short_of_space(neighbour, entry.disk_bytes)? {
                self.purge(&entry.id)?;
            }
        }
        Ok(())
    }
}

/// Equal for two copies only if both have applied the same log, and nothing has changed them since.
fn content_id(entry: &TrashEntry, store: &Store, revision_bump: u64) -> u64 {
    let origin = entry.deleted_replica.unwrap_or_default();
    let applied = raft::last_of(store.applied()).unwrap_or_default();
    let is_unchanged =
        (applied.term.get(), applied.index, store.revision().get()) == (origin.term, origin.index, entry.revision);
    let scope = if origin.is_intact && is_unchanged { &entry.timeline } else { &entry.id };
    let numbers = [origin.cluster_id, origin.keyspace_id.into(), origin.term, origin.index, revision_bump];
    let hash = Sha256::new().chain_update(numbers.map(u64::to_be_bytes).as_flattened()).chain_update(scope).finalize();
    hash.iter().take(8).fold(0, |id, byte| (id << 8) | u64::from(*byte))
}
