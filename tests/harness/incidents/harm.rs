//! What an application has suffered, counted from its log.
//!
//! An application consists of tasks, which log lines of the form `event UNIX_MS TASK KIND DETAIL`. The kind is the name
//! of a [`Kind`], or else one that says that the task works:
//!
//! - `served`, after a call has succeeded, a watch has delivered an event, or a lock is found to be held.
//! - `counted`, from a task that only observes, after it has reported everything up to now. It has no pauses.
//! - `delivered`, with the milliseconds for which an event was under way. That time counts as a pause.
//!
//! Other lines record the [steady calls](super::calls).

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use super::calls::CallStats;

/// The kinds of harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A call returned an error or timed out, after the client library's own retries.
    FailedCall,
    /// A session ended, and its lock with it.
    LostLock,
    /// A watch returned an error to the application.
    EndedWatch,
    /// A watch could not resume, so its keys had to be listed again.
    Relist,
    /// A Patroni primary had to stop PostgreSQL.
    Demotion,
    /// A task never worked again after the incident. The suite finds this, not the task.
    StuckTask,
}

impl Kind {
    /// All kinds, in the order of a report.
    pub const ALL: [Kind; 6] =
        [Kind::FailedCall, Kind::LostLock, Kind::EndedWatch, Kind::Relist, Kind::Demotion, Kind::StuckTask];

    /// The name in logs and saved results.
    pub fn name(self) -> &'static str {
        match self {
            Kind::FailedCall => "failed-call",
            Kind::LostLock => "lost-lock",
            Kind::EndedWatch => "ended-watch",
            Kind::Relist => "relist",
            Kind::Demotion => "demotion",
            Kind::StuckTask => "stuck-task",
        }
    }
}

/// What one application has suffered in one incident.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Harm {
    pub(super) counts: BTreeMap<Kind, u64>,
    /// The longest time for which one of its tasks was not served.
    pub pause_ms: u64,
    /// What happened to its steady calls, if it makes any.
    pub calls: Option<CallStats>,
}

impl Harm {
    /// How often the application has suffered this.
    pub fn count(&self, kind: Kind) -> u64 {
        self.counts.get(&kind).copied().unwrap_or_default()
    }
}

/// The clock of all logs.
pub(super) fn now_ms() -> u64 {
    now_us() / 1000
}

pub(super) fn now_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// The log of tasks that run in this process.
#[derive(Debug)]
pub(super) struct Log(File);

impl Log {
    pub(super) fn create(path: &Path) -> Log {
        Log(File::options().create(true).append(true).open(path).expect("a log file"))
    }

    pub(super) fn served(&self, task: &str) {
        self.write(task, "served", "");
    }

    pub(super) fn suffered(&self, task: &str, kind: Kind, detail: impl Display) {
        self.write(task, kind.name(), detail);
    }

    fn write(&self, task: &str, kind: &str, detail: impl Display) {
        self.write_line(&format!("event {} {task} {kind} {detail}", now_ms()));
    }

    pub(super) fn write_line(&self, line: &str) {
        (&self.0).write_all(format!("{line}\n").as_bytes()).expect("write to the log");
    }
}

struct Event<'a> {
    time_ms: u64,
    task: &'a str,
    kind: &'a str,
    first_detail: Option<&'a str>,
}

fn events(log: &str) -> impl Iterator<Item = Event<'_>> {
    log.lines().filter_map(|line| {
        let mut words = line.strip_prefix("event ")?.split(' ');
        Some(Event {
            time_ms: words.next()?.parse().ok()?,
            task: words.next()?,
            kind: words.next()?,
            first_detail: words.next(),
        })
    })
}

/// The number of tasks that have worked since `since_ms`, and have suffered nothing after that.
pub(super) fn working_tasks(log: &str, since_ms: u64) -> usize {
    let latest: BTreeMap<&str, Event<'_>> = events(log).map(|event| (event.task, event)).collect();
    latest
        .values()
        .filter(|event| event.time_ms >= since_ms && matches!(event.kind, "served" | "counted" | "delivered"))
        .count()
}

/// Counts the harm from `start_ms` to `end_ms`.
pub(super) fn count(log: &str, start_ms: u64, end_ms: u64) -> Harm {
    let mut harm = Harm::default();
    let mut served_ms = BTreeMap::new();
    for event in events(log).filter(|event| event.time_ms <= end_ms) {
        if event.kind == "served" {
            let time_ms = event.time_ms.max(start_ms);
            let previous_ms = served_ms.insert(event.task, time_ms).unwrap_or(time_ms);
            harm.pause_ms = harm.pause_ms.max(time_ms.saturating_sub(previous_ms));
        } else if event.kind == "delivered" {
            let delay_ms = event.first_detail.and_then(|word| word.parse().ok()).expect("a delay");
            harm.pause_ms = harm.pause_ms.max(delay_ms);
        } else if event.time_ms >= start_ms
            && let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.name() == event.kind)
        {
            *harm.counts.entry(kind).or_default() += 1;
        }
    }
    harm.pause_ms = served_ms.values().map(|time_ms| end_ms - time_ms).fold(harm.pause_ms, u64::max);
    harm
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "\
event 100 a failed-call while it starts
event 200 a served
event 900 b served
a line of the client library
event 1500 a failed-call no leader
event 1600 b served
event 4000 a served
event 4100 b lost-lock expired
";

    #[test]
    fn only_the_time_of_the_incident_counts() {
        let counts = BTreeMap::from([(Kind::FailedCall, 1), (Kind::LostLock, 1)]);
        assert_eq!(count(LOG, 1000, 4200), Harm { counts, pause_ms: 3000, calls: None });
    }

    #[test]
    fn a_late_event_is_a_pause() {
        assert_eq!(count("event 10 a counted\nevent 2000 a delivered 70\n", 0, 9000).pause_ms, 70);
    }

    #[test]
    fn a_task_that_has_stopped_pauses_until_the_end() {
        assert_eq!(count(LOG, 1000, 9000).pause_ms, 7400);
        assert_eq!(working_tasks(LOG, 1000), 1);
        assert_eq!(working_tasks(LOG, 5000), 0);
    }
}
