//! Starts and stops a node: bootstrap, recovery, background tasks and the dispatch of peer requests.

mod bootstrap;
mod encryption;
pub(crate) mod error;
mod force_new_cluster;
mod lost_files;
mod peer_service;
mod recovery;
mod removal;
mod rollback;
mod running;
mod snapshot_receiver;
mod start;
mod survivors;
mod tasks;
mod wal;

pub(crate) use running::Running;
pub(crate) use start::start;
