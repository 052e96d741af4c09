//! Replays keyspaces from this member's archive into temporary engines, from which their new timelines begin.
//!
//! A recovery fetches before it changes anything, so a slow or damaged archive never leaves a replica half replaced.

use super::continuation::Continuation;
use super::error::RestoreError;
use super::points::{Job, Points, Replayed, Wanted};
use super::staging::{Files, copy_config};
use super::uploads::Uploads;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::keyspace_kind::KeyspaceKind;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::env::blocking;
use crate::fleet::replicas::Replicas;
use crate::fleet::storage::ReplicaStorage;
use crate::raft::{self, ArchivedData, Provenance, Stored};
use crate::replica::Replica;
use crate::snapshot::archive_reader::{ArchiveReader, ArchivedKeyspace, Incarnation, Moment};
use crate::snapshot::replay::BaseInstall;
use crate::timeline::history;
use crate::timeline::relation::is_empty;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::{AuthState, GroupId, Revision, Term};
use quorate_proto::fleet_v1::{Fetch, FetchOutcome, LogPosition, Predecessor};
use quorate_storage::SnapshotMeta;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long the engines stay if their recovery neither takes nor releases them, because its coordinator is lost.
const UNUSED_TIMEOUT: Duration = Duration::from_hours(6);

/// This member's archive, and what it has fetched from there.
pub(crate) struct ArchiveAccess {
    replicas: Arc<Replicas>,
    storage: Arc<ReplicaStorage>,
    /// Holds the temporary engines.
    dir: PathBuf,
    /// The default keyspace's covers the cluster. Another keyspace has one if it has a backup URL of its own.
    readers: Mutex<BTreeMap<KeyspaceId, Weak<dyn ArchiveReader>>>,
    points: Arc<Points>,
    /// By the keyspace's name.
    fetched: Mutex<BTreeMap<String, Fetched>>,
}

struct Fetched {
    id: u64,
    data: ArchivedData,
    /// The data has every write of the local replica, if that replica's log ends here.
    covered_log: Option<LogPosition>,
}

impl ArchiveAccess {
    pub(in crate::fleet) fn new(replicas: Arc<Replicas>, storage: Arc<ReplicaStorage>, uploads: &Uploads) -> Self {
        let dir = uploads.dir.clone();
        Self { replicas, storage, dir, readers: Mutex::default(), points: Arc::default(), fetched: Mutex::default() }
    }

    pub fn set_reader(&self, keyspace: KeyspaceId, reader: &Arc<dyn ArchiveReader>) {
        let mut readers = self.readers.lock();
        readers.retain(|_, other| other.strong_count() > 0);
        readers.insert(keyspace, Arc::downgrade(reader));
    }

    /// `None` if no continuous backup of the cluster runs on this member.
    pub fn reader(&self) -> Option<Arc<dyn ArchiveReader>> {
        self.reader_of(KeyspaceId::DEFAULT)
    }

    fn reader_of(&self, keyspace: KeyspaceId) -> Option<Arc<dyn ArchiveReader>> {
        self.readers.lock().get(&keyspace)?.upgrade()
    }

    pub fn clear(&self) {
        self.points.clear();
        let fetched = std::mem::take(&mut *self.fetched.lock());
        if !fetched.is_empty() {
            blocking(|| drop(fetched));
        }
    }

    /// Replays the replica's keyspace up to each moment in turn, and waits briefly. Returns the outcomes up to the first
    /// that is not ready.
    pub async fn replay_points(&self, replica: &Replica, moments: &[Moment]) -> Vec<Replayed> {
        let job = |moment| {
            Job::new(&self.storage, &self.dir, self.readers_for(replica), replica, self.incarnations(replica), moment)
        };
        let wanted = Wanted {
            keyspace: replica.group.state.keyspace_id,
            moments,
            now_ms: self.storage.env.wall_clock_ms(),
            point_bytes: Job::memory_bytes(&self.storage.config, replica),
            budget: &replica.resources.client_budget,
        };
        self.points.replay(wanted, job).await
    }

    /// The replica's keyspace, and then those that it continues through undeletes.
    fn incarnations(&self, replica: &Replica) -> Vec<Incarnation> {
        let id = replica.group.state.keyspace_id;
        let own = Incarnation { id: id.into(), name: replica.keyspace.clone(), cluster_id: replica.cluster_id };
        let catalog = self.storage.catalog.current().unwrap_or_default();
        let predecessors = catalog.get(id.get()).into_iter().flat_map(|record| &record.predecessors);
        let earlier = predecessors.map(|Predecessor { id, name }| Incarnation {
            id: GroupId::new(*id),
            name: name.clone(),
            cluster_id: keyspace_cluster_id(self.replicas.default.cluster_id, *id),
        });
        [own].into_iter().chain(earlier).collect()
    }

    /// The keyspace's own archive, and then the cluster's.
    pub fn readers_for(&self, replica: &Replica) -> Vec<Arc<dyn ArchiveReader>> {
        let archives = BTreeSet::from([KeyspaceId::DEFAULT, replica.group.state.keyspace_id]).into_iter().rev();
        archives.filter_map(|id| self.reader_of(id)).collect()
    }

    pub async fn fetch(self: &Arc<Self>, request: &Fetch) -> Result<Vec<FetchOutcome>, Error> {
        let reader = self.reader().ok_or(RestoreError::NoBackupUrl)?;
        let history = reader.history(&request.timeline).await.map_err(RestoreError::Archive)?;
        let access = Arc::downgrade(self);
        let id = request.id;
        tokio::spawn(async move {
            tokio::time::sleep(UNUSED_TIMEOUT).await;
            if let Some(access) = access.upgrade() {
                blocking(|| access.release(id));
            }
        });
        let mut outcomes = Vec::new();
        for id in &request.keyspaces {
            let outcome = match history.keyspaces.iter().find(|keyspace| keyspace.id.get() == *id) {
                Some(keyspace) => self.fetch_keyspace(request, keyspace).await,
                None => Err(RestoreError::NotInBackup.into()),
            };
            outcomes.push(match outcome {
                Ok(keys) => FetchOutcome { keys, error: String::new() },
                Err(Error::Fatal(error)) => FetchOutcome { keys: 0, error },
                Err(error) => return Err(error),
            });
        }
        Ok(outcomes)
    }

    /// Deletes what the fetch with this ID has left. Blocks on the disk.
    pub fn release(&self, id: u64) {
        self.fetched.lock().retain(|_, fetched| fetched.id != id);
    }

    /// Returns the number of keys.
    async fn fetch_keyspace(&self, request: &Fetch, keyspace: &ArchivedKeyspace) -> Result<u64, Error> {
        tracing::info!(keyspace = keyspace.name, timeline = request.timeline, "replaying the backup for a recovery");
        let env = &self.storage.env;
        let dir = &self.dir;
        let data_dir = dir.join(format!("{:016x}", env.random_u64()));
        let (files, _) = blocking(|| Files::create(env, dir, data_dir.clone())).map_err(Error::fatal)?;
        let config = copy_config(&self.storage.config, data_dir, self.storage.config.tail_bytes_max);
        let replica = self
            .replicas
            .of_keyspace(KeyspaceId::new(keyspace.id.get()))
            .filter(|replica| !request.is_restore && replica.failure().is_none());
        let continuation = replica.as_ref().map(|replica| Continuation::new(replica.group.raft.lineage.stored()));
        let mut continuation = continuation.transpose().map_err(Error::fatal)?;
        let mut base_end = None;
        let mut log_end = None;
        let replay = {
            let begin = |header: &[u8]| {
                base_end = raft::last_of(SnapshotMeta::decode(header)?.applied).map(LogPosition::from);
                BaseInstall::new(&config, self.storage.config.options.encryption.as_ref(), env.clone(), header)
            };
            let observe = |term: Term, index: u64, commands: &Bytes| {
                let position = LogPosition { term: term.get(), index };
                log_end = Some(position);
                if let Some(continuation) = &mut continuation {
                    continuation.compare(position, commands);
                }
            };
            let mut replay = keyspace.log.replay(Box::new(begin), Box::new(observe));
            std::future::poll_fn(|task| blocking(|| replay.as_mut().poll(task))).await.map_err(RestoreError::Archive)?
        };
        // Its authentication may not be on yet.
        if KeyspaceKind::of_name(&keyspace.name).is_in_catalog() && !replay.has_version() {
            return Err(RestoreError::BackupEndsEarly.into());
        }
        let end = log_end.or(base_end).unwrap_or_default();
        let history = history::read(replay.parent()).map_err(Error::fatal)?;
        let covered_log = continuation.map_or(Ok(None), |check| check.finish(&history, end))?;
        let provenance = if request.is_restore {
            Provenance::EarlierCluster { timeline: request.timeline.clone() }
        } else {
            Provenance::OwnLog { history, end }
        };
        let data = ArchivedData { store: blocking(|| replay.into_store())?, provenance, _files: Box::new(files) };
        let keys = data.store.metrics().keys;
        let fetched = Fetched { id: request.id, data, covered_log };
        let _open = self.replicas.lock_open().await?;
        blocking(|| drop(self.fetched.lock().insert(keyspace.name.clone(), fetched)));
        Ok(keys)
    }

    /// Returns the data that is to replace `replica`, after the trash has what only the replica may hold. `None` if
    /// there was no such fetch since this member started.
    pub fn take_fetched(&self, id: u64, keyspace: &str, replica: Stored) -> Result<Option<ArchivedData>, Error> {
        let mut table = self.fetched.lock();
        let fetched =
            if table.get(keyspace).is_some_and(|found| found.id == id) { table.remove(keyspace) } else { None };
        drop(table);
        let Some(Fetched { data, covered_log, .. }) = fetched else { return Ok(None) };
        let own = replica.standing().map_err(Error::fatal)?;
        let is_unused = own.revision <= Revision::INITIAL.get()
            && own.unapplied_write.is_none()
            && *replica.store.auth() == AuthState::default();
        if !is_empty(&own) && !is_unused && covered_log != own.last_log {
            blocking(|| self.storage.trash.keep(keyspace, replica, "`quorate recover` replaced it with the backup"))?;
        }
        Ok(Some(data))
    }
}
