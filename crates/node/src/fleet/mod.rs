//! This member's replicas, and the catalog of keyspaces. `docs/contributing/adr/2026-12-26-keyspaces.md` gives the
//! design.
//!
//! The [catalog](crate::cluster::catalog) lists each keyspace's replicas. Every member runs those that are listed for
//! it ([`host`]). The leader of the default keyspace changes the catalog for operators ([`admin`]), and
//! its [reconciler](crate::reconcile) moves replicas by having each keyspace's leader change its membership
//! ([`group_change`]). A keyspace can also start from a backup ([`restore`]).

mod admin;
pub(crate) mod alarms;
pub(crate) mod deletion;
mod error;
mod final_backup;
mod forwarded_calls;
mod group_change;
mod host;
pub(crate) mod loads;
mod monitor;
mod named_replica;
pub(crate) mod placement;
mod pulses;
pub(crate) mod recovered;
mod report;
mod restore;
pub(crate) mod retire;
mod rpc;
mod scale_down;
pub(crate) mod settings;
mod shares;
mod startup;
mod status;
mod stuck_logs;
pub(crate) mod survey;
mod table;

pub(crate) use admin::named;
pub use error::KeyspaceError;
pub(crate) use host::Host;
pub(crate) use monitor::Monitor;
pub(crate) use named_replica::cluster_id;
pub(crate) use pulses::send_pulses;
pub use restore::ClusterReplay;
pub(crate) use restore::{Relay, Replayed};
pub(crate) use settings::is_in_cluster_backup;
pub use settings::{DEFAULT_KEYSPACE, check_name as check_keyspace_name};
pub(crate) use status::{describe_replica, drain_progress, redact, statuses};

use crate::cluster::catalog::Catalog;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::ids::{KeyspaceId, ReplicaId};
use crate::common::settings::Settings;
use crate::data_dir::encryption::Ciphers;
use crate::env::Env;
use crate::keyspace::Group;
use crate::replica::{Replica, StartSequence};
use crate::trash::Trash;
use forwarded_calls::ForwardedCalls;
use parking_lot::{Mutex, RwLock};
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{self as pb, KeyspaceRecord, ReplicaState};
use quorate_wal::Wal;
use restore::{ArchiveAccess, Uploads};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use table::ReplicaTable;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// This member's replicas, and the resources that they share.
pub(crate) struct Fleet {
    pub(crate) config: Arc<Settings>,
    wal: Wal,
    ciphers: Option<Ciphers>,
    /// See [`Generation::first_trusted_id`](crate::data_dir::generation::Generation::first_trusted_id).
    first_trusted_id: u32,
    start_sequence: StartSequence,
    pub(crate) trash: Arc<Trash>,
    /// Whether a peer may be on another timeline, so that a replica has to be compared before it serves.
    pub(crate) is_contested: AtomicBool,
    /// Whether each replica that was on the disk at the start has been started or has failed to.
    pub(crate) has_started_replicas: AtomicBool,
    /// Describes the other databases at the cluster's addresses.
    pub(crate) strangers: Mutex<Vec<String>>,
    pub(crate) default: Arc<Replica>,
    replicas: RwLock<ReplicaTable>,
    /// Why replicas did not start or were stopped, by their IDs.
    start_errors: Mutex<BTreeMap<u32, String>>,
    /// Changes whenever a replica of a named keyspace starts, stops or gets new settings.
    changes: watch::Sender<()>,
    /// The latest version that was decoded.
    catalog: Mutex<Arc<Catalog>>,
    /// Held from reading the catalog until the change to it is applied or abandoned.
    editing: Arc<tokio::sync::Mutex<()>>,
    /// Wakes the reconciler.
    pub(crate) edited: Arc<Notify>,
    uploads: Uploads,
    pub(crate) archive: ArchiveAccess,
    pub(crate) forwarded_calls: ForwardedCalls,
    /// When a replica last gave up its leadership because of the disk.
    slow_disk_at: Mutex<Option<Instant>>,
    /// Whether this is the first start from the data directory.
    started_empty: bool,
    started: Instant,
    /// Whether the member has rejoined its keyspaces since then, or has stopped waiting for that.
    has_rejoined: AtomicBool,
    /// Whether a crash or an error may have interrupted the creation or deletion of a replica's files. Changes only under
    /// [`Fleet::lock_open`].
    has_leftover_files: AtomicBool,
    /// Held while replicas are started and stopped. True once the node shuts down.
    is_closed: tokio::sync::Mutex<bool>,
}

impl Fleet {
    pub fn new(
        config: Arc<Settings>,
        wal: Wal,
        ciphers: Option<Ciphers>,
        first_trusted_id: u32,
        default: Arc<Replica>,
        trash: Arc<Trash>,
        started_empty: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            uploads: Uploads::new(&config, default.group.state.env.as_ref()),
            archive: ArchiveAccess::default(),
            forwarded_calls: ForwardedCalls::new(default.group.state.member, config.waiting_max),
            start_sequence: StartSequence::new(config.clone()),
            config,
            wal,
            ciphers,
            first_trusted_id,
            trash,
            is_contested: AtomicBool::new(false),
            has_started_replicas: AtomicBool::new(default.group.state.store.catalog().is_empty()),
            strangers: Mutex::default(),
            slow_disk_at: Mutex::default(),
            default,
            replicas: RwLock::default(),
            start_errors: Mutex::default(),
            changes: watch::Sender::default(),
            catalog: Mutex::default(),
            editing: Arc::default(),
            edited: Arc::default(),
            started_empty,
            started: Instant::now(),
            has_rejoined: AtomicBool::new(false),
            has_leftover_files: AtomicBool::new(true),
            is_closed: tokio::sync::Mutex::default(),
        })
    }

    /// The default keyspace's group, whose members are those of the cluster.
    pub fn cluster(&self) -> &Arc<Group> {
        &self.default.group
    }

    pub fn env(&self) -> &Arc<dyn Env> {
        &self.cluster().state.env
    }

    pub fn me(&self) -> u64 {
        self.cluster().state.member.get()
    }

    /// The catalog as this member has applied it.
    pub fn catalog(&self) -> Result<Arc<Catalog>, Error> {
        let mut catalog = self.catalog.lock();
        let rows = self.cluster().state.store.catalog();
        if !catalog.is_decoded_from(&rows) {
            *catalog = Arc::new(catalog.next(rows)?);
        }
        Ok(catalog.clone())
    }

    /// The members that should serve a keyspace, if it exists.
    pub fn holders(&self, keyspace: KeyspaceId) -> Result<Option<Vec<MemberId>>, Error> {
        if !keyspace.kind().is_in_catalog() {
            let voters = membership::raft_members(self.cluster())?.into_iter().filter(|member| member.voter);
            return Ok(Some(voters.map(|member| member.id).collect()));
        }
        let catalog = self.catalog()?;
        let replicas = catalog.get(keyspace.get()).map(|record| active_replicas(record));
        Ok(replicas.map(|replicas| replicas.map(|replica| MemberId::new(replica.member_id)).collect()))
    }

    /// This member's running replica of a keyspace.
    pub fn replica_of(&self, keyspace: KeyspaceId) -> Option<Arc<Replica>> {
        let id =
            if keyspace.kind().is_in_catalog() { self.replicas.read().id_of(keyspace)? } else { ReplicaId::DEFAULT };
        self.replica(id)
    }

    /// The replica with this ID, if it runs on this member.
    pub fn replica(&self, id: ReplicaId) -> Option<Arc<Replica>> {
        if id.kind().is_in_catalog() {
            self.replicas.read().get(id).map(|row| row.replica.clone())
        } else {
            Some(self.default.clone())
        }
    }

    /// This member's replica of a keyspace, if clients should use it and not another member's.
    pub fn serving_replica(&self, keyspace: KeyspaceId) -> Option<Arc<Replica>> {
        if !keyspace.kind().is_in_catalog() {
            // As in etcd, a member that cannot serve tells its clients why.
            return Some(self.default.clone()).filter(|replica| !replica.group.state.is_catalog_only());
        }
        let catalog = self.catalog().ok()?;
        let listed = active_replicas(catalog.get(keyspace.get())?).find(|replica| replica.member_id == self.me())?;
        self.replica(ReplicaId::new(listed.id)).filter(|replica| replica.can_serve())
    }

    /// The running replicas of named keyspaces.
    pub fn named_replicas(&self) -> Vec<Arc<Replica>> {
        self.replicas.read().rows().map(|row| row.replica.clone()).collect()
    }

    /// Those of them that are not quiescent. A replica that fails, or loses its leader, is soon among them.
    fn awake_replicas(&self) -> Vec<Arc<Replica>> {
        let replicas = self.replicas.read();
        replicas.rows().filter(|row| !row.liveness.is_quiescent()).map(|row| row.replica.clone()).collect()
    }

    /// The running replicas, starting with the default keyspace's.
    pub fn all_replicas(&self) -> Vec<Arc<Replica>> {
        [vec![self.default.clone()], self.named_replicas()].concat()
    }

    /// The replicas of named keyspaces that have failed, by ID, each with the reason.
    pub fn failures(&self) -> BTreeMap<u32, String> {
        let mut failures = self.start_errors.lock().clone();
        failures.extend(self.named_replicas().iter().filter_map(|replica| Some((replica.id, replica.failure()?))));
        failures
    }

    pub fn watch_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}

/// The replicas to which the catalog lets clients go.
pub(crate) fn active_replicas(record: &KeyspaceRecord) -> impl Iterator<Item = &pb::Replica> {
    record.replicas.iter().filter(|replica| record.is_ready && replica.state() != ReplicaState::Retired)
}
