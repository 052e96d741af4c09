//! The public API: [`Node`] for the process and [`Keyspace`] for the data.

pub mod archive;
mod auth;
mod builder;
mod default_keyspace;
mod execute;
mod fleet;
mod keyspace;
mod keyspace_delete;
mod keyspace_restore;
mod keyspace_urls;
mod keyspaces;
pub mod kv;
mod leases;
mod maintenance;
mod membership;
mod metrics;
mod node;
mod read;
mod types;
mod usage;

pub use builder::NodeBuilder;
pub use keyspace::Keyspace;
pub use keyspace_restore::{KeyspaceRestore, KeyspaceUpload, RestoredKeyspace};
pub use leases::LeaseRenewer;
pub use membership::Downgrade;
pub use node::Node;
pub use read::RangeReader;
pub use types::{Header, LeaseTimeToLive, MaintenanceProgress, Status, WithHeader};
pub use usage::QuotaUsage;

use crate::Error;

fn unexpected_reply(reply: &impl std::fmt::Debug) -> Error {
    Error::Fatal(format!("unexpected reply from the state machine: {reply:?}"))
}
