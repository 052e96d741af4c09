//! Finds the memory available to the process, and locks it to prevent swapping (`--memory-mlock`).

use super::cgroups::Controller;
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::fs::read_to_string;

/// Above `memory.high`, the kernel stalls the process, which is no better than ending it.
pub(super) const MEMORY: Controller =
    Controller { name: "memory", files_v1: &["memory.limit_in_bytes"], files_v2: &["memory.max", "memory.high"] };

/// The smaller of the machine's memory and the process's cgroup limits; `None` if neither is known.
pub fn allowed_memory_bytes() -> Option<u64> {
    let machine = read_to_string("/proc/meminfo").ok().and_then(|text| total_bytes(&text));
    machine.into_iter().chain(MEMORY.limit()).min()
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
}
