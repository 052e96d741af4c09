//! Offline operations on a data directory: restore, import, hashing and defragmentation.
//!
//! All members restore the same file with the same `--initial-cluster`, so they start with the same state at the same
//! log index. The cluster id is derived from the file, so members with different data, or none, reject each other.
//! `IDENTITY` is written last and startup rejects data without it, so an interrupted restore is never mistaken for a
//! member.

use crate::common::config::Config;
use crate::common::error::{Context, Error};
use crate::common::ids::ReplicaId;
use crate::common::revision_clock::{BUMP_AT_START, first_term};
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::identity::{self, configured_members, local_member, new_identity};
use crate::data_dir::lock::lock_data_dir;
use crate::data_dir::replicas::stored_replicas;
use crate::data_dir::storage::{open_store, wal_completion, wal_dir, wal_options};
use crate::env::Env;
use crate::raft::{self, LogId, MemberNode};
use crate::snapshot::error::SnapshotError;
use crate::snapshot::{HashCheck, Opened, SnapshotFile, check_etcd_database};
use crate::timeline::history;
use bytes::Bytes;
use quorate_core::{AlarmKind, ClusterId, Delta, MemberId, Revision, SystemChange, Term};
use quorate_crypto::Keyring;
use quorate_proto::fleet_v1::{Fork, ForkCause, MemberAddress};
use quorate_storage::{HashKv, Installer, NewCluster, SnapshotMeta, Store};
use quorate_wal::{Wal, WalError};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The entry after which a restored log starts. It is the same on all members.
pub(crate) const RESTORED_LOG_ID: LogId = LogId { term: Term::new(1), index: 1 };

/// Records hashed between yields.
const HASH_STEP_RECORDS: usize = 10_000;

/// Parameters of a restore.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// Whether the trailing SHA-256 must be present and correct. The checksums embedded in a Quorate snapshot are
    /// always verified.
    pub check_hash: bool,
    /// How many revisions to skip ahead of the snapshot. If nonzero, all earlier revisions count as compacted. See
    /// also [`bump_to`](crate::bump_to) and [`BUMP_AT_START`].
    pub revision_bump: u64,
    /// The new member's name, directories, engine, initial cluster and keyring.
    pub config: Config,
}

/// What a restored cluster is to the original, from whose backup it comes.
///
/// Unless the caller declares it, a restore is a replacement if a new member has the peer URL of one of the original's
/// members at the restored point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestorePurpose {
    /// It takes the original's place. If members of both meet, they report a split brain, and at most one side serves.
    Replacement,
    /// It runs beside the original, as for a drill. Neither ever stops the other.
    Copy,
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The new cluster.
    pub cluster_id: ClusterId,
    /// The new member.
    pub member_id: MemberId,
    /// The revision that the new cluster starts at.
    pub revision: Revision,
    /// The oldest readable revision.
    pub compacted: Revision,
    /// The number of alarms carried over from the old cluster.
    pub alarms: usize,
}

/// Creates the data directory if needed and locks it for a [`restore`]. No member can start on it until the guard is
/// dropped.
///
/// # Errors
/// [`Error::Fatal`]: another process holds the lock, or the disk fails.
pub fn claim(config: &Config, env: &dyn Env) -> Result<Box<dyn Send + Sync>, Error> {
    lock_data_dir(config, env)
}

/// Restores a snapshot into a data directory that the caller has [claimed](claim). Calls `progress` with the completed
/// and total bytes, and yields between blocks.
///
/// If it fails or is canceled, it leaves files without an identity, which the caller should remove.
///
/// # Errors
/// [`Error::InvalidConfig`] for an invalid initial cluster; [`Error::Fatal`] if the file is corrupt (the message gives
/// the offset) or the disk fails.
pub async fn restore(
    restore: &Restore,
    env: &Arc<dyn Env>,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<Restored, Error> {
    restore_with(restore, None, env, progress).await
}

/// Like [`restore`]. With a `keyring`, the snapshot may be encrypted, and the new data directory is.
///
/// # Errors
/// As [`restore`], or if the snapshot's key is missing or wrong.
pub async fn restore_with(
    restore: &Restore,
    keyring: Option<&Keyring>,
    env: &Arc<dyn Env>,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<Restored, Error> {
    Ok(restore_as(restore, None, keyring, env, progress).await?.0)
}

/// Like [`restore_with`], and also returns the purpose, which it infers unless it is `declared`.
///
/// # Errors
/// As [`restore_with`].
pub async fn restore_as(
    restore: &Restore,
    declared: Option<RestorePurpose>,
    keyring: Option<&Keyring>,
    env: &Arc<dyn Env>,
    mut progress: impl FnMut(u64, u64) + Send,
) -> Result<(Restored, RestorePurpose), Error> {
    let config = &restore.config;
    let keyring = keyring.or(config.options.encryption.as_ref());
    check_etcd_database(env.disk().as_ref(), &restore.snapshot, None)?;
    let members = configured_members(config)?;
    let me = local_member(config, &members)?;
    let members_id = identity::cluster_id(members.keys().copied());
    // Verify the file's checksums before writing anything.
    let hash = if restore.check_hash { HashCheck::Required } else { HashCheck::Skipped };
    let file = open_and_validate(env.as_ref(), &restore.snapshot, keyring, hash, &mut progress).await?;
    let target = create_store(config, env.as_ref(), keyring)?;
    let (installer, meta, sha256) = install(file, &target.store, &mut progress).await?;
    let new = new_cluster(members.into_iter().map(|(id, (_, urls))| (id, urls)), offline_bump(restore.revision_bump))?;
    installer.finish_as_new(&meta, new)?;
    let cluster_id = identity::restored_cluster_id(members_id, &sha256, restore.revision_bump);
    let original = Original { declared, ..Original::new(meta.membership.clone()) };
    original.record_restore(&target.store, meta.revision, cluster_id)?;
    defer_bump(&target.store, restore.revision_bump)?;
    Ok((finish(config, env, &target, cluster_id, me, &[]).await?, original.purpose(&target.store)?))
}

/// Like [`restore`], for the database that `etcdutl snapshot restore` wrote. The revision is kept, and the membership
/// is `peer_urls` instead of the configuration's initial cluster.
///
/// # Errors
/// [`Error::Fatal`]: the database is corrupt, `local` is not a member, the engine has no files, or the disk fails.
pub async fn import_etcd(
    database: &Path,
    config: &Config,
    local: MemberId,
    peer_urls: BTreeMap<MemberId, Vec<String>>,
    env: &Arc<dyn Env>,
) -> Result<Restored, Error> {
    import_etcd_with(database, config, None, local, peer_urls, env).await
}

/// Like [`import_etcd`]. With a `keyring`, the new data directory is encrypted.
///
/// # Errors
/// As [`import_etcd`].
pub async fn import_etcd_with(
    database: &Path,
    config: &Config,
    keyring: Option<&Keyring>,
    local: MemberId,
    peer_urls: BTreeMap<MemberId, Vec<String>>,
    env: &Arc<dyn Env>,
) -> Result<Restored, Error> {
    if !peer_urls.contains_key(&local) {
        return Err(SnapshotError::NotAMember { member: local }.into());
    }
    if config.engine.path(&config.data_dir).is_none() {
        return Err(SnapshotError::UnsuitableEngine { engine: config.engine.name() }.into());
    }
    let members_id = identity::cluster_id(peer_urls.keys().copied());
    let file = open_and_validate(env.as_ref(), database, None, HashCheck::IfPresent, &mut |_, _| {}).await?;
    let target = create_store(config, env.as_ref(), keyring)?;
    let (installer, mut meta, _) = install(file, &target.store, &mut |_, _| {}).await?;
    let new = new_cluster(peer_urls.into_iter(), 0)?;
    installer.finish_as_new(&meta, new)?;
    // etcdutl rewrites the database on each member, so the cluster id must follow from its content and not its bytes.
    // The record count includes records that are compacted but not yet removed.
    meta.records = 0;
    let history = hash_store(&target.store, Revision::ZERO).await?.hash;
    let content = Sha256::new().chain_update(meta.encode()).chain_update(history.to_be_bytes()).finalize().into();
    finish(config, env, &target, identity::restored_cluster_id(members_id, &content, 0), local, &[]).await
}

/// The random id that a data directory got when it was created or restored, or `None` if it has no identity.
///
/// # Errors
/// [`Error::Fatal`] if the identity is unreadable or corrupt.
pub fn data_dir_id(data_dir: &Path, env: &dyn Env) -> Result<Option<u64>, Error> {
    Ok(identity::stored_identity(data_dir, env)?.map(|identity| identity.data_dir_id))
}

pub(super) fn new_cluster(
    members: impl Iterator<Item = (MemberId, Vec<String>)>,
    revision_bump: u64,
) -> Result<NewCluster, Error> {
    let nodes = members.map(|(id, peer_urls)| (id, MemberNode { peer_urls, ..MemberNode::default() })).collect();
    let membership = raft::first_membership(nodes, RESTORED_LOG_ID)?;
    Ok(NewCluster { applied: raft::applied_of(RESTORED_LOG_ID), membership, revision_bump })
}

/// The part of `revision_bump` that the restore itself applies.
pub(super) fn offline_bump(revision_bump: u64) -> u64 {
    // More could put the revision ahead of the leader's clock, where a second restore would reach it again.
    if revision_bump == BUMP_AT_START { 1 } else { revision_bump }
}

/// Leaves the rest of `revision_bump` to the first leader. Call it once the store has its history.
pub(super) fn defer_bump(store: &Store, revision_bump: u64) -> Result<(), Error> {
    if revision_bump != BUMP_AT_START {
        return Ok(());
    }
    let mut history = history::read(&store.membership()).map_err(Error::fatal)?;
    history.awaits_bump = true;
    store.expect_logged_bump();
    raft::rewrite_membership(store, history::attach(&store.membership(), history).map_err(Error::fatal)?.into())
}

/// The start of a store whose membership is set later, or never.
pub(crate) fn without_members(revision_bump: u64) -> NewCluster {
    NewCluster { applied: raft::applied_of(RESTORED_LOG_ID), membership: Bytes::new(), revision_bump }
}

/// The store of a data directory that is being restored.
pub(crate) struct NewStore {
    pub store: Arc<Store>,
    ciphers: Option<Ciphers>,
}

impl NewStore {
    fn create(config: &Config, env: &dyn Env, ciphers: Option<Ciphers>) -> Result<Self, Error> {
        let store = open_store(config, env, ciphers.as_ref())?;
        // The data may not fit on the disk otherwise. A member that has compression off converts it back.
        store.set_compression(true)?;
        store.compress_on_all_cores();
        Ok(Self { store, ciphers })
    }

    /// Creates the empty store of a named keyspace in the same data directory, whose data key it shares.
    pub(super) fn create_beside(&self, config: &Config, env: &dyn Env) -> Result<Self, Error> {
        Self::create(config, env, self.ciphers.clone())
    }
}

/// Creates an empty store. With a `keyring`, it is encrypted under a new data key, which only [`finish`] saves.
pub(crate) fn create_store(config: &Config, env: &dyn Env, keyring: Option<&Keyring>) -> Result<NewStore, Error> {
    // A configuration that asks for encryption never gets a plaintext directory.
    let keyring = keyring.or(config.options.encryption.as_ref());
    NewStore::create(config, env, keyring.map(Ciphers::generate).transpose()?)
}

/// What a restore knows of the cluster that its data comes from.
#[derive(Default)]
pub(super) struct Original {
    /// The stored membership, with the history, in the snapshot or base.
    pub membership: Bytes,
    /// The members that the replayed log has removed since.
    pub removed: BTreeSet<MemberId>,
    pub declared: Option<RestorePurpose>,
}

impl Original {
    pub fn new(membership: Bytes) -> Self {
        Self { membership, ..Self::default() }
    }

    fn members(&self) -> Result<Vec<MemberAddress>, Error> {
        let mut members = raft::addresses_of(&self.membership)?;
        members.retain(|member| !self.removed.contains(&MemberId::new(member.id)));
        Ok(members)
    }

    /// The peer URLs that its members share with those of the restored `store`.
    fn shared_urls(&self, store: &Store) -> Result<Vec<String>, Error> {
        let members = self.members()?;
        let urls = raft::addresses_of(&store.membership())?.into_iter().flat_map(|member| member.peer_urls);
        Ok(urls.filter(|url| members.iter().any(|member| member.peer_urls.contains(url))).collect())
    }

    pub fn purpose(&self, store: &Store) -> Result<RestorePurpose, Error> {
        let is_in_place = !self.shared_urls(store)?.is_empty();
        Ok(self.declared.unwrap_or(if is_in_place { RestorePurpose::Replacement } else { RestorePurpose::Copy }))
    }

    /// Begins a timeline in a store that was restored at `revision`. Its ID is that of the new cluster, which every host
    /// derives from the same inputs.
    pub fn record_restore(&self, store: &Store, revision: Revision, cluster_id: ClusterId) -> Result<(), Error> {
        let mut history = history::read(&self.membership).map_err(Error::fatal)?;
        // The log starts again.
        history.terms.clear();
        let last_change = std::mem::take(&mut history.changes).pop();
        history.awaits_bump = false;
        let members = raft::addresses_of(&store.membership())?;
        let urls: Vec<_> = members.iter().flat_map(|member| &member.peer_urls).collect();
        history::record_members(&mut history, &urls);
        let cause = match self.purpose(store)? {
            RestorePurpose::Replacement => ForkCause::Restored,
            RestorePurpose::Copy => ForkCause::Copied,
        };
        let fork = Fork {
            id: cluster_id.get(),
            cause: cause.into(),
            is_declared: self.declared.is_some(),
            shared_urls: if self.declared.is_some() { Vec::new() } else { self.shared_urls(store)? },
            parent_revision: revision.get(),
            parent_members: self.members()?,
            changes_end: Some(last_change.unwrap_or_default()),
            start: Some(RESTORED_LOG_ID.into()),
            start_revision: store.revision().get(),
            ..Fork::default()
        };
        history::push_fork(&mut history, fork);
        raft::rewrite_membership(store, history::attach(&store.membership(), history).map_err(Error::fatal)?.into())
    }
}

/// Writes the log and the identity once the store, and those of the named keyspaces' `replicas`, are complete.
pub(crate) async fn finish(
    config: &Config,
    env: &Arc<dyn Env>,
    NewStore { store, ciphers }: &NewStore,
    cluster_id: ClusterId,
    me: MemberId,
    replicas: &[u32],
) -> Result<Restored, Error> {
    clear_orphaned_no_space(store)?;
    let mut identity = new_identity(config, env.as_ref(), cluster_id, me, BTreeMap::new());
    identity.data_key = ciphers.as_ref().map(|ciphers| ciphers.data_key);
    identity.has_catalog = !store.catalog().is_empty();
    // A second restore of the same data has the same cluster ID, under which the term must not fall. The members need
    // not agree on it.
    let awaits_bump = history::read(&store.membership()).map_err(Error::fatal)?.awaits_bump;
    let term = Term::new(if awaits_bump { first_term(0, env.wall_clock_ms()) } else { 0 }).max(RESTORED_LOG_ID.term);
    create_logs(config, &identity, env, replicas, term).await?;
    // INVARIANT(identity-last): until this write, startup rejects the directory.
    identity::store_identity(config, env.as_ref(), &identity)?;
    Ok(Restored {
        cluster_id,
        member_id: me,
        revision: store.revision(),
        compacted: store.compacted(),
        alarms: store.alarms().len(),
    })
}

/// Only its own member clears a NOSPACE alarm, so that of a member which the new cluster lacks would block writes
/// forever. A CORRUPT alarm stays, because it may be about the restored data.
fn clear_orphaned_no_space(store: &Store) -> Result<(), Error> {
    let members = raft::members_of(&store.membership())?;
    let mut alarms = store.alarms();
    alarms.retain(|alarm| alarm.kind == AlarmKind::NoSpace && members.iter().all(|member| member.id != alarm.member));
    if alarms.is_empty() {
        return Ok(());
    }
    let mut writer = store.writer();
    let applied = writer.applied();
    let system = alarms.into_iter().map(SystemChange::AlarmRemove).collect();
    writer.commit(Delta { system, ..Delta::default() }, applied);
    writer.publish();
    drop(writer);
    // A flush alone would write nothing back, because the log position has not changed.
    while !store.write_back(usize::MAX)?.empty {}
    Ok(store.flush().map(drop)?)
}

/// Opens a snapshot file and runs the validation pass.
async fn open_and_validate(
    env: &dyn Env,
    path: &Path,
    keyring: Option<&Keyring>,
    hash: HashCheck,
    progress: &mut (impl FnMut(u64, u64) + Send),
) -> Result<SnapshotFile, Error> {
    let mut opened = Opened::open(env.disk().as_ref(), path, keyring, hash)?;
    opened.hash_in_background(env);
    while opened.scan_step()? {
        let (done, total) = opened.progress();
        progress(done, total);
        tokio::task::yield_now().await;
    }
    opened.checked()
}

/// Loads all records into an empty store. Returns the installer and metadata with which the caller finishes the
/// install, and the computed SHA-256, which identifies the file.
async fn install(
    mut file: SnapshotFile,
    store: &Arc<Store>,
    progress: &mut (impl FnMut(u64, u64) + Send),
) -> Result<(Installer, SnapshotMeta, [u8; 32]), Error> {
    let mut installer = store.begin_install()?;
    loop {
        let block = file.next_records()?;
        if block.is_empty() {
            break;
        }
        file.install(block, &mut installer)?;
        let (done, total) = file.progress();
        progress(done, total);
        tokio::task::yield_now().await;
    }
    let (_, total) = file.progress();
    progress(total, total);
    let (meta, sha256) = file.finish()?;
    Ok((installer, meta, sha256.verified().await?))
}

/// Computes the `HashKV` that a member holding this snapshot would report at `revision` (0 for the newest).
///
/// The records are loaded into an engine in `scratch`, which must be empty and which the caller removes afterwards.
/// Calls `progress` with the completed and total bytes.
///
/// # Errors
/// [`Error::Fatal`] if the file is corrupt (the message gives the offset) or the disk fails. [`Error::Rejected`] for a
/// compacted or future revision.
pub async fn snapshot_hash(
    env: &dyn Env,
    path: &Path,
    revision: Revision,
    scratch: &Path,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<HashKv, Error> {
    snapshot_hash_with(env, path, None, revision, scratch, progress).await
}

/// Like [`snapshot_hash`]. With a `keyring`, the file may be encrypted, and the engine in `scratch` is, with a key that
/// is never saved.
///
/// # Errors
/// As [`snapshot_hash`], or if the key is missing or wrong.
pub async fn snapshot_hash_with(
    env: &dyn Env,
    path: &Path,
    keyring: Option<&Keyring>,
    revision: Revision,
    scratch: &Path,
    mut progress: impl FnMut(u64, u64) + Send,
) -> Result<HashKv, Error> {
    let file = open_and_validate(env, path, keyring, HashCheck::Skipped, &mut progress).await?;
    let store = create_store(&Config { data_dir: scratch.to_owned(), ..Config::default() }, env, keyring)?.store;
    let (installer, meta, _) = install(file, &store, &mut progress).await?;
    installer.finish_as_new(&meta, without_members(0))?;
    hash_store(&store, revision).await
}

async fn hash_store(store: &Store, revision: Revision) -> Result<HashKv, Error> {
    let mut hasher = store.hasher(revision)?;
    loop {
        if let Some(hash) = hasher.step(HASH_STEP_RECORDS)? {
            return Ok(hash);
        }
        // Let the caller cancel.
        tokio::task::yield_now().await;
    }
}

/// Creates empty logs that start after [`RESTORED_LOG_ID`], for the default keyspace and for `replicas`. Saves a vote
/// in `vote_term`, so that the first leader uses a new one. They have no entries, and so nothing to encrypt.
async fn create_logs(
    config: &Config,
    identity: &identity::DataIdentity,
    env: &Arc<dyn Env>,
    replicas: &[u32],
    vote_term: Term,
) -> Result<(), WalError> {
    let fatal = env.clone();
    let on_fatal = Arc::new(move |error: &WalError| fatal.fatal(&error.to_string()));
    let (wal, writer, _) = Wal::open(env.disk(), wal_options(config, wal_dir(config), identity, env), on_fatal)?;
    let LogId { term, index } = RESTORED_LOG_ID;
    let mut votes = Vec::new();
    for id in [ReplicaId::DEFAULT.get()].iter().chain(replicas) {
        let log = wal.group(*id);
        let (completion, durable) = wal_completion();
        log.purge(term.get(), index)?;
        log.save_vote(raft::vote_of(vote_term, identity.member_id), completion)?;
        votes.push(durable);
    }
    wal.close();
    // Writes what is queued, and returns because the log is closed.
    writer.run().await;
    for durable in votes {
        durable.await.unwrap_or(Err(WalError::Closed))?;
    }
    Ok(())
}

/// The result of a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defragmented {
    /// The size of all engines' files before.
    pub bytes_before: u64,
    /// Their size afterwards.
    pub bytes_after: u64,
}

/// Returns the unused space in the engines of a stopped member to the file system. Calls `progress` with the completed
/// and total bytes of each engine's rows. Blocks on disk I/O.
///
/// # Errors
/// [`Error::Fatal`]: the directory is in use or is not a Quorate data directory, or the disk fails.
pub fn defragment(data_dir: &Path, env: &dyn Env, progress: &mut dyn FnMut(u64, u64)) -> Result<Defragmented, Error> {
    defragment_with(data_dir, None, env, progress)
}

/// Like [`defragment`], for a directory that may be encrypted.
///
/// # Errors
/// As [`defragment`], or if the key is missing or wrong.
pub fn defragment_with(
    data_dir: &Path,
    keyring: Option<&Keyring>,
    env: &dyn Env,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Defragmented, Error> {
    let identity = identity::stored_identity(data_dir, env)?.ok_or_else(|| identity::missing_identity(data_dir))?;
    let config = Config { data_dir: data_dir.to_owned(), engine: identity.engine, ..Config::default() };
    let _lock = lock_data_dir(&config, env)?;
    let ciphers = Ciphers::unlock_offline(data_dir, &identity, keyring)?;
    let mut total = Defragmented { bytes_before: 0, bytes_after: 0 };
    for replica in stored_replicas(data_dir, env)?.iter().filter(|replica| replica.has_engine_dir(env)) {
        let ciphers = replica.engine_ciphers(ciphers.as_ref(), env)?;
        let done = defragment_engine(&replica.config(&config), env, ciphers, progress)
            .context(format_args!("keyspace {}", replica.keyspace))?;
        total.bytes_before += done.bytes_before;
        total.bytes_after += done.bytes_after;
    }
    Ok(total)
}

fn defragment_engine(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Defragmented, Error> {
    let store = open_store(config, env, ciphers)?;
    let file_bytes = || store.engine_usage().map(|usage| usage.file_bytes);
    let bytes_before = file_bytes()?;
    store.defragment(progress)?;
    Ok(Defragmented { bytes_before, bytes_after: file_bytes()? })
}
