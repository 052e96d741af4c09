//! The commands that need the server, the node or the backup crate. Each module holds the arguments and a `run` function
//! of one top-level command, and `cli` dispatches to them.

pub mod backup;
pub mod check;
pub mod config;
pub mod debug;
mod debug_report;
pub mod defrag;
pub mod hashkv;
pub mod init;
pub mod keyspace;
pub mod migrate;
pub mod proxy;
mod revision_bump;
pub mod server;
pub mod snapshot;
mod snapshot_compression;
mod snapshot_encoding;
mod snapshot_offline;
mod snapshot_scope;
mod snapshot_sync;
mod snapshot_url;
pub mod ui;
pub mod version;
