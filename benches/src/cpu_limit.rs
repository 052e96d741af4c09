//! Limits a process to a share of one core, so that several members on one machine act as separate small machines.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

const ROOT: &str = "/sys/fs/cgroup";
/// Short, so that a throttled member does not look unresponsive.
const PERIOD_MICROS: u32 = 20_000;

/// A cgroup with one process. Dropping it lifts the limit.
pub struct CpuLimit {
    dir: PathBuf,
    pid: u32,
}

impl CpuLimit {
    /// Needs root, and cgroup v1 or v2 with the CPU controller.
    pub fn new(pid: u32, percent: u32) -> Result<CpuLimit> {
        let root = Path::new(ROOT);
        let quota = PERIOD_MICROS * percent / 100;
        let (parent, settings) = if root.join("cgroup.controllers").exists() {
            (root.to_owned(), vec![("cpu.max", format!("{quota} {PERIOD_MICROS}"))])
        } else {
            (
                root.join("cpu"),
                vec![("cpu.cfs_period_us", PERIOD_MICROS.to_string()), ("cpu.cfs_quota_us", quota.to_string())],
            )
        };
        let limit = CpuLimit { dir: parent.join(format!("quorate-bench-{pid}")), pid };
        fs::create_dir(&limit.dir).with_context(|| format!("cannot create the cgroup {}", limit.dir.display()))?;
        for (name, value) in settings.into_iter().chain([("cgroup.procs", pid.to_string())]) {
            fs::write(limit.dir.join(name), value).with_context(|| format!("cannot set {name}"))?;
        }
        Ok(limit)
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        // The process may have exited.
        let _ = fs::write(self.dir.with_file_name("cgroup.procs"), self.pid.to_string());
        let _ = fs::remove_dir(&self.dir);
    }
}
