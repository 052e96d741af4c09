//! Watchers that resume on another member after a failure, and the checks on their events.
//!
//! A watcher must see every event exactly once, in revision order and with the correct previous value. It must never
//! get a compaction error, because compaction trails all watchers.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use quorate_checker::history::{Entry, Op, Outcome};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_testkit::wait::WAIT_TIMEOUT;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::client::{Client, Target, bytes, prefix_end};

/// A watcher moves to the next member after this long without a message, in case its member is partitioned.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// One write, as reported by a watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The key.
    pub key: String,
    /// The new value.
    pub value: String,
    /// The number of writes since the key was created.
    pub version: i64,
}

/// The events that one watcher saw, by revision.
pub type Ledger = BTreeMap<i64, Written>;

/// The progress of all watchers.
#[derive(Clone, Debug)]
pub struct Position(Vec<Arc<AtomicI64>>);

impl Position {
    /// The highest revision that every watcher has reached.
    pub fn min_revision(&self) -> i64 {
        self.0.iter().map(|seen| seen.load(Ordering::Relaxed)).min().unwrap_or(0)
    }
}

/// The running watchers.
#[derive(Debug)]
pub struct Watchers {
    tasks: Vec<JoinHandle<Result<Ledger>>>,
    /// The last revision that each watcher has seen.
    seen: Vec<Arc<AtomicI64>>,
    end: Arc<AtomicI64>,
}

impl Watchers {
    /// Starts one watcher per endpoint.
    pub fn start(prefix: &str, target: &Target) -> Watchers {
        let end = Arc::new(AtomicI64::new(i64::MAX));
        let seen: Vec<Arc<AtomicI64>> = target.endpoints.iter().map(|_| Arc::default()).collect();
        let tasks = seen.iter().enumerate().map(|(current, seen)| {
            let clients = target.clients(Duration::from_secs(2));
            let watcher = Watcher {
                prefix: prefix.to_owned(),
                clients,
                current,
                ledger: Ledger::new(),
                last: HashMap::new(),
                seen: seen.clone(),
            };
            tokio::spawn(watcher.run(end.clone()))
        });
        Watchers { tasks: tasks.collect(), seen, end }
    }

    /// Returns a shared view of the watchers' progress.
    pub fn position(&self) -> Position {
        Position(self.seen.clone())
    }

    /// Waits until every watcher has reached `revision` and returns their events.
    ///
    /// # Errors
    /// When a watcher saw an invalid event or did not reach `revision` in time.
    pub async fn finish(self, revision: i64) -> Result<Vec<Ledger>> {
        self.end.store(revision, Ordering::Relaxed);
        let mut ledgers = Vec::new();
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        for (number, mut task) in self.tasks.into_iter().enumerate() {
            match tokio::time::timeout_at(deadline, &mut task).await {
                Ok(ledger) => ledgers.push(ledger??),
                Err(_) => {
                    task.abort();
                    let seen = self.seen[number].load(Ordering::Relaxed);
                    bail!("watcher {number} reached revision {seen} instead of {revision} within {WAIT_TIMEOUT:?}");
                }
            }
        }
        Ok(ledgers)
    }
}

struct Watcher {
    prefix: String,
    clients: Vec<Client>,
    current: usize,
    ledger: Ledger,
    /// The last value of each key.
    last: HashMap<String, String>,
    seen: Arc<AtomicI64>,
}

impl Watcher {
    async fn run(mut self, end: Arc<AtomicI64>) -> Result<Ledger> {
        loop {
            // Like a client library, handle any failure by resuming on the next member after the last event.
            if let Ok((mut responses, _requests)) = self.open().await {
                while let Ok(Ok(Some(response))) = tokio::time::timeout(IDLE_TIMEOUT, responses.message()).await {
                    self.apply_response(response)?;
                    if self.seen.load(Ordering::Relaxed) >= end.load(Ordering::Relaxed) {
                        return Ok(self.ledger);
                    }
                }
            }
            self.current = (self.current + 1) % self.clients.len();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn open(&self) -> Result<(Streaming<WatchResponse>, mpsc::Sender<WatchRequest>), Status> {
        let (requests, receiver) = mpsc::channel(1);
        let create = WatchCreateRequest {
            key: bytes(&self.prefix),
            range_end: prefix_end(&self.prefix),
            start_revision: self.seen.load(Ordering::Relaxed) + 1,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The channel has capacity for this request.
        let _ = requests.send(request).await;
        let client = &self.clients[self.current];
        let responses = client.with_deadline(client.watch().watch(ReceiverStream::new(receiver))).await?;
        Ok((responses, requests))
    }

    fn apply_response(&mut self, response: WatchResponse) -> Result<()> {
        if response.canceled && response.compact_revision > 0 {
            let seen = self.seen.load(Ordering::Relaxed);
            bail!("a watcher at revision {seen} was cancelled by compaction at {}", response.compact_revision);
        }
        let mut highest = self.seen.load(Ordering::Relaxed);
        for event in response.events {
            let Some(kv) = event.kv else { bail!("an event without a key") };
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let key = text(&kv.key);
            let value = text(&kv.value);
            ensure!(
                kv.mod_revision > highest,
                "an event at revision {} arrived after revision {highest}",
                kv.mod_revision
            );
            highest = kv.mod_revision;
            let before = event.prev_kv.map(|kv| text(&kv.value));
            let known = self.last.insert(key.clone(), value.clone());
            ensure!(before == known, "{key} at revision {highest} has previous value {before:?}, expected {known:?}");
            self.ledger.insert(highest, Written { key, value, version: kv.version });
        }
        self.seen.store(highest, Ordering::Relaxed);
        Ok(())
    }
}

/// Compares the watchers' events with the client history and returns the violations. All watchers must have seen the
/// same events, including every acknowledged write and no write that was never sent.
pub fn check(ledgers: &[Ledger], history: &[Entry], end: i64) -> Vec<String> {
    let mut violations = Vec::new();
    let Some((first, others)) = ledgers.split_first() else { return violations };
    for (number, other) in others.iter().enumerate() {
        let same = first.range(..=end).eq(other.range(..=end));
        if !same {
            let difference = first.range(..=end).zip(other.range(..=end)).find(|(a, b)| a != b);
            violations.push(format!("watchers 0 and {} saw different events, first {difference:?}", number + 1));
        }
    }
    let mut writes: HashMap<(&str, &str), Option<i64>> = HashMap::new();
    for entry in history {
        let (Op::Put { key, value } | Op::Cas { key, value, .. }) = &entry.op else { continue };
        let revision = match entry.outcome {
            Outcome::Wrote { revision } => Some(revision),
            Outcome::Unknown => None,
            Outcome::Read { .. } => continue,
        };
        writes.insert((key, value), revision);
        let Some(revision) = revision.filter(|revision| *revision <= end) else { continue };
        match first.get(&revision) {
            Some(written) if (&written.key, &written.value) == (key, value) => {}
            found => {
                violations.push(format!("{key}={value} was acknowledged at revision {revision}; event: {found:?}"))
            }
        }
    }
    let mut versions: HashMap<&str, i64> = HashMap::new();
    for (revision, written) in first.range(..=end) {
        let version = versions.entry(&written.key).or_insert(0);
        *version += 1;
        if *version != written.version {
            violations.push(format!(
                "revision {revision} has version {} of {}, expected {version}",
                written.version, written.key
            ));
        }
        match writes.get(&(written.key.as_str(), written.value.as_str())) {
            None => violations.push(format!("no client wrote {}={} (revision {revision})", written.key, written.value)),
            Some(Some(acknowledged)) if acknowledged != revision => {
                violations.push(format!(
                    "{}={} is at {revision} but was acknowledged at {acknowledged}",
                    written.key, written.value
                ));
            }
            Some(_) => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(writes: &[(i64, &str, &str, i64)]) -> Ledger {
        let written = |&(revision, key, value, version): &(i64, &str, &str, i64)| {
            (revision, Written { key: key.to_owned(), value: value.to_owned(), version })
        };
        writes.iter().map(written).collect()
    }

    fn put(key: &str, value: &str, outcome: Outcome) -> Entry {
        let op = Op::Put { key: key.to_owned(), value: value.to_owned() };
        Entry { start: Duration::ZERO, end: Duration::ZERO, op, outcome }
    }

    fn history() -> Vec<Entry> {
        vec![
            put("a", "1", Outcome::Wrote { revision: 2 }),
            put("b", "2", Outcome::Unknown),
            put("a", "3", Outcome::Wrote { revision: 4 }),
        ]
    }

    #[test]
    fn a_write_with_unknown_outcome_may_be_present_or_absent() {
        let with = ledger(&[(2, "a", "1", 1), (3, "b", "2", 1), (4, "a", "3", 2)]);
        assert_eq!(check(&[with.clone(), with], &history(), 4), [""; 0]);
        let without = ledger(&[(2, "a", "1", 1), (4, "a", "3", 2)]);
        assert_eq!(check(&[without], &history(), 4), [""; 0]);
    }

    #[test]
    fn detects_missing_moved_and_phantom_events() {
        let valid = ledger(&[(2, "a", "1", 1), (4, "a", "3", 2)]);
        let lost = ledger(&[(2, "a", "1", 1)]);
        assert_eq!(check(std::slice::from_ref(&lost), &history(), 4).len(), 1, "an acknowledged write is missing");
        assert_eq!(check(&[valid.clone(), lost], &history(), 4).len(), 1, "watchers differ");
        let moved = ledger(&[(2, "a", "1", 1), (5, "a", "3", 2)]);
        assert_eq!(check(&[moved], &history(), 5).len(), 2, "the write moved to another revision");
        let skipped = ledger(&[(2, "a", "1", 1), (4, "a", "3", 3)]);
        assert_eq!(check(&[skipped], &history(), 4).len(), 1, "a version is skipped");
        let phantom = ledger(&[(2, "a", "1", 1), (3, "c", "9", 1), (4, "a", "3", 2)]);
        assert_eq!(check(&[phantom], &history(), 4).len(), 1, "no client sent the write");
    }
}
