//! Network partitions. Each member runs in its own network namespace, and clients can reach all of them.

use std::time::Duration;

use quorate_testkit::wait::eventually;
use quorate_tests::client::Client;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::load::{Load, LoadSpec};

// The engine does not matter here, so each test uses one.
engine_tests! {
    a_minority_rejects_requests_that_need_a_quorum: redb;
    the_leader_is_partitioned_under_load: sled;
    asymmetric_partitions_under_load: mixed;
    three_members_make_progress_with_one_link_cut: redb;
}

async fn assert_writes(client: &Client) {
    eventually("the majority to accept a write", async || client.put("key", "after").await).await;
}

async fn a_minority_rejects_requests_that_need_a_quorum(engines: Engines) {
    let Some(cluster) = Cluster::start(ClusterSpec::new(3).on(engines).in_namespaces()).await else { return };
    let isolated = cluster.wait_leader().await;
    let others = [(isolated + 1) % 3, (isolated + 2) % 3];
    cluster.client(isolated).put("key", "before").await.expect("a put");
    cluster.links().split(&[isolated], &others).expect("a partition");

    // The majority elects a new leader. Clients can still reach the old one.
    assert_writes(&cluster.client(others[0])).await;
    let minority = Client::new(&cluster.endpoint(isolated), Duration::from_secs(2));
    let read = minority.get("key", false).await;
    assert!(read.is_err(), "the minority served a linearizable read: {read:?}");
    let write = minority.put("key", "lost").await;
    assert!(write.is_err(), "the minority acknowledged a write: {write:?}");
    let minority = cluster.client(isolated);
    let (_, kv) = minority.get("key", true).await.expect("a serializable read needs no quorum");
    if cluster.is_quorate() {
        let errors = async || minority.status().await.expect("status needs no quorum").errors;
        eventually("the lost leader in the status", async || errors().await == ["etcdserver: no leader"]).await;
        for (member, text) in [(isolated, "no leader with a quorum"), (others[0], "there is a leader")] {
            eventually(text, async || cluster.log(member).contains(text)).await;
        }
    }
    assert_eq!(kv.expect("the key exists").value, "before");

    cluster.links().heal().expect("heal the partition");
    cluster.wait_serving().await;
    for member in 0..3 {
        let (_, kv) = cluster.client(member).get("key", false).await.expect("a read");
        let value = kv.expect("the key exists").value;
        // The minority's unacknowledged write may still have been committed after the partition healed.
        assert!(value == "after" || value == "lost", "{value:?} at m{member}");
    }
    cluster.assert_replicas_equal().await;
}

async fn the_leader_is_partitioned_under_load(engines: Engines) {
    let spec = ClusterSpec::new(3).on(engines).in_namespaces().with_fast_elections();
    let Some(cluster) = Cluster::start(spec).await else { return };
    let load = Load::start(LoadSpec { seed: 6, ..LoadSpec::default() }, &cluster.endpoints());
    for _ in 0..2 {
        load.wait_progress(100).await;
        let leader = cluster.wait_leader().await;
        cluster.links().split(&[leader], &[(leader + 1) % 3, (leader + 2) % 3]).expect("a partition");
        cluster.wait_new_leader(leader).await;
        load.wait_progress(200).await;
        cluster.links().heal().expect("heal the partition");
        cluster.wait_serving().await;
    }
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

async fn asymmetric_partitions_under_load(engines: Engines) {
    let spec = ClusterSpec::new(3).on(engines).in_namespaces().with_fast_elections();
    let Some(cluster) = Cluster::start(spec).await else { return };
    let load = Load::start(LoadSpec { seed: 8, ..LoadSpec::default() }, &cluster.endpoints());
    for drops_incoming in [true, false] {
        load.wait_progress(100).await;
        let leader = cluster.wait_leader().await;
        for other in [(leader + 1) % 3, (leader + 2) % 3] {
            // A leader that can send but not receive suppresses elections, yet cannot commit.
            let (from, to) = if drops_incoming { (other, leader) } else { (leader, other) };
            cluster.links().cut(from, to).expect("a partition");
        }
        assert_writes(&cluster.client((leader + 1) % 3)).await;
        load.wait_progress(200).await;
        cluster.links().heal().expect("heal the partition");
        cluster.wait_serving().await;
    }
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

async fn three_members_make_progress_with_one_link_cut(engines: Engines) {
    let Some(cluster) = Cluster::start(ClusterSpec::new(3).on(engines).in_namespaces()).await else { return };
    let load = Load::start(LoadSpec { seed: 9, ..LoadSpec::default() }, &cluster.endpoints());
    load.wait_progress(100).await;
    // Cut the leader from one follower. Both still reach the third member, so any leader has a quorum.
    let leader = cluster.wait_leader().await;
    let follower = (leader + 1) % 3;
    cluster.links().split(&[leader], &[follower]).expect("a partition");
    // Long enough for the follower to campaign.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_writes(&cluster.client((leader + 2) % 3)).await;
    load.wait_progress(50).await;
    cluster.links().heal().expect("heal the partition");
    cluster.wait_serving().await;
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}
