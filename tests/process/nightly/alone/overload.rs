//! Overload and abusive clients against members in a memory-limited cgroup. No member may be OOM-killed, the leader
//! must not change, and other clients must be served afterwards.

use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, WatchCreateRequest, WatchRequest};
use quorate_testkit::wait::eventually;
use quorate_tests::client::{Client, Target, bytes, prefix_end};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::memory::Usage;
use quorate_tests::tools::skip;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

/// The memory limit per member, including page cache.
const MEMORY_MIB: u32 = 512;
const ATTACK_DURATION: Duration = Duration::from_secs(6);
const PROBES: usize = 60;
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_survives_an_overload_attack() {
    let spec = ClusterSpec::new(3).with_memory_limit(MEMORY_MIB);
    let Some(cluster) = Cluster::start(spec).await else { return };
    if !cluster.is_quorate() {
        return skip("Quorate as the server");
    }
    let leader = cluster.wait_leader().await;
    let other = cluster.client((leader + 1) % 3);
    let status = cluster.client(leader).status().await.expect("a status");

    let peak = attack(&cluster, leader).await;

    cluster.wait_serving().await;
    eventually("a put after the attack", async || other.put("other", "first").await).await;
    for number in 0..PROBES {
        other.put("other", &number.to_string()).await.expect("a put after the attack");
    }
    println!("the leader peaked at {} MiB", peak >> 20);
    let now = cluster.client(leader).status().await.expect("a status");
    assert_eq!((now.leader, now.raft_term), (status.leader, status.raft_term), "the leader changed");
    for member in 0..3 {
        assert_eq!(cluster.memory(member).kills().expect("a count"), 0, "m{member} was OOM-killed");
    }
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_survives_responses_and_events_that_exceed_its_memory() {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1).with_memory_limit(256)).await else { return };
    if !cluster.is_quorate() {
        return skip("Quorate as the server");
    }
    quorate_tests::oversized::run(&Target::new(&cluster.endpoints()), 0, 160).await.expect("clear outcomes");
    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_serving().await;
    assert_eq!(cluster.memory(0).kills().expect("a count"), 0, "the member was OOM-killed");
}

/// Runs all attackers against the leader and returns its peak RSS.
async fn attack(cluster: &Cluster, leader: usize) -> u64 {
    let endpoint = cluster.endpoint(leader);
    let mut attackers = JoinSet::new();
    for number in 0..32 {
        attackers.spawn(put_huge_values(Client::new(&endpoint, Duration::from_secs(2)), number));
    }
    for number in 0..8 {
        attackers.spawn(read_huge_lists(Client::new(&endpoint, Duration::from_secs(2))));
        attackers.spawn(grant_leases(Client::new(&endpoint, Duration::from_secs(2))));
        attackers.spawn(watch_and_never_read(Client::new(&endpoint, Duration::from_secs(2)), 500));
        attackers.spawn(send_garbage(endpoint.clone(), number));
    }
    attackers.spawn(read_all_at_once(Client::new(&endpoint, Duration::from_secs(2))));
    attackers.spawn(open_stalled_requests(endpoint.clone(), 200));
    let start = Instant::now();
    let mut peak = 0;
    while start.elapsed() < ATTACK_DURATION {
        let usage = Usage::of(cluster.pid(leader)).expect("the leader runs");
        peak = peak.max(usage.resident_bytes);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    attackers.shutdown().await;
    peak
}

// The attackers ignore all errors and run until they are aborted.

async fn put_huge_values(client: Client, number: usize) {
    let value = "x".repeat(1 << 20);
    loop {
        let _ = client.put(&format!("attack/{number}"), &value).await;
    }
}

async fn read_huge_lists(client: Client) {
    loop {
        let _ = client.get_prefix("attack/").await;
    }
}

async fn grant_leases(client: Client) {
    loop {
        let _ = client.with_deadline(client.lease().lease_grant(LeaseGrantRequest { ttl: 60, id: 0 })).await;
    }
}

async fn watch_and_never_read(client: Client, watchers: usize) {
    let (requests, receiver) = mpsc::channel(1);
    let Ok(_events) = client.watch().watch(ReceiverStream::new(receiver)).await else { return };
    for _ in 0..watchers {
        let create = WatchCreateRequest {
            key: bytes("attack/"),
            range_end: prefix_end("attack/"),
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        if requests.send(request).await.is_err() {
            break;
        }
    }
    std::future::pending::<()>().await;
}

async fn read_all_at_once(client: Client) {
    loop {
        let mut calls = JoinSet::new();
        for _ in 0..2000 {
            let client = client.clone();
            calls.spawn(async move { client.get("attack/none", false).await });
        }
        calls.join_all().await;
    }
}

/// Sends random bytes after a valid HTTP/2 preface.
async fn send_garbage(endpoint: String, seed: u64) {
    let address = endpoint.trim_start_matches("http://");
    let mut state = seed.wrapping_add(1);
    loop {
        let Ok(mut stream) = TcpStream::connect(address).await else { continue };
        let garbage: Vec<u8> = (0..4096)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                state.to_be_bytes()[0]
            })
            .collect();
        let _ = stream.write_all(&[PREFACE, &garbage].concat()).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Opens connections that stall in the middle of a request header.
async fn open_stalled_requests(endpoint: String, count: usize) {
    let address = endpoint.trim_start_matches("http://");
    let mut open = Vec::new();
    while open.len() < count {
        let Ok(mut stream) = TcpStream::connect(address).await else { continue };
        let _ = stream.write_all(b"POST /v3/kv/put HTTP/1.1\r\nContent-Le").await;
        open.push(stream);
    }
    std::future::pending::<()>().await;
}
