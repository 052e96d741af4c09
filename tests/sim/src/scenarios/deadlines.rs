//! How soon a cluster reacts. Tests with real processes set no such limits, because they would measure the machine.

use super::{SETTLE, config};
use crate::cluster::Cluster;
use futures::future::join_all;
use quorate_core::LeaseId;
use std::time::Duration;

/// A follower campaigns within 1.3 election timeouts, and a split vote needs a second round.
const FAILOVER_MAX: Duration = Duration::from_secs(2);

fn leads(cluster: &Cluster, member: usize) -> bool {
    cluster.handles[member].node().is_some_and(|node| node.leads())
}

/// Returns a cluster of three, its leader and its followers.
fn settled_cluster() -> (Cluster, usize, [usize; 2]) {
    let mut cluster = Cluster::start(3, config());
    cluster.run_for(SETTLE);
    let leader = cluster.leader();
    (cluster, leader, [1, 2].map(|offset| (leader + offset) % 3))
}

#[test]
fn a_write_succeeds_soon_after_the_leader_dies() {
    let (mut cluster, leader, [follower, _]) = settled_cluster();
    cluster.machines[leader].kill();
    let mut write = cluster.spawn(follower, |node| async move { node.keyspace().put("k", "v").await });
    cluster.run_for(FAILOVER_MAX);
    write.try_recv().expect("the write is still waiting").unwrap();
}

#[test]
fn an_election_has_its_reason_if_the_first_leader_dies_at_once() {
    let mut cluster = Cluster::start(3, config());
    let leader = cluster.leader();
    cluster.machines[leader].kill();
    cluster.run_for(FAILOVER_MAX);
    let told =
        cluster.call((leader + 1) % 3, |node| async move { node.recent_events(&Default::default(), true).await });
    let elections: Vec<_> = told.unwrap().events.into_iter().filter(|event| event.kind == "election").collect();
    assert!(elections.last().unwrap().message.contains("is the leader, because"), "{elections:?}");
}

#[test]
fn the_wait_for_memory_counts_towards_the_timeout_of_a_write() {
    let mut cluster = Cluster::start(3, quorate_node::Config { inflight_bytes_max: 64 << 10, ..config() });
    let follower = (cluster.leader() + 1) % 3;
    cluster.set_isolated(follower, true);
    // Only one of them fits at a time.
    let put = |node: quorate_node::Node| async move { node.keyspace().put("k", vec![0; 40 << 10]).await };
    let _first = cluster.spawn(follower, put);
    cluster.run_for(Duration::from_secs(4));
    let mut second = cluster.spawn(follower, put);
    cluster.run_for(Duration::from_millis(6900));
    assert!(second.is_empty());
    cluster.run_for(Duration::from_millis(200));
    second.try_recv().expect("the write is still waiting").unwrap_err();
}

#[test]
fn a_restart_of_all_members_waits_only_once_for_one_that_is_silent() {
    let (mut cluster, leader, [follower, silent]) = settled_cluster();
    cluster.set_isolated(silent, true);
    for member in [leader, follower] {
        cluster.machines[member].kill();
        cluster.boot(member);
    }
    let began = cluster.now;
    cluster.wait_ready(follower);
    cluster.fill(follower, 1, 1);
    // One election timeout for the silent member, and an election.
    assert!(cluster.now - began < Duration::from_millis(2600), "it took {:?}", cluster.now - began);
}

#[test]
fn a_lease_expires_one_ttl_after_a_failover() {
    const TTL: Duration = Duration::from_secs(5);
    let (mut cluster, leader, followers) = settled_cluster();
    let grant = cluster
        .call(leader, |node| async move { node.local().lease_grant(LeaseId::new(1), TTL.as_secs() as i64).await });
    grant.unwrap();
    cluster.run_for(TTL / 2);
    cluster.machines[leader].kill();
    cluster.run_until("a new leader", |cluster| followers.iter().any(|follower| leads(cluster, *follower)));

    let leases =
        |cluster: &Cluster| followers.map(|follower| cluster.handles[follower].node().unwrap().local().lease_count());
    cluster.run_for(TTL - Duration::from_millis(100));
    assert_eq!(leases(&cluster), [1, 1], "the new leader grants the full TTL");
    cluster.run_for(Duration::from_millis(1100));
    assert_eq!(leases(&cluster), [0, 0]);
}

#[test]
fn a_leader_hands_over_only_if_its_disk_is_slower_than_the_others() {
    /// Twice as long as a leader tolerates a slow disk.
    const SLOW_FOR: Duration = Duration::from_secs(6);
    let (mut cluster, leader, followers) = settled_cluster();
    let term = |cluster: &Cluster| cluster.handles[leader].node().unwrap().local().header().raft_term;
    let first_term = term(&cluster);
    cluster.machines.iter().for_each(|machine| machine.set_sync_ms((350, 350)));
    let _writes = cluster.spawn(followers[0], |node| async move {
        let keyspace = node.keyspace();
        let write = async |writer: u32| {
            while keyspace.put("k", "v").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(30) * writer).await;
            }
        };
        join_all((1..4).map(write)).await;
    });
    cluster.run_for(SLOW_FOR);
    assert_eq!(term(&cluster), first_term, "all disks are slow");

    followers.iter().for_each(|follower| cluster.machines[*follower].set_sync_ms((1, 1)));
    cluster.run_for(SLOW_FOR);
    assert!(followers.iter().any(|follower| leads(&cluster, *follower)));
}
