//! The facilities of Linux.

mod memory;
mod process_stats;

pub use memory::{allowed_memory_bytes, lock_memory};
pub use process_stats::{memory_report, process_stats, thread_stats};

use rustix::process::{Signal, set_parent_process_death_signal};
use std::io;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

/// Closes a TCP connection whose peer has accepted no data for `timeout`.
pub fn set_unresponsive_timeout(socket: impl AsFd, timeout: Duration) -> io::Result<()> {
    Ok(rustix::net::sockopt::set_tcp_user_timeout(socket, timeout.as_millis() as u32)?)
}

/// Has this process killed when its present parent exits.
pub fn exit_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// The address of a Unix socket that has no file.
pub fn abstract_socket(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}
