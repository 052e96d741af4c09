//! MVCC storage for one member: a [`Store`] per Raft group, on top of an ordered key-value [`Engine`].
//!
//! The crate deals in keys, revisions and records. Its only link to Raft is the applied position, and it uses no tasks,
//! clocks or threads of its own. The owner drives background maintenance by calling [`Store::write_back`],
//! [`Store::flush`], [`Store::checkpoint_step`], [`Store::deferred_checkpoint_step`],
//! [`Store::compaction_step`], [`Store::compression_step`] and [`Store::cleanup_step`] from threads that may block.
//!
//! Guarantees:
//! - The engine always holds the complete state as of some log entry. Records, system tables, the applied position and
//!   the membership are written in one atomic batch.
//! - A [`ReadView`] never changes. Records are immutable, so a revision is a snapshot.
//! - Every row is checksummed, and missing rows are detected. A read returns [`StorageError::Corrupt`] with the
//!   location instead of wrong data.
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(all(feature = "redb", feature = "sled")), allow(unused, reason = "some helpers serve one engine"))]
#![deny(unsafe_code)]

mod cache;
mod check;
mod checkpoint;
mod codec;
mod compaction;
mod compression;
pub mod engine;
mod error;
mod gaps;
mod hash;
mod index;
mod keys;
mod low_priority;
mod maintenance;
mod open;
mod partial_rows;
mod receipts;
mod rows;
mod snapshot;
mod store;
mod system_tables;
#[cfg(feature = "testing")]
pub mod testing;
mod times;
mod view;
mod write_buffer;

#[doc(hidden)]
pub use cache::SharedCache;
pub use check::{EngineCheck, RowFault, ScrubReport, Scrubber, check_engine};
pub use engine::{
    Batch, DiskSpace, Engine, EngineConfig, EngineKind, EngineUsage, begin_replacement, finish_replacement,
    open_engine, open_for_check,
};
pub use error::{EngineError, StorageError};
#[doc(hidden)]
pub use gaps::Gaps;
pub use hash::{HashKv, Hasher};
pub use low_priority::with_low_priority;
pub use maintenance::{Progress, WriteBackReport};
pub use snapshot::{
    ExportPosition, Exporter, Installer, NewCluster, REVISION_BUMP, SnapshotMeta, bump_amount, bump_to,
};
pub use store::{Applied, Metrics, Store, StoreConfig, Writer};
pub use system_tables::CatalogRows;
pub use view::ReadView;
pub use write_buffer::SharedRecords;

/// The result type of store operations.
pub type Result<T> = std::result::Result<T, StorageError>;
