//! Tests of in-process nodes with real disks and sockets.

use quorate_core::{
    AuthCommand, DeleteRange, KeyRange, LeaseId, Op, OpReply, Put, RangeRequest, Rejection, Revision, SortOrder, Txn,
    TxnReply,
};
use quorate_node::env::{BoxFuture, ByteStream, Env, Listener, OsEnv};
use quorate_node::{Config, EngineKind, Error, InitialClusterState, Node, WatchCreate, WatchMessage, WithHeader};
use quorate_testkit::free_port;
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use quorate_wal::{Disk, LogEntry};
use std::assert_matches;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::Handle;

pub(crate) fn configs(dir: &Path, engines: &[EngineKind]) -> Vec<Config> {
    let urls: Vec<String> = engines.iter().map(|_| format!("http://127.0.0.1:{}", free_port().unwrap())).collect();
    let cluster: Vec<(String, String)> =
        urls.iter().enumerate().map(|(i, url)| (format!("n{i}"), url.clone())).collect();
    engines
        .iter()
        .enumerate()
        .map(|(i, engine)| Config {
            name: format!("n{i}"),
            data_dir: dir.join(format!("n{i}")),
            listen_peer_urls: vec![urls[i].clone()],
            initial_advertise_peer_urls: vec![urls[i].clone()],
            advertise_client_urls: vec![format!("http://n{i}:2379")],
            initial_cluster: cluster.clone(),
            engine: *engine,
            wal_segment_bytes: 1 << 20,
            // A busy machine must not replace the leader that a test relies on.
            election_timeout: Duration::from_secs(if engines.len() > 1 { 3 } else { 1 }),
            ..Config::default()
        })
        .collect()
}

pub(crate) async fn start(configs: &[Config]) -> Vec<Node> {
    let nodes = futures::future::join_all(configs.iter().cloned().map(Node::start)).await;
    let nodes: Vec<Node> = nodes.into_iter().map(|node| node.unwrap()).collect();
    for node in &nodes {
        tokio::time::timeout(WAIT_TIMEOUT, node.wait_ready()).await.expect("ready in time").unwrap();
    }
    nodes
}

fn put(key: &str, value: &str) -> Put {
    Put { key: key.to_owned().into(), value: value.to_owned().into(), ..Put::default() }
}

async fn write(node: &Node, op: Op) -> Result<WithHeader<TxnReply>, Error> {
    node.local().execute(Txn::of(op)).await
}

fn get(key: &str) -> RangeRequest {
    RangeRequest::new(KeyRange::Single(key.to_owned().into()))
}

async fn value(node: &Node, key: &str) -> Option<String> {
    let reply = node.local().range(get(key)).await.unwrap().body;
    reply.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path(), &[EngineKind::Redb]);
    let node = start(&configs).await.remove(0);
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(node.has_leader(), "a single member stays leader without hearing from any peer");
    for i in 0..100 {
        let response = write(&node, Op::Put(put(&format!("k{i}"), "v"))).await.unwrap();
        assert_eq!(response.header.revision, Revision::new(i + 2));
    }
    let lease = node.local().lease_grant(LeaseId::NONE, 100).await.unwrap().body;
    write(&node, Op::Put(Put { lease: lease.0, ..put("leased", "x") })).await.unwrap();
    write(&node, Op::DeleteRange(DeleteRange { range: KeyRange::Single("k7".into()), prev_kv: false })).await.unwrap();
    node.local().compact(Revision::new(50), true).await.unwrap();
    let hash = node.hash_kv(Revision::ZERO).await.unwrap().body;
    node.shutdown().await;
    drop(node);

    let node = start(&configs).await.remove(0);
    assert_eq!(value(&node, "k5").await.as_deref(), Some("v"));
    assert_eq!(value(&node, "k7").await, None);
    assert_eq!(node.hash_kv(Revision::ZERO).await.unwrap().body, hash);
    let ttl = node.local().lease_time_to_live(lease.0, true).await.unwrap().body;
    assert_eq!((ttl.granted_ttl_seconds, ttl.keys.len()), (100, 1));
    let old = RangeRequest { revision: Revision::new(10), ..get("k1") };
    assert_eq!(node.local().range(old).await.unwrap_err(), Error::Rejected(Rejection::Compacted));
    assert_eq!(write(&node, Op::Put(put("after", "x"))).await.unwrap().header.revision, Revision::new(104));
    node.shutdown().await;
}

/// More reads than may run at once, under concurrent writes. Waiting reads restart, possibly at a later revision.
#[tokio::test(flavor = "multi_thread")]
async fn queued_long_ranges_are_complete_and_from_one_revision() {
    let dir = tempfile::tempdir().unwrap();
    let node = Arc::new(start(&configs(dir.path(), &[EngineKind::Redb])).await.remove(0));
    // Three chunks.
    let value = "x".repeat(600 << 10);
    for number in 0..5 {
        write(&node, Op::Put(put(&format!("long/{number}"), &value))).await.unwrap();
    }
    let reads: Vec<_> = (0..24)
        .map(|_| {
            let node = Arc::clone(&node);
            let range = KeyRange::Interval { start: "long/".into(), end: "long0".into() };
            tokio::spawn(async move { node.local().range(RangeRequest::new(range)).await })
        })
        .collect();
    for number in 0..20 {
        write(&node, Op::Put(put("long/4", &format!("{number}")))).await.unwrap();
    }
    for read in reads {
        let response = read.await.unwrap().unwrap();
        assert_eq!((response.body.kvs.len(), response.body.count), (5, 5));
        let last = response.body.kvs.iter().map(|kv| kv.mod_revision).max().unwrap();
        assert_eq!(last, response.header.revision, "each write is of one of these keys");
    }
    node.shutdown().await;
}

/// Covers reads in steps, reads on a dedicated thread, and transactions.
#[tokio::test(flavor = "multi_thread")]
async fn the_response_size_limit_applies_to_reads_and_writes() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { answer_bytes_max: 2 << 20, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
    let node = start(&[config]).await.remove(0);
    let value = "x".repeat(600 << 10);
    for number in 0..4 {
        write(&node, Op::Put(put(&format!("long/{number}"), &value))).await.unwrap();
    }
    let range = KeyRange::Interval { start: "long/".into(), end: "long0".into() };
    let all = RangeRequest::new(range.clone());
    let sorted = RangeRequest { sort_order: SortOrder::Descend, ..all.clone() };
    let outcomes = [
        node.local().range(all.clone()).await.map(drop),
        node.local().range(sorted.clone()).await.map(drop),
        node.local().execute(Txn::of(Op::Range(all))).await.map(drop),
        write(&node, Op::DeleteRange(DeleteRange { range, prev_kv: true })).await.map(drop),
    ];
    for outcome in outcomes {
        assert_matches!(outcome, Err(Error::AnswerTooLarge { .. }));
    }
    let last = node.local().range(RangeRequest { limit: 3, ..sorted }).await.unwrap().body;
    assert_eq!((last.kvs.len(), &last.kvs[0].key[..], last.count), (3, &b"long/3"[..], 4));
    let range = KeyRange::Interval { start: "long/1".into(), end: "long0".into() };
    let responses = write(&node, Op::DeleteRange(DeleteRange { range, prev_kv: true })).await.unwrap().body.responses;
    assert_matches!(&responses[..], [OpReply::DeleteRange { deleted: 3, prev_kvs, .. }] if prev_kvs.len() == 3);
    node.shutdown().await;
}

/// Under writes, maintenance runs every 50 ms. At one compaction step per run, this would take half a minute.
#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_up_with_writes() {
    let dir = tempfile::tempdir().unwrap();
    let config = configs(dir.path(), &[EngineKind::Redb]).remove(0);
    let config = Config { compaction_batch: 1, compaction_pause: Duration::from_millis(1), ..config };
    let node = start(&[config]).await.remove(0);
    let puts = (0..600).map(|number| write(&node, Op::Put(put(&format!("k{}", number % 300), "v"))));
    assert!(futures::future::join_all(puts).await.iter().all(Result::is_ok));
    let writes = async { while write(&node, Op::Put(put("more", "v"))).await.is_ok() {} };
    let compaction = tokio::time::timeout(WAIT_TIMEOUT, node.local().compact(Revision::new(601), true));
    tokio::select! {
        () = writes => panic!("a write failed"),
        done = compaction => { done.expect("it keeps up").unwrap(); }
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_engine_file_shrinks_after_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { wal_segment_bytes: 16 << 20, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
    let node = start(&[config]).await.remove(0);
    let mut large = vec![0_u8; 1_000_000];
    rand::fill(&mut large[..]);
    for number in 0..80 {
        node.keyspace().put(format!("old/{number}"), large.clone()).await.unwrap();
    }
    let range = KeyRange::From { start: "old/".into() };
    let deleted = write(&node, Op::DeleteRange(DeleteRange { range, prev_kv: false })).await.unwrap();
    write(&node, Op::Put(put("kept", "v"))).await.unwrap();
    node.local().compact(deleted.header.revision, true).await.unwrap();
    eventually("the file to shrink", async || accept_if(node.status().db_size_bytes, |&size| size <= 8 << 20)).await;
    assert_eq!(value(&node, "kept").await.as_deref(), Some("v"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_rejected_at_the_index_memory_limit_until_keys_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { index_bytes_max: 20_000, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
    let node = start(&[config]).await.remove(0);
    let mut number = 0;
    // Long keys reach the limit in a few dozen fsyncs.
    while write(&node, Op::Put(put(&format!("k{number:0500}"), "v"))).await.is_ok() {
        number += 1;
    }
    assert_eq!(write(&node, Op::Put(put("k", "v"))).await.unwrap_err(), Error::Rejected(Rejection::NoSpace));
    let range = KeyRange::From { start: "k".into() };
    let deleted = write(&node, Op::DeleteRange(DeleteRange { range, prev_kv: false })).await.unwrap();
    node.local().compact(deleted.header.revision, true).await.unwrap();
    eventually("the alarm to clear", async || write(&node, Op::Put(put("k", "v"))).await).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_count_towards_the_memory_limit() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { index_bytes_max: 20_000, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
    let node = start(&[config]).await.remove(0);
    let name = |number: usize| format!("{number:0500}");
    let mut roles = 0;
    while roles < 40 && node.auth_change(AuthCommand::RoleAdd { role: name(roles) }).await.is_ok() {
        roles += 1;
    }
    let add = async || node.auth_change(AuthCommand::RoleAdd { role: name(0) }).await;
    eventually("the alarm", async || add().await.err() == Some(Error::Rejected(Rejection::NoSpace))).await;
    for number in 0..roles {
        node.auth_change(AuthCommand::RoleDelete { role: name(number) }).await.unwrap();
    }
    eventually("the alarm to clear", async || add().await).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_stops_growing_while_its_expiry_still_fits_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { index_bytes_max: 1_000_000, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
    let node = start(&[config]).await.remove(0);
    let lease = node.local().lease_grant(LeaseId::new(7), 600).await.unwrap().body.0;
    // The index stores the common prefix once, but each tombstone would have its own copy.
    let leased = |number| Put { lease, ..put(&format!("{}{number}", "k".repeat(600)), "v") };
    for outcome in futures::future::join_all((0..1100).map(|number| write(&node, Op::Put(leased(number))))).await {
        assert_matches!(outcome, Ok(_) | Err(Error::Rejected(Rejection::NoSpace)));
    }
    eventually("the alarm", async || write(&node, Op::Put(put("k", "v"))).await.is_err()).await;
    assert_eq!(write(&node, Op::Put(leased(0))).await.unwrap_err(), Error::Rejected(Rejection::NoSpace));
    node.local().lease_revoke(lease).await.unwrap();
    eventually("the alarm to clear", async || write(&node, Op::Put(put("k", "v"))).await).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_cannot_all_claim_the_rest_of_a_quota() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { quota_bytes: 1_000_000, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
    let node = start(&[config]).await.remove(0);
    let puts = (0..40).map(|number| write(&node, Op::Put(put(&number.to_string(), &"v".repeat(100_000)))));
    let accepted = futures::future::join_all(puts).await.iter().flatten().count();
    assert!((1..=10).contains(&accepted), "{accepted}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyspaces_share_the_index_memory_and_the_largest_stops_first() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { index_bytes_max: 1_000_000, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
    let node = start(&[config]).await.remove(0);
    let fill = async |name: &str, key_bytes: usize| {
        node.create_keyspace(name, Default::default(), None).await.unwrap();
        let keyspace = node.open_keyspace(name).await.unwrap();
        keyspace.put("k".repeat(key_bytes), "v").await.unwrap();
        keyspace
    };
    // Each would fit by itself.
    let large = fill("large", 700_000).await;
    let small = fill("small", 150_000).await;
    eventually("the alarm", async || large.put("k", "v").await.is_err()).await;
    assert_eq!(large.put("k", "v").await.unwrap_err(), Error::Rejected(Rejection::NoSpace));
    small.put("k", "v").await.unwrap();
    write(&node, Op::Put(put("k", "v"))).await.unwrap();
    drop(small);
    node.delete_keyspace("small").await.unwrap();
    eventually("the alarm to clear", async || large.put("k", "v").await).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_range_reader_does_not_block_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&configs(dir.path(), &[EngineKind::Redb])).await.remove(0);
    for number in 0..4 {
        write(&node, Op::Put(put(&format!("k{number}"), "v"))).await.unwrap();
    }
    let everything = RangeRequest::new(KeyRange::From { start: "k".into() });
    let mut reader = node.local().range_chunks(everything).await.unwrap();
    let compact = async |revision: Revision| {
        let compacted = tokio::time::timeout(WAIT_TIMEOUT, node.local().compact(revision, true)).await;
        compacted.expect("compaction is not blocked").unwrap();
    };
    assert_eq!(reader.next_chunk(1, 1 << 20).unwrap().kvs.len(), 1);
    compact(reader.header().revision).await;
    assert_eq!(reader.next_chunk(1, 1 << 20).unwrap().kvs.len(), 1, "its own revision is still there");
    compact(write(&node, Op::Put(put("k3", "w"))).await.unwrap().header.revision).await;
    assert_eq!(reader.next_chunk(1, 1 << 20).unwrap_err(), Error::Rejected(Rejection::Compacted));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_of_different_engines_agree_and_survive_the_loss_of_the_leader() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path(), &[EngineKind::Redb, EngineKind::Sled, EngineKind::Redb]);
    let mut nodes = start(&configs).await;
    for (i, node) in nodes.iter().enumerate() {
        write(node, Op::Put(put(&format!("from{i}"), "x"))).await.unwrap();
        // Written through one member, read through every other.
        for other in &nodes {
            assert_eq!(value(other, &format!("from{i}")).await.as_deref(), Some("x"));
        }
    }
    let members = nodes[0].members(true).await.unwrap().body;
    assert_eq!(members.iter().filter(|m| m.name.starts_with('n') && !m.is_learner).count(), 3);

    let leader = nodes[0].status().leader.unwrap();
    let at = nodes.iter().position(|n| n.member_id() == leader).unwrap();
    let health = nodes[0].cluster_health().await.unwrap();
    assert_eq!(health.iter().filter(|m| m.state.as_ref().is_ok_and(|s| s.errors.is_empty())).count(), 3, "{health:?}");
    assert_eq!(health.iter().filter(|m| m.state.as_ref().is_ok_and(|s| s.engine == "sled")).count(), 1);
    assert_eq!(health.iter().filter(|m| m.state.as_ref().is_ok_and(|s| s.is_leader)).count(), 1);
    let lost = nodes.remove(at);
    lost.shutdown().await;
    drop(lost);
    for node in &nodes {
        write(node, Op::Put(put("after", "loss"))).await.unwrap();
        assert_eq!(value(node, "after").await.as_deref(), Some("loss"));
    }
    nodes.push(start(&configs[at..=at]).await.remove(0));
    assert_eq!(value(&nodes[2], "after").await.as_deref(), Some("loss"));
    let hashes: Vec<_> = futures::future::join_all(nodes.iter().map(|n| n.hash_kv(Revision::new(6)))).await;
    let hashes: Vec<_> = hashes.into_iter().map(|h| h.unwrap().body).collect();
    assert!(hashes.windows(2).all(|w| w[0] == w[1]), "{hashes:?}");
    for node in &nodes {
        node.shutdown().await;
    }
}

/// Waits until `has_leader` has returned `expected` continuously for a while.
async fn has_leader_becomes(node: &Node, expected: bool) {
    let mut since = tokio::time::Instant::now();
    eventually("`has_leader` to settle", async || {
        if node.has_leader() != expected {
            since = tokio::time::Instant::now();
        }
        since.elapsed() >= Duration::from_millis(1500)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_on_a_follower_sees_every_change_once() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(&configs(dir.path(), &[EngineKind::Redb; 3])).await;
    let leader = nodes[0].status().leader.unwrap();
    let follower = nodes.iter().find(|n| n.member_id() != leader).unwrap();
    let (control, mut stream) = follower.local().watch_stream();
    control.create(WatchCreate {
        watch_id: 0,
        range: KeyRange::From { start: bytes::Bytes::new() },
        start_revision: Revision::new(2),
        progress_notify: false,
        no_put: false,
        no_delete: false,
        prev_kv: true,
    });
    for i in 0..50 {
        write(&nodes[i % 3], Op::Put(put("k", &i.to_string()))).await.unwrap();
    }
    let mut seen = Vec::new();
    while seen.len() < 50 {
        let message = tokio::time::timeout(WAIT_TIMEOUT, stream.next()).await.expect("an event in time");
        match message.expect("the stream stays open") {
            WatchMessage::Created { .. } => {}
            WatchMessage::Events { events, .. } => seen.extend(events.into_iter().map(|e| e.record.rev.main.get())),
            other => panic!("unexpected {other:?}"),
        }
    }
    assert_eq!(seen, (2..52).collect::<Vec<_>>());
    for node in &nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_expire_and_delete_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(&configs(dir.path(), &[EngineKind::Redb; 3])).await;
    let (id, ttl) = nodes[0].local().lease_grant(LeaseId::NONE, 1).await.unwrap().body;
    assert_eq!(ttl, 5, "raised to the minimum");
    for (i, node) in nodes.iter().enumerate() {
        write(node, Op::Put(Put { lease: id, ..put(&format!("l{i}"), "x") })).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let renewed = tokio::time::Instant::now();
    assert_eq!(nodes[1].local().lease_keep_alive(id).await.unwrap().body, 5);
    eventually("the lease to expire", async || value(&nodes[2], "l0").await.is_none()).await;
    assert!(renewed.elapsed() >= Duration::from_secs(5), "expired early: after {:?}", renewed.elapsed());
    assert_eq!(value(&nodes[0], "l2").await, None, "all keys in one revision");
    assert_eq!(nodes[0].local().lease_keep_alive(id).await.unwrap().body, 0);
    for node in &nodes {
        node.shutdown().await;
    }
}

/// A client that learns that its lease is gone recreates its keys only if they are missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_reported_gone_only_after_its_keys_are_deleted() {
    // More than can be revoked in one second, so the last one has to wait.
    const LEASES: i64 = 1200;
    let dir = tempfile::tempdir().unwrap();
    let node = start(&configs(dir.path(), &[EngineKind::Redb])).await.remove(0);
    let grants = (1..=LEASES).map(|id| node.local().lease_grant(LeaseId::new(id), 2));
    for granted in futures::future::join_all(grants).await {
        assert_eq!(granted.unwrap().body.1, 2);
    }
    let due = tokio::time::Instant::now() + Duration::from_secs(2);
    let last = LeaseId::new(LEASES);
    write(&node, Op::Put(Put { lease: last, ..put("held", "x") })).await.unwrap();
    tokio::time::sleep_until(due + Duration::from_millis(300)).await;
    assert_eq!(node.local().lease_keep_alive(last).await.unwrap().body, 0);
    assert_eq!(value(&node, "held").await, None);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn users_can_be_managed_while_a_member_has_not_started_yet() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(&configs(dir.path(), &[EngineKind::Redb; 3])[..2]).await;
    nodes[0].auth_change(AuthCommand::UserAdd { user: "root".into(), password: None }).await.unwrap();
    for node in &nodes {
        node.shutdown().await;
    }
}

/// The embedding program may have tasks that block its runtime.
#[tokio::test]
async fn a_blocked_caller_runtime_does_not_stop_replication() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(&configs(dir.path(), &[EngineKind::Redb, EngineKind::Redb, EngineKind::Redb])).await;
    let use_every_member = async {
        for (number, node) in nodes.iter().enumerate() {
            write(node, Op::Put(put("k", &number.to_string()))).await.unwrap();
            assert_eq!(value(&nodes[(number + 1) % 3], "k").await, Some(number.to_string()));
        }
    };
    // This blocks the only thread of the runtime that started the nodes.
    std::thread::scope(|scope| {
        scope.spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(use_every_member));
    });
    for node in &nodes {
        node.shutdown().await;
    }
}

/// A network link with high latency and low bandwidth.
#[derive(Clone, Copy)]
struct SlowLink {
    delay: Duration,
    bytes_per_ms: u64,
}

impl SlowLink {
    /// Wraps `stream` so that its traffic passes over this link.
    fn wrap(self, stream: Box<dyn ByteStream>) -> Box<dyn ByteStream> {
        // About the size of a socket buffer.
        let (near, middle) = tokio::io::duplex(2 << 20);
        let ((from_near, to_near), (from_far, to_far)) = (tokio::io::split(middle), tokio::io::split(stream));
        tokio::spawn(self.relay(from_near, to_far));
        tokio::spawn(self.relay(from_far, to_near));
        Box::new(near)
    }

    async fn relay(self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let (sender, mut chunks) = tokio::sync::mpsc::channel(4);
        let send = async move {
            let mut chunk = vec![0; 16 << 10];
            while let Ok(size @ 1..) = from.read(&mut chunk).await {
                let arrival = tokio::time::Instant::now() + self.delay;
                if sender.send((arrival, chunk[..size].to_vec())).await.is_err() {
                    return;
                }
            }
        };
        let deliver = async move {
            while let Some((arrival, chunk)) = chunks.recv().await {
                tokio::time::sleep_until(arrival).await;
                tokio::time::sleep(Duration::from_millis(chunk.len() as u64 / self.bytes_per_ms)).await;
                if to.write_all(&chunk).await.is_err() {
                    return;
                }
            }
            let _ = to.shutdown().await;
        };
        tokio::join!(send, deliver);
    }
}

/// The real environment, with injected network partitions or slow links.
struct FaultyNetwork {
    inner: OsEnv,
    urls: Mutex<Vec<String>>,
    /// The number of connections to `urls` that still succeed.
    connects_allowed: AtomicUsize,
    link: Option<SlowLink>,
}

impl FaultyNetwork {
    fn blocking(urls: &[String]) -> Arc<Self> {
        Self::blocking_after(0, urls)
    }

    fn blocking_after(connects_allowed: usize, urls: &[String]) -> Arc<Self> {
        let urls = Mutex::new(urls.to_vec());
        let connects_allowed = AtomicUsize::new(connects_allowed);
        Arc::new(Self { inner: OsEnv::new(), urls, connects_allowed, link: None })
    }

    fn slow(link: SlowLink) -> Arc<Self> {
        let (urls, connects_allowed) = Default::default();
        Arc::new(Self { inner: OsEnv::new(), urls, connects_allowed, link: Some(link) })
    }

    fn is_blocked(&self, url: &String) -> bool {
        self.urls.lock().unwrap().contains(url)
            && self.connects_allowed.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err()
    }
}

impl Env for FaultyNetwork {
    fn wall_clock_ms(&self) -> u64 {
        self.inner.wall_clock_ms()
    }

    fn random_u64(&self) -> u64 {
        self.inner.random_u64()
    }

    fn monotonic(&self) -> Duration {
        self.inner.monotonic()
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.inner.disk()
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.inner.lock_dir(dir)
    }

    fn connect(&self, url: String) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        if self.is_blocked(&url) {
            return Box::pin(async { Err(io::ErrorKind::HostUnreachable.into()) });
        }
        let stream = self.inner.connect(url);
        let link = self.link;
        Box::pin(async move {
            let stream = stream.await?;
            Ok(match link {
                Some(link) => link.wrap(stream),
                None => stream,
            })
        })
    }

    fn listen(&self, url: String) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        self.inner.listen(url)
    }

    fn runtime(&self) -> io::Result<Option<Handle>> {
        self.inner.runtime()
    }

    fn spawn_dedicated(&self, name: &'static str, task: BoxFuture<()>) {
        self.inner.spawn_dedicated(name, task);
    }

    fn fatal(&self, reason: &str) {
        self.inner.fatal(reason);
    }
}

/// The follower is needed for the quorum and appends are pipelined, so its log always ends in uncommitted entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_follower_becomes_ready_under_steady_writes() {
    let dir = tempfile::tempdir().unwrap();
    let slow = FaultyNetwork::slow(SlowLink { delay: Duration::from_millis(20), bytes_per_ms: 100_000 });
    let mut nodes = Vec::new();
    for config in &configs(dir.path(), &[EngineKind::Redb; 3])[..2] {
        nodes.push(Node::start_in(config.clone(), slow.clone()).await.unwrap());
    }
    for node in &nodes {
        node.wait_ready().await.unwrap();
    }
    nodes.sort_by_key(Node::leads);
    let follower = nodes.remove(0);
    let leader = nodes.remove(0);
    write(&follower, Op::Put(put("before", "x"))).await.unwrap();
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..32 {
        let leader = leader.clone();
        writers.spawn(async move {
            // Writes may time out while the follower is down.
            while write(&leader, Op::Put(put("k", "v"))).await != Err(Error::Stopped) {}
        });
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    let config = follower.config().clone();
    follower.shutdown().await;
    drop(follower);

    let follower = Node::start_in(config, slow).await.unwrap();
    tokio::time::timeout(WAIT_TIMEOUT, follower.wait_ready()).await.expect("ready under load").unwrap();
    let local = follower.local().range(RangeRequest { serializable: true, ..get("before") }).await.unwrap();
    assert_eq!(local.body.count, 1);
    writers.shutdown().await;
    follower.shutdown().await;
    leader.shutdown().await;
}

/// Returns a single-member cluster and the configuration for a second member.
async fn start_one_of_two(dir: &Path) -> (Node, Config) {
    let all = configs(dir, &[EngineKind::Redb; 2]);
    let first = Config { initial_cluster: all[0].initial_cluster[..1].to_vec(), ..all[0].clone() };
    let node = start(&[first]).await.remove(0);
    write(&node, Op::Put(put("before", "x"))).await.unwrap();
    (node, Config { initial_cluster_state: InitialClusterState::Existing, ..all[1].clone() })
}

/// Waits until a member's metrics contain this line.
async fn wait_for_metric(node: &Node, line: &str) {
    eventually(line, async || node.metrics_text().lines().any(|other| other == line)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_promoted_only_after_publishing_its_data_directory_id() {
    let dir = tempfile::tempdir().unwrap();
    let (node, second) = start_one_of_two(dir.path()).await;
    let others: Vec<String> = node.config().listen_peer_urls.clone();
    node.member_add(second.listen_peer_urls.clone(), false).await.unwrap();
    // Its one connection fetches the membership. After that it cannot publish its attributes, although the leader can
    // reach it.
    let member_env = FaultyNetwork::blocking_after(1, &others);
    let joined = Node::start_in(second, member_env.clone()).await.unwrap();
    eventually("the member to catch up", async || {
        joined.status().applied_index >= node.status().applied_index && joined.status().applied_index.get() > 0
    })
    .await;
    // Long enough for ten promotion checks.
    tokio::time::sleep(Duration::from_secs(1)).await;
    wait_for_metric(&joined, "etcd_server_is_learner 1").await;

    member_env.urls.lock().unwrap().clear();
    wait_for_metric(&joined, "etcd_server_is_learner 0").await;
    joined.wait_ready().await.unwrap();
    joined.shutdown().await;
    node.shutdown().await;
}

/// Simulates a crash after the engine's fsync but before the log's, with a deposed leader's entry still in the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_starts_when_its_log_conflicts_with_its_last_applied_entry() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path(), &[EngineKind::Redb]);
    for value in ["one", "two"] {
        let node = start(&configs).await.remove(0);
        write(&node, Op::Put(put("k", value))).await.unwrap();
        node.shutdown().await;
    }
    crate::log_edit::write_entry(&configs[0].data_dir, |term, index| LogEntry {
        term: term - 1,
        index,
        body: "x".into(),
    })
    .await;
    for after in ["three", "four"] {
        let node = start(&configs).await.remove(0);
        assert_eq!(value(&node, "k").await.as_deref(), Some("two"));
        write(&node, Op::Put(put("after", after))).await.unwrap();
        node.shutdown().await;
    }
    let node = start(&configs).await.remove(0);
    assert_eq!(value(&node, "after").await.as_deref(), Some("four"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_engine_fails_startup_with_recovery_advice() {
    let dir = tempfile::tempdir().unwrap();
    let mut configs = configs(dir.path(), &[EngineKind::Redb]);
    configs[0].wal_keep_bytes = 64 << 10;
    let node = start(&configs).await.remove(0);
    let value = "v".repeat(64 << 10);
    // Write until the first segment has been purged.
    let log = configs[0].data_dir.join("wal").join(format!("{:016x}.wal", 1));
    eventually("the log to be purged", async || {
        write(&node, Op::Put(put("k", &value))).await.unwrap();
        !log.exists()
    })
    .await;
    node.shutdown().await;
    drop(node);
    std::fs::remove_file(configs[0].data_dir.join("engine.redb")).unwrap();
    let Err(Error::Fatal(text)) = Node::start(configs[0].clone()).await else { panic!("startup should fail") };
    for fragment in [
        "the log begins after entry",
        "but the storage engine has nothing after entry 0: its files were lost",
        "`quorate member remove`",
        "`quorate member add`",
        "--initial-cluster-state existing",
    ] {
        assert!(text.contains(fragment), "{fragment}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_does_not_take_over_an_old_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut configs = configs(dir.path(), &[EngineKind::Redb]);
    let log = dir.path().join("log");
    configs[0].wal_dir = Some(log.clone());
    start(&configs).await.remove(0).shutdown().await;
    std::fs::remove_dir_all(&configs[0].data_dir).unwrap();
    for _ in 0..2 {
        let Err(Error::Fatal(text)) = Node::start(configs[0].clone()).await else { panic!("startup should fail") };
        assert!(text.contains(log.to_str().unwrap()) && text.contains("empty this directory, too"), "{text}");
    }
    // Corrupt the first record.
    let segment = log.join(format!("{:016x}.wal", 1));
    let mut content = std::fs::read(&segment).unwrap();
    content[64] ^= 1;
    std::fs::write(&segment, content).unwrap();
    let Err(Error::Fatal(text)) = Node::start(configs[0].clone()).await else { panic!("startup should fail") };
    assert!(text.contains("is corrupt at offset"), "{text}");
    std::fs::remove_dir_all(&log).unwrap();
    // The failed starts left nothing behind.
    start(&configs).await.remove(0).shutdown().await;
}

/// Otherwise the first member would read the second's entries at its next start.
#[tokio::test(flavor = "multi_thread")]
async fn two_members_cannot_share_a_wal_directory() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let [first, second] = ["first", "second"].map(|name| {
        let config = configs(&dir.path().join(name), &[EngineKind::Redb]).remove(0);
        Config { wal_dir: Some(log.clone()), ..config }
    });
    let node = start(std::slice::from_ref(&first)).await.remove(0);
    let Err(Error::Fatal(text)) = Node::start(second).await else { panic!("startup should fail") };
    assert!(text.contains("the write-ahead log is in use by another process"), "{text}");
    write(&node, Op::Put(put("k", "v"))).await.unwrap();
    node.shutdown().await;
    drop(node);
    let node = start(&[first]).await.remove(0);
    assert_eq!(value(&node, "k").await.as_deref(), Some("v"));
    node.shutdown().await;
}

/// Even though its configuration still lists peers.
#[tokio::test(flavor = "multi_thread")]
async fn a_sole_member_with_a_corrupt_engine_fails_instead_of_waiting_for_peers() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path(), &[EngineKind::Redb; 2]);
    let nodes = start(&configs).await;
    futures::future::join_all(nodes.iter().map(|node| node.shutdown())).await;
    drop(nodes);
    let read = |file: &str| std::fs::read_to_string(configs[0].data_dir.join(file)).unwrap_or_default();
    let identity = read("IDENTITY");
    let node = start(&[Config { force_new_cluster: true, ..configs[0].clone() }]).await.remove(0);
    eventually("an empty list of peers", async || read("PEERS") == "quorate-peers-1\ncrc32c b1396580\n").await;
    assert_eq!(read("IDENTITY"), identity, "the identity does not depend on the membership");
    node.shutdown().await;
    drop(node);
    let engine = configs[0].data_dir.join("engine.redb");
    let mut content = std::fs::read(&engine).unwrap();
    // The few pages in use can be anywhere in the file.
    content[4096..].fill(0xff);
    std::fs::write(&engine, content).unwrap();
    let started = tokio::time::timeout(WAIT_TIMEOUT, Node::start(configs[0].clone())).await;
    let error = started.expect("it does not wait").err();
    assert_matches!(error, Some(Error::Fatal(_)));
}

/// As in etcd. Some clients discover the cluster this way.
#[tokio::test(flavor = "multi_thread")]
async fn the_peer_port_serves_version_and_members_over_plain_http() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path(), &[EngineKind::Memory]);
    let node = start(&configs).await.remove(0);
    let url = &configs[0].listen_peer_urls[0];
    let http_get = async |path: &str| {
        let mut stream = tokio::net::TcpStream::connect(url.trim_start_matches("http://")).await.unwrap();
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    };
    let members = format!(
        r#"[{{"id":{},"peerURLs":["{url}"],"name":"n0","clientURLs":["http://n0:2379"]}}]"#,
        node.member_id().get()
    );
    let response = http_get("/members").await;
    assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with(&members), "{response}");
    let response = http_get("/version").await;
    let version = r#"{"etcdserver":"3.6.10","etcdcluster":"3.6.0","storage":"3.6.0"}"#;
    assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with(version), "{response}");
    assert!(http_get("/").await.starts_with("HTTP/1.1 404 "));
    node.shutdown().await;
}

/// Of conflicting changes requested concurrently, only one succeeds.
#[tokio::test(flavor = "multi_thread")]
async fn only_one_of_several_conflicting_member_adds_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(&configs(dir.path(), &[EngineKind::Memory; 3])).await;
    let urls: Vec<String> = (0..9).map(|_| format!("http://127.0.0.1:{}", free_port().unwrap())).collect();
    // Each also has a unique URL, and therefore a different id.
    let add = |index: usize| nodes[index % 3].member_add(vec![urls[0].clone(), urls[index + 1].clone()], false);
    let outcomes = futures::future::join_all((0..8).map(add)).await;
    let rejected = outcomes.iter().filter(|outcome| matches!(outcome, Err(Error::PeerUrlExists))).count();
    assert_eq!((outcomes.iter().filter(|outcome| outcome.is_ok()).count(), rejected), (1, 7), "{outcomes:?}");
    assert_eq!(nodes[0].members(true).await.unwrap().body.len(), 4);

    let urls: Vec<String> = (0..4).map(|_| format!("http://127.0.0.1:{}", free_port().unwrap())).collect();
    let outcomes = futures::future::join_all(urls.iter().map(|url| nodes[0].member_add(vec![url.clone()], true))).await;
    let full = outcomes.iter().filter(|outcome| matches!(outcome, Err(Error::TooManyLearners))).count();
    assert_eq!((outcomes.iter().filter(|outcome| outcome.is_ok()).count(), full), (1, 3), "{outcomes:?}");
    for node in &nodes {
        node.shutdown().await;
    }
}

/// Apply builds replies of up to 4 MiB. The caller builds a larger one afterwards, from the history.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_reply_shows_the_state_within_its_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&configs(dir.path(), &[EngineKind::Redb])).await.remove(0);
    let value = "x".repeat(1 << 20);
    for number in 0..6 {
        write(&node, Op::Put(put(&format!("long/{number}"), &value))).await.unwrap();
    }
    let range = KeyRange::Interval { start: "long/".into(), end: "long0".into() };
    let old = KeyRange::Interval { start: "long/".into(), end: "long/6".into() };
    let all = Op::Range(RangeRequest::new(range));
    let delete = Op::DeleteRange(DeleteRange { range: old, prev_kv: true });
    let txn = Txn { success: vec![Op::Put(put("long/new", "v")), all.clone(), delete, all], ..Txn::default() };
    let response = node.local().execute(txn).await.unwrap();
    let sizes = response.body.responses.iter().map(|reply| match reply {
        OpReply::Range { reply, .. } => reply.kvs.iter().map(|kv| kv.value.len()).sum(),
        OpReply::DeleteRange { prev_kvs, .. } => prev_kvs.iter().map(|kv| kv.value.len()).sum(),
        _ => 0,
    });
    assert_eq!(sizes.collect::<Vec<usize>>(), [0, (6 << 20) + 1, 6 << 20, 1]);
    node.shutdown().await;
}

/// The check before the proposal cannot see the writes that are still in flight.
#[tokio::test]
async fn a_write_whose_reply_outgrows_the_limit_in_flight_is_applied_without_it() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { answer_bytes_max: 2 << 20, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
    let node = start(&[config]).await.remove(0);
    let value = "x".repeat(1 << 20);
    let range = KeyRange::Interval { start: "long/".into(), end: "long0".into() };
    let puts =
        futures::future::join_all((0..6).map(|number| write(&node, Op::Put(put(&format!("long/{number}"), &value)))));
    let delete = Txn::of(Op::DeleteRange(DeleteRange { range: range.clone(), prev_kv: true }));
    // The runtime has one thread, so all seven are queued in this order before the first is proposed.
    let (puts, deleted) = futures::future::join(puts, node.local().execute_or_drop_reply(delete)).await;
    assert!(puts.iter().all(Result::is_ok));
    assert!(deleted.unwrap().body.is_none());
    assert_eq!(node.local().range(RangeRequest::new(range)).await.unwrap().body.count, 0);
    node.shutdown().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_last_member_reports_no_leader() {
        let dir = tempfile::tempdir().unwrap();
        let configs = configs(dir.path(), &[EngineKind::Redb; 3]);
        let nodes = start(&configs).await;
        has_leader_becomes(&nodes[0], true).await;
        let leader = nodes[0].status().leader.unwrap();
        let (first, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.member_id() == leader);
        first[0].shutdown().await;
        has_leader_becomes(others[0], true).await;
        let next = others[0].status().leader.unwrap();
        let (second, last): (Vec<_>, Vec<_>) = others.into_iter().partition(|node| node.member_id() == next);
        // This transfers leadership to the last member, which may accept it and then never hear from a follower.
        second[0].shutdown().await;
        has_leader_becomes(last[0], false).await;
        assert_eq!(last[0].status().leader, None, "no former leader is reported, itself included");
        assert_matches!(
            write(last[0], Op::Put(put("a", "b"))).await,
            Err(Error::NoLeader | Error::Timeout | Error::TimeoutLeaderFailure)
        );
        last[0].shutdown().await;
    }

    /// A heartbeat response arrives after the next heartbeat is due, and a large value takes more than three election
    /// timeouts to send.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_slow_network_does_not_cause_an_election() {
        let dir = tempfile::tempdir().unwrap();
        // The put below takes twice the election timeout.
        let slow = FaultyNetwork::slow(SlowLink { delay: Duration::from_millis(60), bytes_per_ms: 150 });
        let mut nodes = Vec::new();
        for config in configs(dir.path(), &[EngineKind::Redb; 3]) {
            nodes.push(Node::start_in(Config { write_timeout: WAIT_TIMEOUT, ..config }, slow.clone()).await.unwrap());
        }
        for node in &nodes {
            tokio::time::timeout(WAIT_TIMEOUT, node.wait_ready()).await.expect("ready in time").unwrap();
        }
        let before = nodes[0].status();
        let leader = nodes.iter().find(|node| node.leads()).unwrap();
        write(leader, Op::Put(put("large", &"v".repeat(900_000)))).await.unwrap();
        for node in &nodes {
            let now = node.status();
            assert_eq!((now.leader, now.term), (before.leader, before.term));
        }
        for node in &nodes {
            node.shutdown().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_joining_member_ignores_a_lagging_peer() {
        let dir = tempfile::tempdir().unwrap();
        let all = configs(dir.path(), &[EngineKind::Redb; 5]);
        let url = |member: usize| all[member].listen_peer_urls[0].clone();
        let first: Vec<Config> = all[..3]
            .iter()
            .map(|config| Config {
                learners_max: 2,
                initial_cluster: config.initial_cluster[..3].to_vec(),
                ..config.clone()
            })
            .collect();
        // Partition the lagging member from the others in both directions.
        let peers_env = FaultyNetwork::blocking(&[]);
        let member_env = FaultyNetwork::blocking(&[url(0), url(1)]);
        let mut nodes = Vec::new();
        for config in &first[..2] {
            nodes.push(Node::start_in(config.clone(), peers_env.clone()).await.unwrap());
        }
        let lagging = Node::start(first[2].clone()).await.unwrap();
        for node in nodes.iter().chain([&lagging]) {
            node.wait_ready().await.unwrap();
        }
        peers_env.urls.lock().unwrap().push(url(2));
        lagging.shutdown().await;
        drop(lagging);
        for member in [3, 4] {
            nodes[0].member_add(vec![url(member)], true).await.unwrap();
        }
        let lagging = Node::start_in(first[2].clone(), member_env.clone()).await.unwrap();

        // The joining member queries the lagging peer and a current one.
        let joining = |member: usize, through: &[usize]| Config {
            initial_cluster: through.iter().chain([&member]).map(|i| all[member].initial_cluster[*i].clone()).collect(),
            initial_cluster_state: InitialClusterState::Existing,
            ..all[member].clone()
        };
        let joined = tokio::time::timeout(WAIT_TIMEOUT, Node::start(joining(3, &[2, 0]))).await;
        nodes.push(joined.expect("it joins without waiting for the lagging peer").unwrap());

        // Only the lagging peer can be queried, and it stays stale until the partition heals.
        let mut joined = tokio::spawn(Node::start(joining(4, &[2])));
        let early = tokio::time::timeout(Duration::from_secs(4), &mut joined).await;
        assert!(early.is_err(), "the lagging peer's response is not accepted");
        peers_env.urls.lock().unwrap().clear();
        member_env.urls.lock().unwrap().clear();
        let joined = tokio::time::timeout(WAIT_TIMEOUT, joined).await.expect("it joins in time");
        nodes.extend([joined.unwrap().unwrap(), lagging]);
        for node in &nodes {
            tokio::time::timeout(WAIT_TIMEOUT, node.wait_ready()).await.expect("ready in time").unwrap();
        }
        for node in &nodes {
            node.shutdown().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lease_gets_its_ttl_back_after_a_loss_of_quorum() {
        let dir = tempfile::tempdir().unwrap();
        let configs = configs(dir.path(), &[EngineKind::Redb; 2]);
        let mut nodes = start(&configs).await;
        let offline = nodes.iter().position(|node| !node.leads()).unwrap();
        let (id, ttl) = nodes[offline].local().lease_grant(LeaseId::NONE, 5).await.unwrap().body;
        nodes.remove(offline).shutdown().await;
        let leader = nodes.remove(0);
        tokio::time::sleep(Duration::from_secs(6)).await;
        // The restarted member cannot request votes, so the leader stays the same.
        let back = Node::start_in(configs[offline].clone(), FaultyNetwork::blocking(&leader.config().listen_peer_urls))
            .await
            .unwrap();
        assert_eq!(eventually("a quorum", async || leader.local().lease_keep_alive(id).await).await.body, ttl);
        back.shutdown().await;
        leader.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_removed_before_it_received_the_membership_learns_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let all = configs(dir.path(), &[EngineKind::Redb; 2]);
        let peers_env = FaultyNetwork::blocking(&all[1].listen_peer_urls);
        let first = Config { initial_cluster: all[0].initial_cluster[..1].to_vec(), ..all[0].clone() };
        let node = Node::start_in(first, peers_env.clone()).await.unwrap();
        node.wait_ready().await.unwrap();
        let id = node.member_add(all[1].listen_peer_urls.clone(), true).await.unwrap().body.0.id;
        // It learns only its identity, because the leader cannot reach it.
        let second = Config { initial_cluster_state: InitialClusterState::Existing, ..all[1].clone() };
        let joined = Node::start(second.clone()).await.unwrap();
        assert_eq!(joined.member_id(), id);
        joined.shutdown().await;
        drop(joined);
        node.member_remove(id).await.unwrap();
        peers_env.urls.lock().unwrap().clear();

        let back = Node::start(second).await.unwrap();
        assert_eq!(back.members(false).await.unwrap().body, [], "it knows peers only from its configuration");
        let reason = tokio::time::timeout(WAIT_TIMEOUT, back.stopped()).await.expect("it learns of its removal");
        assert_matches!(&reason, Error::Removed(text) if text.contains("permanently removed"), "{reason}");
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_delete_of_more_keys_than_fit_in_memory_is_rejected_and_works_in_parts() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { index_bytes_max: 2 << 20, ..configs(dir.path(), &[EngineKind::Redb]).remove(0) };
        let node = start(&[config]).await.remove(0);
        let delete = |start: &'static str, end: &'static str| {
            let range = KeyRange::Interval { start: start.into(), end: end.into() };
            write(&node, Op::DeleteRange(DeleteRange { range, prev_kv: false }))
        };
        for key in ["few/1", "few/2"] {
            write(&node, Op::Put(put(key, ""))).await.unwrap();
        }
        // Fill the index until it raises NOSPACE, which leaves deleting as the only way out.
        let mut keys = 0;
        loop {
            let puts = (keys..keys + 100).map(|number| Op::Put(put(&format!("{}/{number}", number % 10), "")));
            match node.local().execute(Txn { success: puts.collect(), ..Txn::default() }).await {
                Ok(_) => keys += 100,
                Err(error) => break assert_eq!(error, Error::Rejected(Rejection::NoSpace)),
            }
        }
        assert_matches!(delete("0", ":").await, Err(Error::AnswerTooLarge { .. }));
        let responses = delete("few/", "few0").await.unwrap().body.responses;
        assert_matches!(responses[..], [OpReply::DeleteRange { deleted: 2, .. }]);
        node.shutdown().await;
    }
}
