//! [`Replicas`]: the replicas that run on this member.

use super::listed::active_replicas;
use super::local_catalog::LocalCatalog;
use super::table::ReplicaTable;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::{KeyspaceId, ReplicaId};
use crate::keyspace::Group;
use crate::replica::Replica;
use futures::future::join_all;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) struct Replicas {
    pub default: Arc<Replica>,
    catalog: Arc<LocalCatalog>,
    pub(super) table: RwLock<ReplicaTable>,
    /// Why replicas did not start or were stopped, by their IDs.
    pub(super) start_errors: Mutex<BTreeMap<u32, String>>,
    /// Changes whenever a replica of a named keyspace starts, stops or gets new settings.
    pub(super) changes: watch::Sender<()>,
    /// Held while replicas are started and stopped. True once the node shuts down.
    is_closed: tokio::sync::Mutex<bool>,
}

impl Replicas {
    pub(super) fn new(default: Arc<Replica>, catalog: Arc<LocalCatalog>) -> Self {
        Self {
            default,
            catalog,
            table: RwLock::default(),
            start_errors: Mutex::default(),
            changes: watch::Sender::default(),
            is_closed: tokio::sync::Mutex::default(),
        }
    }

    /// The default keyspace's group, whose members are those of the cluster.
    pub(super) fn cluster(&self) -> &Arc<Group> {
        &self.default.group
    }

    pub(super) fn me(&self) -> u64 {
        self.cluster().state.member.get()
    }

    /// This member's running replica of a keyspace.
    pub fn of_keyspace(&self, keyspace: KeyspaceId) -> Option<Arc<Replica>> {
        let id = if keyspace.kind().is_in_catalog() { self.table.read().id_of(keyspace)? } else { ReplicaId::DEFAULT };
        self.get(id)
    }

    /// The replica with this ID, if it runs on this member.
    pub fn get(&self, id: ReplicaId) -> Option<Arc<Replica>> {
        if id.kind().is_in_catalog() {
            self.table.read().get(id).map(|row| row.replica.clone())
        } else {
            Some(self.default.clone())
        }
    }

    /// This member's replica of a keyspace, if clients should use it and not another member's.
    pub fn serving(&self, keyspace: KeyspaceId) -> Option<Arc<Replica>> {
        if !keyspace.kind().is_in_catalog() {
            // As in etcd, a member that cannot serve tells its clients why.
            return Some(self.default.clone()).filter(|replica| !replica.group.state.is_catalog_only());
        }
        let catalog = self.catalog.current().ok()?;
        let listed = active_replicas(catalog.get(keyspace.get())?).find(|replica| replica.member_id == self.me())?;
        self.get(ReplicaId::new(listed.id)).filter(|replica| replica.can_serve())
    }

    /// The running replicas of named keyspaces.
    pub fn named(&self) -> Vec<Arc<Replica>> {
        self.table.read().rows().map(|row| row.replica.clone()).collect()
    }

    /// Those of them that are not quiescent. A replica that fails, or loses its leader, is soon among them.
    pub(super) fn awake(&self) -> Vec<Arc<Replica>> {
        let replicas = self.table.read();
        replicas.rows().filter(|row| !row.liveness.is_quiescent()).map(|row| row.replica.clone()).collect()
    }

    /// The running replicas, starting with the default keyspace's.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        [vec![self.default.clone()], self.named()].concat()
    }

    /// The replicas of named keyspaces that have failed, by ID, each with the reason.
    pub fn failures(&self) -> BTreeMap<u32, String> {
        let mut failures = self.start_errors.lock().clone();
        failures.extend(self.named().iter().filter_map(|replica| Some((replica.id, replica.failure()?))));
        failures
    }

    /// Whether an operator wants the leader of any keyspace in this zone.
    pub(super) fn is_leader_zone(&self, zone: &str) -> bool {
        self.catalog.current().is_ok_and(|catalog| {
            let mut named = catalog.keyspaces().filter_map(|record| record.settings.as_ref()?.leader_zone.as_deref());
            catalog.default_leader_zone() == Some(zone) || named.any(|wanted| wanted == zone)
        })
    }

    pub fn watch_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(super) fn forget(&self, stopped: &Replica) {
        self.table.write().remove(ReplicaId::new(stopped.id));
        self.changes.send_replace(());
    }

    /// Delays the shutdown until the guard is dropped. Fails if it has begun.
    pub(super) async fn lock_open(&self) -> Result<impl Sized, Error> {
        Some(self.is_closed.lock().await).filter(|is_closed| !**is_closed).ok_or(Error::Stopped)
    }

    /// Transfers the leadership of every keyspace that this member leads.
    pub async fn step_down(&self, config: &Config) {
        join_all(self.all().iter().map(|replica| replica.step_down(config))).await;
    }

    /// Waits for the holder of [`Self::lock_open`], and makes it fail from then on.
    pub(super) async fn close(&self) {
        *self.is_closed.lock().await = true;
    }

    pub(super) async fn stop_named(&self) {
        join_all(self.named().iter().map(|replica| replica.stop())).await;
        *self.table.write() = ReplicaTable::default();
        self.changes.send_replace(());
    }
}
