//! A keyspace whose replica fails or whose quorum is lost recovers, and does not harm the others.

use crate::cluster::Cluster;
use crate::scenarios::fleet::Fleet;
use crate::scenarios::incompressible;
use crate::scenarios::keyspaces::scripted::{assert_value, put, replica_id, start};
use crate::scenarios::keyspaces::{new_fleet, settings};
use futures::FutureExt;
use quorate_core::{Alarm, AlarmKind, Op, Put, Txn};
use quorate_node::{Config, Error, KEYSPACES_DIR, KeyspaceError};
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
        config.wal_segment_bytes = SEGMENT_BYTES;
        config.wal_keep_bytes = SEGMENT_BYTES;
        config.flush_interval = Duration::from_millis(200);
    });
    fleet.create_keyspace("busy", settings(3, ""));
    fleet.create_keyspace("stuck", settings(2, "ab"));
    fleet.wait_healthy();
    let (leader, replica) = fleet.serving("stuck").into_iter().find(|(_, replica)| replica.leads()).unwrap();
    fleet.cluster.machines[1 - leader].kill();
    let uncommitted = Put { key: "k".into(), value: "uncommitted".into(), ..Put::default() };
    drop(fleet.cluster.spawn(leader, |_| async move { replica.local().execute(Txn::of(Op::Put(uncommitted))).await }));
    fleet.run_for(Duration::from_secs(3));
    // Fills 30 segments.
    for _ in 0..120 {
        put(&mut fleet, "busy", &incompressible(SEGMENT_BYTES as usize / 4));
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
        config.scrub_interval = Duration::from_secs(2);
        config.initial_corrupt_check_bytes_max = 0;
    });
    fleet.create_keyspace("orders", settings(3, ""));
    fleet.wait_healthy();
    put(&mut fleet, "orders", "an old value");
    put(&mut fleet, "orders", "current");
    fleet.run_for(Duration::from_secs(3));
    let id = replica_id(&fleet, 2, "orders").unwrap();
    let file = PathBuf::from(format!("/m2/{KEYSPACES_DIR}/{id}/engine.redb"));
    let machine = &mut fleet.cluster.machines[2];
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
        config.corrupt_check_interval = Duration::from_secs(2);
        config.initial_corrupt_check_bytes_max = 0;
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

#[test]
fn the_alarm_of_a_replica_that_has_left_is_cleared() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("orders", settings(2, "ab"));
    fleet.wait_healthy();
    let alarm = Alarm { member: fleet.cluster.handles[2].node().unwrap().member_id(), kind: AlarmKind::Corrupt };
    let (machine, replica) = fleet.serving("orders").remove(0);
    fleet.cluster.call(machine, move |_| async move { replica.alarm_set(alarm, true).await }).unwrap();
    fleet.run_for(Duration::from_secs(3));
    put(&mut fleet, "orders", "writable");
}

#[test]
fn a_failed_flush_of_the_catalog_stops_the_member_at_once() {
    let mut failed_flushes = 0;
    for sync in 0..4 {
        let mut fleet = new_fleet("a", 1, 1);
        fleet.boot(&[0]);
        fleet.wait_formed(1);
        fleet.run_for(Duration::from_secs(3));
        let disk = fleet.cluster.machines[0].disk.clone();
        let node = fleet.cluster.handles[0].node().unwrap();
        disk.fail_sync_at(disk.syncs() + sync);
        drop(fleet.cluster.spawn(0, |node| async move { node.create_keyspace("a", settings(1, ""), None).await }));
        fleet.cluster.run_until("the failed sync", |_| disk.failed_syncs() > 0);
        fleet.cluster.run_for(Duration::from_millis(100));
        if disk.last_failed_sync() == Some("/m0/engine.redb".into()) {
            assert!(node.stopped().now_or_never().is_some(), "sync {sync}");
            failed_flushes += 1;
        }
    }
    assert!(failed_flushes > 0);
}

#[test]
fn a_keyspace_is_created_although_its_first_candidate_dies_after_the_votes() {
    let mut fleet = start("abc", 3, |_| {});
    drop(fleet.cluster.spawn(0, |node| async move { node.create_keyspace("orders", settings(3, ""), None).await }));
    let has_voted = |cluster: &Cluster, machine: usize| {
        let replicas = cluster.handles[machine].node().unwrap().local_replicas();
        replicas.iter().any(|(_, replica)| replica.local().header().raft_term.get() > 0)
    };
    fleet.cluster.run_until("a candidate", |cluster| (0..3).any(|machine| has_voted(cluster, machine)));
    let candidate = (0..3).find(|machine| has_voted(&fleet.cluster, *machine)).unwrap();
    // It receives no vote, so it sends no entry.
    (0..3).for_each(|from| fleet.cluster.network.set_link(from, candidate, |link| link.blocked = true));
    fleet.cluster.run_until("the votes", |cluster| (0..3).all(|machine| has_voted(cluster, machine)));
    fleet.cluster.machines[candidate].kill();
    fleet.eventually(|fleet| (fleet.serving("orders").len() == 2).then_some(()).ok_or("it does not serve".into()));
    put(&mut fleet, "orders", "writable");
}

#[test]
fn a_failed_replica_on_a_live_member_does_not_justify_removing_another() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("orders", settings(3, ""));
    fleet.wait_healthy();
    let leader = fleet.wait_leader();
    let failed = (leader + 1) % 3;
    let removed = (leader + 2) % 3;
    // Without the keyspace's quorum, the failed replica is not replaced.
    for machine in [failed, removed] {
        let file =
            format!("/m{machine}/{KEYSPACES_DIR}/{}/engine.redb", replica_id(&fleet, machine, "orders").unwrap());
        fleet.cluster.machines[machine].kill();
        fleet.cluster.machines[machine].disk.overwrite(file.as_ref(), 0, &[0xff; 512]);
        fleet.boot(&[machine]);
    }
    fleet.run_for(Duration::from_secs(10));
    let leader = fleet.wait_leader();
    let id = fleet.cluster.handles[removed].node().unwrap().member_id();
    let remove = |fleet: &mut Fleet| {
        fleet.cluster.call(leader, move |node| async move { node.member_remove(id).await.map(drop) })
    };
    assert_eq!(remove(&mut fleet), Err(Error::UnhealthyCluster));
    fleet.cluster.call(leader, |node| async move { node.delete_keyspace("orders").await }).unwrap();
    assert_eq!(remove(&mut fleet), Ok(()), "nothing else prevented it");
}

#[test]
fn a_pending_hash_request_does_not_delay_the_restart_of_a_failed_replica() {
    let mut fleet = start("abc", 3, |config| {
        config.flush_interval = Duration::from_millis(500);
        config.corrupt_check_interval = Duration::from_millis(200);
    });
    fleet.create_keyspace("orders", settings(3, "abc"));
    fleet.wait_healthy();
    fleet.run_for(Duration::from_secs(6));
    let (follower, _) = fleet.serving("orders").into_iter().find(|(_, replica)| !replica.leads()).unwrap();
    put(&mut fleet, "orders", "first");
    fleet.cluster.run_for(Duration::from_millis(20));
    let disk = &fleet.cluster.machines[follower].disk;
    disk.fail_sync_at(disk.syncs());
    let node = fleet.cluster.handles[follower].node().unwrap();
    fleet.cluster.run_until("the replica fails", |_| !node.failed_replicas().is_empty());
    // The leader now asks for the hash of a revision that the failed replica never reaches.
    put(&mut fleet, "orders", "second");
    fleet.run_for(Duration::from_secs(5));
    assert_eq!(fleet.serving("orders").len(), 3);
}

#[test]
fn a_full_member_blocks_writes_only_while_it_is_up() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("orders", settings(3, ""));
    fleet.wait_healthy();
    let full = fleet.wait_leader();
    let alarm = Alarm { member: fleet.cluster.handles[full].node().unwrap().member_id(), kind: AlarmKind::NoSpace };
    let replicas = ["default", "orders"].map(|keyspace| fleet.serving(keyspace).remove((full + 1) % 3));
    for (machine, replica) in replicas.clone() {
        fleet.cluster.call(machine, move |_| async move { replica.alarm_set(alarm, true).await }).unwrap();
    }
    fleet.run_for(Duration::from_secs(15));
    assert!(replicas.iter().all(|(_, replica)| replica.alarms() == [alarm]));
    fleet.cluster.machines[full].kill();
    fleet.run_for(Duration::from_secs(15));
    put(&mut fleet, "default", "accepted");
    put(&mut fleet, "orders", "accepted");
}

#[test]
fn machines_can_be_replaced_as_fast_as_each_new_one_is_ready() {
    let mut fleet = start("abcc", 3, |_| {});
    let keyspaces = ["a", "b", "c", "d", "e", "f"];
    keyspaces.iter().for_each(|name| fleet.create_keyspace(name, settings(3, "")));
    fleet.wait_healthy();
    keyspaces.iter().for_each(|name| put(&mut fleet, name, "kept"));
    // The second replacement has another name and address.
    for (old, new) in [(0, 0), (2, 3), (1, 1)] {
        fleet.cluster.machines[old].kill();
        fleet.cluster.reset(new);
        fleet.boot(&[new]);
        fleet.cluster.run_until("the new member is ready", |cluster| {
            cluster.handles[new].node().is_some()
                && cluster.call(new, |node| async move { node.rejoining_keyspace() }).is_none()
        });
    }
    fleet.wait_healthy();
    keyspaces.iter().for_each(|name| assert_value(&mut fleet, name, "kept"));
}

#[test]
fn only_a_member_that_is_up_to_date_says_that_a_keyspace_does_not_exist() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("first", settings(1, ""));
    let leader = fleet.wait_leader();
    let behind = (leader + 1) % 3;
    fleet.cluster.set_isolated(behind, true);
    fleet.run_for(Duration::from_secs(2));
    fleet.create_keyspace("orders", settings(1, ""));
    let mut errors = |machine, name: &'static str| {
        fleet.cluster.call(machine, move |node| async move {
            [
                node.find_keyspace(name).await.err(),
                node.open_keyspace(name).await.err(),
                node.keyspace_status(name).await.err(),
            ]
        })
    };
    assert!(errors(behind, "orders").iter().all(|error| matches!(error, Some(KeyspaceError::Node(Error::NoLeader)))));
    assert!(errors(leader, "other").iter().all(|error| matches!(error, Some(KeyspaceError::NotFound(_)))));
}
