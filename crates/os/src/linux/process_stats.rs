//! Reads this process's resource usage from `/proc`.

use crate::ProcessStats;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;

/// Clock ticks per second in `/proc`, fixed by the Linux user-space ABI.
const TICKS_PER_SECOND: f64 = 100.0;

/// Reads the current values, or returns `None` if `/proc` is unavailable.
pub fn process_stats() -> Option<ProcessStats> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    let boot = fs::read_to_string("/proc/stat").ok()?;
    let (cpu_seconds, start_after_boot) = parse_stat(&stat)?;
    Some(ProcessStats {
        cpu_seconds,
        resident_bytes: number_after(&status, "VmRSS:")? * 1024,
        virtual_bytes: number_after(&status, "VmSize:")? * 1024,
        virtual_max_bytes: number_after(&limits, "Max address space").unwrap_or(u64::MAX),
        open_fds: fs::read_dir("/proc/self/fd").ok()?.count() as u64,
        max_fds: number_after(&limits, "Max open files")?,
        start_seconds: number_after(&boot, "btime")? as f64 + start_after_boot,
    })
}

/// Returns the CPU time and the start time relative to boot, both in seconds.
fn parse_stat(stat: &str) -> Option<(f64, f64)> {
    // The name, in parentheses, may contain spaces; the third field comes after it.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |field: usize| fields.get(field - 3)?.parse::<f64>().ok();
    Some(((ticks(14)? + ticks(15)?) / TICKS_PER_SECOND, ticks(22)? / TICKS_PER_SECOND))
}

pub(super) fn number_after(text: &str, label: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with(label))?;
    line[label.len()..].split_whitespace().next()?.parse().ok()
}

/// The kernel's lines on this process's memory.
pub fn memory_report() -> String {
    let mut text = String::new();
    for path in ["/proc/self/smaps_rollup", "/proc/self/status"] {
        let contents = fs::read_to_string(path).unwrap_or_default();
        let prefixes = ["Rss", "Pss", "Private", "Anonymous", "Swap", "VmPeak", "VmHWM", "VmRSS", "VmData", "Threads"];
        for line in contents.lines().filter(|line| prefixes.iter().any(|name| line.starts_with(name))) {
            let _ = writeln!(text, "{line}");
        }
    }
    text
}

/// Returns the thread count and total CPU clock ticks for each thread name in this process.
pub fn thread_stats() -> BTreeMap<String, (usize, u64)> {
    let mut threads = BTreeMap::new();
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    // A thread that has exited since the listing has no file.
    for stat in tasks.filter_map(|task| fs::read_to_string(task.path().join("stat")).ok()) {
        if let Some((name, ticks)) = parse_thread_stat(&stat) {
            let (count, sum) = threads.entry(name).or_insert((0, 0));
            *count += 1;
            *sum += ticks;
        }
    }
    threads
}

/// Extracts the thread name and CPU ticks from `/proc/PID/task/TID/stat`.
fn parse_thread_stat(stat: &str) -> Option<(String, u64)> {
    // The name itself may contain spaces and parentheses.
    let (prefix, fields) = stat.rsplit_once(')')?;
    let (_, name) = prefix.split_once('(')?;
    let mut fields = fields.split_whitespace().skip(11);
    let user = fields.next()?.parse::<u64>().ok()?;
    let system = fields.next()?.parse::<u64>().ok()?;
    Some((name.to_owned(), user + system))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_spaces_and_parentheses_does_not_shift_the_fields() {
        let stat = "7 (a ) b) S 1 1 1 0 -1 0 0 0 0 0 250 50 0 0 20 0 1 0 1200 0 0";
        assert_eq!(parse_stat(stat), Some((3.0, 12.0)));
        assert_eq!(parse_stat("nonsense"), None);
    }

    #[test]
    fn this_process_has_memory_and_files() {
        let process = process_stats().unwrap();
        assert!(process.resident_bytes > 0 && process.open_fds > 2 && process.max_fds >= process.open_fds);
    }

    #[test]
    fn thread_stats_are_parsed() {
        let stat = "12 (a) b (c) S 1 1 1 0 -1 4194560 100 0 0 0 7 5 3 2 20 0 9 0 100 1000 10";
        assert_eq!(parse_thread_stat(stat), Some(("a) b (c".to_owned(), 12)));
        assert_eq!(parse_thread_stat("12 (a"), None);
        assert!(thread_stats().values().map(|(count, _)| count).sum::<usize>() > 0);
    }
}
