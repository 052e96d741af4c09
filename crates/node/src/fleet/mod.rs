//! This member's replicas, and the catalog of keyspaces. `docs/contributing/adr/2026-12-26-keyspaces.md` gives the
//! design.
//!
//! The [catalog](crate::cluster::catalog) lists each keyspace's replicas. Every member runs those that are listed for
//! it ([`host`]). The leader of the default keyspace changes the catalog for operators ([`admin`]), and
//! its [reconciler](crate::reconcile) moves replicas by having each keyspace's leader change its membership
//! ([`group_change`]). A keyspace can also start from a backup ([`restore`]).
//!
//! Each job is a struct with the handles that it needs. [`Fleet`] builds them, and [routes](rpc) requests to them. No
//! job refers to it, except the [`relay`], which is a client of those requests.

pub(crate) mod admin;
pub(crate) mod alarms;
mod catalog_watch;
mod error;
mod forwarded_calls;
mod group_change;
mod host;
pub(crate) mod listed;
pub(crate) mod local_catalog;
mod monitor;
pub(crate) mod placement;
mod pulses;
mod recorder;
pub(crate) mod recovered;
mod rejoin;
mod relay;
mod removal_notice;
pub(crate) mod replicas;
mod restore;
pub(crate) mod retire;
mod rpc;
pub(crate) mod settings;
mod shares;
mod status;
mod storage;
pub(crate) mod survey;
mod table;

pub(crate) use admin::checks::named;
pub use error::KeyspaceError;
pub(crate) use host::HostLoop;
pub(crate) use monitor::Monitor;
pub(crate) use pulses::send_pulses;
pub(crate) use recorder::Recorder;
pub(crate) use relay::{Relay, undelete_in_place};
pub use restore::ClusterReplay;
pub(crate) use restore::{ArchiveAccess, Period, Replayed};
pub(crate) use settings::is_in_cluster_backup;
pub use settings::{DEFAULT_KEYSPACE, check_name as check_keyspace_name};
pub(crate) use status::{describe_replica, drain_progress, redact};

use crate::cluster::catalog::Catalog;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::data_dir::encryption::Ciphers;
use crate::env::Env;
use crate::keyspace::Group;
use crate::replica::{Replica, StartSequence};
use crate::trash::Trash;
use admin::deletion::Deletions;
use admin::expiry::Expiry;
use admin::keyspaces::KeyspaceAdmin;
use admin::members::MemberAdmin;
use forwarded_calls::ForwardedCalls;
use host::{Host, Starter};
use local_catalog::LocalCatalog;
use parking_lot::Mutex;
use quorate_wal::Wal;
use rejoin::Rejoin;
use replicas::Replicas;
use restore::Uploads;
use retire::Retirement;
use status::Statuses;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use storage::ReplicaStorage;
use survey::{ReplicaReporter, Surveyor};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The jobs of this folder, and the signals that they share with the recovery and the reconciler.
pub(crate) struct Fleet {
    pub config: Arc<Settings>,
    pub default: Arc<Replica>,
    pub trash: Arc<Trash>,
    pub catalog: Arc<LocalCatalog>,
    pub replicas: Arc<Replicas>,
    pub host: Arc<Host>,
    pub retirement: Arc<Retirement>,
    pub rejoin: Rejoin,
    pub reporter: Arc<ReplicaReporter>,
    pub surveyor: Arc<Surveyor>,
    pub statuses: Statuses,
    pub keyspaces: KeyspaceAdmin,
    pub members: MemberAdmin,
    pub deletions: Deletions,
    uploads: Arc<Uploads>,
    pub archive: Arc<ArchiveAccess>,
    pub forwarded_calls: ForwardedCalls,
    /// Whether a peer may be on another timeline, so that a replica has to be compared before it serves.
    pub is_contested: Arc<AtomicBool>,
    /// Whether each replica that was on the disk at the start has been started or has failed to.
    pub has_started_replicas: Arc<AtomicBool>,
    /// Describes the other databases at the cluster's addresses.
    pub strangers: Arc<Mutex<Vec<String>>>,
    /// Wakes the reconciler.
    pub edited: Arc<Notify>,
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
        let cluster = default.group.clone();
        let env = cluster.state.env.clone();
        let member = cluster.state.member;
        let is_contested = Arc::new(AtomicBool::new(false));
        let has_started_replicas = Arc::new(AtomicBool::new(cluster.state.store.catalog().is_empty()));
        let strangers = Arc::new(Mutex::default());

        let catalog = Arc::new(LocalCatalog::new(cluster.clone()));
        let replicas = Arc::new(Replicas::new(default.clone(), catalog.clone()));
        let storage = Arc::new(ReplicaStorage {
            config: config.clone(),
            env: env.clone(),
            member,
            catalog: catalog.clone(),
            wal,
            ciphers,
            trash: trash.clone(),
            first_trusted_id,
        });
        let uploads = Arc::new(Uploads::new(replicas.clone(), storage.clone()));
        let archive = Arc::new(ArchiveAccess::new(replicas.clone(), storage.clone(), &uploads));
        let reporter = Arc::new(ReplicaReporter {
            replicas: replicas.clone(),
            storage: storage.clone(),
            has_client_cert_auth: AtomicBool::new(false),
            strangers: strangers.clone(),
        });
        let surveyor = Arc::new(Surveyor::new(cluster.clone(), reporter.clone()));
        let retirement = Arc::new(Retirement {
            replicas: replicas.clone(),
            storage: storage.clone(),
            surveyor: surveyor.clone(),
            has_leftover_files: AtomicBool::new(true),
            stopped: Mutex::default(),
        });
        let starter = Starter {
            default: default.clone(),
            storage: storage.clone(),
            uploads: uploads.clone(),
            archive: archive.clone(),
            sequence: StartSequence::new(config.clone()),
        };
        let host = Arc::new(Host {
            replicas: replicas.clone(),
            storage,
            starter,
            retirement: retirement.clone(),
            is_contested: is_contested.clone(),
            has_started_replicas: has_started_replicas.clone(),
        });
        Arc::new(Self {
            rejoin: Rejoin::new(config.clone(), catalog.clone(), replicas.clone(), started_empty),
            statuses: Statuses {
                config: config.clone(),
                cluster: cluster.clone(),
                cluster_id: default.cluster_id,
                catalog: catalog.clone(),
                surveyor: surveyor.clone(),
            },
            keyspaces: KeyspaceAdmin {
                cluster: cluster.clone(),
                cluster_id: default.cluster_id,
                catalog: catalog.clone(),
                surveyor: surveyor.clone(),
            },
            members: MemberAdmin {
                config: config.clone(),
                cluster,
                catalog: catalog.clone(),
                surveyor: surveyor.clone(),
            },
            deletions: Deletions {
                config: config.clone(),
                expiry: Mutex::new(Expiry::new(Instant::now())),
                env,
                cluster_id: default.cluster_id,
                catalog: catalog.clone(),
                surveyor: surveyor.clone(),
                trash: trash.clone(),
            },
            forwarded_calls: ForwardedCalls::new(member, config.waiting_max),
            edited: Arc::default(),
            config,
            default,
            trash,
            catalog,
            replicas,
            host,
            retirement,
            reporter,
            surveyor,
            uploads,
            archive,
            is_contested,
            has_started_replicas,
            strangers,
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
        self.replicas.me()
    }

    /// The catalog as this member has applied it.
    pub fn catalog(&self) -> Result<Arc<Catalog>, Error> {
        self.catalog.current()
    }

    /// Stops the replicas of all named keyspaces, for good.
    pub async fn close(&self) {
        self.replicas.close().await;
        self.uploads.clear();
        self.archive.clear();
        self.replicas.stop_named().await;
    }
}
