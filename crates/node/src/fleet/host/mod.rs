//! Makes this member's replicas match the catalog: creates, starts, configures and deletes them.
//!
//! INVARIANT(replica-once): a replica's files are created at most once, because a second, empty copy would have
//! forgotten its vote. They are created only from a catalog that a quorum has just confirmed, and deleted only once a
//! committed catalog has dropped them. The local catalog alone is not enough: a crash or a rebuild can set it back.

use super::recovered::{disqualification, due_recovery};
use super::table::ReplicaTable;
use super::{Fleet, alarms, named_replica, restore, settings};
use crate::cluster::catalog::Catalog;
use crate::common::error::{Error, FatalError};
use crate::common::ids::ReplicaId;
use crate::data_dir::identity::record_catalog;
use crate::data_dir::replicas::stored_replicas;
use crate::env::blocking;
use crate::raft::Hold;
use crate::replica::{MaintenancePool, Replica, ReplicaFiles, Restart, keyspace_span, sync_log};
use futures::future::join_all;
use quorate_proto::fleet_v1::KeyspaceRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tracing::Instrument;

/// How often replicas are checked for corruption, and failed work is retried.
const TICK: Duration = Duration::from_secs(1);

/// Quiescent replicas are checked once in this many rounds. Only a read or the scrub can find corruption in one.
const QUIESCENT_ROUNDS: u32 = 10;

pub(crate) struct Host {
    fleet: Weak<Fleet>,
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

impl Host {
    pub fn new(fleet: &Arc<Fleet>) -> Self {
        Self {
            fleet: Arc::downgrade(fleet),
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

    /// Runs until the fleet is closed or dropped.
    pub async fn run(mut self) {
        let Some(mut changes) = self.fleet.upgrade().map(|it| it.cluster().state.watch_membership()) else { return };
        loop {
            let Some(fleet) = self.fleet.upgrade() else { return };
            let is_unused = fleet.cluster().state.store.catalog().is_empty();
            if !is_unused {
                let error = self.reconcile(&fleet).await.err().filter(|error| *error != Error::Stopped);
                if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
                    tracing::warn!(%error, "cannot create or delete replicas yet");
                }
                self.last_error = error;
            }
            drop(fleet);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(TICK), if !is_unused => {}
            }
        }
    }

    async fn reconcile(&mut self, fleet: &Fleet) -> Result<(), Error> {
        self.round = (self.round + 1) % QUIESCENT_ROUNDS;
        self.check_replicas(fleet).await?;
        if !self.has_recorded_catalog {
            blocking(|| record_catalog(&fleet.config, fleet.env().as_ref()))?;
            self.has_recorded_catalog = true;
        }
        self.free_old_segments(fleet).await;
        let catalog = fleet.catalog()?;
        tidy_trash(fleet, &catalog).await?;
        if !self.matched.ptr_eq(&Arc::downgrade(&catalog)) {
            fleet.changes.send_replace(());
        } else if self.next_start.is_empty() && !self.next_retirement.values().any(Restart::is_due) {
            return Ok(());
        }
        // Existing replicas start without a quorum of the default keyspace.
        if self.apply(fleet, &catalog, false).await? {
            self.matched = Arc::downgrade(&catalog);
            return Ok(());
        }
        fleet.cluster().linearize().await?;
        let catalog = fleet.catalog()?;
        // After a restart, the catalog must list the new replicas even if the default keyspace has no quorum.
        let state = &fleet.cluster().state;
        blocking(|| state.store.flush()).inspect_err(|error| {
            if !error.is_disk_full() {
                state.fail_storage(error);
            }
        })?;
        self.apply(fleet, &catalog, true).await?;
        self.matched = Arc::downgrade(&catalog);
        Ok(())
    }

    async fn check_replicas(&mut self, fleet: &Fleet) -> Result<(), Error> {
        let replicas = if self.round == 0 { fleet.named_replicas() } else { fleet.awake_replicas() };
        replicas.iter().for_each(|replica| replica.quarantine_if_corrupt());
        self.stop_failed(fleet, &replicas).await?;
        alarms::clear_orphaned_where_leading(&replicas).await;
        Ok(())
    }

    /// Segments become old only as the WAL grows.
    async fn free_old_segments(&mut self, fleet: &Fleet) {
        let position = fleet.wal.durable_end().position();
        if position != self.wal_position {
            match fleet.release_old_segments().await {
                Ok(()) => self.wal_position = position,
                Err(error) => tracing::warn!(%error, "cannot free old WAL segments"),
            }
        }
    }

    /// Stops the replicas that a restart may repair.
    async fn stop_failed(&mut self, fleet: &Fleet, replicas: &[Arc<Replica>]) -> Result<(), Error> {
        for replica in replicas {
            let state = &replica.group.state;
            let Some(error) = state.failure().filter(|_| state.store.corruption().is_none()) else { continue };
            let _open = fleet.lock_open().await?;
            if replica.stop().await {
                fleet.start_errors.lock().insert(replica.id, error.to_string());
                fleet.forget(replica);
                self.next_start.insert(replica.id, Restart::after_failure(&state.store));
            }
        }
        Ok(())
    }

    /// Stops a replica of a keyspace that is being recovered. If it is the survivor, its restart does the recovery.
    async fn stop_for_recovery(&mut self, fleet: &Fleet, replica: &Replica) -> Result<(), Error> {
        let _open = fleet.lock_open().await?;
        if replica.stop().await {
            fleet.forget(replica);
        }
        self.next_start.insert(replica.id, Restart::after_failure(&replica.group.state.store));
        Ok(())
    }

    /// Returns false if replicas remain to be created.
    async fn apply(&mut self, fleet: &Fleet, catalog: &Catalog, may_create: bool) -> Result<bool, Error> {
        let assigned = assigned(catalog, fleet.me());
        let files = ReplicaFiles::new(&fleet.config, fleet.env().as_ref());
        let existing = blocking(|| files.list())?;
        // An error must not keep the other replicas from starting.
        let deleted = self.retire_unlisted(fleet, catalog, &existing).await;
        self.next_start.retain(|id, _| assigned.contains_key(id));
        fleet.start_errors.lock().retain(|id, _| assigned.contains_key(id));
        let mut is_complete = true;
        for (id, record) in assigned {
            let is_new = !existing.contains(&id);
            let may_be_deleted = is_new && catalog.predates_forced_cluster(id);
            let obstacle = disqualification(record, id, fleet.first_trusted_id)
                .or(may_be_deleted.then_some("it is missing since the cluster was recovered"));
            if let Some(replica) = fleet.replica(ReplicaId::new(id)) {
                if obstacle.is_some() || due_recovery(record, id, &replica.group.state.store).is_some() {
                    self.stop_for_recovery(fleet, &replica).await?;
                } else if named_replica::configure(fleet, &replica, record) {
                    fleet.changes.send_replace(());
                }
            } else if let Some(reason) = obstacle {
                if fleet.start_errors.lock().insert(id, reason.to_owned()).is_none() {
                    tracing::warn!(keyspace = record.name, replica = id, reason, "not starting a replica");
                }
            } else if self.next_start.get(&id).is_none_or(Restart::is_due) {
                if is_new && !may_create {
                    is_complete = false;
                } else {
                    self.start(fleet, record, id, is_new).await?;
                }
            }
        }
        fleet.has_started_replicas.store(true, Ordering::Release);
        deleted.map(|()| is_complete)
    }

    /// Retires the replicas that the catalog has released, or that were created in entries which a recovery has lost.
    async fn retire_unlisted(
        &mut self,
        fleet: &Fleet,
        catalog: &Catalog,
        existing: &BTreeSet<u32>,
    ) -> Result<(), Error> {
        let is_unlisted = |id: &u32| existing.contains(id) && (catalog.has_released(*id) || catalog.has_skipped(*id));
        self.next_retirement.retain(|id, _| is_unlisted(id));
        let is_due = |id: &u32| is_unlisted(id) && self.next_retirement.get(id).is_none_or(Restart::is_due);
        let mut due = Vec::new();
        if existing.iter().any(is_due) {
            due = blocking(|| stored_replicas(&fleet.config.data_dir, fleet.env().as_ref()))?;
            due.retain(|replica| is_due(&replica.id.get()));
        }
        let heirs = join_all(due.iter().map(|replica| fleet.find_heirs(catalog, replica))).await;
        for (replica, heirs) in due.iter().zip(heirs) {
            let id = replica.id.get();
            let retired = match heirs {
                Some(heirs) => fleet.retire(replica, &heirs).await,
                None => Ok(false),
            };
            match retired {
                Ok(true) => drop(self.next_retirement.remove(&id)),
                Ok(false) => self.next_retirement.entry(id).or_default().postpone(),
                Err(error @ (Error::Stopped | Error::Timeout)) => return Err(error),
                Err(error) => {
                    tracing::warn!(keyspace = replica.keyspace, replica = id, %error, "keeping an old replica for now");
                    self.next_retirement.entry(id).or_default().postpone();
                }
            }
        }
        let _open = fleet.lock_open().await?;
        if fleet.has_leftover_files.load(Ordering::Relaxed) {
            blocking(|| ReplicaFiles::new(&fleet.config, fleet.env().as_ref()).finish_deletions(&fleet.wal))?;
            fleet.has_leftover_files.store(false, Ordering::Relaxed);
        }
        // Opening the WAL finds the logs of deleted replicas again.
        let is_deleted = |id: &u32| {
            ReplicaId::new(*id).kind().is_in_catalog()
                && !existing.contains(id)
                && (catalog.has_released(*id) || catalog.has_skipped(*id))
        };
        Ok(fleet.wal.groups().into_iter().filter(is_deleted).try_for_each(|id| fleet.wal.remove_group(id))?)
    }

    /// Fails only if the node is shutting down.
    async fn start(&mut self, fleet: &Fleet, record: &KeyspaceRecord, id: u32, is_new: bool) -> Result<(), Error> {
        let _open = fleet.lock_open().await?;
        let started = async {
            if is_new {
                create(fleet, record, id).await?;
            } else if self.next_start.contains_key(&id) {
                sync_log(&fleet.wal.group(id)).await?;
            }
            named_replica::start(fleet, record, id, &mut self.pool).await
        };
        match started.instrument(keyspace_span(&record.name)).await {
            Ok(replica) => {
                tracing::info!(keyspace = record.name, keyspace_id = record.id, replica = id, "started a replica");
                self.next_start.remove(&id);
                fleet.start_errors.lock().remove(&id);
                let is_unchecked = !is_new && fleet.is_contested.load(Ordering::Acquire);
                let lineage = &replica.group.raft.lineage;
                lineage.set_hold(lineage.fork_id(), is_unchecked.then_some(Hold::Unchecked));
                fleet.replicas.write().insert(replica);
                if is_unchecked {
                    fleet.cluster().peers().timeline_alert.notify_one();
                }
                fleet.changes.send_replace(());
            }
            Err(error) => {
                tracing::error!(keyspace = record.name, replica = id, %error, "cannot start a replica");
                fleet.has_leftover_files.store(true, Ordering::Relaxed);
                self.next_start.entry(id).or_default().postpone();
                fleet.start_errors.lock().insert(id, error.to_string());
            }
        }
        Ok(())
    }
}

/// Erases the copies of deleted keyspaces that were purged, or whose space is needed. Fails only at shutdown.
async fn tidy_trash(fleet: &Fleet, catalog: &Catalog) -> Result<(), Error> {
    let trash = &fleet.trash;
    if !trash.has_deleted() {
        return Ok(());
    }
    let _open = fleet.lock_open().await?;
    let tidy = || trash.follow_purges(catalog).and_then(|()| trash.make_room(catalog, &fleet.cluster().state.store, 0));
    if let Err(error) = blocking(tidy) {
        tracing::warn!(%error, "cannot erase a deleted keyspace yet");
    }
    Ok(())
}

async fn create(fleet: &Fleet, record: &KeyspaceRecord, id: u32) -> Result<(), Error> {
    // The member may have restarted in another zone since the leader chose it.
    if !settings::allows_zone(record, fleet.config.options.zone.as_deref().unwrap_or_default()) {
        return Err(FatalError::OutsideZones.into());
    }
    if let Some(restore) = record.restore.filter(|restore| restore.replica_id == id) {
        return restore::create_first_replica(fleet, &record.name, restore).await;
    }
    blocking(|| ReplicaFiles::new(&fleet.config, fleet.env().as_ref()).create(id, &record.name))
}

impl Fleet {
    pub(super) fn forget(&self, stopped: &Replica) {
        self.replicas.write().remove(ReplicaId::new(stopped.id));
        self.changes.send_replace(());
    }

    /// Delays the shutdown until the guard is dropped. Fails if it has begun.
    pub(super) async fn lock_open(&self) -> Result<impl Sized, Error> {
        Some(self.is_closed.lock().await).filter(|is_closed| !**is_closed).ok_or(Error::Stopped)
    }

    /// Transfers the leadership of every keyspace that this member leads.
    pub async fn step_down(&self) {
        join_all(self.all_replicas().iter().map(|replica| replica.step_down(&self.config))).await;
    }

    /// Stops the replicas of all named keyspaces, for good.
    pub async fn close(&self) {
        *self.is_closed.lock().await = true;
        self.uploads.clear();
        self.archive.clear();
        join_all(self.named_replicas().iter().map(|replica| replica.stop())).await;
        *self.replicas.write() = ReplicaTable::default();
        self.changes.send_replace(());
    }
}
