//! A member that falls behind the retained log catches up from a snapshot, under load.

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use quorate_proto::quorate_v1::ClusterHealthRequest;
use quorate_proto::state::RECEIVING_SNAPSHOT;
use quorate_testkit::wait::eventually;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::load::{Load, LoadSpec};

// Snapshots move between engines, so cover every pair: `redb` and `sled` test the same engine, `mixed` different ones.
mod alone {
    use super::*;

    engine_tests! {
        a_large_snapshot_does_not_block_writes: redb;
    }
}

mod nightly {
    use super::*;

    engine_tests! {
        a_lagging_member_catches_up_under_load: redb sled mixed;
        all_members_start_from_their_snapshots: redb sled;
        a_graceful_restart_loses_nothing: redb sled mixed;
        a_large_keyspace_keeps_enough_log_for_a_restart: redb;
    }
}

const SIGTERM: i32 = 15;

/// The tests write several times the retained log, which etcd limits in entries and Quorate in bytes.
const FLAG: &str = "--snapshot-count=100";
const QUORATE_FLAGS: [&str; 2] = ["--wal-segment-bytes=65536", "--wal-keep-bytes=131072"];
const KEYS: usize = 200;
const WRITES: usize = 1000;

fn spec(engines: Engines) -> ClusterSpec {
    let spec = ClusterSpec::new(3).on(engines).flag(FLAG);
    QUORATE_FLAGS.iter().fold(spec, |spec, flag| spec.quorate_flag(flag))
}

async fn write(cluster: &Cluster, member: usize) {
    let client = cluster.client(member);
    let value = "v".repeat(1024);
    for number in 0..WRITES {
        client.put(&format!("key/{}", number % KEYS), &value).await.expect("a put");
    }
}

async fn assert_written(cluster: &Cluster, member: usize, rounds: usize) {
    let found = cluster.client(member).get_prefix("key/").await.expect("a read");
    assert_eq!(found.kvs.len(), KEYS);
    for kv in found.kvs {
        assert_eq!(kv.version, (rounds * WRITES / KEYS) as i64, "{kv:?}");
    }
}

async fn a_lagging_member_catches_up_under_load(engines: Engines) {
    let Some(mut cluster) = Cluster::start(spec(engines)).await else { return };
    for (round, prefix) in ["load-a", "load-b"].into_iter().enumerate() {
        let leader = cluster.wait_leader().await;
        // Use a different follower in each round, so that both engines of a mixed cluster receive a snapshot.
        let lagging = (leader + 1 + round) % 3;
        cluster.kill9(lagging);
        write(&cluster, leader).await;

        let spec = LoadSpec { seed: 20, clients: 6, prefix, ..LoadSpec::default() };
        let load = Load::start(spec, &cluster.endpoints());
        cluster.restart(lagging);
        cluster.wait_member_serving(lagging).await;
        load.wait_progress(100).await;
        load.assert_linearizable().await;
        assert_written(&cluster, lagging, round + 1).await;
        cluster.assert_replicas_equal().await;
    }
}

async fn a_large_snapshot_does_not_block_writes(engines: Engines) {
    const MIB: usize = 96;
    let spec = ClusterSpec::new(3).on(engines).quorate_flag("--wal-keep-bytes=131072");
    let Some(mut cluster) = Cluster::start(spec).await.filter(Cluster::is_quorate) else { return };
    let leader = cluster.wait_leader().await;
    let client = cluster.client(leader);
    let lagging = (leader + 1) % 3;
    cluster.kill9(lagging);
    for number in 0..MIB * 4 {
        client.put(&format!("large/{number}"), &"v".repeat(256 << 10)).await.expect("a put");
    }
    cluster.wait_for_flushes().await;
    let term = client.status().await.expect("a status").raft_term;

    cluster.restart(lagging);
    let start = Instant::now();
    let mut slowest = Duration::ZERO;
    let write = async {
        loop {
            let sent = Instant::now();
            client.put("meanwhile", "v").await.expect("a put");
            slowest = slowest.max(sent.elapsed());
        }
    };
    let reports_transfer = async || {
        let health = client.quorate().cluster_health(ClusterHealthRequest {}).await.expect("the members' health");
        health.get_ref().members.iter().flat_map(|member| &member.errors).any(|error| error == RECEIVING_SNAPSHOT)
    };
    let mut has_reported = false;
    let observe = async {
        loop {
            has_reported = has_reported || reports_transfer().await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = write => {}
        () = observe => {}
        () = cluster.wait_member_serving(lagging) => {}
    }
    println!("transferred {MIB} MiB in {:?}; the slowest put took {slowest:?}", start.elapsed());
    assert!(cluster.log(lagging).contains("receiving a snapshot"), "{}", cluster.log(lagging));
    // Compare with the transfer time instead of a constant, because a busy machine slows both.
    assert!(slowest < start.elapsed() / 2, "writes wait for the snapshot");
    assert_eq!(client.status().await.expect("a status").raft_term, term);
    assert!(has_reported, "the members' health hid the transfer");
    eventually("the transfer's end in the members' health", async || !reports_transfer().await).await;
}

/// The member misses more than the default of `--wal-keep-bytes`, but less than an eighth of the stored data.
async fn a_large_keyspace_keeps_enough_log_for_a_restart(engines: Engines) {
    const STORED_MIB: usize = 640;
    const MISSED_MIB: usize = 70;
    let spec = ClusterSpec::new(3).on(engines).quorate_flag("--compression=false");
    let Some(mut cluster) = Cluster::start(spec).await.filter(Cluster::is_quorate) else { return };
    let leader = cluster.wait_leader().await;
    let client = cluster.client(leader);
    let value = "v".repeat(1 << 20);
    let lagging = (leader + 1) % 3;
    for number in 0..STORED_MIB + MISSED_MIB {
        if number == STORED_MIB {
            cluster.wait_for_flushes().await;
            cluster.kill9(lagging);
        }
        client.put(&format!("large/{number}"), &value).await.expect("a put");
    }
    cluster.wait_for_flushes().await;

    cluster.restart(lagging);
    cluster.wait_member_serving(lagging).await;
    assert!(!cluster.log(lagging).contains("receiving a snapshot"), "{}", cluster.log(lagging));
}

async fn all_members_start_from_their_snapshots(engines: Engines) {
    let Some(mut cluster) = Cluster::start(spec(engines)).await else { return };
    let leader = cluster.wait_leader().await;
    write(&cluster, leader).await;
    cluster.crash_all();
    cluster.wait_serving().await;
    for member in 0..3 {
        assert_written(&cluster, member, 1).await;
    }
    cluster.assert_replicas_equal().await;
}

async fn a_graceful_restart_loses_nothing(engines: Engines) {
    let Some(mut cluster) = Cluster::start(spec(engines)).await else { return };
    let leader = cluster.wait_leader().await;
    write(&cluster, leader).await;
    for member in 0..3 {
        let status = cluster.terminate(member).await;
        // After cleaning up, etcd re-raises the signal so that its parent sees it.
        assert!(status.success() || status.signal() == Some(SIGTERM), "{status}");
        cluster.restart(member);
        cluster.wait_member_serving(member).await;
        assert_written(&cluster, member, 1).await;
    }
    cluster.assert_replicas_equal().await;
}
