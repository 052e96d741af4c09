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

/// Whether SIGHUP is known not to be ignored. `nohup` ignores it, and a handler would undo that.
pub fn is_hangup_delivered() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & (1 << (Signal::HUP.as_raw() - 1)) == 0)
}

/// The address of a Unix socket that has no file.
pub fn abstract_socket(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}
