//! Injects fsync errors and delays into a running process with `strace`.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

/// Makes every later fsync of a process fail. `strace` exits with the process.
///
/// # Errors
/// When `strace` cannot be started.
pub fn fail(pid: u32) -> Result<Child> {
    inject(pid, "error=EIO")
}

/// Delays every fsync of a process until [`end`] is called.
///
/// # Errors
/// When `strace` cannot be started.
pub fn delay(pid: u32, by: Duration) -> Result<Child> {
    inject(pid, &format!("delay_enter={}", by.as_micros()))
}

/// Stops `strace`, which detaches from the process.
///
/// # Errors
/// When the signal cannot be sent.
pub fn end(strace: &mut Child) -> Result<()> {
    kill_process(Pid::from_child(strace), Signal::TERM)?;
    strace.wait()?;
    Ok(())
}

fn inject(pid: u32, what: &str) -> Result<Child> {
    Command::new("strace")
        .args(["-f", "-qq", "-e", "trace=fsync,fdatasync", "-e", &format!("inject=fsync,fdatasync:{what}")])
        .args(["-o", "/dev/null", "-p", &pid.to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("cannot run strace")
}
