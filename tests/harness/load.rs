//! Concurrent clients that put, get and compare-and-set through all members, and record a history.
//!
//! They share a few keys to create contention. Like a real client, each stays on one member until a request fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_checker::register::assert_linearizable;
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use rand::distr::{Alphabetic, SampleString};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tonic::Status;

use crate::client::{Client, Target};
use crate::history::{Entry, History, Op, Outcome, seen};

/// The number of writes, and of reads, that a checked history must have.
const CHECKED_MIN: usize = 100;

/// The configuration of a workload.
#[derive(Clone, Debug)]
pub struct LoadSpec {
    /// The number of clients.
    pub clients: usize,
    /// The number of keys that the clients share.
    pub keys: usize,
    /// The key prefix. Two loads on one cluster must not share keys, because a history must contain every write.
    pub prefix: &'static str,
    /// The request timeout.
    pub deadline: Duration,
    /// The delay between two requests of one client.
    pub pause: Duration,
    /// Seeds the choice of operations.
    pub seed: u64,
}

impl Default for LoadSpec {
    fn default() -> LoadSpec {
        LoadSpec {
            clients: 12,
            keys: 4,
            prefix: "load",
            deadline: Duration::from_secs(2),
            pause: Duration::from_millis(3),
            seed: 1,
        }
    }
}

/// A running workload.
#[derive(Debug)]
pub struct Load {
    spec: LoadSpec,
    target: Target,
    history: Arc<History>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the clients.
    pub fn start(spec: LoadSpec, endpoints: &[String]) -> Load {
        Load::start_at(spec, &Target::new(endpoints), Instant::now())
    }

    /// Like [`start`](Self::start), in any keyspace and with timestamps relative to `epoch`.
    pub fn start_at(spec: LoadSpec, target: &Target, epoch: Instant) -> Load {
        let history = Arc::new(History::since(epoch));
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = (0..spec.clients)
            .map(|number| {
                let worker = Worker {
                    number,
                    value_prefix: target.value_prefix(),
                    clients: target.clients(spec.deadline),
                    current: number % target.endpoints.len(),
                    random: SmallRng::seed_from_u64(spec.seed.wrapping_mul(1_000_003) + number as u64),
                    last_seen: vec![0; spec.keys],
                    spec: spec.clone(),
                    history: history.clone(),
                };
                tokio::spawn(worker.run(stop.clone()))
            })
            .collect();
        Load { spec, target: target.clone(), history, stop, tasks }
    }

    /// The number of successful requests so far.
    pub fn completed(&self) -> usize {
        self.history.completed()
    }

    /// Waits until `count` more requests have received a response.
    ///
    /// # Panics
    /// If the cluster stops responding.
    pub async fn wait_progress(&self, count: usize) {
        let target = self.completed() + count;
        eventually(&format!("{target} responses"), async || accept_if(self.completed(), |&done| done >= target)).await;
    }

    /// Runs until the history is long enough to be meaningful, then stops the clients and checks it.
    ///
    /// # Panics
    /// If the history is not linearizable, or the cluster stops responding.
    pub async fn assert_linearizable(self) {
        let is_long_enough = |entries: Vec<Entry>| {
            let writes = entries.iter().filter(|entry| matches!(entry.outcome, Outcome::Wrote { .. })).count();
            let reads = entries.iter().filter(|entry| matches!(entry.outcome, Outcome::Read { .. })).count();
            writes.min(reads) >= CHECKED_MIN
        };
        eventually("enough reads and writes to check", async || is_long_enough(self.history.entries())).await;
        assert_linearizable(&self.finish().await, CHECKED_MIN, CHECKED_MIN);
    }

    /// Stops the clients, reads every key from every member, and returns the whole history. All members must be
    /// serving.
    ///
    /// # Panics
    /// When a client panicked or a final read fails.
    pub async fn finish(self) -> Vec<Entry> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("a client of the load panicked");
        }
        for (endpoint, client) in self.target.endpoints.iter().zip(self.target.clients(WAIT_TIMEOUT)) {
            for key in 0..self.spec.keys {
                let op = Op::Get { key: key_name(&self.spec, key), serializable: false };
                let start = self.history.now();
                let outcome =
                    eventually(&format!("a last read from {endpoint}"), async || call(&client, &op).await).await;
                self.history.record(start, op, outcome);
            }
        }
        self.history.entries()
    }
}

fn key_name(spec: &LoadSpec, key: usize) -> String {
    format!("{}/{key}", spec.prefix)
}

struct Worker {
    number: usize,
    value_prefix: String,
    clients: Vec<Client>,
    /// The index of the member in use.
    current: usize,
    random: SmallRng,
    /// For each key, the revision of the last write that this client has seen.
    last_seen: Vec<i64>,
    spec: LoadSpec,
    history: Arc<History>,
}

impl Worker {
    async fn run(mut self, stop: Arc<AtomicBool>) {
        let mut count = 0;
        while !stop.load(Ordering::Relaxed) {
            count += 1;
            let key = self.random.random_range(0..self.spec.keys);
            let op = self.next_op(key, count);
            let start = self.history.now();
            let outcome = match call(&self.clients[self.current], &op).await {
                Ok(outcome) => outcome,
                Err(_) => {
                    self.current = (self.current + 1) % self.clients.len();
                    // A dead member fails instantly. Back off so that these failures do not flood the history.
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    Outcome::Unknown
                }
            };
            if let Some(modified) = outcome.modified() {
                self.last_seen[key] = modified;
            }
            self.history.record(start, op, outcome);
            tokio::time::sleep(self.spec.pause).await;
        }
    }

    fn next_op(&mut self, key: usize, count: usize) -> Op {
        let name = key_name(&self.spec, key);
        let mut value = format!("{}{}-{count}", self.value_prefix, self.number);
        if count.is_multiple_of(4) {
            // Only a dictionary can compress these letters well, and it must change when they do.
            value += &Alphabetic.sample_string(&mut SmallRng::seed_from_u64(count as u64 / 1000), 300).repeat(3);
        }
        match self.random.random_range(0..10) {
            0..3 => Op::Put { key: name, value },
            3..5 => Op::Cas { key: name, expected: self.last_seen[key], value },
            5..9 => Op::Get { key: name, serializable: false },
            _ => Op::Get { key: name, serializable: true },
        }
    }
}

async fn call(client: &Client, op: &Op) -> Result<Outcome, Status> {
    match op {
        Op::Put { key, value } => Ok(Outcome::Wrote { revision: client.put(key, value).await? }),
        Op::Cas { key, expected, value } => {
            let reply = client.cas(key, *expected, value).await?;
            Ok(match reply.found {
                None => Outcome::Wrote { revision: reply.revision },
                Some(kv) => Outcome::Read { revision: reply.revision, seen: kv.map(seen) },
            })
        }
        Op::Get { key, serializable } => {
            let (revision, kv) = client.get(key, *serializable).await?;
            Ok(Outcome::Read { revision, seen: kv.map(seen) })
        }
    }
}
