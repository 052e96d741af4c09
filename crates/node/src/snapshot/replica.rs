//! Takes a snapshot of a replica in a data directory that is not in use, without changing any file.
//!
//! The engine is written after the response, so the log may hold acknowledged writes that the engine lacks. The log's
//! committed position is saved lazily and does not identify them either. Every entry is therefore applied, as for
//! `--force-new-cluster`, including any that were never committed. Their clients were told no outcome.

use super::{HashedSnapshot, SnapshotReader};
use crate::common::config::EngineKind;
use crate::common::error::{Context, Error};
use crate::data_dir::encryption::{Ciphers, with_ciphers};
use crate::data_dir::identity::{self, DataIdentity};
use crate::data_dir::lock::lock_if_used;
use crate::data_dir::replicas::{StoredReplica, stored_replicas};
use crate::env::Env;
use crate::raft::{self, LogId};
use crate::snapshot::error::SnapshotError;
use bytes::Bytes;
use quorate_core::{GroupId, MemberId, Revision};
use quorate_crypto::Keyring;
use quorate_storage::{Store, StoreConfig, open_for_check};
use quorate_wal::{GroupLog, WalOptions};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

/// The WAL directory that stands for a lost log. A missing or empty directory does not, because it may only be
/// unmounted.
pub(super) const NO_WAL: &str = "/dev/null";

/// Streams a snapshot file of a stopped member's replica. No member can start on the directory until this is dropped.
pub struct ReplicaSnapshot {
    reader: HashedSnapshot,
    header: Bytes,
    revision: Revision,
    last: LogId,
    /// Those of the data directory and of a separate WAL directory.
    _locks: [Option<Box<dyn Send + Sync>>; 2],
}

impl ReplicaSnapshot {
    /// Opens the replica of `keyspace` in `data_dir`, and applies its log in memory. `wal_dir` is the log's directory
    /// if that is not below `data_dir`, or `/dev/null` to read only the engine because the log is lost. An engine that
    /// cannot be opened read-only (sled) is copied to `scratch`, and removed from there afterwards. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the directory is in use, its key is missing or wrong, it does not hold the keyspace's data,
    /// or the replica is corrupt.
    pub fn open(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        keyspace: &str,
        keyring: Option<&Keyring>,
        scratch: &Path,
        env: &dyn Env,
    ) -> Result<Self, Error> {
        let lock = lock_if_used(data_dir, env)?;
        let wal_dir = wal_dir.map_or_else(|| data_dir.join("wal"), Path::to_owned);
        let wal_lock = if wal_dir == data_dir { None } else { lock_if_used(&wal_dir, env)? };
        let identity = identity::stored_identity(data_dir, env)?.ok_or_else(|| identity::missing_identity(data_dir))?;
        let ciphers = Ciphers::unlock_offline(data_dir, &identity, keyring)?;
        let replica = find_replica(data_dir, keyspace, env)?;
        let store =
            open_store(&replica, identity.engine, replica.engine_ciphers(ciphers.as_ref(), env)?, scratch, env)?;
        let context = || format!("{}: keyspace {keyspace}", data_dir.display());
        if wal_dir != Path::new(NO_WAL) {
            let log = open_log(&wal_dir, &identity, &replica, &store, ciphers.as_ref(), env)?;
            apply_log(&log, &store).context(context())?;
        }
        let last = raft::last_of(store.applied()).ok_or("the replica has not received any data").context(context())?;
        if replica.id.kind().may_be_catalog_only() {
            reject_catalog_only(&store, identity.member_id).context(context())?;
        }
        let export = store.export();
        let header = export.meta().encode();
        let reader = SnapshotReader::new(export, &|| false).context(context())?;
        Ok(Self {
            reader: HashedSnapshot::new(reader),
            header,
            revision: store.revision(),
            last,
            _locks: [lock, wal_lock],
        })
    }

    /// As [`snapshot_header`](crate::snapshot_header).
    #[doc(hidden)]
    pub fn header(&self) -> &[u8] {
        &self.header
    }

    /// The revision of the snapshot.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The term of the last log entry in the snapshot. Of two replicas of a keyspace, the one with the higher term is
    /// more recent, or in the same term the one with the higher [index](Self::last_index).
    pub fn last_term(&self) -> u64 {
        self.last.term.get()
    }

    /// The index of the last log entry in the snapshot.
    pub fn last_index(&self) -> u64 {
        self.last.index
    }

    /// Bytes not yet returned, without the trailing SHA-256.
    pub fn remaining_bytes(&self) -> u64 {
        self.reader.remaining_bytes()
    }

    /// The next chunk of the plaintext file; `None` at the end. The last chunk is the SHA-256 of the others.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.reader.next().await
    }
}

/// If a crash has left two replicas with this name, the newer one has replaced the other.
fn find_replica(data_dir: &Path, keyspace: &str, env: &dyn Env) -> Result<StoredReplica, Error> {
    let replicas = stored_replicas(data_dir, env)?;
    let names: BTreeSet<String> = replicas.iter().map(|replica| replica.keyspace.clone()).collect();
    replicas.into_iter().rfind(|replica| replica.keyspace == keyspace).ok_or_else(|| {
        SnapshotError::NoReplica {
            dir: data_dir.into(),
            present: Vec::from_iter(names).join(", "),
            keyspace: keyspace.into(),
        }
        .into()
    })
}

fn open_store(
    replica: &StoredReplica,
    engine: EngineKind,
    ciphers: Option<&Ciphers>,
    scratch: &Path,
    env: &dyn Env,
) -> Result<Arc<Store>, Error> {
    let dir = &replica.engine_dir;
    // Without its engine, a replica is still complete if its log was never purged.
    let exists = engine.path(dir).is_some_and(|path| env.disk().open_read(&path).is_ok());
    let kind = if exists { engine } else { EngineKind::Memory };
    // A corrupt page may be unused. Every row that goes into the snapshot is verified as it is read.
    let (engine, _) = open_for_check(kind, dir, scratch).map_err(Error::fatal)?;
    let store = Store::open(with_ciphers(engine, ciphers), GroupId::DEFAULT, StoreConfig::default());
    Ok(Arc::new(store.context(dir.display())?))
}

/// Skips corrupt segments if `store` has this replica's entries in them, whatever they hold of other replicas.
fn open_log(
    dir: &Path,
    identity: &DataIdentity,
    replica: &StoredReplica,
    store: &Store,
    ciphers: Option<&Ciphers>,
    env: &dyn Env,
) -> Result<GroupLog, Error> {
    let group = replica.id.get();
    let state_has = raft::last_of(store.applied()).map(|last| (group, (last.term.get(), last.index)));
    let options = WalOptions {
        node_nonce: identity.data_dir_id,
        state_has: state_has.into_iter().collect(),
        ..WalOptions::new(dir)
    };
    let cipher = ciphers.map(|ciphers| ciphers.log.clone());
    let exists = env.disk().open_read(dir).is_ok();
    let log = if exists { GroupLog::open_read_only(env.disk(), options, cipher, group)? } else { None };
    log.ok_or_else(|| SnapshotError::WalMissing { dir: dir.to_path_buf() }.into())
}

/// Applies the entries that follow the state of `store`.
fn apply_log(log: &GroupLog, store: &Arc<Store>) -> Result<(), Error> {
    let applied = raft::last_of(store.applied());
    if let Some((_, purged)) = log.state().purged
        && applied.is_none_or(|last| last.index < purged)
    {
        return Err(SnapshotError::EngineBehindLog { purged }.into());
    }
    if !raft::log_continues(log, applied) {
        return Ok(());
    }
    Ok(raft::apply_whole_log_in_memory(log, store)?)
}

/// A snapshot of a catalog-only member would restore as an empty keyspace.
fn reject_catalog_only(store: &Store, member: MemberId) -> Result<(), Error> {
    let flag = raft::is_catalog_only(&store.membership(), member).map_err(Error::fatal)?;
    // A member that has applied its own removal is no longer listed. If it was catalog-only, it has never stored a key.
    let has_only_catalog = store.revision() == Revision::INITIAL && !store.catalog().is_empty();
    if flag.unwrap_or(has_only_catalog) {
        return Err(SnapshotError::CatalogOnly.into());
    }
    Ok(())
}
