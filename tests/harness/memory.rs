//! Memory limits through cgroups, and process statistics from `/proc`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, bail};

use crate::tools::wrap_command;

/// A cgroup with a memory limit, removed on drop. Page cache counts toward the limit but is reclaimed before an OOM
/// kill.
#[derive(Debug)]
pub struct MemoryGroup {
    dir: PathBuf,
}

impl MemoryGroup {
    /// Checks that this process may create cgroups.
    ///
    /// # Errors
    /// With the operating system's error.
    pub fn permitted() -> Result<()> {
        MemoryGroup::new(64).map(drop)
    }

    /// Creates an empty cgroup limited to `mib` MiB.
    ///
    /// # Errors
    /// When the cgroup cannot be created.
    pub fn new(mib: u32) -> Result<MemoryGroup> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("quorate-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let (root, limit) = hierarchy()?;
        let dir = root.join(name);
        std::fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
        let group = MemoryGroup { dir };
        let file = group.dir.join(limit);
        std::fs::write(&file, (u64::from(mib) << 20).to_string()).with_context(|| file.display().to_string())?;
        Ok(group)
    }

    /// Reads a program into the page cache, so that it does not count toward the limit of the cgroup that runs it.
    ///
    /// A debug build has over 100 MB of code. If a nearly full cgroup has to hold that, it evicts what runs next, and the
    /// process stalls. Whether it has to would depend on what the machine did before the test.
    ///
    /// # Errors
    /// When the program cannot be read.
    pub fn exclude(program: &Path) -> Result<()> {
        std::io::copy(&mut File::open(program)?, &mut std::io::sink())?;
        Ok(())
    }

    /// Wraps `command` to run in this cgroup.
    pub fn inside(&self, command: &Command) -> Command {
        let mut outer = Command::new("sh");
        // The shell joins the cgroup and then execs the program.
        outer.args(["-c", "echo $$ > \"$0\" && exec \"$@\""]).arg(self.dir.join("cgroup.procs"));
        wrap_command(outer, command)
    }

    /// The number of OOM kills in this cgroup.
    ///
    /// # Errors
    /// When the kernel does not report it.
    pub fn kills(&self) -> Result<u64> {
        ["memory.events", "memory.oom_control"]
            .iter()
            .filter_map(|name| std::fs::read_to_string(self.dir.join(name)).ok())
            .find_map(|text| text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok()))
            .context("the kernel does not report OOM kills")
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // The processes have exited, but the kernel may still be cleaning them up.
        for _ in 0..50 {
            if std::fs::remove_dir(&self.dir).is_ok() {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }
}

/// Returns the cgroup root and the name of the limit file, for cgroup v2 or v1.
fn hierarchy() -> Result<(PathBuf, &'static str)> {
    let root = Path::new("/sys/fs/cgroup");
    if std::fs::read_to_string(root.join("cgroup.subtree_control")).is_ok_and(|text| text.contains("memory")) {
        return Ok((root.to_owned(), "memory.max"));
    }
    if root.join("memory/memory.limit_in_bytes").is_file() {
        return Ok((root.join("memory"), "memory.limit_in_bytes"));
    }
    bail!("no memory controller under {}", root.display())
}

/// Returns the resident memory of a process that the kernel cannot reclaim, in bytes.
///
/// # Errors
/// When the process has exited.
pub fn anonymous_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, "RssAnon:")
}

fn status_bytes(pid: u32, name: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib =
        status.lines().find_map(|line| line.strip_prefix(name)?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    Ok(kib.with_context(|| name.to_owned())? << 10)
}

/// The resource usage of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Memory, in bytes.
    pub resident_bytes: u64,
    /// Open file descriptors.
    pub descriptors: usize,
}

impl Usage {
    /// Reads the current usage of a process.
    ///
    /// # Errors
    /// When the process has exited.
    pub fn of(pid: u32) -> Result<Usage> {
        let resident_bytes = status_bytes(pid, "VmRSS:")?;
        Ok(Usage { resident_bytes, descriptors: std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() })
    }
}
