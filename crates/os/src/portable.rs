//! What other Unix systems have in place of the facilities of Linux.

use crate::ProcessStats;
use rustix::net::sockopt;
use rustix::process::{Signal, getpid, getppid, kill_process};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::os::unix::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{io, thread};

const PARENT_POLL: Duration = Duration::from_millis(200);

/// Closes an idle TCP connection whose peer has ignored its keepalive probes for `timeout`. Set their interval first.
/// Unacknowledged data keeps the system's own timeout.
pub fn set_unresponsive_timeout(socket: impl AsFd, timeout: Duration) -> io::Result<()> {
    let probes = timeout.as_secs() / sockopt::tcp_keepintvl(&socket)?.as_secs().max(1);
    Ok(sockopt::set_tcp_keepcnt(socket, probes.max(1) as u32)?)
}

/// Has this process killed soon after its present parent exits.
pub fn exit_with_parent() -> io::Result<()> {
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            thread::sleep(PARENT_POLL);
        }
        kill_process(getpid(), Signal::KILL)
    };
    thread::Builder::new().name("quorate-parent".into()).spawn(watch).map(drop)
}

/// Does nothing.
pub fn adopt_orphans() {}

/// The ID of each visible process that has not exited, with that of its parent.
pub fn process_parents() -> BTreeMap<u32, u32> {
    let list = || {
        let columns = ["-A", "-o", "pid=", "-o", "ppid=", "-o", "stat="];
        let ps = Command::new("/bin/ps").args(columns).stdout(Stdio::piped()).spawn().ok()?;
        Some((ps.id(), ps.wait_with_output().ok()?.stdout))
    };
    let (ps_id, output) = list().unwrap_or_default();
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let id = fields.next()?.parse().ok()?;
        let parent = fields.next()?.parse().ok()?;
        (id != ps_id && !fields.next()?.starts_with('Z')).then_some((id, parent))
    };
    String::from_utf8_lossy(&output).lines().filter_map(parse).collect()
}

/// Whether SIGHUP is unlikely to be ignored. `nohup` ignores it, and also takes the output off the terminal.
pub fn is_hangup_delivered() -> bool {
    io::stderr().is_terminal()
}

/// Always fails.
pub fn abstract_socket(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract sockets"))
}

/// Always unknown.
pub fn allowed_threads() -> Option<u64> {
    None
}

pub(crate) fn may_use_reserved_blocks(_path: &std::path::Path) -> bool {
    false
}

/// The machine's memory, if it is known.
pub fn allowed_memory_bytes() -> Option<u64> {
    let output = Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output().ok()?;
    String::from_utf8(output.stdout).ok()?.trim().parse().ok()
}

/// Always unknown.
pub fn unreclaimable_bytes() -> Option<u64> {
    None
}

/// Always fails.
pub fn lock_memory() -> Result<(), String> {
    Err("memory can be locked only on Linux".into())
}

/// Reports nothing.
pub fn process_stats() -> Option<ProcessStats> {
    None
}

/// Reports nothing.
pub fn memory_report() -> String {
    String::new()
}

/// Reports nothing.
pub fn thread_stats() -> BTreeMap<String, (usize, u64)> {
    BTreeMap::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_becomes_a_number_of_probes() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        sockopt::set_tcp_keepintvl(&socket, Duration::from_secs(5)).unwrap();
        set_unresponsive_timeout(&socket, Duration::from_secs(60)).unwrap();
        assert_eq!(sockopt::tcp_keepcnt(&socket), Ok(12));
    }
}
