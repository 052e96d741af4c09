//! Scripted scenarios for named keyspaces.

use super::{new_fleet, replica_files, settings};
use crate::cluster::{Cluster, DEAD_MEMBER_TIMEOUT};
use crate::scenarios::fleet::Fleet;
use crate::scenarios::incompressible;
use quorate_core::{KeyRange, Op, Put, RangeRequest, Txn};
use quorate_node::{Config, DEFAULT_KEYSPACE, Error, KEYSPACES_DIR, KeyspaceError, Node};
use quorate_wal::Disk;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Starts the first `running` machines, of which three vote.
pub(super) fn start(zones: &str, running: usize, configure: impl Fn(&mut Config)) -> Fleet {
    let mut fleet = new_fleet(zones, 3, 1);
    let running = Vec::from_iter(0..running);
    fleet.cluster.machines.iter_mut().for_each(|machine| configure(machine.config_mut()));
    fleet.set_dns(&Vec::from_iter(0..zones.len()), &running);
    fleet.boot(&running);
    fleet.wait_formed(3);
    fleet
}

pub(super) fn holders(fleet: &Fleet, keyspace: &str) -> Vec<usize> {
    fleet.serving(keyspace).into_iter().map(|(machine, _)| machine).collect()
}

#[track_caller]
pub(super) fn put(fleet: &mut Fleet, keyspace: &str, value: &str) {
    let (machine, replica) = fleet.serving(keyspace).pop().expect("no member serves the keyspace");
    let put = Put { key: "k".into(), value: value.to_owned().into(), ..Put::default() };
    fleet.cluster.call(machine, |_| async move { replica.local().execute(Txn::of(Op::Put(put))).await }).unwrap();
}

#[track_caller]
pub(super) fn assert_value(fleet: &mut Fleet, keyspace: &str, expected: &str) {
    let (machine, replica) = fleet.serving(keyspace).pop().expect("no member serves the keyspace");
    let request = RangeRequest::new(KeyRange::Single("k".into()));
    let response = fleet.cluster.call(machine, |_| async move { replica.local().range(request).await });
    assert_eq!(response.unwrap().body.kvs[0].value, expected);
}

pub(super) fn wait_for_leader_of(fleet: &mut Fleet, keyspace: &str) {
    fleet.eventually(|fleet| {
        let leads = fleet.serving(keyspace).iter().any(|(_, replica)| replica.leads());
        leads.then_some(()).ok_or(format!("{keyspace} has no leader"))
    });
}

/// The ID of a machine's replica of a keyspace.
pub(super) fn replica_id(fleet: &Fleet, machine: usize, keyspace: &str) -> Option<u32> {
    let replicas = fleet.cluster.handles[machine].node()?.local_replicas();
    replicas.iter().find(|(_, replica)| replica.keyspace_name() == keyspace).map(|(id, _)| *id)
}

#[test]
fn a_replica_with_a_corrupt_or_missing_engine_is_replaced() {
    // The log is purged, so it cannot restore the engine.
    let mut fleet = start("abc", 3, |config| config.wal_keep_bytes = 1 << 10);
    for keyspace in ["corrupt", "missing", "intact"] {
        fleet.create_keyspace(keyspace, settings(3, ""));
        (0..4).for_each(|_| put(&mut fleet, keyspace, &"v".repeat(1 << 10)));
        put(&mut fleet, keyspace, keyspace);
    }
    fleet.run_for(Duration::from_secs(3));
    let ids = |fleet: &Fleet| ["corrupt", "missing", "intact"].map(|keyspace| replica_id(fleet, 2, keyspace));
    let before = ids(&fleet);
    let [corrupt, missing, _] =
        before.map(|id| PathBuf::from(format!("/m2/{KEYSPACES_DIR}/{}/engine.redb", id.unwrap())));
    let machine = &mut fleet.cluster.machines[2];
    machine.kill();
    machine.disk.overwrite(&corrupt, 0, &[0xff; 512]);
    machine.disk.remove(&missing).unwrap();
    fleet.boot(&[2]);

    fleet.eventually(|fleet| (holders(fleet, "intact") == [0, 1, 2]).then_some(()).ok_or("m2 does not serve".into()));
    put(&mut fleet, "intact", "intact");
    fleet.wait_healthy();
    let after = ids(&fleet);
    assert!(after[0] > before[0] && after[1] > before[1] && after[2] == before[2], "{before:?} became {after:?}");
    ["corrupt", "missing", "intact"].into_iter().for_each(|keyspace| assert_value(&mut fleet, keyspace, keyspace));
}

#[test]
fn keyspaces_serve_and_restart_while_the_default_keyspace_has_no_quorum() {
    let mut fleet = start("abcde", 5, |_| {});
    let [voters, learners] = fleet.membership().unwrap().map(|it| it.into_iter().flatten().collect::<Vec<_>>());
    let survivors = [voters[0], learners[0], learners[1]];
    let zones: String = survivors.iter().map(|machine| &"abcde"[*machine..=*machine]).collect();
    fleet.create_keyspace("orders", settings(3, &zones));
    fleet.wait_healthy();
    voters[1..].iter().for_each(|machine| fleet.cluster.machines[*machine].kill());
    fleet.run_for(Duration::from_secs(3));
    assert!(fleet.leader().is_none());
    put(&mut fleet, "orders", "before");

    survivors.iter().for_each(|machine| fleet.cluster.machines[*machine].power_cut(1));
    fleet.boot(&survivors);
    wait_for_leader_of(&mut fleet, "orders");
    assert_value(&mut fleet, "orders", "before");
    put(&mut fleet, "orders", "after");
    assert!(fleet.leader().is_none());
}

#[test]
fn a_member_that_a_keyspace_needs_can_be_removed_only_after_a_drain() {
    let mut fleet = start("abcd", 4, |_| {});
    let learner = fleet.membership().unwrap()[1][0].unwrap();
    let id = fleet.cluster.handles[learner].node().unwrap().member_id();
    fleet.create_keyspace("single", settings(1, &"abcd"[learner..=learner]));
    fleet.update_keyspace("single", settings(1, ""));
    fleet.wait_healthy();
    put(&mut fleet, "single", "only copy");
    let remove = |fleet: &mut Fleet| {
        let leader = fleet.wait_leader();
        fleet.cluster.call(leader, move |node| async move { node.member_remove(id).await.map(drop) })
    };
    assert_eq!(remove(&mut fleet), Err(Error::UnhealthyCluster));

    fleet.set_draining(id, true);
    fleet.eventually(|fleet| {
        replica_files(&fleet.cluster.machines[learner]).is_empty().then_some(()).ok_or("not drained".into())
    });
    assert_eq!(remove(&mut fleet), Ok(()));
    assert_value(&mut fleet, "single", "only copy");
}

#[test]
fn autopilot_keeps_a_dead_member_that_a_keyspace_needs() {
    let mut fleet = start("abcde", 5, |_| {});
    let learners = fleet.membership().unwrap()[1].clone();
    let [needed, spare] = [0, 1].map(|index| learners[index].unwrap());
    fleet.create_keyspace("single", settings(1, &"abcde"[needed..=needed]));
    fleet.wait_healthy();
    put(&mut fleet, "single", "only copy");
    [needed, spare].into_iter().for_each(|machine| fleet.cluster.machines[machine].kill());
    fleet.wait("the removal of the spare member", |_, learners| learners.len() == 1);
    fleet.run_for(DEAD_MEMBER_TIMEOUT);
    assert_eq!(fleet.membership().unwrap()[1], [None]);

    fleet.boot(&[needed]);
    fleet.wait_healthy();
    assert_value(&mut fleet, "single", "only copy");
}

#[test]
fn a_new_member_receives_replicas_and_leaders() {
    let mut fleet = start("aaaa", 3, |_| {});
    let keyspaces = ["k0", "k1", "k2", "k3"];
    for keyspace in keyspaces {
        fleet.create_keyspace(keyspace, settings(3, ""));
        put(&mut fleet, keyspace, keyspace);
    }
    fleet.boot(&[3]);
    fleet.eventually(|fleet| {
        let loads = fleet.nodes().into_iter().map(|(_, node)| {
            let replicas = node.local_replicas();
            (replicas.len(), replicas.iter().filter(|(_, replica)| replica.leads()).count())
        });
        let loads: Vec<_> = loads.collect();
        (loads == [(3, 1); 4]).then_some(()).ok_or(format!("replicas and leaders: {loads:?}"))
    });
    fleet.wait_healthy();
    keyspaces.into_iter().for_each(|keyspace| assert_value(&mut fleet, keyspace, keyspace));
}

#[test]
fn replicas_that_are_still_joining_do_not_let_autopilot_remove_the_only_copy() {
    let mut fleet = start("abcd", 4, |_| {});
    let holder = fleet.membership().unwrap()[1][0].unwrap();
    fleet.create_keyspace("growing", settings(1, &"abcd"[holder..=holder]));
    fleet.wait_healthy();
    put(&mut fleet, "growing", "only copy");
    // At least two of the new replicas never receive the data.
    let others: Vec<_> = (0..4).filter(|machine| *machine != holder).collect();
    let leader = fleet.wait_leader();
    for other in others.iter().filter(|other| **other != leader) {
        fleet.cluster.network.set_link(holder, *other, |link| link.blocked = true);
    }
    fleet.update_keyspace("growing", settings(4, ""));
    fleet.cluster.run_until("the new replicas", |cluster| {
        others.iter().all(|other| !replica_files(&cluster.machines[*other]).is_empty())
    });
    fleet.cluster.machines[holder].kill();
    fleet.run_for(DEAD_MEMBER_TIMEOUT * 2);
    assert_eq!(fleet.membership().unwrap()[1], [None], "the member was removed");

    fleet.cluster.partition(&[]);
    fleet.boot(&[holder]);
    fleet.wait_healthy();
    assert_value(&mut fleet, "growing", "only copy");
}

#[test]
fn the_zones_of_a_keyspace_cannot_change_until_it_is_ready() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("first", settings(1, ""));
    let leader = fleet.wait_leader();
    let founder = (leader + 1) % 3;
    let zone = |machine| &"abc"[machine..=machine];
    let create = move |node: Node| async move { node.create_keyspace("late", settings(1, zone(founder)), None).await };
    let _creation = fleet.cluster.spawn(leader, create);
    fleet.cluster.run_until("the catalog to list it", |cluster| {
        !matches!(cluster.handles[leader].node().unwrap().in_keyspace("late"), Err(KeyspaceError::NotFound(_)))
    });
    fleet.cluster.machines[founder].kill();
    // The founder would then decline to create its replica, and the keyspace would never have a leader.
    let update = move |node: Node| async move { node.update_keyspace("late", settings(1, zone(leader))).await };
    let outcome = fleet.cluster.call(leader, update);
    fleet.boot(&[founder]);
    fleet.wait_healthy();
    assert!(matches!(outcome, Err(KeyspaceError::Invalid(_))), "{outcome:?}");
}

#[test]
fn a_crash_while_a_replica_is_created_leaves_no_file_after_the_deletion() {
    let mut fleet = start("abc", 3, |_| {});
    let leader = fleet.wait_leader();
    let follower = (leader + 1) % 3;
    fleet.create_keyspace("other", settings(1, ""));
    fleet.cluster.machines[follower].kill();
    // The marker of a replica that the catalog has since dropped, before it was renamed.
    fleet.cluster.machines[follower].disk.create(format!("/m{follower}/{KEYSPACES_DIR}/1.new").as_ref()).unwrap();
    fleet.boot(&[follower]);
    fleet.cluster.wait_ready(follower);
    fleet.wait_healthy();
    assert!(!replica_files(&fleet.cluster.machines[follower]).contains("1.new"));
}

#[test]
fn a_replica_does_not_campaign_with_the_vote_of_an_earlier_one_on_its_member() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("nomad", settings(1, "a"));
    // More than one message holds, so the log's first membership arrives well before the next.
    (0..6).for_each(|_| put(&mut fleet, "nomad", &"v".repeat(512 << 10)));
    fleet.update_keyspace("nomad", settings(1, "b"));
    fleet.wait_healthy();
    put(&mut fleet, "nomad", "latest");

    fleet.update_keyspace("nomad", settings(1, "a"));
    let replica = |cluster: &Cluster| cluster.handles[0].node().unwrap().local_replicas().pop().map(|(_, it)| it);
    fleet.cluster.run_until("the first entries", |cluster| {
        replica(cluster).is_some_and(|it| it.local().header().revision.get() > 1)
    });
    fleet.cluster.set_isolated(0, true);
    fleet.run_for(Duration::from_secs(2));
    let replica = replica(&fleet.cluster).unwrap();
    assert!(!replica.leads(), "it elected itself as the only voter");
    assert_eq!(holders(&fleet, "nomad"), [1]);

    fleet.cluster.set_isolated(0, false);
    fleet.wait_healthy();
    assert_value(&mut fleet, "nomad", "latest");
}

mod nightly {
    use super::*;

    #[test]
    fn creation_and_deletion_survive_a_power_cut_at_every_disk_operation() {
        for operation in 0.. {
            let mut fleet = new_fleet("a", 1, 1);
            fleet.boot(&[0]);
            fleet.wait_formed(1);
            let disk = fleet.cluster.machines[0].disk.clone();
            disk.cut_power_at(disk.operations() + operation);
            let progress = Arc::new(AtomicUsize::new(0));
            let steps = progress.clone();
            let done = fleet.cluster.spawn(0, |node| async move {
                node.create_keyspace("brief", settings(1, ""), None).await?;
                node.open_keyspace("brief").await?.put("k", "v").await?;
                steps.store(1, Ordering::SeqCst);
                node.delete_keyspace("brief").await?;
                steps.store(2, Ordering::SeqCst);
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok::<_, KeyspaceError>(())
            });
            fleet.cluster.run_until("the power cut", |_| disk.is_off() || !done.is_empty());
            if !disk.is_off() {
                assert_eq!(progress.load(Ordering::SeqCst), 2);
                return;
            }
            fleet.cluster.machines[0].power_cut(operation);
            fleet.boot(&[0]);
            let exists = !fleet.wait_healthy().is_empty();
            match progress.load(Ordering::SeqCst) {
                1 if exists => assert_value(&mut fleet, "brief", "v"),
                2 => assert!(!exists, "operation {operation}: the deletion was lost"),
                _ => {}
            }
            if progress.load(Ordering::SeqCst) > 0 && !exists {
                fleet.cluster.call(0, |node| async move { node.undelete_keyspace("brief").await }).unwrap();
                assert_value(&mut fleet, "brief", "v");
            }
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn idle_keyspaces_do_not_make_the_log_grow() {
        const SEGMENT_BYTES: u64 = 32 << 10;
        let mut fleet = start("abc", 3, |config| {
            config.wal_segment_bytes = SEGMENT_BYTES;
            config.wal_keep_bytes = 2 * SEGMENT_BYTES;
            config.flush_interval = Duration::from_millis(200);
        });
        for keyspace in ["busy", "idle"] {
            fleet.create_keyspace(keyspace, settings(3, ""));
        }
        fleet.wait_healthy();
        put(&mut fleet, "idle", "kept");
        put(&mut fleet, DEFAULT_KEYSPACE, "kept too");
        // Long enough to quiesce.
        fleet.run_for(Duration::from_secs(8));
        // Fills 30 segments.
        for _ in 0..120 {
            put(&mut fleet, "busy", &incompressible(SEGMENT_BYTES as usize / 4));
        }
        fleet.run_for(Duration::from_secs(2));
        for machine in &mut fleet.cluster.machines {
            let segments = machine.disk.list(format!("/m{}/wal", machine.index).as_ref()).unwrap();
            assert!((1..=8).contains(&segments.len()), "{segments:?}");
            machine.power_cut(1);
        }
        fleet.boot(&[0, 1, 2]);
        fleet.wait_healthy();
        assert_value(&mut fleet, "idle", "kept");
        assert_value(&mut fleet, DEFAULT_KEYSPACE, "kept too");
    }
}
