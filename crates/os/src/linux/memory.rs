//! Finds the memory that the process may use and does use, and locks it to prevent swapping (`--memory-mlock`).

use super::cgroups::Controller;
use super::process_stats::number_after;
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Above `memory.high`, the kernel stalls the process, which is no better than ending it.
pub(super) const MEMORY: Controller =
    Controller { name: "memory", files_v1: &["memory.limit_in_bytes"], files_v2: &["memory.max", "memory.high"] };

/// The smaller of the machine's memory and the process's cgroup limits; `None` if neither is known.
pub fn allowed_memory_bytes() -> Option<u64> {
    let machine = read_to_string("/proc/meminfo").ok().and_then(|text| total_bytes(&text));
    machine.into_iter().chain(MEMORY.limit()).min()
}

/// The process's anonymous memory, and the socket buffers that count against its cgroup's limit.
pub fn unreclaimable_bytes() -> Option<u64> {
    static CGROUP_STATS: LazyLock<Option<PathBuf>> = LazyLock::new(cgroup_stats_file);
    let anonymous_kib = number_after(&read_to_string("/proc/self/status").ok()?, "RssAnon:")?;
    let stats = CGROUP_STATS.as_ref().and_then(|file| read_to_string(file).ok());
    Some((anonymous_kib << 10) + stats.and_then(|stats| number_after(&stats, "sock ")).unwrap_or(0))
}

/// Only version 2 of cgroups counts sockets against the limit. Its root has no limit, and describes the whole machine.
fn cgroup_stats_file() -> Option<PathBuf> {
    let groups = read_to_string("/proc/self/cgroup").ok()?;
    let root = Path::new("/sys/fs/cgroup");
    let own = root.join(groups.lines().find_map(|line| line.strip_prefix("0::/"))?);
    [own.as_path(), root].into_iter().find(|dir| dir.join("memory.max").exists()).map(|dir| dir.join("memory.stat"))
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB"));
    total?.trim().parse::<u64>().ok().map(|kib| kib << 10)
}

/// Locks the process's current and future memory. Each page is locked when it is first touched.
///
/// # Errors
/// A message with the cause and the fix. A finite `RLIMIT_MEMLOCK` is rejected even if it is enough for now, because
/// exceeding it later would fail an allocation and abort the process.
pub fn lock_memory() -> Result<(), String> {
    let limit = getrlimit(Resource::Memlock).current;
    let can_exceed_limit = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    if let (Some(bytes), false) = (limit, can_exceed_limit) {
        return Err(format!(
            "locked memory is limited to {bytes} bytes; remove the limit (LimitMEMLOCK=infinity in the \
             unit, ulimit -l unlimited), or grant CAP_IPC_LOCK"
        ));
    }
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
        .map_err(|error| format!("cannot lock memory: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_has_memory() {
        assert_eq!(total_bytes("MemTotal:        2048 kB\nMemFree: 1 kB\n"), Some(2 << 20));
        assert!(allowed_memory_bytes().is_some_and(|bytes| bytes > 0));
    }

    #[test]
    fn written_memory_is_unreclaimable() {
        let written = std::hint::black_box(vec![1_u8; 32 << 20]);
        assert!(unreclaimable_bytes().is_some_and(|bytes| bytes > written.len() as u64 / 2));
    }
}
