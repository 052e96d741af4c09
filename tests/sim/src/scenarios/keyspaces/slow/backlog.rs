//! A replica can receive a long log much sooner than it applies it. Its backlog must not stall the keyspace's clients.

use crate::scenarios::fleet::Fleet;
use crate::scenarios::incompressible;
use crate::scenarios::keyspaces::scripted::{holders, put, start};
use crate::scenarios::keyspaces::settings;
use quorate_core::{Op, Put, Txn};
use quorate_node::Node;
use std::time::Duration;

const NAME: &str = "app";

/// The machine that applies entries slowly.
const SLOW: usize = 2;

/// Enough that it is still applying them long after it has received them.
const ENTRIES: usize = 400;

fn start_with_slow_machine(replicas: usize, zones: &str) -> Fleet {
    let mut fleet = start("abc", 3, |config| {
        if config.name == format!("m{SLOW}") {
            // Apply waits for a flush after every few entries.
            config.tail_bytes_max = 4 << 10;
            config.flush_interval = Duration::from_millis(1);
        }
    });
    fleet.create_keyspace(NAME, settings(replicas, zones));
    fleet.wait_healthy();
    fleet
}

fn leader(fleet: &Fleet) -> Option<(usize, Node)> {
    (0..3).filter_map(|machine| Some((machine, local_replica(fleet, machine)?))).find(|(_, replica)| replica.leads())
}

/// A machine's replica, whether it serves or not.
fn local_replica(fleet: &Fleet, machine: usize) -> Option<Node> {
    let node = fleet.cluster.handles[machine].node().filter(|_| fleet.cluster.machines[machine].is_up())?;
    node.local_replicas().pop().map(|(_, replica)| replica)
}

fn write_long_log(fleet: &mut Fleet) {
    let (machine, replica) = fleet.eventually(|fleet| leader(fleet).ok_or("no leader".into()));
    fleet.cluster.call(machine, |_| async move {
        let put = Put { key: "k".into(), value: incompressible(1 << 10).into(), ..Put::default() };
        for _ in 0..ENTRIES {
            replica.local().execute(Txn::of(Op::Put(put.clone()))).await.unwrap();
        }
    });
}

/// The keyspace has one voter with a long log. Also returns its new replica on the slow machine.
fn start_with_joining_replica() -> (Fleet, Node) {
    let mut fleet = start_with_slow_machine(1, "a");
    write_long_log(&mut fleet);
    fleet.cluster.machines[SLOW].set_sync_ms((50, 50));
    fleet.update_keyspace(NAME, settings(2, "ac"));
    let joining = fleet.eventually(|fleet| local_replica(fleet, SLOW).ok_or("no new replica".into()));
    (fleet, joining)
}

fn is_far_behind(replica: &Node) -> bool {
    replica.local().header().revision.get() < ENTRIES as i64 / 2
}

#[test]
fn a_new_replica_votes_only_once_it_has_applied_the_log() {
    let (mut fleet, joining) = start_with_joining_replica();
    let began = fleet.cluster.now;
    while is_far_behind(&joining) {
        let status = fleet.statuses().unwrap().remove(0);
        assert_ne!(status.replicas[1].role, "follower", "{status:?}");
        assert!(fleet.cluster.now - began < Duration::from_secs(60), "it does not catch up");
        fleet.run_for(Duration::from_millis(500));
    }
    assert!(fleet.cluster.now - began > Duration::from_secs(4), "the replica should have been slow");
    fleet.cluster.machines[SLOW].set_sync_ms((0, 0));
    fleet.wait_healthy();
    assert_eq!(holders(&fleet, NAME), [0, SLOW]);
}

#[test]
fn a_voter_with_a_backlog_is_reported_and_passes_on_an_election_that_it_wins() {
    let mut fleet = start_with_slow_machine(3, "abc");
    fleet.cluster.machines[SLOW].kill();
    write_long_log(&mut fleet);
    fleet.cluster.machines[SLOW].set_sync_ms((50, 50));
    fleet.boot(&[SLOW]);
    fleet.run_for(Duration::from_secs(4));
    let status = fleet.statuses().unwrap().remove(0);
    assert_eq!(status.problems, ["the replica on m2 is still applying its log"]);

    // The third replica misses an entry, so only the slow one can win.
    let (old_leader, replica) = leader(&fleet).unwrap();
    let third = 1 - old_leader;
    fleet.cluster.network.set_link(old_leader, third, |link| link.blocked = true);
    fleet
        .cluster
        .call(old_leader, |_| async move {
            replica.local().execute(Txn::of(Op::Put(Put { key: "k".into(), ..Put::default() }))).await
        })
        .unwrap();
    fleet.cluster.machines[old_leader].kill();
    let slow = local_replica(&fleet, SLOW).unwrap();
    fleet.cluster.run_until("the slow replica to lead", |_| slow.leads());

    fleet.run_for(Duration::from_secs(2));
    assert_eq!(leader(&fleet).map(|(machine, _)| machine), Some(third));
    put(&mut fleet, NAME, "writable");
    assert!(is_far_behind(&slow), "the write should not have waited for the slow replica");
}

#[test]
fn a_disk_that_fills_under_a_new_replica_blocks_no_write() {
    let (mut fleet, joining) = start_with_joining_replica();
    fleet.cluster.run_until("it to apply entries", |_| joining.local().header().revision.get() > 1);
    drop(joining);
    let disk = fleet.cluster.machines[SLOW].disk.clone();
    for capacity in [Some(disk.used_bytes()), None] {
        disk.set_capacity(capacity);
        // These fill the WAL's current segment.
        for _ in 0..12 {
            put(&mut fleet, NAME, &incompressible(64 << 10));
            fleet.run_for(Duration::from_millis(250));
        }
    }
    fleet.cluster.machines[SLOW].set_sync_ms((0, 0));
    fleet.wait_healthy();
    assert_eq!(holders(&fleet, NAME), [0, SLOW]);
}
