//! The facilities of Linux.

mod cgroups;
mod memory;
mod process_stats;

pub use memory::{allowed_memory_bytes, lock_memory, unreclaimable_bytes};
pub use process_stats::{memory_report, process_stats, thread_stats};

use rustix::process::{
    Resource, Signal, geteuid, getpid, getrlimit, set_child_subreaper, set_parent_process_death_signal,
};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

/// The most threads that the process's cgroups and its `ulimit -u` allow, if they have a limit.
pub fn allowed_threads() -> Option<u64> {
    let pids = cgroups::Controller { name: "pids", files_v1: &["pids.max"], files_v2: &["pids.max"] };
    getrlimit(Resource::Nproc).current.into_iter().chain(pids.limit()).min()
}

/// Whether `path` is on ext4, which keeps blocks for root, and this process is root outside any user namespace.
pub(crate) fn may_use_reserved_blocks(path: &Path) -> bool {
    const EXT4_MAGIC: u16 = 0xef53;
    static IS_ROOT: LazyLock<bool> = LazyLock::new(|| {
        let users = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        geteuid().is_root() && users.split_whitespace().eq(["0", "0", "4294967295"])
    });
    *IS_ROOT && rustix::fs::statfs(path).is_ok_and(|stats| u16::try_from(stats.f_type) == Ok(EXT4_MAGIC))
}

/// Closes a TCP connection whose peer has accepted no data for `timeout`.
pub fn set_unresponsive_timeout(socket: impl AsFd, timeout: Duration) -> io::Result<()> {
    Ok(rustix::net::sockopt::set_tcp_user_timeout(socket, timeout.as_millis() as u32)?)
}

/// Has this process killed when its present parent exits.
pub fn exit_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Makes this process the parent of each descendant whose own parent exits from now on, if the kernel allows it.
pub fn adopt_orphans() {
    let _ = set_child_subreaper(Some(getpid()));
}

/// The ID of each visible process that has not exited, with that of its parent.
pub fn process_parents() -> BTreeMap<u32, u32> {
    let read = |entry: std::fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The program's name comes first, in parentheses, and may contain anything.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        Some((id, fields.next()?.parse().ok()?))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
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
