//! Deleting and undeleting a keyspace rename its engines.

use super::scripted::{assert_value, put, start};
use super::{new_fleet, settings};
use crate::scenarios::fleet::Fleet;
use crate::scenarios::incompressible;
use quorate_node::KeyspaceError;
use quorate_proto::quorate_v1::KeyspaceDeleteRequest;
use std::time::Duration;

fn single_member() -> Fleet {
    let mut fleet = new_fleet("a", 1, 1);
    fleet.boot(&[0]);
    fleet.wait_formed(1);
    fleet.create_keyspace("t", settings(1, ""));
    fleet.wait_healthy();
    put(&mut fleet, "t", "v");
    fleet
}

/// Returns whether the keyspace was ready, and so got a tombstone of its own.
fn delete(fleet: &mut Fleet) -> bool {
    let mut request = KeyspaceDeleteRequest::default();
    request.name = "t".into();
    let leader = fleet.wait_leader();
    let deleted = fleet.cluster.call(leader, |node| async move { node.delete_keyspace_with(request).await });
    deleted.unwrap().kept_seconds > 0
}

fn undelete(fleet: &mut Fleet) {
    let leader = fleet.wait_leader();
    fleet.cluster.call(leader, |node| async move { node.undelete_keyspace("t").await }).unwrap();
}

/// Whether the machine has a replica whose engine came out of the trash.
fn has_reused_engine(fleet: &Fleet, machine: usize) -> bool {
    let files = fleet.cluster.machines[machine].disk.files();
    files.iter().any(|file| file.ends_with("ENTRY") && file.iter().any(|part| part == "keyspaces"))
}

#[test]
fn no_replica_needs_space_to_be_deleted_and_undeleted() {
    const VALUE_BYTES: usize = 256 << 10;
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("t", settings(3, ""));
    fleet.wait_healthy();
    let value = incompressible(VALUE_BYTES);
    (0..16).for_each(|_| put(&mut fleet, "t", &value));
    fleet.run_for(Duration::from_secs(3));
    for machine in &fleet.cluster.machines {
        machine.disk.set_capacity(Some(machine.disk.used_bytes() + 8 * VALUE_BYTES as u64));
    }
    for _ in 0..2 {
        assert!(delete(&mut fleet));
        fleet.run_for(Duration::from_secs(2));
        undelete(&mut fleet);
        fleet.wait_healthy();
        assert!((0..3).all(|machine| has_reused_engine(&fleet, machine)));
        assert_value(&mut fleet, "t", &value);
    }
}

#[test]
fn a_member_with_a_stale_copy_gets_a_snapshot() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("t", settings(3, ""));
    fleet.wait_healthy();
    put(&mut fleet, "t", "old");
    let leader = fleet.wait_leader();
    let stale = fleet.serving("t").into_iter().find(|(machine, replica)| *machine != leader && !replica.leads());
    let stale = stale.map(|(machine, _)| machine).unwrap();
    fleet.cluster.machines[stale].kill();
    put(&mut fleet, "t", "new");
    assert!(delete(&mut fleet));
    fleet.boot(&[stale]);
    fleet.wait_formed(3);
    fleet.run_for(Duration::from_secs(2));
    undelete(&mut fleet);
    fleet.wait_healthy();
    assert!((0..3).all(|machine| has_reused_engine(&fleet, machine) == (machine != stale)));
    assert_value(&mut fleet, "t", "new");
}

#[test]
fn an_abandoned_undelete_gives_the_only_copy_back() {
    let mut fleet = single_member();
    assert!(delete(&mut fleet));
    let _undeleting = fleet.cluster.spawn(0, |node| async move { node.undelete_keyspace("t").await });
    while !has_reused_engine(&fleet, 0) {
        assert!(fleet.cluster.now < Duration::from_secs(120), "the undelete did not take the engine");
        fleet.cluster.run_for(Duration::from_millis(1));
    }
    assert!(!delete(&mut fleet));
    undelete(&mut fleet);
    assert_value(&mut fleet, "t", "v");
}

#[test]
fn an_engine_that_a_handle_keeps_open_is_copied() {
    let mut fleet = single_member();
    let _handle = fleet.serving("t");
    assert!(delete(&mut fleet));
    undelete(&mut fleet);
    assert_value(&mut fleet, "t", "v");
}

#[test]
fn a_clock_that_jumps_ahead_expires_nothing() {
    let mut fleet = single_member();
    assert!(delete(&mut fleet));
    fleet.cluster.machines[0].step_wall_clock(30 * 24 * 3_600_000);
    fleet.run_for(Duration::from_secs(5));
    undelete(&mut fleet);
    assert_value(&mut fleet, "t", "v");
}

mod nightly {
    use super::*;

    #[test]
    fn an_undelete_survives_a_power_cut_at_every_disk_operation() {
        for operation in 0.. {
            let mut fleet = single_member();
            assert!(delete(&mut fleet));
            fleet.run_for(Duration::from_secs(1));
            let disk = fleet.cluster.machines[0].disk.clone();
            disk.cut_power_at(disk.operations() + operation);
            let done = fleet.cluster.spawn(0, |node| async move {
                node.undelete_keyspace("t").await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok::<_, KeyspaceError>(())
            });
            fleet.cluster.run_until("the power cut", |_| disk.is_off() || !done.is_empty());
            if !disk.is_off() {
                assert!(has_reused_engine(&fleet, 0));
                return;
            }
            fleet.cluster.machines[0].power_cut(operation);
            fleet.boot(&[0]);
            fleet.wait_leader();
            // The manual's advice for an undelete that is stuck must work in any state.
            if !fleet.eventually(Fleet::statuses).is_empty() {
                delete(&mut fleet);
            }
            undelete(&mut fleet);
            assert_value(&mut fleet, "t", "v");
        }
    }
}
