//! Starts and stops a node: bootstrap, opening the data, background tasks and the dispatch of peer requests.

mod bootstrap;
mod directory;
mod encryption;
pub(crate) mod error;
mod events;
mod lost_files;
mod open;
mod peer_service;
mod removal;
mod running;
mod snapshot_receiver;
mod start;
mod start_plan;
mod tasks;
#[cfg(feature = "encryption")]
mod unused_directory;
mod wal;

pub(crate) use running::{Running, ShutdownGuard};
pub(crate) use start::start;
#[cfg(feature = "encryption")]
pub use unused_directory::encrypt_unused;
