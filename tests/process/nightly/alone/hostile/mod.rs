//! Greedy and malicious clients attack members that have a memory limit. During and after the attack, other clients
//! must be served, the leader must not change, and no member may exceed its limit.

mod attack;
mod wire;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use attack::Attack;
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::client::Client;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::memory::peak_bytes;

// The attack targets the API layer, so one mixed cluster covers both engines.
engine_tests! {
    an_attack_does_not_harm_other_clients: mixed;
}

/// The memory limit per member: the sum of the limits below plus the default caches.
const MEMORY_MIB: u32 = 1024;
/// The attack lasts at least this long, and until every limit has rejected a request.
const ATTACK_MIN: Duration = Duration::from_secs(6);
/// Writes that a well-behaved client must have had acknowledged before the attack ends.
const WRITES_MIN: usize = 5;
/// The number of 1 MiB values that the attackers list.
const HUGE_VALUES: usize = 32;

async fn an_attack_does_not_harm_other_clients(engines: Engines) {
    let spec = ClusterSpec::new(3)
        .on(engines)
        .with_memory_limit(MEMORY_MIB)
        .quorate_flag("--max-concurrent-requests=2048")
        .quorate_flag("--max-inflight-bytes=33554432")
        .quorate_flag("--max-proposal-bytes=16777216")
        .quorate_flag("--max-response-buffer-bytes=67108864")
        .quorate_flag("--max-watchers-per-stream=2000")
        .quorate_flag("--max-leases=5");
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    if !cluster.is_quorate() {
        return println!("etcd has no such limits");
    }
    let clients: Vec<Client> = (0..cluster.len()).map(|member| cluster.client(member)).collect();
    for number in 0..HUGE_VALUES {
        clients[0].put(&attack::huge_key(number), &"x".repeat(1 << 20)).await.expect("a put");
    }
    let leader = cluster.wait_leader().await;
    let term = term(&clients[0]).await;

    let attack = Attack::start(&cluster.endpoints());
    let acknowledged = run_normal_client(&cluster, &attack).await;
    let outcomes = attack.finish().await;

    println!("attacker outcomes:\n{outcomes}");
    for member in 0..cluster.len() {
        assert!(cluster.try_exit(member).is_none(), "m{member} exited");
        let peak = peak_bytes(cluster.pid(member)).expect("the member is running") >> 20;
        println!("m{member} peaked at {peak} MiB");
        assert!(peak < u64::from(MEMORY_MIB), "m{member} peaked at {peak} MiB");
    }
    for client in &clients {
        client.put("after", "x").await.expect("a put after the attack");
        client.get("after", false).await.expect("a read after the attack");
    }
    assert_eq!(cluster.wait_leader().await, leader, "the leader changed");
    assert_eq!(self::term(&clients[0]).await, term, "there was an election");
    check(&clients[1], &acknowledged).await;
    cluster.assert_replicas_equal().await;
}

async fn term(client: &Client) -> u64 {
    client.status().await.expect("a status").raft_term
}

/// Runs a well-behaved client until the attack has reached every limit. Returns the revision of each acknowledged
/// write.
async fn run_normal_client(cluster: &Cluster, attack: &Attack) -> BTreeMap<String, i64> {
    let clients: Vec<_> = cluster.endpoints().iter().map(|endpoint| Client::new(endpoint, WAIT_TIMEOUT)).collect();
    let start = Instant::now();
    let mut acknowledged = BTreeMap::new();
    let mut errors = BTreeMap::new();
    let mut number = 0;
    while start.elapsed() < ATTACK_MIN
        || acknowledged.len() < WRITES_MIN
        || !attack.outcomes().has_reached_every_limit()
    {
        assert!(start.elapsed() < WAIT_TIMEOUT, "write errors: {errors:?}; attacker outcomes:\n{}", attack.outcomes());
        number += 1;
        let key = format!("patient/{number:06}");
        match clients[number % clients.len()].put(&key, &key).await {
            Ok(revision) => _ = acknowledged.insert(key, revision),
            Err(status) => *errors.entry(format!("{:?} {}", status.code(), status.message())).or_insert(0) += 1,
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    println!("{} of {number} writes were acknowledged during the attack; errors: {errors:?}", acknowledged.len());
    assert!(acknowledged.len() > number / 2, "most normal writes must succeed during the attack");
    acknowledged
}

async fn check(client: &Client, acknowledged: &BTreeMap<String, i64>) {
    let found = client.get_prefix("patient/").await.expect("a read");
    let found: BTreeMap<_, _> = found.kvs.into_iter().map(|kv| (kv.key, kv.mod_revision)).collect();
    for (key, revision) in acknowledged {
        assert_eq!(found.get(key.as_bytes()), Some(revision), "{key}");
    }
}
