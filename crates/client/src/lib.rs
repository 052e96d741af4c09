//! An async client for Quorate and any other server that implements the etcd v3 API.
//!
//! ```no_run
//! use quorate_client::{Client, ConnectOptions};
//!
//! # async fn example() -> Result<(), quorate_client::Error> {
//! let endpoints = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"];
//! let db = Client::connect(endpoints, ConnectOptions::new()).await?.db();
//!
//! db.put("config/mode", "fast").await?;
//! let mut config = db.scan("config/").await?;
//! while let Some(kv) = config.next().await.transpose()? {
//!     println!("{:?} = {:?}", kv.key, kv.value);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Use [`Db`] for data: keys, typed values, transactions, watches, locks and elections. An embedded node returns the
//! same type. The other ways to read and write have narrower purposes:
//!
//! - [`Client`] administers the cluster. Its data methods expose etcd's own options and responses.
//! - [`store::Store`] is the trait under `Db`, and adds explicit leases and compaction.
//! - [`raw`] has every RPC with its protobuf messages, for an option that `Db` lacks.
//!
//! # Behaviour
//!
//! - **Load balancing.** Calls go to the endpoints in round-robin order. An endpoint that fails is skipped for a period
//!   that doubles with each consecutive failure, from 250 ms up to 10 s.
//! - **Zones.** With [`ConnectOptions::zone`], calls stay in the client's zone while a member there is healthy.
//! - **Keyspaces.** [`ConnectOptions::keyspace`] selects one, and calls then go directly to the members that hold it.
//!   See also [`Client::keyspace_create`].
//! - **Timeouts.** Every call has a timeout, 5 s by default. Set it for the client with [`ConnectOptions::timeout`], or
//!   for individual calls with [`Client::with_timeout`].
//! - **Safe retries.** Reads are retried on other endpoints until the timeout. A write is retried only if it certainly
//!   was not processed, because the connection failed to open or the server rejected it up front. If a write was sent
//!   and no response arrived, [`Db`] asks the cluster what became of it. The methods of [`Client`] return
//!   [`Error::UnknownOutcome`].
//! - **Watches** resume after a server failure without gaps or duplicates. See [`Client::watch`].
//! - **Leases** are renewed in the background, and their loss is reported. See [`Client::lease_keep_alive`].
//! - **Locks and elections** provide fencing tokens. See [`Client::session`].
//! - **Authentication** is repeated automatically when a token expires. See [`ConnectOptions::user`].
//! - **TLS** is used for `https` endpoints, and certificates are reloaded when their files change. See
//!   [`ConnectOptions::tls`], or [`ConnectOptions::dialer`] for a custom transport.

mod auth;
mod browse;
mod client;
mod cluster;
#[doc(hidden)]
pub mod codec;
mod comparison;
mod connection;
mod connector;
mod election;
mod endpoints;
mod error;
mod forward;
mod handshake;
pub mod health;
mod keyspace_restore;
mod keyspaces;
mod kv;
mod lease;
mod liveness;
mod lock;
mod lookout;
mod maintenance;
mod monitor;
mod options;
mod placement;
pub mod raw;
mod recovery;
mod selection;
mod session;
mod span;
pub mod store;
#[cfg_attr(not(feature = "tls"), path = "without_tls.rs")]
mod tls;
mod transport;
mod trash;
mod txn;
mod undelete;
mod watch;
mod zone;

pub use browse::{BrowseOptions, KeyVersion, Page, TtlPutResponse};
pub use client::Client;
pub use election::{Leadership, Observer};
pub use error::Error;
pub use forward::{Lane, Movable, VOTER_SERVICE};
pub use keyspace_restore::{KeyspaceUpload, RestoreOptions};
pub use keyspaces::KeyspaceOptions;
pub use kv::{DeleteOptions, DeleteResponse, GetOptions, GetResponse, PutOptions, PutResponse, SortBy};
pub use lease::{GrantedLease, KeepAlive, LeaseInfo};
pub use lock::LockGuard;
pub use maintenance::Snapshot;
#[doc(hidden)]
pub use monitor::Monitor;
pub use options::ConnectOptions;
pub use quorate_endpoint::Endpoint;
pub use quorate_proto::etcdserverpb::{AlarmMember, AlarmType, HashKvResponse, Member, StatusResponse};
pub use quorate_proto::mvccpb::KeyValue;
pub use quorate_proto::quorate_v1::{
    DeletedKeyspace, KeyChange, KeyspaceCreateResponse, KeyspaceDeleteRequest, KeyspaceDeleteResponse,
    KeyspaceRecovery, KeyspaceRestoreResponse, KeyspaceSettings, KeyspaceStatus, KeyspaceUndeleteResponse, ListEntry,
    MemberDrainResponse, PrefixUsage, RecoverRequest, RecoverResponse, ReplicaStatus, TimelineSide, TrashEntry,
    TrashListResponse, TrashPurgeResponse,
};
pub use quorate_proto::v3electionpb::LeaderResponse;
pub use recovery::RecoveryPlan;
pub use session::Session;
pub use store::Db;
#[cfg(feature = "tls")]
pub use tls::TlsOptions;
pub use tonic::Code;
pub use txn::{Compare, Is, Op, OpResponse, Txn, TxnResponse};
pub use undelete::UndeleteOptions;
pub use watch::{Batch, Event, EventKind, Watch, WatchOptions};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
