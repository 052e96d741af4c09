//! Samples the members' memory and file descriptors, and checks for leaks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinHandle;

use super::timeline::Timeline;
use crate::memory::Usage;

const INTERVAL: Duration = Duration::from_secs(1);
/// The RSS limit per member. It covers the default caches, write buffer and queues, and the small data set.
const RESIDENT_BYTES_MAX: u64 = 700 << 20;
/// The descriptor limit per member. It covers files and all peer and client connections, but not
/// [`replica_files`].
const DESCRIPTORS_MAX: usize = 512;
/// How many more descriptors a member may hold after all clients disconnect than before they connected.
const DESCRIPTOR_GROWTH_MAX: usize = 32;
/// Memory growth is checked only for processes with at least this many samples.
const GROWTH_SAMPLES_MIN: usize = 600;
/// RSS may grow by 25% plus this much between the second and the last quarter of a process's lifetime.
const GROWTH_BYTES_MAX: u64 = 32 << 20;

/// The process IDs of the running members, by member index.
pub type Pids = Arc<Mutex<BTreeMap<usize, u32>>>;

/// A running sampler.
#[derive(Debug)]
pub struct Resources {
    task: JoinHandle<()>,
    samples: Arc<Mutex<BTreeMap<u32, Vec<Usage>>>>,
    before: BTreeMap<usize, usize>,
    pids: Pids,
    timeline: Arc<Timeline>,
}

impl Resources {
    /// Starts sampling. Call this before any client connects.
    pub fn start(pids: Pids, timeline: &Arc<Timeline>) -> Resources {
        let samples = Arc::<Mutex<BTreeMap<u32, Vec<Usage>>>>::default();
        let before = usages(&pids).into_iter().map(|(member, _, usage)| (member, usage.descriptors)).collect();
        let task = tokio::spawn(sample(pids.clone(), samples.clone()));
        Resources { task, samples, before, pids, timeline: timeline.clone() }
    }

    /// Checks all samples. Call this after all clients have disconnected.
    pub fn finish(self) {
        self.task.abort();
        let mut summaries = Vec::new();
        for (member, _, usage) in usages(&self.pids) {
            let before = self.before.get(&member).copied().unwrap_or(usage.descriptors);
            summaries.push(format!("m{member} {before} and {}, {} MiB", usage.descriptors, usage.resident_bytes >> 20));
            if usage.descriptors > before + DESCRIPTOR_GROWTH_MAX {
                let now = usage.descriptors;
                self.timeline
                    .violation(format!("m{member} leaked descriptors: {before} before the workload, {now} after"));
            }
        }
        self.timeline
            .log(&format!("descriptors before and after the workload, and final RSS: {}", summaries.join("; ")));
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        for (pid, samples) in samples.iter() {
            if let Some((early, late)) = growth(samples) {
                self.timeline.log(&format!(
                    "long-lived process {pid}: RSS went from {} MiB to {} MiB",
                    early >> 20,
                    late >> 20
                ));
            }
            for violation in check_samples(samples) {
                self.timeline.violation(format!("process {pid}: {violation}"));
            }
        }
        let all = || samples.values().flatten();
        let peak = all().map(|usage| usage.resident_bytes).max().unwrap_or(0) >> 20;
        let descriptors = all().map(|usage| usage.descriptors).max().unwrap_or(0);
        self.timeline
            .log(&format!("peak usage {peak} MiB and {descriptors} descriptors, over {} processes", samples.len()));
    }
}

fn usages(pids: &Pids) -> Vec<(usize, u32, Usage)> {
    let pids = pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
    // A process may have exited in the meantime.
    pids.into_iter().filter_map(|(member, pid)| Some((member, pid, usage(pid)?))).collect()
}

fn usage(pid: u32) -> Option<Usage> {
    let usage = Usage::of(pid).ok()?;
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let open: Vec<PathBuf> = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok()).collect();
    Some(Usage { descriptors: open.len() - replica_files(&open), ..usage })
}

/// Counts the open files of named keyspaces, which depend on how many replicas the member has at the moment. A deleted
/// file and a second descriptor of a file are not among them, so they still show up as a leak.
fn replica_files(open: &[PathBuf]) -> usize {
    let is_of_replica = |path: &&PathBuf| path.iter().any(|part| part == "keyspaces");
    let is_deleted = |path: &PathBuf| path.to_string_lossy().ends_with(" (deleted)");
    open.iter().filter(is_of_replica).filter(|path| !is_deleted(path)).collect::<BTreeSet<_>>().len()
}

async fn sample(pids: Pids, samples: Arc<Mutex<BTreeMap<u32, Vec<Usage>>>>) {
    loop {
        for (_, pid, usage) in usages(&pids) {
            samples.lock().unwrap_or_else(PoisonError::into_inner).entry(pid).or_default().push(usage);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the violations in the samples of one process.
fn check_samples(samples: &[Usage]) -> Vec<String> {
    let mut violations = Vec::new();
    if let Some(peak) = samples.iter().map(|usage| usage.resident_bytes).max().filter(|peak| *peak > RESIDENT_BYTES_MAX)
    {
        violations.push(format!("{} MiB of memory", peak >> 20));
    }
    if let Some(peak) = samples.iter().map(|usage| usage.descriptors).max().filter(|peak| *peak > DESCRIPTORS_MAX) {
        violations.push(format!("{peak} file descriptors"));
    }
    if let Some((early, late)) = growth(samples).filter(|(early, late)| *late > early + early / 4 + GROWTH_BYTES_MAX) {
        violations.push(format!("RSS grew from {} MiB to {} MiB", early >> 20, late >> 20));
    }
    violations
}

/// Returns the median RSS in the second and last quarters of the samples, or `None` if there are too few.
fn growth(samples: &[Usage]) -> Option<(u64, u64)> {
    let quarter = samples.len() / 4;
    (samples.len() >= GROWTH_SAMPLES_MIN)
        .then(|| (median(&samples[quarter..2 * quarter]), median(&samples[3 * quarter..])))
}

fn median(samples: &[Usage]) -> u64 {
    let mut bytes: Vec<u64> = samples.iter().map(|usage| usage.resident_bytes).collect();
    bytes.sort_unstable();
    bytes.get(bytes.len() / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usages(mib: impl Fn(u64) -> u64, count: u64) -> Vec<Usage> {
        (0..count).map(|number| Usage { resident_bytes: mib(number) << 20, descriptors: 50 }).collect()
    }

    #[test]
    fn only_the_files_of_existing_replicas_are_exempt() {
        let open = [
            "/m0/keyspaces/2/engine.redb",
            "/m0/keyspaces/2/engine.redb",
            "/m0/keyspaces/5/engine.redb (deleted)",
            "/m0/engine.redb",
            "socket:[7]",
        ];
        assert_eq!(replica_files(&open.map(PathBuf::from)), 1);
    }

    #[test]
    fn detects_growth_and_peaks() {
        assert_eq!(check_samples(&usages(|_| 100, 2000)), [""; 0]);
        assert_eq!(check_samples(&usages(|number| 50 + number / 5, 2000)).len(), 1, "steady growth");
        assert_eq!(check_samples(&usages(|number| 50 + number / 5, 500)), [""; 0], "too few samples");
        assert_eq!(check_samples(&usages(|number| if number == 3 { 900 } else { 50 }, 20)).len(), 1, "a peak");
        let leaky = [Usage { resident_bytes: 0, descriptors: 5000 }];
        assert_eq!(check_samples(&leaky), ["5000 file descriptors"]);
    }
}
