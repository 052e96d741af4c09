//! The files of one upload: the snapshot, and then the engine that is built from it. Everything here blocks on the
//! disk, and dropping a stage deletes its files.
//!
//! The snapshot needs a file because its format is not sequential. That file is encrypted with a key that is never
//! saved.

use crate::cluster::catalog::Catalog;
use crate::common::budget::{Charge, Shortage, Use};
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::migration;
use crate::data_dir::encryption::{Ciphers, SpoolCipher};
use crate::data_dir::storage::open_store;
use crate::env::Env;
use crate::fleet::error::KeyspaceError;
use crate::fleet::settings::invalid;
use crate::fleet::storage::ReplicaStorage;
use crate::keyspace::Group;
use crate::snapshot::restore::without_members;
use crate::snapshot::{HashCheck, Opened, SNAPSHOT_CONTEXT};
use crate::trash::Trash;
use quorate_core::Record;
use quorate_crypto::is_encrypted;
use quorate_proto::fleet_v1::UploadBegin;
use quorate_storage::Store;
use quorate_wal::DiskFile;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The limits are checked each time that this much has been added to the engine.
const CHECK_INTERVAL_BYTES: u64 = 4 << 20;

/// Deletes the files of an upload when it is dropped. The snapshot is created first and deleted last, so that a restart
/// finds the upload by it.
pub(super) struct Files {
    pub engine: PathBuf,
    snapshot: PathBuf,
    env: Arc<dyn Env>,
}

impl Files {
    /// Creates the directory `engine` in `dir`, and an empty snapshot.
    pub fn create(env: &Arc<dyn Env>, dir: &Path, engine: PathBuf) -> std::io::Result<(Self, Arc<dyn DiskFile>)> {
        let disk = env.disk();
        let snapshot = engine.with_extension("snapshot");
        let file = disk.create_dir_all(dir).and_then(|()| disk.create(&snapshot))?;
        let files = Self { engine, snapshot, env: env.clone() };
        disk.sync_dir(dir).and_then(|()| disk.create_dir_all(&files.engine))?;
        Ok((files, file))
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        if let Err(error) =
            self.env.remove_engine_dir(&self.engine).and_then(|()| self.env.disk().remove(&self.snapshot))
        {
            tracing::warn!(path = %self.engine.display(), %error, "cannot delete an upload; the next start deletes it");
        }
    }
}

/// What limits the size of an upload.
struct Limits {
    quota_bytes: Option<u64>,
    /// The default keyspace's store, which is on the same disk.
    neighbour: Arc<Store>,
    /// The deleted keyspaces that give way to the upload. `None` for an undelete, which could erase its own source.
    trash: Option<(Arc<Trash>, Arc<Catalog>)>,
}

impl Limits {
    fn check(&self, bytes: u64) -> Result<(), KeyspaceError> {
        if let Some(quota) = self.quota_bytes.filter(|quota| bytes > *quota) {
            return invalid(format!(
                "the backup exceeds the keyspace's quota of {quota} bytes; give it a larger quota"
            ));
        }
        if let (Some((trash, catalog)), Some(disk)) = (&self.trash, self.neighbour.last_engine_disk()) {
            trash.make_room(catalog, &self.neighbour, disk.reserve_bytes()).map_err(disk_error)?;
        }
        if is_disk_low(&self.neighbour).map_err(disk_error)? {
            return Err(disk_error("the disk is nearly full; a restore needs about twice the size of the backup"));
        }
        Ok(())
    }
}

/// The configuration of a temporary engine on a member with the configuration `member`.
pub(super) fn copy_config(member: &Config, data_dir: PathBuf, tail_bytes_max: usize) -> Config {
    let mut config = Config { data_dir, engine: member.engine, tail_bytes_max, ..Config::default() };
    config.options.memory_bytes = member.options.memory_bytes;
    config
}

/// Raises a charge of [`Use::Copies`] to `bytes`. Fails while the member is short of memory, even if it is that high.
pub(super) fn grow_copy(memory: &Charge, bytes: usize) -> Result<(), Shortage> {
    memory.try_add(bytes.saturating_sub(memory.amount()))
}

/// Whether temporary files beside `store` must stop growing. That is well before keyspaces would raise NOSPACE.
pub(super) fn is_disk_low(store: &Store) -> quorate_storage::Result<bool> {
    Ok(store.engine_disk()?.is_some_and(|disk| disk.free_bytes < 2 * disk.reserve_bytes()))
}

fn disk_error(error: impl Display) -> KeyspaceError {
    KeyspaceError::Upload(format!("cannot store the backup: {error}"))
}

fn memory_error(shortage: Shortage) -> KeyspaceError {
    let remedy = match shortage {
        Shortage::TooLarge { .. } => "give it more",
        Shortage::Cap | Shortage::Memory => "retry later",
    };
    KeyspaceError::Upload(format!("the member lacks the memory for the keys of the backup; {remedy}"))
}

/// A snapshot that is being received.
pub(super) struct Spool {
    request: UploadBegin,
    config: Config,
    ciphers: Option<Ciphers>,
    limits: Limits,
    cipher: SpoolCipher,
    file: Arc<dyn DiskFile>,
    received_bytes: u64,
    stored_bytes: u64,
    files: Files,
    /// For the index, whose size is known only as it is built.
    memory: Charge,
}

/// A complete engine. Its membership is empty, because the replica has no ID yet.
pub(crate) struct Staged {
    pub store: Arc<Store>,
    /// After the store, so that the engine is closed before its files are deleted.
    pub(super) files: Files,
    /// The memory of the store.
    pub(super) _memory: Charge,
}

impl Spool {
    pub fn create(
        storage: &ReplicaStorage,
        cluster: &Group,
        dir: &Path,
        id: u64,
        request: UploadBegin,
    ) -> Result<Self, KeyspaceError> {
        let config = Config { data_dir: dir.join(format!("{id:016x}")), ..storage.replica_config(0) };
        if config.engine.path(&config.data_dir).is_none() {
            return invalid(format!("cannot restore into the {} engine; use redb or sled", config.engine.name()));
        }
        let quota_bytes = request.settings.as_ref().and_then(|it| it.quota_bytes).or(cluster.options.quota_bytes);
        let quota_bytes = quota_bytes.filter(|_| !request.may_exceed_quota);
        let neighbour = cluster.state.store.clone();
        let limits = match request.undeletes {
            // A keyspace that had reached its quota must come back too.
            Some(_) => Limits { quota_bytes: None, neighbour, trash: None },
            None => Limits { quota_bytes, neighbour, trash: Some((storage.trash.clone(), storage.catalog.current()?)) },
        };
        limits.check(0)?;
        let (files, file) = Files::create(&storage.env, dir, config.data_dir.clone()).map_err(disk_error)?;
        let cipher = SpoolCipher::new(SNAPSHOT_CONTEXT).map_err(disk_error)?;
        let ciphers = storage.ciphers.clone();
        let memory = cluster.options.budget.empty(Use::Copies);
        Ok(Self { request, config, ciphers, limits, cipher, file, received_bytes: 0, stored_bytes: 0, files, memory })
    }

    pub fn write(&mut self, data: &[u8]) -> Result<(), KeyspaceError> {
        if self.received_bytes == 0 && is_encrypted(data) {
            return invalid("the snapshot is encrypted; restore it with `quorate keyspace restore` and its key");
        }
        self.received_bytes += data.len() as u64;
        self.limits.check(self.received_bytes)?;
        let mut sealed = Vec::new();
        self.cipher.update(data, &mut sealed).map_err(disk_error)?;
        self.append(&sealed)
    }

    fn append(&mut self, sealed: &[u8]) -> Result<(), KeyspaceError> {
        self.file.write_at(self.stored_bytes, sealed).map_err(disk_error)?;
        self.stored_bytes += sealed.len() as u64;
        Ok(())
    }

    /// Validates the snapshot and loads it into an engine. Fails as soon as `is_canceled` returns true.
    pub fn build(mut self, is_canceled: impl Fn() -> bool) -> Result<Staged, KeyspaceError> {
        let sealed = self.cipher.finish().map_err(disk_error)?;
        self.append(&sealed)?;
        let store = self.install(is_canceled).map_err(|error| {
            let KeyspaceError::Node(Error::Fatal(text)) = error else { return error };
            // Errors in the file start with its path, which means nothing to the client.
            match text.strip_prefix(&format!("{}: ", self.files.snapshot.display())) {
                Some(reason) => KeyspaceError::Invalid(format!("the backup is invalid: {reason}")),
                None => KeyspaceError::Upload(format!("cannot load the backup: {text}")),
            }
        })?;
        store.engine_usage().map_err(disk_error)?;
        self.limits.check(store.last_uncompressed_bytes())?;
        self.file.set_len(0).map_err(disk_error)?;
        Ok(Staged { store, files: self.files, _memory: self.memory })
    }

    fn install(&self, is_canceled: impl Fn() -> bool) -> Result<Arc<Store>, KeyspaceError> {
        let env = self.files.env.as_ref();
        let check_canceled = || if is_canceled() { Err(Error::Stopped) } else { Ok(()) };
        let hash = if self.request.skip_hash_check { HashCheck::Skipped } else { HashCheck::Required };
        let mut opened = Opened::open(env.disk().as_ref(), &self.files.snapshot, self.cipher.keyring(), hash)?;
        while opened.scan_step()? {
            check_canceled()?;
        }
        let mut file = opened.checked()?;
        let store = open_store(&self.config, env, self.ciphers.as_ref())?;
        store.set_compression(self.limits.neighbour.is_compressing()).map_err(Error::from)?;
        let mut installer = store.begin_install().map_err(Error::from)?;
        let mut loaded_bytes = 0;
        let mut checked_bytes = 0;
        while let records = file.next_records()?
            && !records.is_empty()
        {
            check_canceled()?;
            loaded_bytes += records.iter().map(Record::payload_bytes).sum::<usize>() as u64;
            if loaded_bytes >= checked_bytes + CHECK_INTERVAL_BYTES {
                self.limits.check(loaded_bytes)?;
                checked_bytes = loaded_bytes;
            }
            file.install(records, &mut installer)?;
            grow_copy(&self.memory, installer.index_bytes() as usize).map_err(memory_error)?;
        }
        let mut meta = file.finish()?.0.with_times(&self.request.revision_times);
        // The alarms name the old members. Without a version, no replica serves before the keyspace's setup.
        meta.clear_alarms_and_versions();
        if self.request.is_migration {
            meta.set_lease(migration::HOLD);
        }
        let new = without_members(self.request.revision_bump);
        installer.finish_as_new(&meta, new).map_err(Error::from)?;
        env.disk().sync_dir(&self.config.data_dir).map_err(disk_error)?;
        Ok(store)
    }
}
