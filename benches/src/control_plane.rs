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

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest,
};
use tokio::time::{Instant, sleep, sleep_until};

use crate::connection::Connection;
use crate::data::put_all;
use crate::kubernetes::if_unchanged;
use crate::pods::node_lease;
use crate::streams::Watchers;

const LEASE_WRITES_PER_NODE_SECOND: f64 = 0.1;
const LEASE_WRITES_PER_POD_WRITE: u64 = 5;
/// A pod is created, updated three times and deleted.
const WRITES_PER_POD: u64 = 5;
const WATCHERS_PER_KIND: usize = 6;
const PAGE_KEYS: i64 = 500;
const PODS: &str = "/registry/pods";
const LEASES: &str = "/registry/leases";
const WRITES_INFLIGHT_MAX: usize = 1000;
const SATURATING_CLIENTS: usize = 64;

const WRITE_P99_MAX: Duration = Duration::from_millis(50);
const WATCH_LAG_MAX: Duration = Duration::from_secs(1);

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
}

impl Period {
    /// Whether the store kept up.
    pub fn is_sustained(&self) -> bool {
        self.write_p99 < WRITE_P99_MAX && self.watch_lag < WATCH_LAG_MAX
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
    connections: Vec<Connection>,
    /// The objects that no write is using, least recently written first.
    leases: RefCell<VecDeque<Object>>,
    pods: RefCell<VecDeque<Object>>,
    revision: Cell<i64>,
    writes: Cell<u64>,
}

impl ControlPlane {
    /// Connects to each port, and stores the pods.
    pub async fn start(ports: &[u16], pods: &[(Bytes, Bytes)]) -> Result<Self> {
        let plane = Self {
            connections: try_join_all(ports.iter().map(|port| Connection::open(*port))).await?,
            leases: RefCell::default(),
            pods: RefCell::default(),
            revision: Cell::new(0),
            writes: Cell::new(0),
        };
        plane.pods.replace(plane.store(pods).await?);
        Ok(plane)
    }

    async fn store(&self, pairs: &[(Bytes, Bytes)]) -> Result<VecDeque<Object>> {
        let mut objects = VecDeque::new();
        for pairs in pairs.chunks(64) {
            let response = self.connections[0].kv().txn(put_all(pairs.iter().cloned(), 0)).await?;
            let revision = response.into_inner().header.context("no header")?.revision;
            self.revision.set(revision);
            // The pods are at different points of their lives.
            let numbered = pairs.iter().cloned().zip(0..);
            objects.extend(numbered.map(|((key, value), writes)| Object { key, value, revision, writes }));
        }
        Ok(objects)
    }

    /// Runs the load of `nodes` for `length`.
    pub async fn run(&self, nodes: u64, length: Duration) -> Result<Period> {
        let missing = self.leases.borrow().len() as u64..nodes.max(WRITES_INFLIGHT_MAX as u64);
        let added = self.store(&missing.map(node_lease).collect::<Vec<_>>()).await?;
        self.leases.borrow_mut().extend(added);
        let mut watchers = Vec::new();
        for (kind, connection) in [LEASES, PODS].repeat(WATCHERS_PER_KIND).iter().zip(self.connections.iter().cycle()) {
            let RangeRequest { key, range_end, .. } = list(kind);
            let start_revision = self.revision.get() + 1;
            let create = WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
            watchers.push(Watchers::open(connection, create, 1).await?);
        }
        let events = Cell::new(0);
        let count_events = async |mut watcher: Watchers| -> Result<()> {
            loop {
                let received = watcher.next_events().await?;
                events.set(events.get() + received);
            }
        };
        let write = async {
            let ((), mut latencies) = tokio::try_join!(self.compact(), self.write_on_schedule(nodes, length))?;
            let ended = Instant::now();
            while events.get() < latencies.len() * WATCHERS_PER_KIND && ended.elapsed() < WATCH_LAG_MAX {
                sleep(Duration::from_millis(1)).await;
            }
            latencies.sort();
            Ok(Period {
                writes: latencies.len() as u32,
                write_p50: latencies[latencies.len() / 2],
                write_p99: latencies[latencies.len() * 99 / 100],
                watch_lag: ended.elapsed(),
            })
        };
        let read = async { tokio::try_join!(try_join_all(watchers.into_iter().map(count_events)), self.list_pods()) };
        tokio::select! {
            period = write => period,
            Err(error) = read => Err(error),
        }
    }

    /// Returns the latencies, of which there is at least one. Gives up the writes that have not started in time.
    async fn write_on_schedule(&self, nodes: u64, length: Duration) -> Result<Vec<Duration>> {
        let rate = nodes as f64 * LEASE_WRITES_PER_NODE_SECOND * (1.0 + 1.0 / LEASE_WRITES_PER_POD_WRITE as f64);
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
        let writes = due.map(async |due| self.write().await.map(|()| due.elapsed()));
        writes.buffer_unordered(WRITES_INFLIGHT_MAX).try_collect().await
    }

    /// Writes as fast as possible, without readers, and returns the writes per second. Call [`Self::run`] first.
    pub async fn saturate(&self, length: Duration) -> Result<f64> {
        let start = Instant::now();
        let writes_before = self.writes.get();
        let writes = (0..).take_while(|_| start.elapsed() < length).map(|_| self.write());
        stream::iter(writes).buffer_unordered(SATURATING_CLIENTS).try_collect::<()>().await?;
        Ok((self.writes.get() - writes_before) as f64 / start.elapsed().as_secs_f64())
    }

    /// Compacts everything that has been written, and waits until one member has removed it.
    pub async fn compact(&self) -> Result<()> {
        let request = CompactionRequest { revision: self.revision.get(), physical: true };
        Ok(self.connections[0].kv().compact(request).await.map(drop)?)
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
        let mut kv = self.connections[round as usize % self.connections.len()].kv();
        let response = kv.txn(if_unchanged(object.key.clone(), object.revision, write)).await?.into_inner();
        let revision = response.header.filter(|_| response.succeeded).context("a conditional write failed")?.revision;
        self.revision.set(self.revision.get().max(revision));
        object.revision = if deletes { 0 } else { revision };
        queue.borrow_mut().push_back(object);
        Ok(())
    }

    async fn list_pods(&self) -> Result<()> {
        let mut request = list(PODS);
        for connection in self.connections.iter().cycle() {
            sleep(Duration::from_secs(1)).await;
            let page = connection.kv().range(request.clone()).await?.into_inner();
            match page.kvs.last().filter(|_| page.more) {
                Some(last) => {
                    request.key = [&last.key, &b"\0"[..]].concat().into();
                    if request.revision == 0 {
                        request.revision = page.header.context("no header")?.revision;
                    }
                }
                None => request = list(PODS),
            }
        }
        Ok(())
    }
}

fn list(kind: &str) -> RangeRequest {
    let [key, range_end] = ['/', '0'].map(|last| format!("{kind}{last}").into());
    RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() }
}

#[cfg(test)]
mod nightly {
    use quorate_testkit::{Server, recent_etcd, skip};

    use super::*;
    use crate::cluster::{Cluster, Network, System};
    use crate::connection::wait_until_serving;
    use crate::pods::pod;

    #[tokio::test]
    async fn the_load_of_a_control_plane_runs_on_both_systems() {
        let Some(etcd) = recent_etcd("etcd") else { return skip("etcd (cargo xtask install-tools)") };
        let pods: Vec<_> = (0..100).map(|number| pod(number, 0)).collect();
        for server in [Server::find().expect("a server").binary(), &etcd] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let cluster =
                Cluster::start_with(&System::new(server, &[]), dir.path(), 1, Network::Plain).expect("a member");
            wait_until_serving(&cluster, Duration::from_secs(60)).await.expect("it serves");
            let plane = ControlPlane::start(cluster.client_ports(), &pods).await.expect("the pods");
            assert!(plane.run(500, Duration::from_secs(2)).await.expect("a period").write_p99 > Duration::ZERO);
            assert!(plane.saturate(Duration::from_secs(1)).await.expect("writes") > 0.0);
        }
    }
}
