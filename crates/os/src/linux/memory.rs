//! Finds the memory available to the process, and locks it to prevent swapping (`--memory-mlock`).

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::fs::read_to_string;
use std::path::Path;

/// The smaller of the machine's memory and the process's cgroup limits; `None` if neither is known.
pub fn allowed_memory_bytes() -> Option<u64> {
    let machine = read_to_string("/proc/meminfo").ok().and_then(|text| total_bytes(&text));
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let root = Path::new("/sys/fs/cgroup");
    machine.into_iter().chain(cgroup_limit_files(&groups).filter_map(|file| limit_bytes(&root.join(file)))).min()
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB"));
    total?.trim().parse::<u64>().ok().map(|kib| kib << 10)
}

/// The memory limit files of the process's cgroups and their ancestors, given the contents of `/proc/self/cgroup`. The
/// root is included because in a container it is the container's own cgroup, whatever its path on the host.
fn cgroup_limit_files(groups: &str) -> impl Iterator<Item = String> {
    groups.lines().flat_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (prefix, limit) = match parts.next() {
            Some("") => ("", "memory.max"),
            Some(names) if names.split(',').any(|name| name == "memory") => ("memory/", "memory.limit_in_bytes"),
            Some(_) | None => return Vec::new(),
        };
        let group = Path::new(parts.next().unwrap_or_default().trim_start_matches('/'));
        group.ancestors().map(|group| format!("{prefix}{}", group.join(limit).display())).collect()
    })
}

/// An unlimited cgroup holds `max`, which does not parse, or a number larger than any machine's memory.
fn limit_bytes(file: &Path) -> Option<u64> {
    read_to_string(file).ok()?.trim().parse().ok()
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
    fn limits_are_read_from_all_ancestor_cgroups() {
        let files = |groups| cgroup_limit_files(groups).collect::<Vec<_>>();
        assert_eq!(
            files("0::/system.slice/quorate.service\n"),
            ["system.slice/quorate.service/memory.max", "system.slice/memory.max", "memory.max"]
        );
        assert_eq!(
            files("3:cpu,cpuacct:/x\n4:memory:/x\n0::/\n"),
            ["memory/x/memory.limit_in_bytes", "memory/memory.limit_in_bytes", "memory.max"]
        );
        assert_eq!(total_bytes("MemTotal:        2048 kB\nMemFree: 1 kB\n"), Some(2 << 20));
        assert!(allowed_memory_bytes().is_some_and(|bytes| bytes > 0));
    }
}
