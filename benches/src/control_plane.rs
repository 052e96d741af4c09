//! The load that a Kubernetes cluster of some size puts on its store. The rates are a model, not a recording.
//!
//! | Work | Rate |
//! |---|---|
//! | A conditional update of a node's lease | Every 10 s for each node, as a kubelet does |
//! | A conditional create, update or delete of a pod | Every 50 s for each node |
//! | Watches with previous values | Six for leases and six for pods |
//! | The next page of a list of all pods | 500 pods a second |
//! | A compaction | At the start of each period, of the period before it |
//!
//! Writes start on schedule whether or not earlier ones have finished, and their latency counts from that time.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, WatchCreateRequest,
};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Code;

use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::data::put_all;
use crate::endpoints::{Endpoints, is_transient};
use crate::kubernetes::if_unchanged;
use crate::pods::{node_lease, pod};
use crate::streams::Watchers;

const LEASE_WRITES_PER_NODE_SECOND: f64 = 0.1;
const LEASE_WRITES_PER_POD_WRITE: u64 = 5;
/// A pod is created, updated three times and deleted.
const WRITES_PER_POD: u64 = 5;
const WATCHERS_PER_KIND: usize = 6;
const PAGE_KEYS: i64 = 500;
const WATCH_CACHE_PAGE_KEYS: i64 = 10_000;
/// Further pods repeat the values of these, which are far more than a compression dictionary holds.
const DISTINCT_PODS_MAX: u64 = 20_000;
const STORES_INFLIGHT_MAX: usize = 4;
const PODS: &str = "/registry/pods";
const LEASES: &str = "/registry/leases";
const WRITES_INFLIGHT_MAX: usize = 1000;
const SATURATING_CLIENTS: usize = 64;

const WRITE_P99_MAX: Duration = Duration::from_millis(100);
const WATCH_LAG_MAX: Duration = Duration::from_secs(1);
const LAST_EVENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of one period at a fixed rate.
#[derive(Debug)]
pub struct Period {
    /// The number of writes.
    pub writes: u32,
    /// The median latency of all writes.
    pub write_p50: Duration,
    /// The 99th percentile of the latency of all writes.
    pub write_p99: Duration,
    /// How long after the last write every watcher had every event.
    pub watch_lag: Duration,
    /// The calls that failed and were repeated.
    pub failed_calls: u64,
}

impl Period {
    /// Whether the store kept up.
    pub fn is_sustained(&self) -> bool {
        self.write_p99 < WRITE_P99_MAX && self.watch_lag < WATCH_LAG_MAX && self.failed_calls == 0
    }
}

struct Object {
    key: Bytes,
    value: Bytes,
    /// 0 if it does not exist.
    revision: i64,
    writes: u64,
}

/// The API servers of one cluster.
pub struct ControlPlane {
    pub endpoints: Endpoints,
    /// The objects that no write is using, least recently written first.
    leases: RefCell<VecDeque<Object>>,
    pods: RefCell<VecDeque<Object>>,
    revision: Cell<i64>,
    writes: Cell<u64>,
}

impl ControlPlane {
    /// Connects to each member, and stores this many pods.
    pub async fn start(cluster: &Cluster, pods: u64) -> Result<Self> {
        let plane = Self {
            endpoints: Endpoints::connect(cluster).await?,
            leases: RefCell::default(),
            pods: RefCell::default(),
            revision: Cell::new(0),
            writes: Cell::new(0),
        };
        let distinct: Vec<_> = (0..pods.min(DISTINCT_PODS_MAX)).map(|number| pod(number, 0)).collect();
        let pairs =
            (0..pods).zip(distinct.iter().cycle()).map(|(number, (key, value))| match number / DISTINCT_PODS_MAX {
                0 => (key.clone(), value.clone()),
                copy => ([key, format!("{copy:x}").as_bytes()].concat().into(), value.clone()),
            });
        plane.pods.replace(plane.store(&pairs.collect::<Vec<_>>()).await?);
        Ok(plane)
    }

    /// The revision of the latest write.
    pub fn revision(&self) -> i64 {
        self.revision.get()
    }

    async fn store(&self, pairs: &[(Bytes, Bytes)]) -> Result<VecDeque<Object>> {
        let stored = stream::iter(pairs.chunks(64)).map(async |pairs| {
            let txn = put_all(pairs.iter().cloned(), 0);
            let response = self.endpoints.call(0, async |connection| connection.kv().txn(txn.clone()).await).await?;
            let revision = response.into_inner().header.context("no header")?.revision;
            self.revision.set(self.revision().max(revision));
            // The pods are at different points of their lives.
            let numbered = pairs.iter().cloned().zip(0..);
            anyhow::Ok(
                numbered.map(|((key, value), writes)| Object { key, value, revision, writes }).collect::<Vec<_>>(),
            )
        });
        Ok(stored.buffered(STORES_INFLIGHT_MAX).try_concat().await?.into())
    }

    /// Stores the leases that `nodes` still lack.
    pub async fn add_nodes(&self, nodes: u64) -> Result<()> {
        let missing = self.leases.borrow().len() as u64..nodes.max(WRITES_INFLIGHT_MAX as u64);
        let added = self.store(&missing.map(node_lease).collect::<Vec<_>>()).await?;
        self.leases.borrow_mut().extend(added);
        Ok(())
    }

    /// Runs the load of `nodes` for `length`, beginning with a compaction.
    pub async fn run(&self, nodes: u64, length: Duration) -> Result<Period> {
        self.add_nodes(nodes).await?;
        let failed_before = self.endpoints.failed_calls();
        let mut latencies = Vec::new();
        let write = self.write_on_schedule(nodes, length, |due| latencies.push(due.elapsed()));
        let work = async { tokio::try_join!(self.compact_to(self.revision()), write).map(drop) };
        let watch_lag = self.beside_readers(work).await?;
        latencies.sort();
        Ok(Period {
            writes: latencies.len() as u32,
            write_p50: latencies[latencies.len() / 2],
            write_p99: latencies[latencies.len() * 99 / 100],
            watch_lag,
            failed_calls: self.endpoints.failed_calls() - failed_before,
        })
    }

    /// Runs the watches and the list during `work`, whose writes must each change one key. Returns how long afterwards
    /// every watcher had every event, and fails if one is missing.
    pub async fn beside_readers(&self, work: impl Future<Output = Result<()>>) -> Result<Duration> {
        let start = self.revision();
        let events = Cell::new(0);
        let mut watches = Vec::new();
        for (turn, kind) in [LEASES, PODS].repeat(WATCHERS_PER_KIND).into_iter().enumerate() {
            watches.push(self.count_events(turn, kind, self.watch(turn, kind, start).await?, start, &events));
        }
        let finish = async {
            work.await?;
            let ended = Instant::now();
            let expected = (self.revision() - start) as usize * WATCHERS_PER_KIND;
            while events.get() < expected && ended.elapsed() < LAST_EVENT_TIMEOUT {
                sleep(Duration::from_millis(1)).await;
            }
            ensure!(events.get() == expected, "the watchers have {} events instead of {expected}", events.get());
            Ok(ended.elapsed())
        };
        tokio::select! {
            lag = finish => lag,
            Err(error) = try_join_all(watches) => Err(error),
            Err(error) = self.list_pods_slowly() => Err(error),
            never = self.endpoints.reconnect() => match never {},
        }
    }

    async fn watch(&self, turn: usize, kind: &str, after: i64) -> Result<Watchers> {
        let RangeRequest { key, range_end, .. } = list(kind, PAGE_KEYS);
        let create =
            WatchCreateRequest { key, range_end, start_revision: after + 1, prev_kv: true, ..Default::default() };
        self.endpoints.call(turn, async |connection| Watchers::open(&connection, create.clone(), 1).await).await
    }

    /// Resumes on another member if the stream breaks.
    async fn count_events(
        &self,
        turn: usize,
        kind: &str,
        mut watcher: Watchers,
        mut revision: i64,
        count: &Cell<usize>,
    ) -> Result<!> {
        loop {
            match watcher.next_events().await {
                Ok(events) => {
                    count.set(count.get() + events.len());
                    revision = events.last().and_then(|event| event.kv.as_ref()).map_or(revision, |kv| kv.mod_revision);
                }
                Err(status) if is_transient(&status) => watcher = self.watch(turn, kind, revision).await?,
                Err(status) => return Err(status.into()),
            }
        }
    }

    /// Calls `finished` after each write, of which there is at least one, with the time at which it was due. Gives up the
    /// writes that have not started in time.
    pub async fn write_on_schedule(
        &self,
        nodes: u64,
        length: Duration,
        mut finished: impl FnMut(Instant),
    ) -> Result<()> {
        let rate = writes_per_second(nodes);
        let start = Instant::now();
        let schedule = (0..).take_while(|number| *number == 0 || start.elapsed() < length);
        let due = stream::iter(schedule).then(async |number| {
            let due = start + Duration::from_secs_f64(f64::from(number) / rate);
            // A timer would round a time that has passed up to the next millisecond.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            due
        });
        let writes = due.map(async |due| self.write().await.map(|()| due));
        writes.buffer_unordered(WRITES_INFLIGHT_MAX).map_ok(&mut finished).try_collect().await
    }

    /// Writes as fast as possible, without readers, and returns the writes per second. Call [`Self::run`] first.
    pub async fn saturate(&self, length: Duration) -> Result<f64> {
        let start = Instant::now();
        let writes_before = self.writes.get();
        let writes = (0..).take_while(|_| start.elapsed() < length).map(|_| self.write());
        stream::iter(writes).buffer_unordered(SATURATING_CLIENTS).try_collect::<()>().await?;
        Ok((self.writes.get() - writes_before) as f64 / start.elapsed().as_secs_f64())
    }

    /// Compacts the history, and waits until one member has removed it.
    pub async fn compact_to(&self, revision: i64) -> Result<()> {
        let request = CompactionRequest { revision, physical: true };
        self.endpoints.call(0, async |connection| connection.kv().compact(request).await).await.map(drop)
    }

    async fn write(&self) -> Result<()> {
        let number = self.writes.replace(self.writes.get() + 1);
        let round = number / (LEASE_WRITES_PER_POD_WRITE + 1);
        let is_pod = number.is_multiple_of(LEASE_WRITES_PER_POD_WRITE + 1);
        let queue = if is_pod { &self.pods } else { &self.leases };
        let mut object = queue.borrow_mut().pop_front().context("there are fewer pods than writes in flight")?;
        object.writes += 1;
        let deletes = is_pod && object.writes.is_multiple_of(WRITES_PER_POD);
        let key = object.key.clone();
        let write = if deletes {
            Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
        } else {
            Request::RequestPut(PutRequest { key, value: object.value.clone(), ..Default::default() })
        };
        let txn = if_unchanged(object.key.clone(), object.revision, write);
        let attempts = Cell::new(0);
        let attempt = async |connection: Connection| {
            attempts.set(attempts.get() + 1);
            connection.kv().txn(txn.clone()).await
        };
        let response = self.endpoints.call(round as usize, attempt).await?.into_inner();
        // Nobody else writes the key, so only an attempt whose response was lost can have changed it.
        ensure!(response.succeeded || attempts.get() > 1, "a conditional write failed");
        let revision = response.header.context("no header")?.revision;
        self.revision.set(self.revision().max(revision));
        object.revision = match response.responses.into_iter().find_map(|op| op.response) {
            Some(Response::ResponseRange(current)) => current.kvs.first().map_or(0, |kv| kv.mod_revision),
            _ if deletes => 0,
            _ => revision,
        };
        queue.borrow_mut().push_back(object);
        Ok(())
    }

    async fn list_pods_slowly(&self) -> Result<!> {
        let mut next = None;
        let mut turn = 0;
        loop {
            sleep(Duration::from_secs(1)).await;
            let request = next.take().unwrap_or_else(|| list(PODS, PAGE_KEYS));
            let read = async |connection: Connection| match connection.kv().range(request.clone()).await {
                Ok(page) => Ok(next_page(&request, page.get_ref())),
                // With many pods, the list's revision is compacted before its end.
                Err(status) if status.code() == Code::OutOfRange => Ok(None),
                Err(status) => Err(status),
            };
            next = self.endpoints.call(turn, read).await?;
            turn += 1;
        }
    }
}

/// The load of `nodes`.
pub fn writes_per_second(nodes: u64) -> f64 {
    nodes as f64 * LEASE_WRITES_PER_NODE_SECOND * (1.0 + 1.0 / LEASE_WRITES_PER_POD_WRITE as f64)
}

/// Reads every pod, as an API server does to fill its watch cache.
pub async fn list_all_pods(connection: &Connection) -> Result<()> {
    let mut next = Some(list(PODS, WATCH_CACHE_PAGE_KEYS));
    while let Some(request) = next {
        next = next_page(&request, connection.kv().range(request.clone()).await?.get_ref());
    }
    Ok(())
}

fn list(kind: &str, limit: i64) -> RangeRequest {
    let [key, range_end] = ['/', '0'].map(|last| format!("{kind}{last}").into());
    RangeRequest { key, range_end, limit, ..Default::default() }
}

/// All pages have the revision of the first.
fn next_page(request: &RangeRequest, page: &RangeResponse) -> Option<RangeRequest> {
    let last = page.kvs.last().filter(|_| page.more)?;
    let revision = if request.revision == 0 { page.header.as_ref()?.revision } else { request.revision };
    Some(RangeRequest { key: [&last.key, &b"\0"[..]].concat().into(), revision, ..request.clone() })
}

#[cfg(test)]
mod nightly {
    use quorate_testkit::{Server, recent_etcd, skip};

    use super::*;
    use crate::cluster::{Network, System};
    use crate::connection::wait_until_serving;

    #[tokio::test]
    async fn the_load_of_a_control_plane_runs_on_both_systems() {
        let Some(etcd) = recent_etcd("etcd") else { return skip("etcd (cargo xtask install-tools)") };
        for server in [Server::find().expect("a server").binary(), &etcd] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let cluster =
                Cluster::start_with(&System::new(server, &[]), dir.path(), 1, Network::Plain).expect("a member");
            wait_until_serving(&cluster, Duration::from_secs(60)).await.expect("it serves");
            let plane = ControlPlane::start(&cluster, 100).await.expect("the pods");
            assert!(plane.run(500, Duration::from_secs(2)).await.expect("a period").write_p99 > Duration::ZERO);
            assert!(plane.saturate(Duration::from_secs(1)).await.expect("writes") > 0.0);
        }
    }
}
