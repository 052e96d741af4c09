//! Options and responses for the key-value methods of [`Keyspace`](crate::Keyspace), named as in `quorate-client`.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! use quorate_node::Node;
//! use quorate_node::kv::{Compare, GetOptions, Op, Txn, WatchOptions};
//!
//! let node = Node::open(dir.path()).await?;
//! let db = node.keyspace();
//!
//! // Read the current state, then follow it without a gap.
//! let jobs = db.get_with("job/", GetOptions::new().prefix()).await?;
//! let mut watch = db.watch("job/", WatchOptions::new().prefix().start_revision(jobs.revision.next())).await?;
//!
//! // Claim a job unless it already has an owner.
//! let claim = Txn::new()
//!     .when([Compare::missing("job/7")])
//!     .then([Op::put("job/7", "me", None)])
//!     .or_else([Op::get("job/7", None)]);
//! assert!(db.txn(claim).await?.succeeded);
//!
//! let batch = watch.next().await.unwrap()?;
//! assert_eq!(batch.events[0].kv.value, "me");
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```

mod browse;
mod keys;
mod span;
mod ttl;
mod txn;
mod watch;
mod watch_source;

pub use crate::keyspace::browse::{KeyChange, ListEntry, PrefixUsage};
pub use browse::{BrowseOptions, KeyVersion, Page};
pub use keys::{DeleteOptions, DeleteResponse, GetOptions, GetResponse, PutOptions, PutResponse};
pub use quorate_core::{CompareResult as Is, KeyValue, LeaseId, Revision, SortTarget as SortBy};
pub use ttl::TtlPutResponse;
pub use txn::{Compare, Op, OpResponse, Txn, TxnResponse};
pub use watch::{Event, EventKind, Watch, WatchBatch, WatchError, WatchOptions};
