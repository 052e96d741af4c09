//! The trash: copies of replicas that were taken out of service, but may have the only copy of an acknowledged write.
//!
//! Entry `ID` is an engine in `trash/ID/` that has applied the replica's whole log. It has a copy of `IDENTITY`, so its
//! key outlives the member's. `trash/ID.entry` describes a complete entry, and `trash/ID.partial` marks one that is
//! being written or purged. Only an operator's purge deletes a complete entry, unless it is of a [`deleted`] keyspace.
//!
//! The engine of a deleted keyspace is renamed into the trash, and an undelete [renames it back](reuse). `trash/ID.entry`
//! exists before it arrives and until it has left, so a crash can leave an entry without an engine, but not the reverse.
//! If the trash and the replicas are on different mounts, the data is copied both ways, like that of any other entry.

mod deleted;
pub(crate) mod error;
mod reuse;

pub(crate) use deleted::{Closing, is_short_of_space};
pub(crate) use reuse::Reusable;

use crate::common::config::Config;
use crate::common::error::{Context, Error};
use crate::common::settings::Settings;
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::identity::{DataIdentity, missing_identity, store_identity, stored_identity};
use crate::data_dir::replicas::KEYSPACES_DIR;
use crate::data_dir::storage::open_store;
use crate::data_dir::text_file::{read_message, remove_file, write_message, write_text};
use crate::env::Env;
use crate::raft::{self, Stored};
use crate::timeline::history::{self, recency, timeline_id};
use crate::trash::error::TrashError;
use parking_lot::Mutex;
use quorate_proto::fleet_v1::{History, LogPosition};
use quorate_proto::quorate_v1::TrashEntry;
use quorate_storage::Store;
use quorate_wal::GroupLog;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

const DIR: &str = "trash";
const FORMAT: &str = "quorate-trash-1";
const ENTRY: &str = "entry";
const PARTIAL: &str = "partial";

/// The size of each cache. An entry is read or written once, in order.
const CACHE_BYTES: usize = 8 << 20;

/// One member's trash. The methods that can fail block on the disk.
pub(crate) struct Trash {
    config: Arc<Settings>,
    env: Arc<dyn Env>,
    identity: DataIdentity,
    ciphers: Option<Ciphers>,
    dir: PathBuf,
    entries: Mutex<BTreeMap<String, TrashEntry>>,
    /// The engines that are being read, by ID. Each can be opened only once.
    open: Mutex<BTreeMap<String, Weak<Store>>>,
    /// Held while files change.
    changing: Mutex<()>,
    /// Why the last attempt to take a replica out of service failed, by replica ID. An undelete reports it.
    pub stuck_replicas: Mutex<BTreeMap<u32, String>>,
}

impl Trash {
    /// Lists the entries, removes partial ones, and encrypts all with the member's current key.
    pub fn open(
        config: &Arc<Settings>,
        env: &Arc<dyn Env>,
        identity: &DataIdentity,
        ciphers: Option<&Ciphers>,
    ) -> Result<Arc<Self>, Error> {
        let trash = Self {
            config: config.clone(),
            env: env.clone(),
            identity: identity.clone(),
            ciphers: ciphers.cloned(),
            dir: config.data_dir.join(DIR),
            entries: Mutex::default(),
            open: Mutex::default(),
            changing: Mutex::default(),
            stuck_replicas: Mutex::default(),
        };
        let names = match env.disk().list(&trash.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names.context(trash.dir.display())?,
        };
        for (id, extension) in names.iter().filter_map(|name| name.split_once('.')) {
            if extension == PARTIAL && trash.env.disk().open_read(&trash.path(id, PARTIAL)).is_ok() {
                trash.remove_partial(id)?;
            } else if extension == ENTRY {
                trash.load(id);
            }
        }
        Ok(Arc::new(trash))
    }

    /// A damaged entry must not keep the member from starting. It stays listed, so that an operator sees it.
    fn load(&self, id: &str) {
        let read = read_message::<TrashEntry>(self.env.disk().as_ref(), &self.path(id, ENTRY), FORMAT);
        let mut entry = read.clone().ok().flatten().unwrap_or_default();
        if entry.deleted_replica.is_some() && !self.has_engine(id) {
            if let Err(error) = remove_file(self.env.disk().as_ref(), &self.dir, &self.path(id, ENTRY)) {
                tracing::warn!(%error, "cannot delete an entry of the trash that has no engine");
            }
            return;
        }
        id.clone_into(&mut entry.id);
        entry.member_name.clone_from(&self.config.name);
        if let Err(error) = read {
            entry.reason = error.to_string();
        }
        self.entries.lock().insert(entry.id.clone(), entry.clone());
        if let Err(error) = self.apply_current_key(entry) {
            tracing::error!(entry = id, %error, "cannot encrypt an entry of the trash with the current key");
        }
    }

    fn apply_current_key(&self, mut entry: TrashEntry) -> Result<(), Error> {
        if self.ciphers.is_none() {
            return Ok(());
        }
        let (config, identity, ciphers) = self.unlock(&entry.id)?;
        if let Some(Ciphers { data_key, .. }) = ciphers {
            if identity.data_key.is_some_and(|stored| stored.key_id() != data_key.key_id()) {
                store_identity(&config, self.env.as_ref(), &DataIdentity { data_key: Some(data_key), ..identity })?;
            }
            return Ok(());
        }
        let plaintext = entry.id.clone();
        entry.id = entry_id(plaintext.as_bytes());
        self.write(entry, &*self.read(&plaintext)?, None)?;
        self.purge(&plaintext)
    }

    fn path(&self, id: &str, extension: &str) -> PathBuf {
        self.dir.join(id).with_extension(extension)
    }

    /// False only if the entry's directory is known to be absent or empty.
    fn has_engine(&self, id: &str) -> bool {
        match self.env.disk().list(&self.dir.join(id)) {
            Ok(names) => !names.is_empty(),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    fn engine_config(&self, id: &str) -> Config {
        let data_dir = self.dir.join(id);
        Config {
            data_dir,
            engine_cache_bytes: CACHE_BYTES,
            record_cache_bytes: CACHE_BYTES,
            ..Config::clone(&self.config)
        }
    }

    pub fn entries(&self) -> Vec<TrashEntry> {
        self.entries.lock().values().cloned().collect()
    }

    /// The memory engine keeps nothing beyond the life of its store.
    pub fn is_durable(&self) -> bool {
        self.config.engine.path(&self.dir).is_some()
    }

    /// Whether an engine can be renamed between the trash and the replicas of named keyspaces.
    fn can_rename_engines(&self) -> bool {
        self.env.is_same_mount(&self.dir, &self.config.data_dir.join(KEYSPACES_DIR))
    }

    pub fn has(&self, id: &str) -> bool {
        self.entries.lock().contains_key(id)
    }

    /// Keeps a copy of a replica that takes no more entries. Does nothing if it has that copy already.
    ///
    /// INVARIANT(trash): a replica is deleted or overwritten only after this call, unless a surviving timeline is known
    /// to contain its writes or its keyspace was deleted.
    pub fn keep(&self, keyspace: &str, replica: Stored, reason: &str) -> Result<(), Error> {
        let standing = replica.brief_standing().map_err(Error::fatal)?;
        if standing.is_catalog_only || !self.is_durable() {
            return Ok(());
        }
        let entry = self.describe(keyspace, replica.log, history::of(&standing), standing.last_log, reason);
        self.write(entry, replica.store, Some(replica.log))
    }

    fn describe(
        &self,
        keyspace: &str,
        log: &GroupLog,
        history: &History,
        last_log: Option<LogPosition>,
        reason: &str,
    ) -> TrashEntry {
        let (term, index) = recency(last_log);
        let nonce = history.terms.last().map_or(0, |mark| mark.nonce);
        let origin = [self.identity.data_dir_id, log.id().into(), timeline_id(history), nonce, term, index];
        let mut entry = TrashEntry::default();
        entry.id = entry_id(origin.map(u64::to_be_bytes).as_flattened());
        entry.keyspace = keyspace.to_owned();
        entry.member_name.clone_from(&self.config.name);
        entry.timeline = format!("{:x}", timeline_id(history));
        entry.reason = reason.to_owned();
        entry.time_millis = self.env.wall_clock_ms();
        entry
    }

    fn create_dir(&self) -> Result<(), Error> {
        let disk = self.env.disk();
        let created = disk.create_dir_all(&self.dir).and_then(|()| disk.sync_dir(&self.config.data_dir));
        Ok(created.context(self.dir.display())?)
    }

    /// Renames the directory of a closed engine into the trash. `identity` has the key that opens it.
    fn move_in(&self, entry: TrashEntry, engine_dir: &Path, identity: &DataIdentity) -> Result<(), Error> {
        let _changing = self.changing.lock();
        if self.has(&entry.id) {
            return Ok(());
        }
        self.create_dir()?;
        let config = Config { data_dir: engine_dir.into(), ..Config::clone(&self.config) };
        store_identity(&config, self.env.as_ref(), identity)?;
        write_message(self.env.disk().as_ref(), &self.dir, &self.path(&entry.id, ENTRY), FORMAT, &entry)?;
        let moved = self.env.move_engine_dir(engine_dir, &self.dir.join(&entry.id));
        // A rename that fails may still have happened.
        if moved.is_ok() || self.has_engine(&entry.id) {
            self.list(entry);
        }
        Ok(moved.context(engine_dir.display())?)
    }

    fn list(&self, entry: TrashEntry) {
        if entry.deleted_replica.is_some() {
            tracing::info!(keyspace = entry.keyspace, entry = entry.id, "put a deleted keyspace into the trash");
        } else {
            tracing::warn!(
                keyspace = entry.keyspace,
                entry = entry.id,
                revision = entry.revision,
                reason = entry.reason,
                "put a replica into the trash; see `quorate trash list`"
            );
        }
        self.entries.lock().insert(entry.id.clone(), entry);
    }

    fn write(&self, entry: TrashEntry, source: &Store, log: Option<&GroupLog>) -> Result<(), Error> {
        let _changing = self.changing.lock();
        if self.has(&entry.id) {
            return Ok(());
        }
        let partial = self.begin(entry)?;
        let copy = partial.create_store(source.engine_usage()?.file_bytes)?;
        let applied = raft::copy_store(source, &copy)?;
        if let Some(log) = log.filter(|log| raft::log_continues(log, raft::last_of(applied))) {
            raft::apply_whole_log(log, &copy)?;
        }
        partial.finish(copy)
    }

    /// Begins an entry that the trash does not have.
    pub fn begin(&self, mut entry: TrashEntry) -> Result<Partial<'_>, Error> {
        // The ID becomes a file name, and may come from a peer.
        if entry.id.is_empty() || !entry.id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(TrashError::InvalidId { id: entry.id.clone() }.into());
        }
        if !self.is_durable() {
            return Err(TrashError::MemoryEngine.into());
        }
        self.create_dir()?;
        write_text(self.env.disk().as_ref(), &self.dir, &self.path(&entry.id, PARTIAL), "")?;
        entry.member_name.clone_from(&self.config.name);
        Ok(Partial { trash: self, entry, is_complete: false })
    }

    fn unlock(&self, id: &str) -> Result<(Config, DataIdentity, Option<Ciphers>), Error> {
        let config = self.engine_config(id);
        let dir = &config.data_dir;
        let identity = stored_identity(dir, self.env.as_ref())?.ok_or_else(|| missing_identity(dir))?;
        let ciphers = Ciphers::unlock(dir, &identity, self.config.options.encryption.as_ref())?;
        Ok((Config { engine: identity.engine, ..config }, identity, ciphers))
    }

    /// Opens the engine of an entry that the trash [has](Self::has).
    pub fn read(&self, id: &str) -> Result<Arc<Store>, Error> {
        let mut open = self.open.lock();
        open.retain(|_, store| store.strong_count() > 0);
        if let Some(store) = open.get(id).and_then(Weak::upgrade) {
            return Ok(store);
        }
        let (config, _, ciphers) = self.unlock(id)?;
        let store = open_store(&config, self.env.as_ref(), ciphers.as_ref())?;
        match raft::last_of(store.applied()) {
            Some(_) => {
                open.insert(id.to_owned(), Arc::downgrade(&store));
                Ok(store)
            }
            None => Err(TrashError::FilesMissing { dir: config.data_dir.clone() }.into()),
        }
    }

    /// Deletes an entry, if it exists.
    pub fn purge(&self, id: &str) -> Result<(), Error> {
        let _changing = self.changing.lock();
        if !self.has(id) {
            return Ok(());
        }
        self.rename(id, ENTRY, PARTIAL)?;
        self.entries.lock().remove(id);
        tracing::info!(entry = id, "purged an entry of the trash");
        self.remove_partial(id)
    }

    fn rename(&self, id: &str, from: &str, to: &str) -> Result<(), Error> {
        let disk = self.env.disk();
        let from = self.path(id, from);
        Ok(disk.rename(&from, &self.path(id, to)).and_then(|()| disk.sync_dir(&self.dir)).context(from.display())?)
    }

    fn remove_partial(&self, id: &str) -> Result<(), Error> {
        let dir = self.dir.join(id);
        self.env.remove_engine_dir(&dir).context(dir.display())?;
        remove_file(self.env.disk().as_ref(), &self.dir, &self.path(id, PARTIAL))
    }
}

/// An entry that is being written. Dropping it deletes its files.
pub(crate) struct Partial<'a> {
    trash: &'a Trash,
    entry: TrashEntry,
    is_complete: bool,
}

impl Partial<'_> {
    /// Fails unless `needed_bytes` fit on the trash's disk, which only a store in the trash can tell.
    pub fn create_store(&self, needed_bytes: u64) -> Result<Arc<Store>, Error> {
        let env = self.trash.env.as_ref();
        let config = self.trash.engine_config(&self.entry.id);
        let dir = &config.data_dir;
        env.remove_engine_dir(dir).and_then(|()| env.disk().create_dir_all(dir)).context(dir.display())?;
        let store = open_store(&config, env, self.trash.ciphers.as_ref())?;
        if store.engine_disk()?.is_some_and(|disk| disk.spare_bytes() < needed_bytes) {
            return Err(TrashError::NoSpace { needed_bytes }.into());
        }
        store.set_compression(true)?;
        Ok(store)
    }

    /// Closes the store, whose content must be durable, and lists the entry.
    pub fn finish(mut self, store: Arc<Store>) -> Result<(), Error> {
        let trash = self.trash;
        let mut entry = self.entry.clone();
        measure(&mut entry, &store)?;
        drop(store);
        // This also syncs the directory entry of the engine.
        store_identity(&trash.engine_config(&entry.id), trash.env.as_ref(), &trash.identity)?;
        write_message(trash.env.disk().as_ref(), &trash.dir, &trash.path(&entry.id, PARTIAL), FORMAT, &entry)?;
        // A rename that fails may still have happened.
        self.is_complete = true;
        trash.rename(&entry.id, PARTIAL, ENTRY)?;
        trash.list(entry);
        Ok(())
    }
}

impl Drop for Partial<'_> {
    fn drop(&mut self) {
        if !self.is_complete
            && let Err(error) = self.trash.remove_partial(&self.entry.id)
        {
            tracing::warn!(%error, "cannot delete an incomplete entry of the trash until the next start");
        }
    }
}

fn measure(entry: &mut TrashEntry, store: &Store) -> Result<(), Error> {
    entry.revision = store.revision().get();
    entry.keys = store.metrics().keys;
    entry.disk_bytes = store.engine_usage()?.file_bytes;
    Ok(())
}

/// Derived from the content's origin, so that a copy which is repeated after a crash gets the same ID.
fn entry_id(origin: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(origin)[..6])
}
