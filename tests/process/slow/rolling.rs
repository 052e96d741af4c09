//! Rolling restarts and upgrades under load from several kinds of client. Clients may retry internally, but no request
//! may fail.
//!
//! The upgrade test needs a build of an earlier commit. `cargo xtask upgrade` builds one and runs the test.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_checker::register::assert_linearizable;
use quorate_client::{
    Client, Compare, ConnectOptions, Error, GetOptions, Is, KeyValue, KeyspaceOptions, Op as TxnOp, OpResponse,
    PutOptions, Txn, WatchOptions,
};
use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_testkit::Server;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::history::{History, Op, Outcome, seen};
use quorate_tests::tools::{Etcdctl, skip};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;

use crate::compression::{self, ENABLED, wait_for_log};

/// The named keyspace of the upgrade test.
const KEYSPACE: &str = "tenant";
/// Keys that the workers share.
const KEYS: usize = 4;
/// Tasks that write and read through one client.
const WORKERS: usize = 16;
/// The number of requests to wait for between two steps.
const CALLS_BETWEEN: usize = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_fails_no_request() {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(Engines::Mixed)).await else { return };
    let clients = Clients::start(&cluster, None).await;
    // Restarting the leader is the hardest case, so do it once more at the end.
    for member in [0, 1, 2, cluster.wait_leader().await] {
        restart_and_wait(&mut cluster, &clients, member).await;
    }
    clients.finish(&cluster).await;
}

mod nightly {
    use super::*;

    /// `QUORATE_RESTARTS` sets the number of restarts.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn graceful_restarts_under_load_fail_no_call() {
        /// Keeps each history short enough for the linearizability check.
        const RESTARTS_PER_CLUSTER: usize = 20;
        let restarts: usize = std::env::var("QUORATE_RESTARTS").map_or(12, |count| count.parse().expect("a number"));
        for first in (0..restarts).step_by(RESTARTS_PER_CLUSTER) {
            let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(Engines::Mixed)).await else { return };
            let clients = Clients::start(&cluster, None).await;
            let calls = clients.calls.clone();
            let end = restarts.min(first + RESTARTS_PER_CLUSTER);
            for restart in first..end {
                restart_and_wait(&mut cluster, &clients, restart % 3).await;
            }
            clients.finish(&cluster).await;
            println!("restarts {first}..{end}: {} calls, none failed", calls.load(Ordering::Relaxed));
        }
    }
}

/// Upgrades from the latest release and rolls back, with mixed versions in between. The cluster runs autopilot, and a
/// named keyspace gets the same load as the default one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of an earlier commit: cargo xtask upgrade"]
async fn a_rolling_upgrade_and_the_way_back_cost_no_request() {
    let Some(old) = std::env::var_os("QUORATE_OLD_BIN") else {
        return skip("QUORATE_OLD_BIN, a build of an earlier commit (cargo xtask upgrade makes one)");
    };
    let old = Server::at(Path::new(&old));
    let new = Server::find().expect("a server binary");
    let bytes = |server: &Server| std::fs::read(server.binary()).expect("a program");
    assert!(bytes(&old) != bytes(&new), "the old and new binaries are identical");
    let Some(mut cluster) = start_with_autopilot_and_keyspace(old.clone()).await else { return };
    let member_ids = sorted_member_ids(&cluster).await;
    let clients = [Clients::start(&cluster, None).await, Clients::start(&cluster, Some(KEYSPACE)).await];
    for (member, binary) in [(0, &new), (1, &new), (0, &old), (0, &new), (2, &new)] {
        for clients in &clients {
            clients.client.put("compressible", compression::value(member, 20_000), None).await.expect("a put");
        }
        stop_and_start(&mut cluster, &clients, member, Some(binary)).await;
        cluster.wait_member_ready(member).await;
    }
    for member in 0..3 {
        wait_for_log(&cluster, member, ENABLED).await;
    }
    // The upgrade alone changes no format that the release checks, so the way back stays open.
    for member in 0..3 {
        stop_and_start(&mut cluster, &clients, member, Some(&old)).await;
        cluster.wait_member_ready(member).await;
    }
    for clients in clients {
        clients.finish(&cluster).await;
    }
    assert_eq!(sorted_member_ids(&cluster).await, member_ids, "a member was replaced");
    for log in (0..3).map(|member| cluster.log(member)) {
        assert!(!log.contains("split brain") && !log.contains("into the trash"), "the upgrade made a rival: {log}");
    }
}

async fn start_with_autopilot_and_keyspace(server: Server) -> Option<Cluster> {
    let spec = ClusterSpec { keyspace_listeners: vec![KEYSPACE.into()], ..ClusterSpec::new(3).on(Engines::Mixed) };
    let join = |peers: &[String], _: &[String]| vec![format!("--join={}", peers.join(",")), "--cluster-size=3".into()];
    let cluster = Cluster::start_server_with_discovery(server, spec, join).await?;
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
    let admin = Client::connect(cluster.endpoints(), options).await.expect("a client");
    admin.keyspace_create(KEYSPACE, KeyspaceOptions::new().replicas(3), None).await.expect("a keyspace");
    cluster.assert_keyspace_replicas_equal(KEYSPACE).await;
    Some(cluster)
}

async fn sorted_member_ids(cluster: &Cluster) -> Vec<u64> {
    let request = MemberListRequest { linearizable: true };
    let members = cluster.client(0).cluster().member_list(request).await.expect("the members").into_inner().members;
    let mut ids: Vec<u64> = members.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    ids
}

async fn restart_and_wait(cluster: &mut Cluster, clients: &Clients, member: usize) {
    stop_and_start(cluster, std::slice::from_ref(clients), member, None).await;
    cluster.wait_member_serving(member).await;
}

/// Stops a member gracefully and starts it again, with `binary` if given.
async fn stop_and_start(cluster: &mut Cluster, clients: &[Clients], member: usize, binary: Option<&Server>) {
    let wait_progress = async || {
        for clients in clients {
            clients.wait_progress(CALLS_BETWEEN).await;
        }
    };
    wait_progress().await;
    let start = Instant::now();
    let status = cluster.terminate(member).await;
    // etcd re-raises the signal after it has shut down.
    assert!(status.success() || !cluster.is_quorate(), "m{member} exited with {status}");
    println!("m{member} took {:?} to stop", start.elapsed());
    wait_progress().await;
    if let Some(binary) = binary {
        cluster.set_server(member, binary.clone());
    }
    cluster.restart(member);
}

/// A running mix of readers, writers, a watcher, a lease and etcdctl.
struct Clients {
    /// `None` for the default keyspace.
    keyspace: Option<&'static str>,
    client: Client,
    history: Arc<History>,
    stop: Arc<AtomicBool>,
    calls: Arc<AtomicUsize>,
    workers: Vec<JoinHandle<Vec<String>>>,
    watcher: JoinHandle<BTreeMap<i64, String>>,
    tools: Vec<JoinHandle<usize>>,
    lease: quorate_client::KeepAlive,
}

impl Clients {
    async fn start(cluster: &Cluster, keyspace: Option<&'static str>) -> Clients {
        let endpoint = |member| match keyspace {
            Some(keyspace) => cluster.keyspace_endpoint(member, keyspace),
            None => cluster.endpoint(member),
        };
        let endpoints: Vec<String> = (0..cluster.len()).map(endpoint).collect();
        let client = Client::connect(&endpoints, ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.expect("endpoints");
        let history = Arc::new(History::default());
        let stop = Arc::new(AtomicBool::new(false));
        let calls = Arc::new(AtomicUsize::new(0));
        // Renewed every few seconds, and still long enough for a starved machine.
        let granted = client.lease_grant(20).await.expect("a lease");
        client.put("held", "", PutOptions::new().lease(granted.id)).await.expect("a key with a lease");
        let lease = client.lease_keep_alive(granted.id).await.expect("the lease is kept alive");
        // The watch is confirmed before the first write, so it must see all of them.
        let watch = client.watch("rolling/", WatchOptions::new().prefix()).await.expect("a watch");
        let watcher = tokio::spawn(collect(watch));
        let workers = (0..WORKERS).map(|number| {
            let worker = Worker { number, client: client.clone(), history: history.clone(), last_seen: [0; KEYS] };
            tokio::spawn(worker.run(stop.clone(), calls.clone()))
        });
        let tools = Etcdctl::all().into_iter().map(|etcdctl| {
            let etcdctl = etcdctl.with_endpoints(&endpoints);
            let stop = stop.clone();
            tokio::task::spawn_blocking(move || run_etcdctl(&etcdctl, &stop))
        });
        Clients {
            keyspace,
            workers: workers.collect(),
            tools: tools.collect(),
            client,
            history,
            stop,
            calls,
            watcher,
            lease,
        }
    }

    /// Waits until `calls` more requests have succeeded.
    async fn wait_progress(&self, calls: usize) {
        let before = self.calls.load(Ordering::Relaxed);
        eventually("more requests", async || self.calls.load(Ordering::Relaxed) >= before + calls).await;
    }

    /// Stops all clients and checks their results.
    async fn finish(self, cluster: &Cluster) {
        self.wait_progress(CALLS_BETWEEN).await;
        self.stop.store(true, Ordering::Relaxed);
        let mut failures = Vec::new();
        for worker in self.workers {
            failures.extend(worker.await.expect("a worker panicked"));
        }
        // Join all clients before asserting, because a panic tears down the cluster.
        for tool in self.tools {
            let rounds = tool.await.expect("etcdctl failed");
            assert!(rounds > 0, "etcdctl did nothing");
            println!("etcdctl: {rounds} rounds");
        }
        let entries = self.history.entries();
        // etcd aborts in-flight writes when it stops, which leaves their outcome unknown.
        let has_no_failures = failures.is_empty() || !cluster.is_quorate();
        assert!(has_no_failures, "{} of {} calls failed:\n{}", failures.len(), entries.len(), failures.join("\n"));
        assert_linearizable(&entries, 100, 100);

        assert!(self.lease.is_alive(), "the lease was lost");
        assert_eq!(self.client.get("held", None).await.expect("a read").kvs.len(), 1, "the lease's key is gone");

        self.client.put(END, "", None).await.expect("the last put");
        let seen = tokio::time::timeout(WAIT_TIMEOUT, self.watcher).await.expect("the watch sees the end");
        let seen = seen.expect("the watch saw every event once and in order");
        for entry in &entries {
            let (Op::Put { value, .. } | Op::Cas { value, .. }) = &entry.op else { continue };
            let Outcome::Wrote { revision } = entry.outcome else { continue };
            assert_eq!(seen.get(&revision), Some(value), "the event of revision {revision}");
        }
        match self.keyspace {
            Some(keyspace) => cluster.assert_keyspace_replicas_equal(keyspace).await,
            None => cluster.assert_replicas_equal().await,
        }
    }
}

/// The key whose put ends the watch.
const END: &str = "rolling/end";

/// Collects the events by revision until [`END`] is written.
async fn collect(mut watch: quorate_client::Watch) -> BTreeMap<i64, String> {
    let mut seen = BTreeMap::new();
    loop {
        let batch = watch.next().await.expect("the watch stays open").expect("events");
        for event in batch.events {
            let revision = event.kv.mod_revision;
            let value = text(&event.kv.value);
            let last = seen.last_key_value().map_or(0, |(revision, _)| *revision);
            assert!(revision > last, "an event of revision {revision} after one of {last}");
            if event.kv.key == END.as_bytes() {
                return seen;
            }
            seen.insert(revision, value);
        }
    }
}

/// Writes and reads back with one process per command, as a script would. Returns the number of rounds.
fn run_etcdctl(etcdctl: &Etcdctl, stop: &AtomicBool) -> usize {
    let mut rounds = 0;
    let key = format!("etcdctl-{}", etcdctl.version);
    while !stop.load(Ordering::Relaxed) {
        rounds += 1;
        let value = rounds.to_string();
        etcdctl.run(&["put", &key, &value]).unwrap_or_else(|error| panic!("{error:#}"));
        let read = etcdctl.run(&["get", &key, "--print-value-only"]).unwrap_or_else(|error| panic!("{error:#}"));
        assert_eq!(read.trim(), value, "etcdctl {} reads what it has written", etcdctl.version);
    }
    rounds
}

/// A task that sends random requests.
struct Worker {
    number: usize,
    client: Client,
    history: Arc<History>,
    /// For each key, the revision of the last write that it has seen.
    last_seen: [i64; KEYS],
}

impl Worker {
    /// Sends requests until stopped, and returns those that failed despite the client's retries.
    async fn run(mut self, stop: Arc<AtomicBool>, calls: Arc<AtomicUsize>) -> Vec<String> {
        let mut random = SmallRng::seed_from_u64(self.number as u64);
        let mut failures = Vec::new();
        let mut count = 0;
        while !stop.load(Ordering::Relaxed) {
            count += 1;
            let key = random.random_range(0..KEYS);
            let op = self.next_op(&mut random, key, count);
            let start = self.history.now();
            let outcome = match self.call(&op).await {
                Ok(outcome) => {
                    calls.fetch_add(1, Ordering::Relaxed);
                    outcome
                }
                Err(error) => {
                    let took = self.history.now() - start;
                    failures.push(format!("at {start:?}, after {took:?}: {op:?}: {error}"));
                    Outcome::Unknown
                }
            };
            if let Some(modified) = outcome.modified() {
                self.last_seen[key] = modified;
            }
            self.history.record(start, op, outcome);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        failures
    }

    fn next_op(&self, random: &mut SmallRng, key: usize, count: usize) -> Op {
        let name = format!("rolling/{key}");
        let value = format!("{}-{count}", self.number);
        match random.random_range(0..10) {
            0..4 => Op::Put { key: name, value },
            4..6 => Op::Cas { key: name, expected: self.last_seen[key], value },
            6..9 => Op::Get { key: name, serializable: false },
            _ => Op::Get { key: name, serializable: true },
        }
    }

    async fn call(&self, op: &Op) -> Result<Outcome, Error> {
        match op {
            Op::Put { key, value } => {
                Ok(Outcome::Wrote { revision: self.client.put(&key[..], &value[..], None).await?.revision })
            }
            Op::Cas { key, expected, value } => {
                let txn = Txn::new()
                    .when([Compare::mod_revision(&key[..], Is::Equal, *expected)])
                    .then([TxnOp::put(&key[..], &value[..], None)])
                    .or_else([TxnOp::get(&key[..], None)]);
                let response = self.client.txn(txn).await?;
                let revision = response.revision;
                Ok(match response.responses.into_iter().next() {
                    Some(OpResponse::Get(get)) => read(revision, get.kvs),
                    _ => Outcome::Wrote { revision },
                })
            }
            Op::Get { key, serializable } => {
                let options = if *serializable { GetOptions::new().serializable() } else { GetOptions::new() };
                let response = self.client.get(&key[..], options).await?;
                Ok(read(response.revision, response.kvs))
            }
        }
    }
}

fn read(revision: i64, kvs: Vec<KeyValue>) -> Outcome {
    Outcome::Read { revision, seen: kvs.into_iter().next().map(seen) }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
