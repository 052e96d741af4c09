//! Measures one run of a `quorate` command.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_testkit::program;

use crate::cluster::status_kib;

/// Runs a command, and returns its duration and its peak resident memory in KiB.
pub fn measure(binary: &Path, dir: &Path, line: &str) -> Result<(Duration, u64)> {
    let start = Instant::now();
    let mut peak_kib = 0;
    let mut child =
        program(binary).args(line.split(' ')).current_dir(dir).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    while child.try_wait()?.is_none() {
        let status = fs::read_to_string(format!("/proc/{}/status", child.id()))?;
        peak_kib = status_kib(&status, "VmHWM:").unwrap_or(peak_kib);
        std::thread::sleep(Duration::from_millis(10));
    }
    let elapsed = start.elapsed();
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "quorate {line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok((elapsed, peak_kib))
}
