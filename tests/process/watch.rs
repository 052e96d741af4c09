//! Watches deliver every event exactly once and in order, across crashes and compaction.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use quorate_proto::mvccpb::Event;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::client::{Client, bytes, prefix_end};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status, Streaming};

// History is read from the engine, also after recovery, so those tests run on every engine.
engine_tests! {
    a_watch_from_a_compacted_revision_is_cancelled: mixed;
}

mod slow {
    use super::*;

    engine_tests! {
        a_watch_resumes_across_crashes: mixed;
        a_require_leader_watch_fails_without_a_leader_and_works_afterwards: redb;
        a_historical_watch_gets_every_event: redb mixed;
        a_watch_from_a_compacted_revision_is_cancelled: redb;
        prev_kv_in_a_transaction_is_the_value_from_before_it: redb;
    }
}

mod nightly {
    use super::*;

    engine_tests! {
        a_watch_resumes_across_crashes: redb sled;
        a_historical_watch_gets_every_event: sled;
        a_watch_from_a_compacted_revision_is_cancelled: sled;
    }
}

/// One watcher on a stream of its own.
struct Watcher {
    responses: Streaming<WatchResponse>,
    // The server ends the stream when the requests end.
    _requests: mpsc::Sender<WatchRequest>,
}

impl Watcher {
    /// Watches a prefix from `start_revision` and requires a leader, as etcdctl does. Also returns the creation
    /// response.
    async fn open(client: &Client, prefix: &str, start_revision: i64) -> Result<(Watcher, WatchResponse), Status> {
        let (requests, receiver) = mpsc::channel(1);
        let create = WatchCreateRequest {
            key: bytes(prefix),
            range_end: prefix_end(prefix),
            start_revision,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.send(request).await.expect("the stream is open");
        let mut call = Request::new(ReceiverStream::new(receiver));
        call.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let mut responses = client.watch().watch(call).await?.into_inner();
        let created = responses.message().await?.ok_or_else(|| Status::unavailable("the stream ended"))?;
        assert!(created.created, "{created:?}");
        assert!(created.events.is_empty(), "{created:?}");
        Ok((Watcher { responses, _requests: requests }, created))
    }

    async fn next(&mut self) -> Result<WatchResponse, Status> {
        let response = tokio::time::timeout(WAIT_TIMEOUT, self.responses.message()).await;
        let response = response.map_err(|_| Status::deadline_exceeded("nothing on the watch stream"))?;
        response?.ok_or_else(|| Status::unavailable("the stream ended"))
    }
}

async fn a_require_leader_watch_fails_without_a_leader_and_works_afterwards(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let client = cluster.client(0);
    let (mut before, _) = Watcher::open(&client, "k/", 0).await.expect("a watch");
    for member in [1, 2] {
        cluster.kill9(member);
    }
    let end = before.next().await.expect_err("the leader is lost");
    assert_eq!(end.message(), "etcdserver: no leader");
    for member in [1, 2] {
        cluster.restart(member);
    }
    cluster.wait_serving().await;
    // If the same leader regains its quorum, it serves reads at once, but ends its outage only at its next check.
    let (mut after, _) = eventually("the outage to end", async || Watcher::open(&client, "k/", 0).await).await;
    // Leave the stream idle, so that the server's periodic leader check runs.
    tokio::time::sleep(Duration::from_millis(200)).await;
    client.put("k/1", "v").await.expect("a put");
    assert_eq!(after.next().await.expect("an event").events.len(), 1);
}

async fn prev_kv_in_a_transaction_is_the_value_from_before_it(engines: Engines) {
    let Some(cluster) = Cluster::start(ClusterSpec::new(1).on(engines)).await else { return };
    let client = cluster.client(0);
    let before = client.put("k/1", "old").await.expect("a put");
    let (mut live, _) = Watcher::open(&client, "k/", 0).await.expect("a watch");
    let put = |key| PutRequest { key: bytes(key), value: bytes("new"), ..PutRequest::default() };
    // Use an open-ended range, which etcd does not treat as overlapping the puts.
    let delete = DeleteRangeRequest { key: bytes("k/"), range_end: bytes("\0"), prev_kv: false };
    let requests =
        [Operation::RequestPut(put("k/1")), Operation::RequestPut(put("k/2")), Operation::RequestDeleteRange(delete)];
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    client
        .with_deadline(client.kv().txn(TxnRequest { success, ..TxnRequest::default() }))
        .await
        .expect("a transaction");
    let (mut late, _) = Watcher::open(&client, "k/", before + 1).await.expect("a watch");
    for watcher in [&mut live, &mut late] {
        let events = watcher.next().await.expect("events").events;
        let seen: Vec<_> = events
            .into_iter()
            .map(|event| (event.r#type, event.kv.expect("a key").key, event.prev_kv.map(|before| before.value)))
            .collect();
        let first = bytes("k/1");
        let second = bytes("k/2");
        let old = Some(bytes("old"));
        let expected = [(0, first.clone(), old.clone()), (0, second.clone(), None), (1, first, old), (1, second, None)];
        assert_eq!(seen, expected);
    }
}

/// Writes to a few keys, failing over between members, until `count` puts are acknowledged. Returns them by revision.
async fn write(cluster: &Cluster, clients: &[Client], count: usize) -> BTreeMap<i64, (String, String)> {
    let mut written = BTreeMap::new();
    let mut current = 0;
    for number in 0.. {
        if written.len() == count {
            break;
        }
        let key = format!("watch/{}", number % 5);
        let value = format!("{number}");
        match clients[current].put(&key, &value).await {
            Ok(revision) => {
                written.insert(revision, (key, value));
            }
            Err(_) => {
                current = (current + 1) % cluster.len();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    written
}

/// Appends events to `seen` and checks their order and previous values.
fn add_events(seen: &mut BTreeMap<i64, (String, String)>, events: Vec<Event>) {
    for event in events {
        let kv = event.kv.expect("an event has its key");
        let last = seen.last_key_value().map_or(0, |(revision, _)| *revision);
        assert!(kv.mod_revision > last, "event at revision {} after {last}", kv.mod_revision);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let key = text(&kv.key);
        let before = seen.values().rev().find(|(seen_key, _)| *seen_key == key).map(|(_, value)| value.clone());
        if let Some(before) = before {
            let previous = event.prev_kv.expect("an existing key has a previous value");
            assert_eq!(text(&previous.value), before, "previous value of {key} at {}", kv.mod_revision);
        }
        seen.insert(kv.mod_revision, (key, text(&kv.value)));
    }
}

async fn a_watch_resumes_across_crashes(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines).with_fast_elections()).await else { return };
    let clients: Vec<Client> = (0..3).map(|member| cluster.client(member)).collect();
    let watching = tokio::spawn({
        let clients = clients.clone();
        async move {
            let mut seen = BTreeMap::new();
            let mut current = 0;
            // Like a client library, handle any failure by resuming on the next member after the last event.
            loop {
                let next = seen.last_key_value().map_or(1, |(revision, _)| revision + 1);
                let opened = Watcher::open(&clients[current], "watch/", next).await;
                if let Ok((mut watcher, _)) = opened {
                    while let Ok(response) = watcher.next().await {
                        assert!(!response.canceled, "{response:?}");
                        add_events(&mut seen, response.events);
                        if seen.values().any(|(key, _)| key == "watch/end") {
                            return seen;
                        }
                    }
                }
                current = (current + 1) % clients.len();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    });
    let mut written = BTreeMap::new();
    for member in [0, 1, 2] {
        written.append(&mut write(&cluster, &clients, 150).await);
        cluster.kill9(member);
        written.append(&mut write(&cluster, &clients, 50).await);
        cluster.restart(member);
        cluster.wait_member_serving(member).await;
    }
    cluster.client(0).put("watch/end", "").await.expect("the last put");
    let seen = tokio::time::timeout(WAIT_TIMEOUT, watching).await.expect("the watcher sees the end").expect("no panic");
    assert_eq!(written.len(), 600, "each acknowledged write has its own revision");
    for (revision, write) in &written {
        assert_eq!(seen.get(revision), Some(write), "the event of revision {revision}");
    }
}

async fn a_historical_watch_gets_every_event(engines: Engines) {
    let Some(cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let clients: Vec<Client> = (0..3).map(|member| cluster.client(member)).collect();
    let written = write(&cluster, &clients, 200).await;
    let (&first, _) = written.first_key_value().expect("a write");
    for client in &clients {
        let (mut watcher, created) = Watcher::open(client, "watch/", first).await.expect("a watch");
        assert!(created.header.expect("a header").revision >= first);
        let mut seen = BTreeMap::new();
        while seen.len() < written.len() {
            add_events(&mut seen, watcher.next().await.expect("events").events);
        }
        assert_eq!(seen, written);
    }
}

async fn a_watch_from_a_compacted_revision_is_cancelled(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let clients: Vec<Client> = (0..3).map(|member| cluster.client(member)).collect();
    let written = write(&cluster, &clients, 100).await;
    let (&first, _) = written.first_key_value().expect("a write");
    let compacted = first + 50;
    let compact = CompactionRequest { revision: compacted, physical: true };
    clients[0].with_deadline(clients[0].kv().compact(compact)).await.expect("compaction");

    // The compaction survives a crash on every member.
    for crashed in [false, true] {
        if crashed {
            cluster.crash_all();
        }
        cluster.wait_serving().await;
        for member in 0..3 {
            let client = cluster.client(member);
            let (mut watcher, _) = Watcher::open(&client, "watch/", first).await.expect("a watch");
            let response = watcher.next().await.expect("a response");
            assert!(response.canceled, "m{member}: {response:?}");
            assert_eq!(response.compact_revision, compacted, "m{member}");
            assert!(response.events.is_empty(), "m{member}: {response:?}");

            let (mut watcher, _) = Watcher::open(&client, "watch/", compacted + 1).await.expect("a watch");
            let response = watcher.next().await.expect("a response");
            let next = response.events.first().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
            assert_eq!(next, Some(compacted + 1), "m{member}");
        }
    }
}
