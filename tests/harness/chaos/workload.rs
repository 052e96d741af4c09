//! The clients of one keyspace, and the checks on what they saw.
//!
//! Every keyspace uses the same keys and its own values. A value that leaks from another keyspace is therefore one that
//! no client wrote, which both the history check and the watcher check report.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_checker::history::{Entry, Op, Outcome};
use quorate_checker::register;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_testkit::wait::WAIT_TIMEOUT;
use tokio::task::JoinHandle;

use super::leases::Leases;
use super::python::PythonClient;
use super::timeline::Timeline;
use super::watchers::{self, Ledger, Position, Watchers};
use crate::client::{Client, Target};
use crate::cluster::Cluster;
use crate::load::{Load, LoadSpec};

/// Compaction trails the slowest watcher by this many revisions.
const HISTORY_KEPT: i64 = 2000;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(3);
/// The key prefix shared by the Rust and Python clients.
const PREFIX: &str = "chaos";
/// The key of each workload's last write.
pub(super) const END_KEY: &str = "chaos/end";
/// A history with fewer responses proves nothing.
const RESPONSES_MIN: usize = 100;

/// How much load one keyspace gets.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intensity {
    clients: usize,
    lease_holders: usize,
    /// The delay between two requests of one client.
    delay: Duration,
}

impl Intensity {
    /// Divides the load among `keyspaces`, including the default, so that it does not grow with their number.
    pub(super) fn new(keyspaces: usize, members: usize) -> Intensity {
        match keyspaces {
            1 => Intensity { clients: 12, lease_holders: 4, delay: Duration::from_millis(10) },
            // One client starts on each member, so some start on members without a replica.
            _ => Intensity { clients: members, lease_holders: 2, delay: Duration::from_millis(30) * keyspaces as u32 },
        }
    }
}

/// The running clients of one keyspace.
#[derive(Debug)]
pub(super) struct Workload {
    target: Target,
    timeline: Arc<Timeline>,
    history_file: PathBuf,
    watchers: Watchers,
    load: Load,
    python: Option<PythonClient>,
    leases: Leases,
    compactor: Compactor,
}

/// What the clients of one keyspace saw.
#[derive(Debug)]
pub(super) struct Observations {
    timeline: Arc<Timeline>,
    history: Vec<Entry>,
    ledgers: Vec<Ledger>,
    /// The revision of the last write.
    end: i64,
}

impl Workload {
    pub(super) fn start(
        seed: u64,
        intensity: Intensity,
        target: &Target,
        cluster: &Cluster,
        timeline: &Timeline,
    ) -> Workload {
        let timeline = Arc::new(timeline.for_keyspace(target.keyspace.as_deref()));
        let file = |name: &str| match &target.keyspace {
            None => cluster.dir().join(name),
            Some(keyspace) => cluster.dir().join(format!("{keyspace}-{name}")),
        };
        let Intensity { clients, lease_holders, delay } = intensity;
        let spec = LoadSpec { clients, keys: 8, prefix: PREFIX, pause: delay, seed, ..LoadSpec::default() };
        let ports: Vec<String> =
            (0..target.endpoints.len()).map(|member| dedicated_endpoint(cluster, target, member)).collect();
        let watchers = Watchers::start(&format!("{PREFIX}/"), target);
        Workload {
            load: Load::start_at(spec.clone(), target, timeline.epoch()),
            python: PythonClient::start(&spec, target, &ports, timeline.epoch(), &file("python.jsonl")),
            leases: Leases::start(seed, lease_holders, target, &timeline),
            compactor: Compactor::start(watchers.position(), target),
            watchers,
            target: target.clone(),
            history_file: file("history.txt"),
            timeline,
        }
    }

    /// Stops the clients. All members must be serving.
    pub(super) async fn finish(self) -> Result<Observations> {
        let Workload { target, timeline, history_file, watchers, load, python, leases, compactor } = self;
        let mut history = load.finish().await;
        if let Some(python) = python {
            let python_history = tokio::task::spawn_blocking(|| python.finish()).await??;
            timeline.log(&format!(
                "{} requests from the Python client, {} with unknown outcome",
                python_history.len(),
                unknown(&python_history)
            ));
            if python_history.len() == unknown(&python_history) {
                timeline.violation("no request from the Python client completed".to_owned());
            }
            history.extend(python_history);
        }
        timeline.log(&format!("{} requests in total, {} with unknown outcome", history.len(), unknown(&history)));
        save(&history, &history_file)?;
        leases.finish().await;
        compactor.finish().await;

        let context = || format!("keyspace {}", target.name());
        let key = END_KEY.to_owned();
        let value = format!("{}end", target.value_prefix());
        let end = target.client(0, WAIT_TIMEOUT).put(&key, &value).await.with_context(context)?;
        let op = Op::Put { key, value };
        let at = timeline.now();
        history.push(Entry { start: at, end: at, op, outcome: Outcome::Wrote { revision: end } });
        let ledgers = watchers.finish(end).await.with_context(context)?;
        Ok(Observations { timeline, history, ledgers, end })
    }
}

impl Observations {
    /// Records every violation in the timeline.
    pub(super) fn check(&self) {
        check_history(&self.history, &self.ledgers, self.end, &self.timeline);
    }
}

/// The URL at which a member serves the keyspace to clients that send no metadata.
pub(super) fn dedicated_endpoint(cluster: &Cluster, target: &Target, member: usize) -> String {
    match &target.keyspace {
        None => cluster.endpoint(member),
        Some(keyspace) => cluster.keyspace_endpoint(member, keyspace),
    }
}

fn check_history(history: &[Entry], ledgers: &[Ledger], end: i64, timeline: &Timeline) {
    if history.len() - unknown(history) < RESPONSES_MIN {
        timeline.violation(format!("only {} requests completed, too few to check", history.len() - unknown(history)));
    }
    for violation in register::check(history) {
        timeline.violation(violation);
    }
    for violation in watchers::check(ledgers, history, end) {
        timeline.violation(violation);
    }
    let events = ledgers.first().map_or(0, Ledger::len);
    timeline.log(&format!(
        "checked {} requests and {} watchers with {events} events each",
        history.len(),
        ledgers.len()
    ));
}

fn unknown(history: &[Entry]) -> usize {
    history.iter().filter(|entry| entry.outcome == Outcome::Unknown).count()
}

fn save(history: &[Entry], path: &Path) -> Result<()> {
    let mut text = String::new();
    for Entry { start, end, op, outcome } in history {
        writeln!(text, "{start:?} to {end:?}  {op:?} -> {outcome:?}")?;
    }
    Ok(std::fs::write(path, text)?)
}

/// Periodically compacts revisions that all watchers have passed.
#[derive(Debug)]
struct Compactor {
    task: JoinHandle<()>,
}

impl Compactor {
    fn start(position: Position, target: &Target) -> Compactor {
        let clients = target.clients(Duration::from_secs(2));
        Compactor { task: tokio::spawn(compact(position, clients)) }
    }

    async fn finish(self) {
        self.task.abort();
        // The only expected error is the cancellation.
        let _ = self.task.await;
    }
}

async fn compact(position: Position, clients: Vec<Client>) {
    for client in clients.iter().cycle() {
        tokio::time::sleep(COMPACTION_INTERVAL).await;
        let revision = position.min_revision() - HISTORY_KEPT;
        if revision > 0 {
            let request = CompactionRequest { revision, physical: false };
            // Compaction may fail during a fault. The next attempt catches up.
            let _ = client.with_deadline(client.kv().compact(request)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Seen;

    /// Returns 200 sequential writes and the matching events of two watchers.
    fn valid_run() -> (Vec<Entry>, Vec<Ledger>) {
        let mut history = Vec::new();
        let mut ledger = Ledger::new();
        for number in 1..=200_i64 {
            let key = format!("{PREFIX}/0");
            let value = format!("0-{number}");
            let at = Duration::from_millis(number.unsigned_abs() * 10);
            ledger.insert(number + 1, watchers::Written { key: key.clone(), value: value.clone(), version: number });
            let op = Op::Put { key, value };
            history.push(Entry { start: at, end: at, op, outcome: Outcome::Wrote { revision: number + 1 } });
        }
        (history, vec![ledger.clone(), ledger])
    }

    fn violations(history: &[Entry], ledgers: &[Ledger]) -> usize {
        let timeline = Timeline::start();
        check_history(history, ledgers, 201, &timeline);
        timeline.violations().len()
    }

    #[test]
    fn a_valid_run_passes_and_a_tampered_one_fails() {
        let (history, ledgers) = valid_run();
        assert_eq!(violations(&history, &ledgers), 0);

        let mut tampered = history.clone();
        tampered[100].outcome = Outcome::Wrote { revision: 101 };
        assert_ne!(violations(&tampered, &ledgers), 0, "duplicate revision");

        let mut tampered = ledgers.clone();
        tampered[1].remove(&77);
        assert_ne!(violations(&history, &tampered), 0, "a watcher missed an acknowledged write");

        let mut tampered = history.clone();
        let last = tampered.last().expect("writes").clone();
        let op = Op::Get { key: format!("{PREFIX}/0"), serializable: false };
        let start = last.end + Duration::from_millis(1);
        let end = last.end + Duration::from_millis(2);
        tampered.push(Entry { start, end, op, outcome: Outcome::Read { revision: 201, seen: None } });
        assert_ne!(violations(&tampered, &ledgers), 0, "an acknowledged write is lost");

        assert_ne!(violations(&history[..50], &ledgers), 0, "too few responses");
    }

    #[test]
    fn a_value_from_another_keyspace_is_a_violation() {
        let (history, ledgers) = valid_run();
        let key = format!("{PREFIX}/0");
        let value = format!("{}0-200", Target::new(&[]).named("other").value_prefix());

        let mut leaked = history.clone();
        let seen = Some(Seen { value: value.clone(), create_revision: 2, mod_revision: 201, version: 200 });
        let op = Op::Get { key: key.clone(), serializable: true };
        let at = Duration::from_secs(3);
        leaked.push(Entry { start: at, end: at, op, outcome: Outcome::Read { revision: 201, seen } });
        assert_ne!(violations(&leaked, &ledgers), 0, "in a read");

        let mut leaked = ledgers[0].clone();
        leaked.insert(201, watchers::Written { key, value, version: 200 });
        assert_ne!(violations(&history[..199], &[leaked]), 0, "in a watch");
    }
}
