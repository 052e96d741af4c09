//! Takes a replica of a named keyspace out of service, after the catalog has stopped listing it.
//!
//! The catalog does not know what a replica holds. Its files are therefore deleted only once another replica has shown
//! that it contains them, or the trash has them.

use super::listed::active_replicas;
use super::recovered::disqualification;
use super::replicas::Replicas;
use super::storage::ReplicaStorage;
use super::survey::Surveyor;
use crate::cluster::catalog::Catalog;
use crate::common::error::Error;
use crate::data_dir::replicas::{StoredReplica, stored_replicas};
use crate::env::blocking;
use crate::raft::Stored;
use crate::replica::open_engine;
use crate::timeline::relation::{Relation, is_contained, is_empty, relation};
use crate::trash::{Closing, is_short_of_space};
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_core::{Alarm, AlarmKind};
use quorate_proto::fleet_v1::{KeyspaceRecord, Standing};
use quorate_storage::Store;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// What is known of a keyspace, apart from the replica that it no longer lists.
pub(crate) enum Heirs {
    /// The keyspace was purged, or moved away under a version that cannot compare replicas.
    NotNeeded,
    /// The keyspace is in the trash, and this was its last record.
    Deleted(Box<KeyspaceRecord>),
    /// No replica can vouch for this one, for the given reason.
    None(&'static str),
    /// The replicas that responded.
    Replicas { standings: Vec<Standing>, predates_recovery: bool },
}

const RECOVERED: &str = "the keyspace continued without some of this replica's writes";

/// How long the last requests to a stopped replica may keep its engine open, before the other replicas get their turn.
const CLOSE_WAIT: Duration = Duration::from_secs(1);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An engine that is still open this long after its replica has stopped is copied to the trash. A program that embeds
/// the node can keep it open for any time.
const COPY_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct Retirement {
    pub(super) replicas: Arc<Replicas>,
    pub(super) storage: Arc<ReplicaStorage>,
    pub(super) surveyor: Arc<Surveyor>,
    /// Whether a crash or an error may have interrupted the creation or deletion of a replica's files. Changes only under
    /// [`Replicas::lock_open`].
    pub(super) has_leftover_files: AtomicBool,
    /// The stores of stopped replicas that may still be open, by replica ID, each with the time of the stop.
    pub(super) stopped: Mutex<BTreeMap<u32, (Weak<Store>, Instant)>>,
}

impl Retirement {
    /// The named keyspaces' replicas on the disk, whether they run or not.
    pub fn stored_named_replicas(&self) -> Result<Vec<StoredReplica>, Error> {
        let mut replicas = blocking(|| stored_replicas(&self.storage.config.data_dir, self.storage.env.as_ref()))?;
        replicas.retain(|replica| replica.id.kind().is_in_catalog());
        Ok(replicas)
    }

    /// Asks the keyspace's current replicas. `None` if the replica may yet be listed again.
    pub(super) async fn find_heirs(&self, catalog: &Catalog, replica: &StoredReplica) -> Option<Heirs> {
        let id = replica.id.get();
        if let Some(deleted) = catalog.deleted_with(id) {
            return Some(Heirs::Deleted(Box::new(deleted.record.clone())));
        }
        let is_released = catalog.has_released(id);
        // A later keyspace of the same name has a higher ID.
        let Some(record) = catalog.find(&replica.keyspace).filter(|record| record.id < id) else {
            return Some(if is_released { Heirs::NotNeeded } else { Heirs::None("a recovery left its keyspace out") });
        };
        if !record.is_ready {
            return is_released.then_some(Heirs::NotNeeded);
        }
        let reports = join_all(active_replicas(record).map(async |heir| {
            let replicas = self.surveyor.fetch_report(heir.member_id, Some(record.id)).await?.replicas;
            replicas.into_iter().find(|report| report.id == heir.id && report.is_voter && report.failure.is_empty())
        }));
        let reports: Vec<_> = reports.await.into_iter().flatten().collect();
        // The reconciler lists a replica again if its group still has it.
        let mut groups = reports.iter().filter_map(|report| report.leadership.as_ref());
        if !is_released && !groups.any(|group| group.members.iter().all(|member| member.replica_id != id)) {
            return None;
        }
        let predates_recovery = record.recovery.is_some_and(|recovery| id < recovery.id && id != recovery.replica_id);
        if !reports.is_empty() && reports.iter().all(|report| report.standing.is_none()) {
            return Some(if predates_recovery { Heirs::None(RECOVERED) } else { Heirs::NotNeeded });
        }
        let standings = reports.into_iter().filter_map(|report| report.standing).collect();
        Some(Heirs::Replicas { standings, predates_recovery })
    }

    /// Stops the replica and deletes its files. Returns false if it has to stay until an heir responds or catches up,
    /// or its engine is closed.
    pub(crate) async fn retire(&self, replica: &StoredReplica, heirs: &Heirs) -> Result<bool, Error> {
        let id = replica.id.get();
        let _open = self.replicas.lock_open().await?;
        self.stopped.lock().retain(|_, (store, _)| store.strong_count() > 0);
        let mut open = self.stopped.lock().get(&id).and_then(|(store, _)| store.upgrade());
        if let Some(running) = self.replicas.get(replica.id) {
            if !running.stop().await {
                return Err(Error::Timeout);
            }
            self.replicas.forget(&running);
            let store = open.insert(running.group.state.store.clone());
            self.stopped.lock().insert(id, (Arc::downgrade(store), Instant::now()));
        }
        if !self.secure(replica, open, heirs).await? {
            return Ok(false);
        }
        tracing::info!(keyspace = replica.keyspace, replica = id, "deleting a replica");
        self.has_leftover_files.store(true, Ordering::Relaxed);
        blocking(|| self.storage.files().delete(id, &self.storage.wal)).map(|()| true)
    }

    /// Returns whether the replica's writes now exist elsewhere.
    pub(crate) async fn secure(
        &self,
        replica: &StoredReplica,
        open: Option<Arc<Store>>,
        heirs: &Heirs,
    ) -> Result<bool, Error> {
        let (standings, reason, may_be_unique) = match heirs {
            Heirs::NotNeeded => return self.return_to_trash(replica, open).await,
            Heirs::Deleted(record) => return self.keep_deleted(replica, open, record).await,
            Heirs::None(reason) => (&[][..], *reason, true),
            Heirs::Replicas { standings, .. } if standings.is_empty() => return Ok(false),
            Heirs::Replicas { standings, predates_recovery } => (&standings[..], RECOVERED, *predates_recovery),
        };
        let Some(store) = self.open_unlisted(replica, open, may_be_unique).await? else { return Ok(true) };
        let log = self.storage.wal.group(replica.id.get());
        let stored = Stored { store: &store, log: &log, ..self.replicas.cluster().raft.lineage.stored() };
        let own = stored.standing().map_err(Error::fatal)?;
        if is_empty(&own) || standings.iter().any(|heir| is_contained(&own, heir)) {
            return Ok(true);
        }
        if !standings.is_empty() && standings.iter().all(|heir| relation(&own, heir) == Relation::Same) {
            return Ok(false);
        }
        blocking(|| self.storage.trash.keep(&replica.keyspace, stored, reason)).map(|()| true)
    }

    async fn keep_deleted(
        &self,
        replica: &StoredReplica,
        open: Option<Arc<Store>>,
        record: &KeyspaceRecord,
    ) -> Result<bool, Error> {
        let id = replica.id.get();
        let ReplicaStorage { trash, catalog, .. } = &*self.storage;
        let cluster = &self.replicas.cluster().state;
        let current = catalog.current()?;
        blocking(|| trash.make_room(&current, &cluster.store, 0))?;
        if blocking(|| is_short_of_space(&cluster.store, 0))? {
            tracing::warn!(keyspace = record.name, "disk space is low; erasing a deleted keyspace at once");
            return Ok(true);
        }
        let Some(store) = self.open_unlisted(replica, open, record.replicas.len() == 1).await? else { return Ok(true) };
        let is_overdue = self.stopped.lock().get(&id).is_some_and(|(_, since)| since.elapsed() >= COPY_AFTER);
        if !is_overdue && !wait_until_unshared(&store).await {
            return Ok(false);
        }
        // The replica must not start again after a crash, because its engine is about to change.
        catalog.make_durable()?;
        let has_diverged = store.alarms().contains(&Alarm { member: cluster.member, kind: AlarmKind::Corrupt });
        let is_trusted = !has_diverged && disqualification(record, id, self.storage.first_trusted_id).is_none();
        let log = &self.storage.wal.group(id);
        let closing = Closing { keyspace_id: record.id, files: replica, log, store, is_trusted };
        blocking(|| trash.keep_deleted(closing)).map(|()| true)
    }

    /// Gives the trash its engine back, if the replica belongs to an undelete that did not complete.
    async fn return_to_trash(&self, replica: &StoredReplica, open: Option<Arc<Store>>) -> Result<bool, Error> {
        let ReplicaStorage { trash, catalog, .. } = &*self.storage;
        let current = catalog.current()?;
        let Some(entry) = blocking(|| trash.abandoned_entry(&current, &replica.engine_dir))? else { return Ok(true) };
        if let Some(store) = open
            && !wait_until_unshared(&store).await
        {
            return Ok(false);
        }
        catalog.make_durable()?;
        blocking(|| trash.move_back(entry, &replica.engine_dir)).map(|()| true)
    }

    /// Opens the engine, unless it is `open` already. `None` if there is nothing to keep.
    async fn open_unlisted(
        &self,
        replica: &StoredReplica,
        open: Option<Arc<Store>>,
        may_be_unique: bool,
    ) -> Result<Option<Arc<Store>>, Error> {
        let env = self.storage.env.as_ref();
        if open.is_some() || !blocking(|| replica.has_engine_dir(env)) {
            return Ok(open);
        }
        let ciphers = blocking(|| replica.engine_ciphers(self.storage.ciphers.as_ref(), env))?;
        match open_engine(&self.storage.replica_config(replica.id.get()), env, ciphers, !may_be_unique).await {
            Ok(store) => Ok(Some(store)),
            // Other replicas have its data.
            Err(error) if error.is_corruption() && !may_be_unique => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns whether dropping `store` will close its engine.
async fn wait_until_unshared(store: &Arc<Store>) -> bool {
    let deadline = Instant::now() + CLOSE_WAIT;
    while store.is_shared() && Instant::now() < deadline {
        tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
    }
    !store.is_shared()
}
