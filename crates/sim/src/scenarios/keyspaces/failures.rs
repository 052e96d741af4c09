//! A keyspace whose replica fails or whose quorum is lost recovers, and does not harm the others.

use super::scripted::{assert_value, put, replica_id, start};
use super::settings;
use crate::scenarios::fleet::Fleet;
use quorate_core::Put;
use quorate_node::{Config, KEYSPACES_DIR};
use quorate_wal::Disk;
use std::path::PathBuf;
use std::time::Duration;

fn rejoining(fleet: &mut Fleet, machine: usize) -> Option<String> {
    fleet.cluster.call(machine, |node| async move { node.rejoining_keyspace() })
}

#[test]
fn the_only_replica_restarts_after_its_engine_fails() {
    let mut fleet = start("abc", 3, |config| config.flush_interval = Duration::from_millis(500));
    fleet.create_keyspace("orders", settings(1, "a"));
    fleet.wait_healthy();
    fleet.run_for(Duration::from_secs(2));
    put(&mut fleet, "orders", "kept");
    // The next sync is the engine's flush.
    let disk = &fleet.cluster.machines[0].disk;
    disk.fail_sync_at(disk.syncs());
    let node = fleet.cluster.handles[0].node().unwrap();
    fleet.cluster.run_until("the replica fails", |_| !node.failed_replicas().is_empty());
    fleet.wait_healthy();
    assert_value(&mut fleet, "orders", "kept");
    assert!(node.failed_replicas().is_empty() && fleet.cluster.handles[0].fatal().is_none());
}

#[test]
fn a_keyspace_without_a_quorum_does_not_make_the_log_grow() {
    const SEGMENT_BYTES: u64 = 32 << 10;
    let mut fleet = start("abc", 3, |config| {
        (config.wal_segment_bytes, config.wal_keep_bytes) = (SEGMENT_BYTES, SEGMENT_BYTES);
        config.flush_interval = Duration::from_millis(200);
    });
    fleet.create_keyspace("busy", settings(3, ""));
    fleet.create_keyspace("stuck", settings(2, "ab"));
    fleet.wait_healthy();
    let (leader, replica) = fleet.serving("stuck").into_iter().find(|(_, replica)| replica.leads()).unwrap();
    fleet.cluster.machines[1 - leader].kill();
    let uncommitted = Put { key: "k".into(), value: "uncommitted".into(), ..Put::default() };
    drop(fleet.cluster.spawn(leader, |_| async move { replica.put(uncommitted).await }));
    fleet.run_for(Duration::from_secs(3));
    // Fills 30 segments.
    for _ in 0..120 {
        put(&mut fleet, "busy", &"v".repeat(SEGMENT_BYTES as usize / 4));
    }
    fleet.run_for(Duration::from_secs(3));
    let segments = fleet.cluster.machines[leader].disk.list(format!("/m{leader}/wal").as_ref()).unwrap();
    assert!(segments.len() <= 10, "{segments:?}");

    // Only the longer log can win the election, so it commits the entry.
    fleet.cluster.machines[leader].power_cut(1);
    fleet.boot(&[0, 1]);
    fleet.wait_healthy();
    assert_value(&mut fleet, "stuck", "uncommitted");
}

#[test]
fn the_scrubber_finds_a_corrupt_value_that_no_client_reads() {
    let mut fleet = start("abc", 3, |config| {
        (config.scrub_interval, config.initial_corrupt_check_bytes_max) = (Duration::from_secs(2), 0);
    });
    fleet.create_keyspace("orders", settings(3, ""));
    fleet.wait_healthy();
    put(&mut fleet, "orders", "an old value");
    put(&mut fleet, "orders", "current");
    fleet.run_for(Duration::from_secs(3));
    let id = replica_id(&fleet, 2, "orders").unwrap();
    let (file, machine) =
        (PathBuf::from(format!("/m2/{KEYSPACES_DIR}/{id}/engine.redb")), &mut fleet.cluster.machines[2]);
    machine.kill();
    for (at, _) in machine.disk.content(&file).windows(12).enumerate().filter(|(_, text)| text == b"an old value") {
        machine.disk.flip_bit(&file, at as u64 * 8);
    }
    fleet.boot(&[2]);
    fleet.eventually(|fleet| (replica_id(fleet, 2, "orders") > Some(id)).then_some(()).ok_or("not replaced".into()));
    fleet.wait_healthy();
    assert_value(&mut fleet, "orders", "current");
}

#[test]
fn a_restarted_member_waits_to_rejoin_its_keyspaces_but_not_forever() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("orders", settings(2, "ab"));
    fleet.wait_healthy();
    for has_quorum in [true, false] {
        [0, 1].into_iter().for_each(|machine| fleet.cluster.machines[machine].kill());
        fleet.boot(&[0]);
        fleet.run_for(Duration::from_secs(5));
        assert_eq!(rejoining(&mut fleet, 0).as_deref(), Some("orders"));
        if has_quorum {
            fleet.boot(&[1]);
        }
        fleet.run_for(Duration::from_secs(if has_quorum { 5 } else { 26 }));
        assert_eq!(rejoining(&mut fleet, 0), None);
    }
}

#[test]
fn a_replica_that_has_diverged_is_replaced_and_its_alarm_cleared() {
    check_divergence_is_repaired(|config| {
        (config.corrupt_check_interval, config.initial_corrupt_check_bytes_max) = (Duration::from_secs(2), 0);
    });
}

#[test]
fn a_restarted_replica_finds_its_divergence_without_the_periodic_check() {
    check_divergence_is_repaired(|config| config.corrupt_check_interval = Duration::ZERO);
}

fn check_divergence_is_repaired(configure: impl Fn(&mut Config)) {
    let mut fleet = start("abc", 3, configure);
    fleet.create_keyspace("orders", settings(3, ""));
    put(&mut fleet, "orders", "original");
    fleet.run_for(Duration::from_secs(3));
    let before = replica_id(&fleet, 2, "orders").unwrap();
    let machine = &mut fleet.cluster.machines[2];
    machine.kill();
    assert!(machine.diverge_engine(format!("/m2/{KEYSPACES_DIR}/{before}").as_ref()).unwrap().is_some());
    fleet.boot(&[2]);

    fleet.wait_healthy();
    assert!(replica_id(&fleet, 2, "orders").unwrap() > before);
    assert_value(&mut fleet, "orders", "original");
    put(&mut fleet, "orders", "writable");
}
