//! Makes this member's replicas match the catalog: creates, starts, configures and deletes them.
//!
//! INVARIANT(replica-once): a replica's files are created at most once, because a second, empty copy would have
//! forgotten its vote. They are created only from a catalog that a quorum has just confirmed, and deleted only once a
//! committed catalog has dropped them. The local catalog alone is not enough: a crash or a rebuild can set it back.

mod starter;
mod stuck_logs;

pub(super) use starter::Starter;

use super::alarms;
use super::recovered::{disqualification, due_recovery};
use super::replicas::Replicas;
use super::retire::Retirement;
use super::storage::ReplicaStorage;
use crate::cluster::catalog::Catalog;
use crate::common::error::Error;
use crate::common::ids::ReplicaId;
use crate::data_dir::identity::record_catalog;
use crate::data_dir::replicas::stored_replicas;
use crate::env::blocking;
use crate::raft::Hold;
use crate::replica::{MaintenancePool, Replica, Restart, keyspace_span, sync_log};
use futures::future::join_all;
use quorate_proto::fleet_v1::KeyspaceRecord;
use starter::Opened;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use stuck_logs::release_old_segments;
use tracing::Instrument;

/// How often replicas are checked for corruption, and failed work is retried.
const TICK: Duration = Duration::from_secs(1);

/// Quiescent replicas are checked once in this many rounds. Only a read or the scrub can find corruption in one.
const QUIESCENT_ROUNDS: u32 = 10;

/// How many engines are opened at once. After a crash, each takes several fsyncs.
const CONCURRENT_STARTS_MAX: usize = 16;

pub(crate) struct Host {
    pub(super) replicas: Arc<Replicas>,
    pub(super) storage: Arc<ReplicaStorage>,
    pub(super) starter: Starter,
    pub(super) retirement: Arc<Retirement>,
    /// Whether a replica has to be compared with its peers' timelines before it serves.
    pub(super) is_contested: Arc<AtomicBool>,
    pub(super) has_started_replicas: Arc<AtomicBool>,
}

/// The task that runs the [`Host`], and what it remembers between rounds.
pub(crate) struct HostLoop {
    host: Weak<Host>,
    pool: MaintenancePool,
    /// The version that the replicas fully match.
    matched: Weak<Catalog>,
    next_start: BTreeMap<u32, Restart>,
    /// The next attempts at the replicas that are no longer listed, but could not be deleted yet.
    next_retirement: BTreeMap<u32, Restart>,
    last_error: Option<Error>,
    has_recorded_catalog: bool,
    round: u32,
    /// The end of the WAL when its old segments were last checked.
    wal_position: u64,
}

/// The replicas that the catalog lists for this member, by ID.
type Assigned<'a> = BTreeMap<u32, &'a Arc<KeyspaceRecord>>;

fn assigned(catalog: &Catalog, me: u64) -> Assigned<'_> {
    let mine = |record: &KeyspaceRecord| Some(record.replicas.iter().find(|replica| replica.member_id == me)?.id);
    catalog.keyspaces().filter_map(|record| Some((mine(record)?, record))).collect()
}

impl HostLoop {
    pub fn new(host: &Arc<Host>) -> Self {
        Self {
            host: Arc::downgrade(host),
            pool: MaintenancePool::default(),
            matched: Weak::new(),
            next_start: BTreeMap::new(),
            next_retirement: BTreeMap::new(),
            last_error: None,
            has_recorded_catalog: false,
            round: 0,
            wal_position: 0,
        }
    }

    /// Runs until the host is dropped.
    pub async fn run(mut self) {
        let Some(mut changes) = self.host.upgrade().map(|host| host.replicas.cluster().state.watch_membership()) else {
            return;
        };
        loop {
            let Some(host) = self.host.upgrade() else { return };
            let is_unused = host.replicas.cluster().state.store.catalog().is_empty();
            if !is_unused {
                let error = self.reconcile(&host).await.err().filter(|error| *error != Error::Stopped);
                if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
                    tracing::warn!(%error, "cannot create or delete replicas yet");
                }
                self.last_error = error;
            }
            drop(host);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(TICK), if !is_unused => {}
            }
        }
    }

    async fn reconcile(&mut self, host: &Arc<Host>) -> Result<(), Error> {
        self.round = (self.round + 1) % QUIESCENT_ROUNDS;
        self.check_replicas(host).await?;
        if !self.has_recorded_catalog {
            blocking(|| record_catalog(&host.storage.config, host.storage.env.as_ref()))?;
            self.has_recorded_catalog = true;
        }
        self.free_old_segments(host).await;
        let catalog = host.storage.catalog.current()?;
        tidy_trash(host, &catalog).await?;
        if !self.matched.ptr_eq(&Arc::downgrade(&catalog)) {
            host.replicas.changes.send_replace(());
        } else if self.next_start.is_empty() && !self.next_retirement.values().any(Restart::is_due) {
            return Ok(());
        }
        // Existing replicas start without a quorum of the default keyspace.
        if self.apply(host, &catalog, false).await? {
            self.matched = Arc::downgrade(&catalog);
            return Ok(());
        }
        host.replicas.cluster().linearize().await?;
        let catalog = host.storage.catalog.current()?;
        // After a restart, the catalog must list the new replicas even if the default keyspace has no quorum.
        host.storage.catalog.make_durable()?;
        self.apply(host, &catalog, true).await?;
        self.matched = Arc::downgrade(&catalog);
        Ok(())
    }

    async fn check_replicas(&mut self, host: &Host) -> Result<(), Error> {
        let replicas = if self.round == 0 { host.replicas.named() } else { host.replicas.awake() };
        replicas.iter().for_each(|replica| replica.quarantine_if_corrupt());
        self.stop_failed(host, &replicas).await?;
        alarms::clear_orphaned_where_leading(&replicas).await;
        Ok(())
    }

    /// Segments become old only as the WAL grows.
    async fn free_old_segments(&mut self, host: &Host) {
        let position = host.storage.wal.durable_end().position();
        if position != self.wal_position {
            match release_old_segments(&host.storage.wal, &host.replicas, &host.storage.config).await {
                Ok(()) => self.wal_position = position,
                Err(error) => tracing::warn!(%error, "cannot free old WAL segments"),
            }
        }
    }

    /// Stops the replicas that a restart may repair.
    async fn stop_failed(&mut self, host: &Host, replicas: &[Arc<Replica>]) -> Result<(), Error> {
        for replica in replicas {
            let state = &replica.group.state;
            let Some(error) = state.failure().filter(|_| state.store.corruption().is_none()) else { continue };
            let _open = host.replicas.lock_open().await?;
            if replica.stop().await {
                host.replicas.start_errors.lock().insert(replica.id, error.to_string());
                host.replicas.forget(replica);
                self.next_start.insert(replica.id, Restart::after_failure(&state.store));
            }
        }
        Ok(())
    }

    /// Stops a replica of a keyspace that is being recovered. If it is the survivor, its restart does the recovery.
    async fn stop_for_recovery(&mut self, host: &Host, replica: &Replica) -> Result<(), Error> {
        let _open = host.replicas.lock_open().await?;
        if replica.stop().await {
            host.replicas.forget(replica);
        }
        self.next_start.insert(replica.id, Restart::after_failure(&replica.group.state.store));
        Ok(())
    }

    /// Returns false if replicas remain to be created.
    async fn apply(&mut self, host: &Arc<Host>, catalog: &Catalog, may_create: bool) -> Result<bool, Error> {
        let assigned = assigned(catalog, host.replicas.me());
        let files = host.storage.files();
        let existing = blocking(|| files.list())?;
        // An error must not keep the other replicas from starting.
        let deleted = self.retire_unlisted(host, catalog, &existing).await;
        self.next_start.retain(|id, _| assigned.contains_key(id));
        host.replicas.start_errors.lock().retain(|id, _| assigned.contains_key(id));
        let mut is_complete = true;
        let mut due = Vec::new();
        for (id, record) in assigned {
            let is_new = !existing.contains(&id);
            let may_be_deleted = is_new && catalog.predates_forced_cluster(id);
            let obstacle = disqualification(record, id, host.storage.first_trusted_id)
                .or(may_be_deleted.then_some("it is missing since the cluster was recovered"));
            if let Some(replica) = host.replicas.get(ReplicaId::new(id)) {
                if obstacle.is_some() || due_recovery(record, id, &replica.group.state.store).is_some() {
                    self.stop_for_recovery(host, &replica).await?;
                } else if host.starter.configure(&replica, record) {
                    host.replicas.changes.send_replace(());
                }
            } else if let Some(reason) = obstacle {
                if host.replicas.start_errors.lock().insert(id, reason.to_owned()).is_none() {
                    tracing::warn!(keyspace = record.name, replica = id, reason, "not starting a replica");
                }
            } else if self.next_start.get(&id).is_none_or(Restart::is_due) {
                if is_new && !may_create {
                    is_complete = false;
                } else {
                    let is_retry = self.next_start.contains_key(&id);
                    due.push(Start { record: record.clone(), id, is_new, is_retry });
                }
            }
        }
        // New replicas come one at a time, because they compete for the trash and the free space.
        let (new, existing): (Vec<_>, Vec<_>) = due.into_iter().partition(|start| start.is_new);
        for starts in existing.chunks(CONCURRENT_STARTS_MAX).chain(new.chunks(1)) {
            self.start(host, starts).await?;
        }
        host.has_started_replicas.store(true, Ordering::Release);
        deleted.map(|()| is_complete)
    }

    /// Retires the replicas that the catalog has released, or that were created in entries which a recovery has lost.
    async fn retire_unlisted(&mut self, host: &Host, catalog: &Catalog, existing: &BTreeSet<u32>) -> Result<(), Error> {
        let is_unlisted = |id: &u32| existing.contains(id) && (catalog.has_released(*id) || catalog.has_skipped(*id));
        self.next_retirement.retain(|id, _| is_unlisted(id));
        let stuck = &host.storage.trash.stuck_replicas;
        stuck.lock().retain(|id, _| is_unlisted(id));
        let is_due = |id: &u32| is_unlisted(id) && self.next_retirement.get(id).is_none_or(Restart::is_due);
        let mut due = Vec::new();
        if existing.iter().any(is_due) {
            due = blocking(|| stored_replicas(&host.storage.config.data_dir, host.storage.env.as_ref()))?;
            due.retain(|replica| is_due(&replica.id.get()));
        }
        let heirs = join_all(due.iter().map(|replica| host.retirement.find_heirs(catalog, replica))).await;
        for (replica, heirs) in due.iter().zip(heirs) {
            let id = replica.id.get();
            stuck.lock().remove(&id);
            let retired = match heirs {
                Some(heirs) => host.retirement.retire(replica, &heirs).await,
                None => Ok(false),
            };
            match retired {
                Ok(true) => drop(self.next_retirement.remove(&id)),
                Ok(false) => self.next_retirement.entry(id).or_default().postpone(),
                Err(error @ (Error::Stopped | Error::Timeout)) => return Err(error),
                Err(error) => {
                    tracing::warn!(keyspace = replica.keyspace, replica = id, %error, "keeping an old replica for now");
                    stuck.lock().insert(id, error.to_string());
                    self.next_retirement.entry(id).or_default().postpone();
                }
            }
        }
        let _open = host.replicas.lock_open().await?;
        if host.retirement.has_leftover_files.load(Ordering::Relaxed) {
            blocking(|| host.storage.files().finish_deletions(&host.storage.wal))?;
            host.retirement.has_leftover_files.store(false, Ordering::Relaxed);
        }
        // Opening the WAL finds the logs of deleted replicas again.
        let is_deleted = |id: &u32| {
            ReplicaId::new(*id).kind().is_in_catalog()
                && !existing.contains(id)
                && (catalog.has_released(*id) || catalog.has_skipped(*id))
        };
        let wal = &host.storage.wal;
        Ok(wal.groups().into_iter().filter(is_deleted).try_for_each(|id| wal.remove_group(id))?)
    }

    /// Opens the replicas concurrently, and launches each. Fails only if the node is shutting down.
    async fn start(&mut self, host: &Arc<Host>, starts: &[Start]) -> Result<(), Error> {
        let _open = host.replicas.lock_open().await?;
        let spawn = |start: &Start| {
            tokio::spawn(start.clone().open(host.clone()).instrument(keyspace_span(&start.record.name)))
        };
        let opening: Vec<_> = starts.iter().map(spawn).collect();
        for (start, opening) in starts.iter().zip(opening) {
            let launch = async {
                let opened = opening.await.map_err(Error::fatal)??;
                host.starter.launch(&start.record, opened, &mut self.pool).await
            };
            let started = launch.instrument(keyspace_span(&start.record.name)).await;
            self.finish_start(host, start, started);
        }
        host.replicas.changes.send_replace(());
        Ok(())
    }

    fn finish_start(&mut self, host: &Host, start: &Start, started: Result<Arc<Replica>, Error>) {
        let &Start { ref record, id, is_new, .. } = start;
        match started {
            Ok(replica) => {
                tracing::info!(keyspace = record.name, keyspace_id = record.id, replica = id, "started a replica");
                self.next_start.remove(&id);
                host.replicas.start_errors.lock().remove(&id);
                let is_unchecked = !is_new && host.is_contested.load(Ordering::Acquire);
                let lineage = &replica.group.raft.lineage;
                lineage.set_hold(lineage.fork_id(), is_unchecked.then_some(Hold::Unchecked));
                host.replicas.table.write().insert(replica);
                if is_unchecked {
                    host.replicas.cluster().peers().timeline_alert.notify_one();
                }
            }
            Err(error) => {
                tracing::error!(keyspace = record.name, replica = id, %error, "cannot start a replica");
                host.retirement.has_leftover_files.store(true, Ordering::Relaxed);
                self.next_start.entry(id).or_default().postpone();
                host.replicas.start_errors.lock().insert(id, error.to_string());
            }
        }
    }
}

/// A replica that is due to start.
#[derive(Clone)]
struct Start {
    record: Arc<KeyspaceRecord>,
    id: u32,
    /// Whether it has no files yet.
    is_new: bool,
    /// Whether it has run or failed since the member started.
    is_retry: bool,
}

impl Start {
    async fn open(self, host: Arc<Host>) -> Result<Opened, Error> {
        if self.is_new {
            host.starter.create(&self.record, self.id).await?;
        } else if self.is_retry {
            sync_log(&host.storage.wal.group(self.id)).await?;
        }
        host.starter.open(&self.record, self.id).await
    }
}

/// Erases the copies of deleted keyspaces that were purged, or whose space is needed. Fails only at shutdown.
async fn tidy_trash(host: &Host, catalog: &Catalog) -> Result<(), Error> {
    let trash = &host.storage.trash;
    if !trash.has_deleted() {
        return Ok(());
    }
    let _open = host.replicas.lock_open().await?;
    let tidy = || {
        trash.follow_purges(catalog).and_then(|()| trash.make_room(catalog, &host.replicas.cluster().state.store, 0))
    };
    if let Err(error) = blocking(tidy) {
        tracing::warn!(%error, "cannot erase a deleted keyspace yet");
    }
    Ok(())
}
