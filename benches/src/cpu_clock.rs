//! Reads the CPU time of processes precisely. `/proc` counts in steps of 10 ms, which is longer than many operations.

// The standard library and rustix have neither another process's CPU clock nor `getrusage`.
#![allow(unsafe_code)]

use std::io;
use std::time::Duration;

use anyhow::{Context, Result};

/// The user and system time of a running process, including its threads that have ended.
pub fn of_process(pid: u32) -> Result<Duration> {
    let mut clock = 0;
    // SAFETY: `clock` is valid for the write.
    let error = unsafe { libc::clock_getcpuclockid(pid.try_into()?, &raw mut clock) };
    if error != 0 {
        return Err(io::Error::from_raw_os_error(error)).with_context(|| format!("no CPU clock for process {pid}"));
    }
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for the write.
    if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
        return Err(io::Error::last_os_error()).with_context(|| format!("no CPU time for process {pid}"));
    }
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}

/// The user and system time of all children that this process has waited for.
pub fn of_ended_children() -> Result<Duration> {
    // SAFETY: `rusage` consists of integers, for which zero is valid.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: `usage` is valid for the write.
    if unsafe { libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage) } != 0 {
        return Err(io::Error::last_os_error()).context("no CPU time for the children");
    }
    let micros: i64 = [usage.ru_utime, usage.ru_stime].iter().map(|time| time.tv_sec * 1_000_000 + time.tv_usec).sum();
    Ok(Duration::from_micros(micros.try_into()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_counts_once_it_has_ended_and_then_has_no_clock() {
        let before = of_ended_children().unwrap();
        let mut child = std::process::Command::new("true").spawn().unwrap();
        child.wait().unwrap();
        assert!(of_ended_children().unwrap() > before);
        assert!(of_process(child.id()).is_err());
        assert!(of_process(std::process::id()).unwrap() > Duration::ZERO);
    }
}
