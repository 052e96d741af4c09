//! Reads the limits of the process's cgroups.

use std::fs::read_to_string;
use std::path::Path;

/// A cgroup controller, and the files that hold its limits in each version of cgroups.
pub(super) struct Controller {
    pub name: &'static str,
    pub files_v1: &'static [&'static str],
    pub files_v2: &'static [&'static str],
}

impl Controller {
    /// The lowest limit of the process's cgroups and their ancestors. An unlimited cgroup holds `max`, which does not
    /// parse, or a number that no machine reaches.
    pub fn limit(&self) -> Option<u64> {
        let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
        let read = |file: String| read_to_string(Path::new("/sys/fs/cgroup").join(file)).ok()?.trim().parse().ok();
        self.limit_files(&groups).into_iter().filter_map(read).min()
    }

    /// `groups` is the text of `/proc/self/cgroup`. The root is included because in a container it is the container's
    /// own cgroup, whatever its path on the host.
    fn limit_files(&self, groups: &str) -> Vec<String> {
        let mut found = Vec::new();
        for line in groups.lines() {
            let mut parts = line.splitn(3, ':').skip(1);
            let (mount, files) = match parts.next() {
                Some("") => ("", self.files_v2),
                Some(names) if names.split(',').any(|name| name == self.name) => (self.name, self.files_v1),
                Some(_) | None => continue,
            };
            for group in Path::new(parts.next().unwrap_or_default().trim_start_matches('/')).ancestors() {
                found.extend(files.iter().map(|file| Path::new(mount).join(group).join(file).display().to_string()));
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use crate::linux::memory::MEMORY;

    #[test]
    fn limits_are_read_from_all_ancestor_cgroups() {
        assert_eq!(
            MEMORY.limit_files("0::/quorate.service\n"),
            ["quorate.service/memory.max", "quorate.service/memory.high", "memory.max", "memory.high"]
        );
        assert_eq!(
            MEMORY.limit_files("3:cpu,cpuacct:/x\n4:memory:/x\n"),
            ["memory/x/memory.limit_in_bytes", "memory/memory.limit_in_bytes"]
        );
    }
}
