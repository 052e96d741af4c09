//! Requests between distant members. Time is simulated, so their latency counts round trips exactly.

use super::cluster::Cluster;
use super::{SETTLE, config};
use futures::future::join_all;
use quorate_node::{Config, Node};
use std::time::Duration;
use tokio::time::Instant;

const ONE_WAY_MS: u64 = 100;

fn distant_cluster(size: usize) -> Cluster {
    let heartbeat_interval = Duration::from_millis(300);
    let mut cluster =
        Cluster::start(size, Config { heartbeat_interval, election_timeout: heartbeat_interval * 10, ..config() });
    for from in 0..size {
        (0..size).for_each(|to| cluster.network.set_link(from, to, |link| link.delay_ms = (ONE_WAY_MS, ONE_WAY_MS)));
    }
    cluster.run_for(SETTLE * 3);
    cluster
}

/// The latency of the slowest of many overlapping requests, in round trips.
async fn slowest(node: Node, writes: bool) -> f64 {
    let keyspace = node.keyspace();
    let requests = (0..100).map(async |number| {
        tokio::time::sleep(Duration::from_millis(7) * number).await;
        let began = Instant::now();
        if writes {
            keyspace.put("k", "v").await.unwrap();
        } else {
            keyspace.get("k").await.unwrap();
        }
        began.elapsed()
    });
    join_all(requests).await.into_iter().max().unwrap().div_duration_f64(Duration::from_millis(2 * ONE_WAY_MS))
}

#[test]
fn no_request_waits_for_an_earlier_round_trip() {
    for (size, follower_read) in [(3, 1.0), (5, 2.0)] {
        let mut cluster = distant_cluster(size);
        let leader = cluster.leader();
        let follower = (leader + 1) % size;
        for (member, writes, needed) in
            [(leader, true, 1.0), (leader, false, 1.0), (follower, true, 2.0), (follower, false, follower_read)]
        {
            let took = cluster.call(member, move |node| slowest(node, writes));
            assert!((needed..needed + 0.25).contains(&took), "{size} voters, m{member}, writes: {writes}: {took}");
        }
    }
}

#[test]
fn a_leader_and_one_follower_of_five_confirm_no_read() {
    let mut cluster = distant_cluster(5);
    let leader = cluster.leader();
    (2..5).for_each(|offset| cluster.set_isolated((leader + offset) % 5, true));
    // Both reads start within the leader's lease.
    let read = |member| cluster.spawn(member, |node| async move { node.keyspace().get("k").await });
    for mut outcome in [leader, (leader + 1) % 5].map(read) {
        cluster.run_until("the read to end", |_| !outcome.is_empty());
        assert!(outcome.try_recv().unwrap().is_err());
    }
}

#[test]
fn reads_continue_when_either_follower_falls_silent() {
    let mut cluster = distant_cluster(3);
    let leader = cluster.leader();
    for silent in [1, 2, 1].map(|offset| (leader + offset) % 3) {
        cluster.network.set_link(silent, leader, |link| link.blocked = true);
        assert!(cluster.call(leader, |node| slowest(node, false)) < 2.5);
        assert!(cluster.call(leader, |node| slowest(node, false)) < 1.25, "the other follower is now asked first");
        cluster.network.set_link(silent, leader, |link| link.blocked = false);
        cluster.run_for(SETTLE);
    }
}
