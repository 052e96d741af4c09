//! Creates a member of a new cluster from a base snapshot and the log entries that follow it.
//!
//! The commands run through the same state machine as on the old cluster, so they have the same results. Throughout,
//! the store stays at the log position and the membership with which the new cluster starts.

use super::SnapshotReader;
use super::kept_history::KeptHistory;
use super::restore::{self, NewStore, Original, RestorePurpose, Restored};
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::migration;
use crate::data_dir::identity::{self, configured_members, local_member};
use crate::env::Env;
use crate::snapshot::error::SnapshotError;
use bytes::Bytes;
use quorate_core::codec::decode_entry;
use quorate_core::{ClusterId, Command, Delta, MemberId, Record, Request, Revision, SystemChange, View};
use quorate_crypto::Keyring;
use quorate_storage::{CatalogRows, Exporter, Installer, NewCluster, Progress, ReadView, SnapshotMeta, Store};
use sha2::{Digest, Sha256};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The size of each cache, unless the member's memory is small. A replay mostly writes.
const CACHE_BYTES: usize = 32 << 20;
/// The size at which the write buffer goes to the engine, unless its capacity is lower.
const WRITE_BACK_BYTES: usize = 16 << 20;
const COMPACTION_STEP_RECORDS: usize = 10_000;
const COMPARE_BYTES: usize = 1 << 20;

/// The first step of a [`Replay`]. All methods block on disk I/O.
pub struct BaseInstall {
    replay: Replay,
    installer: Installer,
    meta: SnapshotMeta,
    cluster: NewCluster,
    /// See [`Self::keeping_history`].
    history_bytes_max: Option<u64>,
}

/// A store that is being rolled forward. All methods block on disk I/O.
///
/// If it is dropped before [`Replay::finish`], it leaves files without an identity, which the caller should remove.
pub struct Replay {
    config: Config,
    env: Arc<dyn Env>,
    target: NewStore,
    members_id: ClusterId,
    member: MemberId,
    original: Original,
    history: Option<KeptHistory>,
    /// See [`BaseInstall::reporting_index_bytes`].
    index_bytes: Arc<AtomicU64>,
}

/// The size of each of a replay's two caches.
pub(crate) fn cache_bytes(config: &Config) -> usize {
    config.within_memory(CACHE_BYTES, 128)
}

impl BaseInstall {
    /// Starts with the [header](crate::archive::BaseExport::header) of a base, in a data directory that the caller has
    /// [claimed](crate::claim). With a keyring, the directory is encrypted.
    ///
    /// # Errors
    /// [`Error::InvalidConfig`] for an invalid initial cluster; [`Error::Fatal`] if the header is invalid or the disk fails.
    pub fn new(config: &Config, keyring: Option<&Keyring>, env: Arc<dyn Env>, header: &[u8]) -> Result<Self, Error> {
        let members = configured_members(config)?;
        let member = local_member(config, &members)?;
        let members_id = identity::cluster_id(members.keys().copied());
        let cluster = restore::new_cluster(members.into_iter().map(|(id, (_, urls))| (id, urls)), 0)?;
        let meta = SnapshotMeta::decode(header)?;
        let cache_bytes = cache_bytes(config);
        let config = Config { engine_cache_bytes: cache_bytes, record_cache_bytes: cache_bytes, ..config.clone() };
        let target = restore::create_store(&config, env.as_ref(), keyring)?;
        let installer = target.store.begin_install()?;
        Ok(Self {
            replay: Replay {
                config,
                env,
                target,
                members_id,
                member,
                original: Original::default(),
                history: None,
                index_bytes: Arc::default(),
            },
            installer,
            meta,
            cluster,
            history_bytes_max: None,
        })
    }

    /// Makes the replay keep its revisions and their times, for up to about this much of the log.
    pub(crate) fn keeping_history(self, bytes_max: u64) -> Self {
        Self { history_bytes_max: Some(bytes_max), ..self }
    }

    /// Keeps `gauge` at the size of the index, here and in the replay.
    pub(crate) fn reporting_index_bytes(mut self, gauge: Arc<AtomicU64>) -> Self {
        self.replay.index_bytes = gauge;
        self
    }

    /// Discards the records so far, and starts with the header of another base.
    ///
    /// # Errors
    /// [`Error::Fatal`]: the header is invalid, or the disk fails.
    pub fn restart(self, header: &[u8]) -> Result<Self, Error> {
        let Self { replay, installer, cluster, history_bytes_max, .. } = self;
        drop(installer);
        let installer = replay.target.store.begin_install()?;
        Ok(Self { replay, installer, meta: SnapshotMeta::decode(header)?, cluster, history_bytes_max })
    }

    /// Adds the next record of the base.
    ///
    /// # Errors
    /// [`Error::Fatal`]: the record is out of order, or the disk fails.
    pub fn push(&mut self, record: Record) -> Result<(), Error> {
        self.installer.push(record)?;
        self.replay.index_bytes.store(self.installer.index_bytes(), Relaxed);
        Ok(())
    }

    /// Completes the base.
    ///
    /// # Errors
    /// [`Error::Fatal`]: records are missing, or the disk fails.
    pub fn finish(self) -> Result<Replay, Error> {
        self.installer.finish_as_new(&self.meta, self.cluster)?;
        let history = self.history_bytes_max.map(|bytes_max| KeptHistory::new(&self.replay.target.store, bytes_max));
        Ok(Replay { original: Original::new(self.meta.membership), history, ..self.replay })
    }
}

impl Replay {
    /// The current revision.
    pub fn revision(&self) -> Revision {
        self.target.store.revision()
    }

    /// Applies the [commands](crate::archive::CommittedEntry::commands) of the next entry. Stops before a command that
    /// would go past `revision_max`, and then returns `false`.
    ///
    /// # Errors
    /// [`Error::Fatal`]: the entry cannot be decoded, or the disk fails.
    pub fn apply(&mut self, commands: Bytes, revision_max: Revision) -> Result<bool, Error> {
        if commands.is_empty() {
            return Ok(true);
        }
        let entry_bytes = commands.len();
        let entry = decode_entry(commands).map_err(|error| SnapshotError::UndecodableEntry { error })?;
        let mut writer = self.target.store.writer();
        let applied = writer.applied();
        let compacted = writer.compacted();
        let revision_before = writer.revision();
        let mut is_complete = true;
        for request @ Request { caller, command } in entry.batches.iter().flat_map(|batch| &batch.requests) {
            if writer.answer_from_receipts(request, entry.time_ms, applied).is_some() {
                continue;
            }
            let mut delta = quorate_core::changes(&writer, caller, command)?;
            let has_written = !delta.records.is_empty();
            if has_written && writer.revision() >= revision_max {
                is_complete = false;
                break;
            }
            if let Command::MemberForget { member } = command {
                self.original.removed.insert(*member);
            }
            if !delta.system.is_empty() && migration::takes_or_releases_lock(command) {
                writer.forget_times();
            }
            // These describe the old cluster's members.
            delta
                .system
                .retain(|change| !matches!(change, SystemChange::MemberSet(..) | SystemChange::MemberRemove(_)));
            writer.commit(delta, applied);
            if has_written {
                writer.add_receipt(request, entry.time_ms, applied);
            }
        }
        if self.history.is_some() {
            writer.record_time(revision_before, entry.time_ms);
        }
        writer.publish();
        drop(writer);
        if let Some(history) = &mut self.history {
            history.release_if_due(&self.target.store, entry_bytes);
        }
        let is_compacting = self.target.store.compacted() > compacted;
        let metrics = self.target.store.metrics();
        self.index_bytes.store(metrics.index_bytes, Relaxed);
        if is_compacting || metrics.tail_bytes >= WRITE_BACK_BYTES.min(self.config.tail_bytes_max) as u64 {
            self.write_back()?;
        }
        // Compact as the old cluster did, so that the replay needs no more memory and disk than it.
        while is_compacting && self.target.store.compaction_step(COMPACTION_STEP_RECORDS)? == Progress::Working {}
        if let Some(history) = &mut self.history {
            history.pin(&self.target.store);
        }
        Ok(is_complete)
    }

    /// A flush alone would write nothing back, because the log position never changes.
    fn write_back(&self) -> Result<(), Error> {
        while !self.target.store.write_back(usize::MAX)?.empty {}
        self.target.store.flush()?;
        Ok(())
    }

    /// Starts comparing the current state with a base that has this header.
    ///
    /// # Errors
    /// [`Error::Fatal`]: the header is invalid.
    pub fn compare(&self, header: &[u8]) -> Result<BaseComparison, Error> {
        let base = SnapshotMeta::decode(header)?;
        let exporter = self.target.store.export();
        let own = exporter.meta();
        let is_equal = (own.revision, own.compacted, own.records) == (base.revision, base.compacted, base.records)
            && own.leases().eq(base.leases())
            && own.alarms().eq(base.alarms())
            && own.auth() == base.auth();
        Ok(BaseComparison { exporter, records: Vec::new().into_iter(), is_equal })
    }

    /// Streams the current state as a snapshot file, without the trailing SHA-256.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails.
    pub fn snapshot(&self) -> Result<SnapshotReader, Error> {
        SnapshotReader::new(self.target.store.export(), &|| false)
    }

    /// Sets the purpose of the restore, and returns it. Unless it is `declared`, it follows from the members at the
    /// point that the replay has reached.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the base's membership is invalid.
    pub fn set_purpose(&mut self, declared: Option<RestorePurpose>) -> Result<RestorePurpose, Error> {
        self.original.declared = declared;
        self.original.purpose(&self.target.store)
    }

    /// Makes the directory a member of the new cluster. The cluster id is derived from `origin`, which names the
    /// history that was replayed, and from the point reached. For `revision_bump`, see [`Restore`](crate::Restore).
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails.
    pub async fn finish(self, origin: &str, revision_bump: u64) -> Result<Restored, Error> {
        self.finish_with_replicas(origin.as_bytes(), revision_bump, &[]).await
    }
}

/// What a restore of the whole cluster needs.
impl Replay {
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn env(&self) -> &dyn Env {
        self.env.as_ref()
    }

    pub(crate) fn member(&self) -> u64 {
        self.member.get()
    }

    /// Starts the replay of a named keyspace, whose engine is in `dir`.
    pub(crate) fn begin_beside(&self, dir: PathBuf, membership: Bytes, header: &[u8]) -> Result<BaseInstall, Error> {
        let meta = SnapshotMeta::decode(header)?;
        let config = Config { data_dir: dir, ..self.config.clone() };
        let target = self.target.create_beside(&config, self.env())?;
        let installer = target.store.begin_install()?;
        let cluster = NewCluster { membership, ..restore::without_members(0) };
        let replay = Self {
            config,
            env: self.env.clone(),
            target,
            members_id: self.members_id,
            member: self.member,
            original: Original::default(),
            history: None,
            index_bytes: Arc::default(),
        };
        Ok(BaseInstall { replay, installer, meta, cluster, history_bytes_max: None })
    }

    /// What the replay has [kept](BaseInstall::keeping_history), as [`KeptHistory::finish`] returns it.
    pub(crate) fn take_history(&mut self) -> Option<(ReadView, Revision)> {
        self.history.take()?.finish()
    }

    pub(crate) fn into_store(self) -> Result<Arc<Store>, Error> {
        self.write_back()?;
        Ok(self.target.store)
    }

    /// The membership and history of the base.
    pub(crate) fn parent(&self) -> &[u8] {
        &self.original.membership
    }

    pub(crate) fn has_version(&self) -> bool {
        self.target.store.versions().current.is_some()
    }

    /// Alarms name the old cluster's members.
    pub(crate) fn clear_alarms(&self) {
        let system = self.target.store.alarms().into_iter().map(SystemChange::AlarmRemove).collect();
        let mut writer = self.target.store.writer();
        let applied = writer.applied();
        writer.commit(Delta { system, ..Delta::default() }, applied);
        writer.publish();
    }

    /// Returns the whole catalog after the change.
    pub(crate) fn set_catalog_rows(&self, rows: Vec<(u32, Bytes)>) -> Arc<CatalogRows> {
        let mut writer = self.target.store.writer();
        let applied = writer.applied();
        writer.set_catalog_rows(rows, applied);
        writer.publish();
        drop(writer);
        self.target.store.catalog()
    }

    /// Makes the store durable and bumps its revision. Returns a digest of `origin` and the point that was reached.
    pub(crate) fn complete(&self, origin: &[u8], revision_bump: u64) -> Result<[u8; 32], Error> {
        self.write_back()?;
        let state = self.target.store.export().meta().encode();
        if revision_bump > 0 {
            self.target.store.bump_revision(restore::offline_bump(revision_bump))?;
        }
        Ok(Sha256::new().chain_update(origin).chain_update(state).finalize().into())
    }

    /// See [`restore::defer_bump`].
    pub(crate) fn defer_bump(&self, revision_bump: u64) -> Result<(), Error> {
        restore::defer_bump(&self.target.store, revision_bump)
    }

    pub(crate) async fn finish_with_replicas(
        self,
        origin: &[u8],
        revision_bump: u64,
        replicas: &[u32],
    ) -> Result<Restored, Error> {
        let revision = self.revision();
        let content = self.complete(origin, revision_bump)?;
        let cluster_id = identity::restored_cluster_id(self.members_id, &content, revision_bump);
        self.original.record_restore(&self.target.store, revision, cluster_id)?;
        self.defer_bump(revision_bump)?;
        restore::finish(&self.config, &self.env, &self.target, cluster_id, self.member, replicas).await
    }
}

/// Compares a base with the state of a [`Replay`], record by record.
pub struct BaseComparison {
    exporter: Exporter,
    records: std::vec::IntoIter<Record>,
    is_equal: bool,
}

impl BaseComparison {
    /// Compares the next record of the base. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails.
    pub fn push(&mut self, record: &Record) -> Result<(), Error> {
        if self.records.len() == 0 {
            self.records = self.exporter.next(COMPARE_BYTES)?.into_iter();
        }
        self.is_equal &= self.records.next().as_ref() == Some(record);
        Ok(())
    }

    /// Whether the header and all records so far are the same on both sides.
    pub fn is_equal(&self) -> bool {
        self.is_equal
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::OsEnv;
    use crate::raft::{self, MemberNode};
    use quorate_core::Caller;
    use quorate_core::codec::{BatchEncoder, encode_entry};

    #[test]
    fn the_purpose_follows_from_the_members_at_the_restored_point_unless_it_is_declared() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { data_dir: dir.path().to_owned(), ..Config::default() };
        let member = MemberId::new(3);
        let node = MemberNode { peer_urls: config.initial_advertise_peer_urls.clone(), ..MemberNode::default() };
        let mut base = SnapshotMeta::foreign(Revision::INITIAL, Revision::ZERO, false, 0, &[]);
        base.membership = raft::first_membership([(member, node)].into(), restore::RESTORED_LOG_ID).unwrap();
        let mut replay =
            BaseInstall::new(&config, None, Arc::new(OsEnv::new()), &base.encode()).unwrap().finish().unwrap();
        assert_eq!(replay.set_purpose(None), Ok(RestorePurpose::Replacement));
        assert_eq!(replay.set_purpose(Some(RestorePurpose::Copy)), Ok(RestorePurpose::Copy));

        let mut batch = BatchEncoder::new(MemberId::new(1), 1);
        batch.push(&Caller::System, &Command::MemberForget { member });
        replay.apply(encode_entry(0, &[batch.finish()]), Revision::INITIAL).unwrap();
        assert_eq!(replay.set_purpose(None), Ok(RestorePurpose::Copy));
        assert_eq!(replay.set_purpose(Some(RestorePurpose::Replacement)), Ok(RestorePurpose::Replacement));
    }
}
