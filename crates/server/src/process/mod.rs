//! Starts and stops the server: prepares the data directory, wires the layers together, and handles signals.

mod acceptor;
#[cfg(feature = "backup")]
mod backup;
mod check;
mod data_dir;
mod discovery;
mod enable_auth;
mod keyspace_reports;
mod keyspace_tasks;
mod leader_watch;
mod memory_watch;
mod new_data_dir;
pub mod offline;
mod owner;
pub mod panics;
mod server;
mod traffic_watch;
mod tunnel_listener;
mod url_publisher;

pub use check::check;
pub use memory_watch::Purge;
pub use server::{Server, run, run_with_allocator};
