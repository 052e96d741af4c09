//! Requests between distant members. Time is simulated, so their latency counts round trips exactly.

use super::{SETTLE, config};
use crate::cluster::Cluster;
use futures::future::join_all;
use quorate_core::LeaseId;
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

#[test]
fn a_read_anywhere_sees_a_write_that_only_a_follower_has_committed() {
    let mut cluster = distant_cluster(3);
    let leader = cluster.leader();
    let [writer, other] = [1, 2].map(|offset| (leader + offset) % 3);
    let before = cluster.revision(leader);
    cluster.machines[other].set_sync_ms((1000, 1000));
    let written = cluster.spawn(writer, |node| async move { node.keyspace().put("k", "v").await.unwrap() });
    // The write reaches the leader, but the acknowledgement does not.
    cluster.run_for(Duration::from_millis(ONE_WAY_MS * 3 / 2));
    cluster.network.set_link(writer, leader, |link| link.blocked = true);
    cluster.run_until("the write to end", |_| !written.is_empty());
    assert_eq!(cluster.revision(leader), before);

    let read = |member| cluster.spawn(member, |node| async move { node.keyspace().get("k").await.unwrap() });
    for mut value in [leader, other].map(read) {
        cluster.run_until("the read to end", |_| !value.is_empty());
        assert!(value.try_recv().unwrap().is_some());
    }
}

#[test]
fn a_write_at_a_follower_waits_for_two_disks() {
    let sync_ms = 800;
    for slow_offset in [0, 1] {
        let mut cluster = distant_cluster(3);
        let leader = cluster.leader();
        cluster.set_isolated((leader + 2) % 3, true);
        cluster.machines[(leader + slow_offset) % 3].set_sync_ms((sync_ms, sync_ms));
        let began = cluster.now;
        cluster.call((leader + 1) % 3, |node| async move { node.keyspace().put("k", "v").await.unwrap() });
        assert!(cluster.now - began > Duration::from_millis(sync_ms));
    }
}

#[test]
fn a_read_does_not_wait_for_announced_entries_that_were_lost_with_their_leader() {
    let mut cluster = distant_cluster(3);
    let leader = cluster.leader();
    let followers = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.call(followers[0], |node| async move { node.keyspace().put("k", "v").await.unwrap() });
    // The followers confirm the leader for the read, but lose its next entries.
    followers.into_iter().for_each(|follower| cluster.machines[follower].set_sync_ms((2000, 2000)));
    for _ in 0..8 {
        let write = |node: Node| async move {
            tokio::time::timeout(Duration::from_millis(50), async { node.keyspace().put("lost", "v").await }).await
        };
        assert!(cluster.call(leader, write).is_err());
    }
    let mut value = cluster.spawn(leader, |node| async move { node.keyspace().get("lost").await });
    cluster.run_for(Duration::from_millis(ONE_WAY_MS * 3));
    assert!(value.is_empty());
    cluster.set_isolated(leader, true);
    for follower in followers {
        cluster.machines[follower].power_cut(1);
        cluster.machines[follower].set_sync_ms((1, 1));
        cluster.boot(follower);
    }
    cluster.wait_ready(followers[0]);
    cluster.set_isolated(leader, false);
    cluster.run_until("the read to end", |_| !value.is_empty());
    value.try_recv().unwrap().unwrap();
}

#[test]
fn a_follower_reports_a_new_lease_after_as_many_round_trips_as_a_read() {
    for (size, needed) in [(3, 1.0), (5, 2.0)] {
        let mut cluster = distant_cluster(size);
        let leader = cluster.leader();
        let lease = LeaseId::new(7);
        cluster.call(leader, move |node| async move { node.local().lease_grant(lease, 60).await }).unwrap();
        let (granted, took) = cluster.call((leader + 1) % size, move |node| async move {
            let began = Instant::now();
            let reply = node.local().lease_time_to_live(lease, true).await.unwrap().body;
            (reply.granted_ttl_seconds, began.elapsed().div_duration_f64(Duration::from_millis(2 * ONE_WAY_MS)))
        });
        assert!(granted == 60 && (needed..needed + 0.25).contains(&took), "{size} voters: {granted} after {took}");
    }
}

#[test]
fn a_leader_and_one_follower_of_five_report_no_time_to_live() {
    let mut cluster = distant_cluster(5);
    let leader = cluster.leader();
    (2..5).for_each(|offset| cluster.set_isolated((leader + offset) % 5, true));
    let ask = |node: Node| async move { node.local().lease_time_to_live(LeaseId::new(7), false).await };
    assert!(cluster.call((leader + 1) % 5, ask).is_err());
}

#[test]
fn a_lease_does_not_age_while_a_stalled_follower_blocks_its_renewals() {
    let mut cluster = distant_cluster(3);
    let leader = cluster.leader();
    let [slow, down] = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.machines[down].kill();
    let lease = LeaseId::new(7);
    cluster.call(leader, move |node| async move { node.local().lease_grant(lease, 6).await }).unwrap();
    cluster.machines[slow].set_sync_ms((9000, 9000));
    let _write = cluster.spawn(slow, |node| async move { node.keyspace().put("k", "v").await });
    cluster.run_for(Duration::from_secs(1));
    cluster.machines[slow].set_sync_ms((1, 1));
    let renew = move |node: Node| async move { node.local().lease_keep_alive(lease).await.unwrap().body };
    let began = cluster.now;
    assert_eq!(cluster.call(leader, renew), 6);
    assert!(cluster.now - began > Duration::from_secs(6), "the renewal was not blocked");
    cluster.run_for(Duration::from_secs(8));
    assert_eq!(cluster.call(leader, renew), 0);
}

#[test]
fn without_early_commit_a_write_at_a_follower_takes_two_round_trips() {
    let mut cluster = distant_cluster(3);
    for member in 0..3 {
        cluster.machines[member].kill();
        cluster.machines[member].options.disable_early_commit = true;
        cluster.boot(member);
    }
    cluster.run_for(SETTLE * 4);
    let follower = (cluster.leader() + 1) % 3;
    let write = |node: Node| async move { node.keyspace().put("k", "v").await.unwrap() };
    let began = cluster.now;
    cluster.call(follower, write);
    assert!(cluster.now - began >= Duration::from_millis(4 * ONE_WAY_MS));
}

mod slow {
    use super::*;

    #[test]
    fn no_request_waits_for_an_earlier_round_trip() {
        for (size, at_follower) in [(3, 1.0), (5, 2.0)] {
            let mut cluster = distant_cluster(size);
            let leader = cluster.leader();
            let follower = (leader + 1) % size;
            for (member, writes, needed) in [
                (leader, true, 1.0),
                (leader, false, 1.0),
                (follower, true, at_follower),
                (follower, false, at_follower),
            ] {
                let took = cluster.call(member, move |node| slowest(node, writes));
                assert!((needed..needed + 0.25).contains(&took), "{size} voters, m{member}, writes: {writes}: {took}");
            }
        }
    }
}

#[test]
fn a_follower_that_misses_the_announcement_of_a_commit_learns_of_it_without_another_write() {
    let mut cluster = distant_cluster(5);
    let leader = cluster.leader();
    let follower = (leader + 1) % 5;
    let written = cluster.spawn(leader, |node| async move { node.keyspace().put("k", "v").await.unwrap() });
    cluster.run_until("the write to end", |_| !written.is_empty());
    // The follower has the entry, and the announcement is on its way.
    cluster.run_for(Duration::from_millis(ONE_WAY_MS / 2));
    cluster.network.reset(leader, follower);
    cluster.run_for(Duration::from_millis(ONE_WAY_MS));
    let revision = cluster.revision(leader);
    assert_eq!(cluster.revision((leader + 2) % 5), revision);
    assert!(cluster.revision(follower) < revision);

    cluster.run_for(SETTLE);
    assert_eq!((cluster.leader(), cluster.revision(follower)), (leader, revision));
}
