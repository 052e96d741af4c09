//! Fetches the etcd that the benchmarks and the incidents compare Quorate with into `target/tools/etcd`.
//!
//! It comes from Debian unstable, whose Go programs also start on the stable release. Unstable keeps only its newest
//! version, so any from [`VERSION_MIN`] is accepted, and each result records the one that it was measured with.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::apt;
use crate::cargo::target_dir;
use crate::step::capture;

/// Kubernetes turns features off on early patch releases of 3.5.
const VERSION_MIN: [u32; 3] = [3, 5, 30];

/// Fetches etcd, etcdctl and etcdutl unless they are there, and returns the path of etcd.
pub fn fetch() -> Result<PathBuf> {
    let tools = target_dir().join("tools");
    let root = tools.join("etcd");
    let program = root.join("usr/bin/etcd");
    if program.is_file() {
        return Ok(program);
    }
    // Only a complete and checked copy gets the final name.
    std::fs::create_dir_all(&tools)?;
    let staged = tempfile::tempdir_in(&tools)?;
    let unpacked = staged.path().join("etcd");
    apt::unpack_from_unstable(&["etcd-server", "etcd-client"], &unpacked)?;
    check_version(&capture(Command::new(unpacked.join("usr/bin/etcd")).arg("--version"))?)?;
    std::fs::rename(unpacked, root)?;
    Ok(program)
}

/// Like [`fetch`], but a failure is only a warning. The tests that need this etcd then report a skip.
pub fn fetch_for_tests() {
    if let Err(error) = fetch() {
        eprintln!("warning: cannot fetch etcd from Debian unstable: {error:#}");
    }
}

fn check_version(output: &str) -> Result<()> {
    let version = output.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    let version = version.context("`etcd --version` printed no version")?;
    let numbers: Vec<u32> = version.split('.').map_while(|number| number.parse().ok()).collect();
    let [major, minor, patch] = VERSION_MIN;
    ensure!(numbers[..] >= VERSION_MIN[..], "etcd {version} is older than {major}.{minor}.{patch}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_minimum_version_and_later_ones_are_accepted() {
        let accepts = |version| check_version(&format!("etcd Version: {version}\nGit SHA: none\n")).is_ok();
        assert!(["3.5.30", "3.5.31", "3.6.0"].into_iter().all(accepts));
        assert!(!["3.5.4", "3.4.40", "unknown"].into_iter().any(accepts));
    }
}
