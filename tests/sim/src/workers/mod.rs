//! The client workloads. This module has the basic ones: reads and writes, leases and compaction.
//!
//! Each worker loops until the world stops it. Like a real client, it switches to another member when its current one
//! stops responding.

mod auth;
mod backup;
mod election;
mod grpc_auth;
mod incarnations;
mod low_rate;
mod random_txn;
mod recipes;
mod transactional;
mod watch;

pub use backup::Backup;
pub use election::{candidates, written_by};
pub use grpc_auth::ROOT;
pub use incarnations::Incarnations;
pub use low_rate::QUIET_KEY;
pub use transactional::{ACCOUNTS, TOTAL_BALANCE, account_balance};
pub use watch::WatchPace;

use crate::client::Rpc;
use crate::grpc::{ClientProfile, GrpcClient};
use crate::history::{Op, Outcome, Span, WatchLog};
use crate::oracle::{REGISTER_KEY, Rule};
use crate::plan::Load;
use crate::random::Random;
use parking_lot::Mutex;
use quorate_node::DEFAULT_KEYSPACE;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Delay between connection attempts.
pub const CONNECT_BACKOFF: Duration = Duration::from_millis(200);

/// Signals the workers to stop.
#[derive(Clone, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Workers start no new calls after this.
    pub fn stop(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

/// A simulated client.
pub struct Worker {
    pub rpc: Rpc,
    /// Identifies the worker in reports and in the values it writes.
    pub number: usize,
    /// Number of voters, which serve its requests.
    pub members: usize,
    /// Number of voters and learners, which serve its watches.
    pub machines: usize,
    pub load: Load,
    pub random: Random,
    pub stop: Stop,
}

impl Worker {
    fn any_member(&mut self) -> usize {
        self.any_of(self.members)
    }

    /// One of the first `count` machines. Without a server to forward a call, it must go to a replica instead.
    fn any_of(&mut self, count: usize) -> usize {
        let needs_replica = self.rpc.keyspace != DEFAULT_KEYSPACE && self.rpc.grpc.is_none();
        let replicas = if needs_replica { self.rpc.replicas() } else { Vec::new() };
        if replicas.is_empty() { self.random.below(count as u64) as usize } else { *self.random.pick(&replicas) }
    }

    async fn pause(&mut self) {
        let pause = self.random.millis(0, self.load.pause_ms);
        tokio::time::sleep(pause).await;
    }

    /// Occasionally replaces the client's connections, abandoning anything in flight on them.
    async fn maybe_reconnect(&mut self) {
        if self.load.reconnects_per_mille > 0
            && let Some(grpc) = &mut self.rpc.grpc
            && self.random.chance(self.load.reconnects_per_mille)
            && let Ok(new) = grpc.reconnect().await
        {
            *grpc = new;
        }
    }

    /// Waits until a named keyspace has been created.
    pub async fn wait_for_keyspace(&self) {
        while self.rpc.keyspace != DEFAULT_KEYSPACE && self.rpc.replicas().is_empty() && !self.stop.is_set() {
            tokio::time::sleep(CONNECT_BACKOFF).await;
        }
    }

    /// Connects a gRPC client, retrying on failure. Returns `None` if the run ends first.
    pub async fn with_grpc_client(mut self, profile: ClientProfile) -> Option<Worker> {
        while !self.stop.is_set() {
            if let Ok(grpc) = GrpcClient::new(&self.rpc, profile.clone()).await {
                self.rpc.grpc = Some(grpc);
                return Some(self);
            }
            tokio::time::sleep(CONNECT_BACKOFF).await;
        }
        None
    }

    /// Runs random reads, writes and swaps on the shared keys.
    pub async fn read_and_write(mut self) {
        let mut member = self.any_member();
        let mut counter = 0;
        let mut mod_revisions: Vec<i64> = vec![0; self.load.keys as usize];
        while !self.stop.is_set() {
            self.pause().await;
            self.maybe_reconnect().await;
            let index = self.random.below(self.load.keys) as usize;
            counter += 1;
            let op = self.draw(index, counter, &mod_revisions);
            let outcome = self.rpc.run(self.number, member, op.clone()).await;
            match (&op, &outcome) {
                (_, Outcome::Unknown) => member = self.any_member(),
                (Op::Put { .. }, Outcome::Done { revision, .. }) => mod_revisions[index] = *revision,
                (Op::Swap { parts }, Outcome::Done { revision, .. }) => {
                    for (key, _, _) in parts {
                        mod_revisions[key_index(key)] = *revision;
                    }
                }
                (_, Outcome::Read { kvs, .. }) => {
                    for kv in kvs.iter().filter(|kv| kv.key.starts_with('k')) {
                        mod_revisions[key_index(&kv.key)] = kv.mod_revision;
                    }
                }
                (Op::Delete { .. }, Outcome::Done { .. }) => mod_revisions[index] = 0,
                (_, Outcome::Done { .. } | Outcome::Txn { .. } | Outcome::Page { .. } | Outcome::Rejected(_)) => {}
            }
        }
    }

    /// Reads and writes the key that the linearizability search checks.
    pub async fn use_register_key(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            let pause = self.random.millis(5, 150);
            let member = self.any_member();
            tokio::time::sleep(pause).await;
            counter += 1;
            let op = if self.random.chance(400) {
                Op::Put { key: REGISTER_KEY.into(), value: format!("c{}.{counter}", self.number), lease: 0 }
            } else {
                Op::Get { span: Span::key(REGISTER_KEY), serializable: false, revision: 0 }
            };
            self.rpc.run(self.number, member, op).await;
        }
    }

    fn draw(&mut self, index: usize, counter: u64, mod_revisions: &[i64]) -> Op {
        let key = key(index);
        let value = self.value(counter, "");
        match self.random.below(100) {
            0..30 => Op::Put { key, value, lease: 0 },
            30..50 => Op::Swap { parts: vec![(key, mod_revisions[index], value)] },
            50..58 => {
                let other = self.random.below(self.load.keys) as usize;
                let mut parts = vec![(key, mod_revisions[index], value)];
                if other != index {
                    let value = self.value(counter, "'");
                    parts.push((self::key(other), mod_revisions[other], value));
                }
                Op::Swap { parts }
            }
            58..62 => Op::Delete { span: Span::key(&key) },
            62 if self.load.deletes_all && self.random.chance(200) => Op::Delete { span: Span::all() },
            62 => Op::Delete { span: Span::prefix("k") },
            63..85 => Op::Get { span: Span::key(&key), serializable: false, revision: 0 },
            85..91 => Op::Get { span: Span::prefix("k"), serializable: false, revision: 0 },
            91..97 => Op::Get { span: Span::key(&key), serializable: true, revision: 0 },
            _ => Op::Get { span: Span::prefix("k"), serializable: false, revision: mod_revisions[index] },
        }
    }

    fn value(&mut self, counter: u64, suffix: &str) -> String {
        let mut value = format!("c{}.{counter}{suffix}", self.number);
        if self.load.large_value_bytes > 0 && self.random.chance(100) {
            // Only a dictionary can compress these letters well, and it must change when they do.
            let mut letters = Random::new(counter / 100);
            value.extend((0..400).map(|_| char::from(b'A' + letters.below(26) as u8)));
            value.push_str(&".".repeat(self.load.large_value_bytes));
        }
        value
    }

    /// Returns a unique lease id.
    fn new_lease(&mut self, counter: u64) -> i64 {
        (self.number as i64 + 1) << 32 | counter as i64
    }

    /// Grants leases, attaches keys, detaches some again, renews for a while, and then revokes or abandons each lease.
    pub async fn hold_leases(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            let member = self.any_member();
            // Sticky clients stay with one member while it responds. Some stay with the leader even when it does not,
            // and retry quickly: a deposed leader may not notice for longer than the TTL.
            let sticky = self.random.chance(500);
            let follows_leader = sticky && self.random.chance(550);
            let member = if follows_leader { self.rpc.leader().unwrap_or(member) } else { member };
            let ttl = if follows_leader { 2 } else { self.random.between(2, 5) as i64 };
            counter += 1;
            let lease = self.new_lease(counter);
            if !self.rpc.grant(member, lease, ttl).await {
                continue;
            }
            for _ in 0..self.random.between(1, 3) {
                counter += 1;
                let key = format!("l{}.{counter}", self.number);
                let value = self.value(counter, "l");
                self.rpc.run(self.number, member, Op::Put { key: key.clone(), value, lease }).await;
                if self.random.chance(300) {
                    let value = self.value(counter, "f");
                    self.rpc.run(self.number, member, Op::Put { key, value, lease: 0 }).await;
                }
            }
            let mut target = member;
            let retry_timeout = self.random.millis(200, 800);
            let renewals = match (follows_leader, sticky) {
                (true, _) => 60,
                (false, true) => self.random.below(80),
                (false, false) => self.random.below(8),
            };
            for _ in 0..renewals {
                let ttl_ms = ttl as u64 * 1000;
                // Some renewals arrive just before or just after expiry.
                let late = self.random.chance(300);
                let pause = match (sticky, late) {
                    (true, _) => self.random.millis(20, 400),
                    (false, true) => self.random.millis(ttl_ms - 50, ttl_ms + 150),
                    (false, false) => self.random.millis(100, ttl_ms),
                };
                tokio::time::sleep(pause).await;
                if !sticky {
                    target = self.any_member();
                }
                let deadline = if sticky { retry_timeout } else { self.rpc.deadline };
                match (Rpc { deadline, ..self.rpc.clone() }).renew(target, lease, ttl).await {
                    Some(true) => {}
                    Some(false) => {
                        self.check_keys_deleted(target, lease).await;
                        break;
                    }
                    None if follows_leader => {}
                    None => target = self.any_member(),
                }
                if self.stop.is_set() {
                    break;
                }
            }
            if self.random.chance(300) {
                let member = self.any_member();
                self.rpc.run(self.number, member, Op::Revoke { lease }).await;
            }
        }
    }

    /// Once a lease is reported as expired, its keys must be gone too.
    async fn check_keys_deleted(&mut self, member: usize, lease: i64) {
        let span = Span::prefix(&format!("l{}.", self.number));
        let get = Op::Get { span, serializable: false, revision: 0 };
        let Outcome::Read { kvs, .. } = self.rpc.run(self.number, member, get).await else { return };
        if let Some(left) = kvs.iter().find(|kv| kv.lease == lease) {
            self.rpc.report_violation(
                Rule::Lease,
                format!("lease {lease:x} was reported expired, but {} still exists", left.key),
            );
        }
    }

    /// Compacts only revisions that `recorder` has received, so that the ledger stays complete.
    pub async fn compact(mut self, recorder: Arc<Mutex<WatchLog>>) {
        if self.load.compaction.is_zero() {
            return;
        }
        while !self.stop.is_set() {
            tokio::time::sleep(self.load.compaction).await;
            let newest = recorder.lock().complete_to;
            let revision = newest - self.random.below(20) as i64;
            if revision <= 1 {
                continue;
            }
            let member = self.any_member();
            let outcome = self.rpc.run(self.number, member, Op::Compact { revision }).await;
            // The compaction revision must be readable, and the one before it must not.
            if matches!(outcome, Outcome::Done { .. }) {
                for revision in [revision, revision - 1] {
                    let member = self.any_member();
                    let get = Op::Get { span: Span::prefix("k"), serializable: false, revision };
                    self.rpc.run(self.number, member, get).await;
                }
            }
        }
    }
}

fn key(index: usize) -> String {
    format!("k{index}")
}

fn key_index(key: &str) -> usize {
    key[1..].parse().unwrap_or(0)
}
