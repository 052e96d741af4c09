//! Three simulated kube-apiservers run through a leader failure.
//!
//! Each keeps a watch cache: a paginated list at one revision, then a watch that requests progress every 100 ms.
//! Objects are written with optimistic transactions, events expire with their leases, and all three race to compact. At
//! a progress notification, the cache must equal a list at that revision, and later events must follow on from it.
//!
//! The test does not run against etcd, which up to 3.4.24 and 3.5.7 sends progress ahead of events (etcd-io/etcd issue
//! 15220).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse,
    RequestOp, TxnRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use quorate_testkit::Server;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::client::{Client, bytes, prefix_end, revision};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

const REGISTRY: &str = "/registry/";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// The page size, small enough that a list takes several pages.
const PAGE: i64 = 5;

/// Key to mod revision and value.
type Objects = BTreeMap<Bytes, (i64, Bytes)>;

/// Activity counters, which show that the test exercised each path.
#[derive(Debug, Default)]
struct Counts {
    written: AtomicU64,
    conflicts: AtomicU64,
    compared: AtomicU64,
    relisted_after_compaction: AtomicU64,
    compactions: AtomicU64,
    consistent_reads: AtomicU64,
}

impl Counts {
    fn add(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// A simulated kube-apiserver. It prefers its own member and fails over to the others.
struct ApiServer {
    clients: Vec<Client>,
    first: usize,
    counts: Arc<Counts>,
    /// Stops everything except the caches, which readers may still be waiting for.
    stop: Arc<AtomicBool>,
    stop_caches: Arc<AtomicBool>,
    /// The revision up to which the cache is complete.
    complete: watch::Sender<i64>,
    cache: Mutex<Objects>,
}

impl ApiServer {
    fn client(&self, attempt: usize) -> &Client {
        &self.clients[(self.first + attempt) % self.clients.len()]
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn caches_stopped(&self) -> bool {
        self.stop_caches.load(Ordering::Relaxed)
    }

    /// Lists all pages at `base_revision`, or at the first page's revision if that is 0.
    async fn list(client: &Client, base_revision: i64) -> Result<(i64, Objects), Status> {
        let mut objects = Objects::new();
        let mut request = RangeRequest {
            key: bytes(REGISTRY),
            range_end: prefix_end(REGISTRY),
            limit: PAGE,
            revision: base_revision,
            ..RangeRequest::default()
        };
        loop {
            let page: RangeResponse = client.with_deadline(client.kv().range(request.clone())).await?;
            if request.revision == 0 {
                request.revision = revision(page.header)?;
            }
            assert!(page.kvs.len() as i64 <= PAGE && page.count >= page.kvs.len() as i64, "{page:?}");
            // The continue token is the last key, with a zero byte.
            if let Some(last) = page.kvs.last() {
                request.key = [&last.key[..], b"\0"].concat().into();
            }
            objects.extend(page.kvs.into_iter().map(|kv| (kv.key, (kv.mod_revision, kv.value))));
            if !page.more {
                return Ok((request.revision, objects));
            }
        }
    }

    /// Lists and watches in a loop, like a Kubernetes reflector.
    async fn reflect(&self) {
        let mut attempt = 0;
        while !self.caches_stopped() {
            // Use another member on each attempt, because this one may be down.
            if let Err(status) = self.list_and_watch(self.client(attempt)).await {
                assert!(is_transient(&status), "{status}");
                sleep(Duration::from_millis(50)).await;
            }
            attempt += 1;
        }
    }

    async fn list_and_watch(&self, client: &Client) -> Result<(), Status> {
        let (mut base_revision, objects) = ApiServer::list(client, 0).await?;
        *self.cache.lock().unwrap() = objects;
        self.complete.send_replace(base_revision);
        let (requests, receiver) = mpsc::channel(16);
        let create = WatchCreateRequest {
            key: bytes(REGISTRY),
            range_end: prefix_end(REGISTRY),
            start_revision: base_revision + 1,
            prev_kv: true,
            progress_notify: true,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.send(create).await.expect("the stream is open");
        let mut watches = client.watch();
        let opened = timeout(WAIT_TIMEOUT, watches.watch(ReceiverStream::new(receiver))).await;
        let mut responses = opened.map_err(|_| Status::unavailable("no watch"))??.into_inner();
        let mut ticks = interval(Duration::from_millis(100));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut bookmarks = 0;
        while !self.caches_stopped() {
            tokio::select! {
                _ = ticks.tick() => {
                    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    // A full queue already holds a pending request.
                    let _ = requests.try_send(WatchRequest { request_union: Some(progress) });
                }
                response = responses.message() => {
                    let response = response?.ok_or_else(|| Status::unavailable("the stream ended"))?;
                    if response.canceled {
                        return Err(self.cancelled(&response));
                    }
                    base_revision = self.apply_response(&response, base_revision)?;
                    if response.events.is_empty() && !response.created {
                        bookmarks += 1;
                        if bookmarks % 5 == 1 {
                            self.compare(base_revision, self.client(bookmarks)).await?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn cancelled(&self, response: &WatchResponse) -> Status {
        assert!(response.compact_revision > 0, "a watch was cancelled without a reason: {response:?}");
        Counts::add(&self.counts.relisted_after_compaction);
        Status::out_of_range(COMPACTED)
    }

    /// Applies a watch response to a cache that is complete up to `base_revision`, and returns the new revision.
    fn apply_response(&self, response: &WatchResponse, base_revision: i64) -> Result<i64, Status> {
        let mut cache = self.cache.lock().unwrap();
        let mut now = base_revision;
        for event in &response.events {
            let kv = event.kv.as_ref().expect("an event has a key");
            assert!(
                kv.mod_revision > base_revision,
                "an event at or before the progress revision {base_revision}: {event:?}"
            );
            assert!(kv.mod_revision >= now, "an event older than {now}: {event:?}");
            now = kv.mod_revision;
            let before = match event.r#type() {
                EventType::Put => {
                    let before = cache.insert(kv.key.clone(), (kv.mod_revision, kv.value.clone()));
                    assert_eq!(before.is_none(), kv.create_revision == kv.mod_revision, "{event:?} after {before:?}");
                    before
                }
                EventType::Delete => {
                    let before = cache.remove(&kv.key);
                    assert!(before.is_some(), "a delete of a missing key: {event:?}");
                    before
                }
            };
            // The previous value may have been compacted.
            if let Some(previous) = &event.prev_kv {
                assert_eq!(Some((previous.mod_revision, previous.value.clone())), before, "{event:?}");
            }
        }
        if response.events.is_empty() && !response.created {
            let reported = revision(response.header)?;
            assert!(reported >= now, "progress went back from {now} to {reported}");
            now = reported;
            self.complete.send_replace(now);
        }
        // A fragmented response counts only once its last fragment arrives.
        Ok(if response.fragment { base_revision } else { now })
    }

    /// Asserts that the cache equals a list at `base_revision`.
    async fn compare(&self, base_revision: i64, client: &Client) -> Result<(), Status> {
        let listed = match ApiServer::list(client, base_revision).await {
            Ok((_, listed)) => listed,
            // The revision is compacted or the member is down, so there is nothing to compare.
            Err(status) if is_transient(&status) => return Ok(()),
            Err(status) => return Err(status),
        };
        assert_eq!(*self.cache.lock().unwrap(), listed, "the cache differs from the list at revision {base_revision}");
        Counts::add(&self.counts.compared);
        Ok(())
    }

    /// Creates, updates and deletes a few objects with optimistic concurrency.
    async fn write(&self, seed: u64) {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut attempt = 0;
        let mut known: BTreeMap<String, i64> = BTreeMap::new();
        while !self.stopped() {
            let key = format!("{REGISTRY}pods/default/pod-{}", random.random_range(0..12));
            let base_revision = known.get(&key).copied().unwrap_or(0);
            let delete = base_revision != 0 && random.random_range(0..4) == 0;
            let value = format!("{}", random.random::<u32>());
            match self.optimistic_write(self.client(attempt), &key, base_revision, (!delete).then_some(&value)).await {
                Ok(Ok(written)) => {
                    Counts::add(&self.counts.written);
                    known.insert(key, if delete { 0 } else { written });
                }
                Ok(Err(found)) => {
                    Counts::add(&self.counts.conflicts);
                    known.insert(key, found.map_or(0, |kv| kv.mod_revision));
                }
                Err(status) => {
                    assert!(is_transient(&status), "{status}");
                    attempt += 1;
                }
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Puts or deletes `key` if its mod revision is `base_revision`. Returns the new revision, or on a conflict the
    /// current key-value pair.
    async fn optimistic_write(
        &self,
        client: &Client,
        key: &str,
        base_revision: i64,
        value: Option<&String>,
    ) -> Result<Result<i64, Option<KeyValue>>, Status> {
        let write = match value {
            Some(value) => {
                Request::RequestPut(PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() })
            }
            None => {
                Request::RequestDeleteRange(DeleteRangeRequest { key: bytes(key), ..DeleteRangeRequest::default() })
            }
        };
        let condition = (CompareTarget::Mod, TargetUnion::ModRevision(base_revision));
        let reply = client.with_deadline(client.kv().txn(if_else_get(key, condition, write))).await?;
        let now = revision(reply.header)?;
        if reply.succeeded {
            return Ok(Ok(now));
        }
        match reply.responses.into_iter().next().and_then(|op| op.response) {
            Some(Response::ResponseRange(range)) => Ok(Err(range.kvs.into_iter().next())),
            other => panic!("unexpected response to a get: {other:?}"),
        }
    }

    /// Writes events that expire with their lease. Like kube-apiserver, it uses one lease for many keys.
    async fn write_events(&self) {
        let mut attempt = 0;
        for number in 0.. {
            if self.stopped() {
                return;
            }
            if let Err(status) = self.write_events_once(self.client(attempt), number).await {
                assert!(is_transient(&status), "{status}");
                attempt += 1;
            }
            sleep(Duration::from_millis(300)).await;
        }
    }

    async fn write_events_once(&self, client: &Client, number: u64) -> Result<(), Status> {
        let ttl = 2;
        let earliest_expiry = Instant::now() + Duration::from_secs(ttl);
        let request = LeaseGrantRequest { ttl: ttl.cast_signed(), id: 0 };
        let grant = client.with_deadline(client.lease().lease_grant(request)).await?;
        for event in 0..3 {
            let key = format!("{REGISTRY}events/default/{}.{number}.{event}", self.first);
            let put = PutRequest { key: bytes(&key), value: bytes("x"), lease: grant.id, ..PutRequest::default() };
            match client.with_deadline(client.kv().put(put)).await {
                // A stall has outlasted the lease.
                Err(status) if status.code() == Code::NotFound && Instant::now() >= earliest_expiry => break,
                outcome => drop(outcome?),
            }
        }
        Ok(())
    }

    /// kube-apiserver's compactor: the server that advances `compact_rev_key` compacts to the revision that it saw in
    /// the previous round.
    async fn compact(&self) {
        let mut version = 0;
        let mut last = 0;
        let mut attempt = 0;
        while !self.stopped() {
            sleep(Duration::from_millis(400)).await;
            match self.compact_once(self.client(attempt), &mut version, &mut last).await {
                Ok(()) => {}
                Err(status) => {
                    assert!(is_transient(&status), "{status}");
                    attempt += 1;
                }
            }
        }
    }

    async fn compact_once(&self, client: &Client, version: &mut i64, last: &mut i64) -> Result<(), Status> {
        let put =
            PutRequest { key: bytes("compact_rev_key"), value: bytes(&last.to_string()), ..PutRequest::default() };
        let condition = (CompareTarget::Version, TargetUnion::Version(*version));
        let txn = if_else_get("compact_rev_key", condition, Request::RequestPut(put));
        let reply = client.with_deadline(client.kv().txn(txn)).await?;
        let now = revision(reply.header)?;
        if !reply.succeeded {
            let Some(Response::ResponseRange(range)) = reply.responses.into_iter().next().and_then(|op| op.response)
            else {
                panic!("no response to the get");
            };
            *version = range.kvs.first().map_or(0, |kv| kv.version);
            *last = now;
            return Ok(());
        }
        let compacted = std::mem::replace(last, now);
        *version += 1;
        if compacted > 0 {
            let request = CompactionRequest { revision: compacted, physical: false };
            client.with_deadline(client.kv().compact(request)).await?;
            Counts::add(&self.counts.compactions);
        }
        Ok(())
    }

    /// A consistent read from the cache: fetches the current revision and waits for the cache to reach it.
    async fn read_consistently(&self) -> Result<i64, Status> {
        let clients = self.clients.clone();
        let mut member = self.first;
        let response = eventually("the current revision", async move || {
            let client = &clients[member % clients.len()];
            member += 1;
            let request = RangeRequest { key: bytes(REGISTRY), limit: 1, ..RangeRequest::default() };
            let response = client.with_deadline(client.kv().range(request)).await;
            response.inspect_err(|status| assert!(is_transient(status), "{status}"))
        });
        let base_revision = revision(response.await.header)?;
        let mut complete = self.complete.subscribe();
        match timeout(WAIT_TIMEOUT, complete.wait_for(|complete| *complete >= base_revision)).await {
            Ok(complete) => Ok(*complete.expect("`self` holds the sender")),
            Err(_) => Err(Status::deadline_exceeded(format!("the cache did not reach revision {base_revision}"))),
        }
    }

    async fn read(&self) {
        while !self.stopped() {
            self.read_consistently().await.expect("a consistent read from the cache");
            Counts::add(&self.counts.consistent_reads);
            sleep(Duration::from_millis(200)).await;
        }
    }
}

/// A transaction of kube-apiserver: one comparison with `key`, one write, else a get.
fn if_else_get(key: &str, (target, value): (CompareTarget, TargetUnion), write: Request) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: bytes(key),
        target_union: Some(value),
        ..Compare::default()
    };
    let get = Request::RequestRange(RangeRequest { key: bytes(key), ..RangeRequest::default() });
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request: Some(write) }],
        failure: vec![RequestOp { request: Some(get) }],
    }
}

/// Whether kube-apiserver would retry: the member is down or has no leader, or the revision was compacted.
fn is_transient(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => true,
        Code::OutOfRange => status.message() == COMPACTED,
        _ => false,
    }
}

/// Lists and watches from a compacted revision, as a reflector does after a long outage.
async fn assert_stale_reflector_must_relist(cluster: &Cluster) {
    let client = cluster.client(cluster.running()[0]);
    let (now, _) = ApiServer::list(&client, 0).await.expect("a list");
    let status = ApiServer::list(&client, 1).await.expect_err("revision 1 was compacted");
    assert_eq!((status.code(), status.message()), (Code::OutOfRange, COMPACTED));
    let (requests, receiver) = mpsc::channel(1);
    let create = WatchCreateRequest {
        key: bytes(REGISTRY),
        range_end: prefix_end(REGISTRY),
        start_revision: 1,
        ..WatchCreateRequest::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    requests.send(create).await.expect("the stream is open");
    let mut responses = client.watch().watch(ReceiverStream::new(receiver)).await.expect("a stream").into_inner();
    let mut next = async || responses.message().await.expect("a response").expect("an open stream");
    assert!(next().await.created);
    let reported = next().await;
    assert!(reported.canceled && reported.events.is_empty(), "{reported:?}");
    assert!(reported.compact_revision > 1 && reported.compact_revision <= now, "{reported:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_caches_equal_lists_while_the_leader_dies_and_history_is_compacted() {
    let spec = ClusterSpec::new(3).with_fast_elections().flag("--experimental-watch-progress-notify-interval=1s");
    if !Server::find().expect("a server binary").is_quorate() {
        return println!("the available etcd releases send progress ahead of events");
    }
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    let counts = Arc::new(Counts::default());
    let stop = Arc::new(AtomicBool::new(false));
    let stop_caches = Arc::new(AtomicBool::new(false));
    let servers: Vec<_> = (0..cluster.len())
        .map(|first| {
            let clients = (0..cluster.len()).map(|member| cluster.client(member)).collect();
            let counts = Arc::clone(&counts);
            let stop = Arc::clone(&stop);
            let stop_caches = Arc::clone(&stop_caches);
            let complete = watch::Sender::new(0);
            let cache = Mutex::default();
            Arc::new(ApiServer { clients, first, counts, stop, stop_caches, complete, cache })
        })
        .collect();
    let mut caches = JoinSet::new();
    let mut others = JoinSet::new();
    for server in &servers {
        let each = || Arc::clone(server);
        let reflector = each();
        let writer = each();
        let reporter = each();
        let compactor = each();
        let reader = each();
        caches.spawn(async move { reflector.reflect().await });
        others.spawn(async move { writer.write(writer.first as u64).await });
        others.spawn(async move { reporter.write_events().await });
        others.spawn(async move { compactor.compact().await });
        others.spawn(async move { reader.read().await });
    }
    let wait_for_activity = async || {
        for (counter, more) in [(&counts.written, 20), (&counts.compactions, 2)] {
            let target = counter.load(Ordering::Relaxed) + more;
            eventually("writes and compactions", async || counter.load(Ordering::Relaxed) >= target).await;
        }
    };
    wait_for_activity().await;
    let leader = cluster.wait_leader().await;
    cluster.kill9(leader);
    wait_for_activity().await;
    cluster.restart(leader);
    cluster.wait_member_serving(leader).await;
    wait_for_activity().await;
    let required = [
        (&counts.written, 20),
        (&counts.conflicts, 1),
        (&counts.compared, 3),
        (&counts.compactions, 1),
        (&counts.consistent_reads, 5),
    ];
    let is_enough = || required.iter().all(|(counter, min)| counter.load(Ordering::Relaxed) >= *min);
    eventually("activity of every kind", async || is_enough().then_some(()).ok_or(&counts)).await;

    stop.store(true, Ordering::Relaxed);
    others.join_all().await;
    for server in &servers {
        server.read_consistently().await.expect("every cache catches up");
    }
    stop_caches.store(true, Ordering::Relaxed);
    caches.join_all().await;

    assert_stale_reflector_must_relist(&cluster).await;
    println!("{counts:?}");
    cluster.assert_replicas_equal().await;
}
