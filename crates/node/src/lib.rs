//! A member of a Quorate cluster, as a library. It contains Raft, storage and the peer protocol, but no gRPC or HTTP
//! server.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), quorate_node::store::Error> {
//! # let temporary = tempfile::tempdir().unwrap();
//! # let dir = temporary.path();
//! let node = quorate_node::Node::open(dir).await?;
//! let db = node.db();
//! db.put("k", "v").await?;
//! assert_eq!(db.get("k").await?.unwrap().value, "v");
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! [`Node`] is the process: write-ahead log, peers, membership and maintenance. [`NodeBuilder`] configures one.
//! `Db` is the data: keys, typed values, transactions, watches, mirrors and locks. The remote client returns the same
//! type, so code that uses it runs both ways.
//!
//! A build without the `store` feature has no `Db`, and uses [`Keyspace`] with the options in [`kv`] instead.
//!
//! # Data paths
//!
//! A write passes from [`Keyspace::execute`] through the proposer, Raft and the write-ahead log, and returns once it is
//! applied. A linearizable read obtains a read index, waits until it is applied, and reads this member's state.
//!
//! # Layout
//!
//! Each folder imports only from those below it, and a test enforces that. `docs/contributing/ARCHITECTURE.md` lists them.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(feature = "metrics"), allow(dead_code, unused_imports, reason = "only a scrape reads the counters"))]

mod api;
mod cluster;
mod common;
mod condition;
mod data_dir;
pub mod env;
mod fleet;
mod integrity;
#[doc(hidden)]
pub mod journal;
mod keyspace;
#[cfg(test)]
mod layers;
mod lifecycle;
mod peer;
mod raft;
mod reconcile;
mod recovery;
mod replica;
mod snapshot;
mod timeline;
mod trash;

#[doc(hidden)]
pub use api::Replaced;
#[cfg(feature = "store")]
pub use api::TemporaryNode;
#[doc(hidden)]
pub use api::{Confirmation, LocalKeyspace, wire};
pub use api::{
    Downgrade, Header, Keyspace, KeyspaceRestore, KeyspaceUpload, LeaseRenewer, LeaseTimeToLive, MaintenanceProgress,
    Node, NodeBuilder, QuotaUsage, RangeReader, RestoredKeyspace, Status, WithHeader, archive, kv,
};
pub use cluster::Member;
pub use cluster::health::{HealthError, MemberHealth, MemberState};
#[doc(hidden)]
pub use common::budget;
pub use common::config::{Config, EngineKind, FsyncObserver, InitialClusterState, REQUEST_BYTES_MAX};
pub use common::error::Error;
#[cfg(feature = "metrics")]
pub use common::metrics;
pub use common::options::{Autopilot, NodeOptions, Retention};
pub use common::revision_clock::{BUMP_AT_START, revision_at};
pub use common::start_stage::{StartProgress, StartStage};
pub use common::version::{API_VERSION, ETCD_SERVER, version_json};
pub use common::{stages, urls};
pub use data_dir::encryption::check_key;
pub use data_dir::identity::{is_unclaimed, member_id};
pub use data_dir::replicas::KEYSPACES_DIR;
pub use fleet::{DEFAULT_KEYSPACE, KeyspaceError, check_keyspace_name};
pub use integrity::rebuild::SUSPECT_FILE;
pub use integrity::verify::{DiskFault, Verified, VerifiedReplica, Verify, verify, verify_keyspaces, verify_with};
#[doc(hidden)]
pub use keyspace::serving;
pub use keyspace::watch::{WatchControl, WatchCreate, WatchEvent, WatchMessage, WatchStream};
pub use keyspace::{lease_clock, watch};
#[cfg(feature = "encryption")]
pub use lifecycle::encrypt_unused;
#[cfg(feature = "metrics")]
pub use prometheus;
#[cfg(feature = "store")]
pub use quorate_client::store::{self, Db};
pub use quorate_core as core;
#[cfg(feature = "encryption")]
pub use quorate_crypto::{CryptoError, KeyId, Keyring, MasterKey};
pub use quorate_proto::quorate_v1::{
    DeletedKeyspace, KeyspaceDeleteRequest, KeyspaceDeleteResponse, KeyspaceRecoverRequest, KeyspaceRecoverResponse,
    KeyspaceRecovery, KeyspaceSettings, KeyspaceStatus, KeyspaceUndeleteRequest, KeyspaceUndeleteResponse,
    MemberDrainResponse, RecoverRequest, RecoverResponse, ReplicaStatus, ScaleDownResponse, TimelineSide, TrashEntry,
    TrashListResponse, TrashPurgeResponse, ZoneList,
};
pub use quorate_storage::engine::is_panic_guarded as is_engine_panic;
pub use quorate_storage::{HashKv, REVISION_BUMP, bump_amount, bump_to};
pub use replica::Work;
pub use snapshot::restore::{
    Defragmented, Restore, RestorePurpose, Restored, claim, data_dir_id, defragment, defragment_with, import_etcd,
    import_etcd_with, restore, restore_as, restore_with, snapshot_hash, snapshot_hash_with,
};
#[doc(hidden)]
pub use snapshot::snapshot_header;
pub use snapshot::{
    EtcdRestoreLog, HashedSnapshot, ReplicaSnapshot, SNAPSHOT_CONTEXT, SNAPSHOT_MAGIC, SnapshotReader, SnapshotStatus,
    check_etcd_database, etcd_members, snapshot_status, snapshot_status_with,
};

/// Directives for `tracing_subscriber::EnvFilter` that hide the warnings of openraft, the consensus library.
///
/// Those are meant for its developers, and repeat for as long as a peer is down. The node itself logs what an operator
/// needs to know. Two of openraft's modules also log an error for each request that a normal shutdown interrupts.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft::stream_append=off,openraft::raft::raft_inner=off";

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
