//! The public API: [`Node`] for the process and [`Keyspace`] for the data.

pub mod archive;
mod auth;
mod builder;
mod builder_errors;
mod fleet;
mod forward;
mod keyspace;
mod keyspace_delete;
mod keyspace_restore;
mod keyspace_urls;
mod keyspaces;
pub mod kv;
mod leases;
mod local;
mod maintenance;
mod membership;
#[cfg(feature = "metrics")]
mod metrics;
mod node;
mod recent;
mod recovery;
#[cfg(feature = "store")]
mod store;
#[cfg(feature = "store")]
mod temporary;
mod types;
mod usage;
#[doc(hidden)]
pub mod wire;

pub use builder::NodeBuilder;
pub use forward::Confirmation;
pub use keyspace::Keyspace;
pub use keyspace_restore::{KeyspaceRestore, KeyspaceUpload, Replaced, RestoredKeyspace};
pub use leases::LeaseRenewer;
pub use local::{LocalKeyspace, RangeReader};
pub use membership::Downgrade;
pub use node::Node;
#[cfg(feature = "store")]
pub use temporary::TemporaryNode;
pub use types::{Header, LeaseTimeToLive, MaintenanceProgress, Status, WithHeader};
pub use usage::QuotaUsage;

use crate::common::error::{Error, FatalError};

fn unexpected_reply(reply: &impl std::fmt::Debug) -> Error {
    FatalError::UnexpectedReply { reply: format!("{reply:?}") }.into()
}
