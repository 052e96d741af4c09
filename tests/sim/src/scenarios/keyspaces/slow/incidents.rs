//! Incidents that an operator meets sooner or later. None may cost a keyspace its data.

use super::recovery::{assert_in_trash, keep_side_of, out_of_service};
use crate::cluster::{DEAD_MEMBER_TIMEOUT, address};
use crate::scenarios::fleet::Fleet;
use crate::scenarios::keyspaces::scripted::{assert_value, holders, put, start, wait_for_leader_of};
use crate::scenarios::keyspaces::{replica_files, settings};
use quorate_core::{Alarm, AlarmKind, MemberId};
use quorate_node::{
    DEFAULT_KEYSPACE, Keyring, KeyspaceError, KeyspaceRecoverRequest, KeyspaceRecoverResponse, KeyspaceStatus,
    MasterKey,
};
use std::time::Duration;

const BUMP: i64 = 1_000_000_000;

/// Machines 0 to 2 vote. Keyspace `t` has one replica on each of the others, and the value `kept`.
pub(super) fn with_tenant(zones: &str) -> Fleet {
    let mut fleet = start(zones, 3, |_| {});
    fleet.boot(&Vec::from_iter(3..zones.len()));
    fleet.wait_formed(3);
    fleet.create_keyspace("t", settings(zones.len() - 3, "t"));
    fleet.wait_healthy();
    put(&mut fleet, "t", "kept");
    fleet
}

/// Three machines that all hold `default` and `t`.
pub(super) fn three_members() -> Fleet {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("t", settings(3, ""));
    fleet.wait_healthy();
    fleet
}

fn member_id(fleet: &Fleet, machine: usize) -> MemberId {
    fleet.cluster.handles[machine].node().unwrap().member_id()
}

pub(super) fn kill(fleet: &mut Fleet, machines: &[usize]) {
    machines.iter().for_each(|machine| fleet.cluster.machines[*machine].kill());
}

pub(super) fn status(fleet: &mut Fleet, via: usize, keyspace: &'static str) -> KeyspaceStatus {
    fleet.cluster.call(via, move |node| async move { node.keyspace_status(keyspace).await }).unwrap()
}

pub(super) fn force_new_cluster(fleet: &mut Fleet, machine: usize) {
    kill(fleet, &[machine]);
    let config = fleet.cluster.machines[machine].config_mut();
    config.force_new_cluster = true;
    config.force_new_cluster_bump = BUMP as u64;
    fleet.boot(&[machine]);
}

fn recover(fleet: &mut Fleet) -> Result<KeyspaceRecoverResponse, KeyspaceError> {
    let mut request = KeyspaceRecoverRequest::default();
    request.name = "t".into();
    let leader = fleet.wait_leader();
    fleet.cluster.call(leader, |node| async move { node.recover_keyspace(request).await })
}

#[test]
fn a_forced_cluster_keeps_the_keyspaces_that_it_has_never_heard_of() {
    let mut fleet = with_tenant("abctt");
    put(&mut fleet, DEFAULT_KEYSPACE, "kept too");
    fleet.run_for(Duration::from_secs(1));
    kill(&mut fleet, &[0]);
    fleet.create_keyspace("late", settings(2, "t"));
    put(&mut fleet, "late", "new");
    kill(&mut fleet, &[1, 2]);
    let ids = [3, 4].map(|machine| member_id(&fleet, machine));

    force_new_cluster(&mut fleet, 0);
    fleet.wait_voters(&[0, 3, 4]);
    assert_eq!([3, 4].map(|machine| member_id(&fleet, machine)), ids);
    assert_eq!(fleet.wait_healthy().len(), 2);
    for (keyspace, value) in [("t", "kept"), ("late", "new"), (DEFAULT_KEYSPACE, "kept too")] {
        assert_value(&mut fleet, keyspace, value);
    }
    assert!(fleet.cluster.revision(4) > BUMP);
}

#[test]
fn two_sides_that_both_took_writes_stop_until_one_is_kept() {
    let mut fleet = three_members();
    put(&mut fleet, "t", "kept");
    kill(&mut fleet, &[1, 2]);
    force_new_cluster(&mut fleet, 0);
    fleet.wait_leader();
    put(&mut fleet, DEFAULT_KEYSPACE, "new cluster");
    fleet.cluster.partition(&[0]);
    fleet.boot(&[1, 2]);
    fleet.run_for(Duration::from_secs(5));
    put(&mut fleet, DEFAULT_KEYSPACE, "old cluster");

    fleet.cluster.partition(&[]);
    fleet.eventually(|fleet| (out_of_service(fleet) == [0, 1, 2]).then_some(()).ok_or("a side serves".into()));
    assert_value(&mut fleet, "t", "kept");
    keep_side_of(&mut fleet, 1, "m0");
    fleet
        .eventually(|fleet| (1..3).all(|it| fleet.cluster.revision(it) > BUMP).then_some(()).ok_or("old state".into()));
    fleet.wait_voters(&[0, 1, 2]);
    fleet.wait_healthy();
    assert_value(&mut fleet, DEFAULT_KEYSPACE, "new cluster");
    assert_value(&mut fleet, "t", "kept");
    assert_in_trash(&mut fleet, DEFAULT_KEYSPACE, "old cluster");
}

#[test]
fn a_cluster_that_has_a_quorum_is_not_forced() {
    let mut fleet = three_members();
    let follower = (fleet.wait_leader() + 1) % 3;
    force_new_cluster(&mut fleet, follower);
    fleet.cluster.run_until("the start to fail", |cluster| cluster.failures()[follower].is_some());
    let failure = fleet.cluster.failures().remove(follower).unwrap();
    assert!(failure.contains("the cluster has a quorum"), "{failure}");
}

#[test]
fn named_keyspaces_outlive_all_voters() {
    let mut fleet = with_tenant("abctt");
    kill(&mut fleet, &[0, 1, 2]);
    fleet.cluster.machines[3].options.force_new_cluster_without_keys = true;
    force_new_cluster(&mut fleet, 3);
    fleet.wait_voters(&[3, 4]);
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "kept");
    put(&mut fleet, DEFAULT_KEYSPACE, "new");
}

#[test]
fn members_that_swap_their_addresses_keep_their_identities() {
    let mut fleet = with_tenant("abcttt");
    let ids = [3, 4, 5].map(|machine| member_id(&fleet, machine));
    kill(&mut fleet, &[3, 4, 5]);
    for (machine, other) in [(3, 4), (4, 5), (5, 3)] {
        fleet.run_for(Duration::from_secs(4));
        fleet.cluster.set_address(machine, address(other));
        fleet.boot(&[machine]);
    }
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "kept");
    assert_eq!([3, 4, 5].map(|machine| member_id(&fleet, machine)), ids);
}

#[test]
fn all_members_can_move_at_once() {
    let mut fleet = three_members();
    put(&mut fleet, "t", "kept");
    kill(&mut fleet, &[0, 1, 2]);
    (0..3).for_each(|machine| fleet.cluster.set_address(machine, address(machine + 1)));
    fleet.set_dns(&[0, 1, 2], &[1, 2, 3]);
    fleet.boot(&[0, 1, 2]);
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "kept");
    fleet.eventually(|fleet| {
        let members = fleet.cluster.call(0, |node| async move { node.members(false).await }).unwrap().body;
        let is_listed = |machine| {
            members.iter().any(|it| {
                it.id == member_id(fleet, machine) && it.peer_urls == [format!("http://{}", address(machine + 1))]
            })
        };
        (0..3).all(is_listed).then_some(()).ok_or(format!("{members:?}"))
    });
}

#[test]
fn a_lost_keyspace_does_not_keep_a_dead_voter_from_being_replaced() {
    let mut fleet = start("abtc", 3, |_| {});
    fleet.create_keyspace("t", settings(1, "t"));
    put(&mut fleet, "t", "kept");
    fleet.boot(&[3]);
    let alarm = Alarm { member: member_id(&fleet, 2), kind: AlarmKind::NoSpace };
    fleet.cluster.call(2, move |node| async move { node.alarm_set(alarm, true).await }).unwrap();
    kill(&mut fleet, &[2]);
    fleet.wait_voters(&[0, 1, 3]);
    fleet.run_for(DEAD_MEMBER_TIMEOUT);
    assert_eq!(fleet.cluster.handles[0].node().unwrap().alarms(), [], "the dead member still blocks writes");
    fleet.boot(&[2]);
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "kept");
}

#[test]
fn a_removed_member_keeps_its_data_while_a_keyspace_counts_on_it() {
    let mut fleet = start("abct", 3, |config| config.strict_reconfig_check = false);
    fleet.boot(&[3]);
    fleet.wait_formed(3);
    fleet.create_keyspace("t", settings(1, "t"));
    put(&mut fleet, "t", "kept");
    let id = member_id(&fleet, 3);
    let leader = fleet.wait_leader();
    kill(&mut fleet, &[3]);
    fleet.cluster.call(leader, move |node| async move { node.member_remove(id).await }).unwrap();
    fleet.boot(&[3]);
    fleet.run_for(DEAD_MEMBER_TIMEOUT * 2);
    assert_value(&mut fleet, "t", "kept");

    fleet.cluster.call(leader, |node| async move { node.delete_keyspace("t").await }).unwrap();
    fleet.wait_converged(3);
    assert_ne!(member_id(&fleet, 3), id);
}

#[test]
fn a_forced_cluster_is_degraded_while_it_lacks_voters() {
    let mut fleet = start("abc", 3, |_| {});
    kill(&mut fleet, &[1, 2]);
    force_new_cluster(&mut fleet, 0);
    fleet.wait_leader();
    let status = status(&mut fleet, 0, DEFAULT_KEYSPACE);
    assert_eq!(status.state, "degraded", "{status:?}");
    assert!(status.problems[0].starts_with("only 1 of the 3 voters"), "{status:?}");
}

#[test]
fn members_with_old_disks_catch_up_and_lose_no_write() {
    let mut fleet = three_members();
    let ids = [0, 1, 2].map(|machine| member_id(&fleet, machine));
    let old_disks = [1, 2].map(|machine| (machine, fleet.cluster.machines[machine].disk.copy()));
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        put(&mut fleet, keyspace, "acknowledged");
    }
    for (machine, disk) in old_disks {
        fleet.run_for(Duration::from_secs(1));
        kill(&mut fleet, &[machine]);
        fleet.cluster.machines[machine].disk = disk;
        fleet.boot(&[machine]);
        fleet.wait_healthy();
    }
    assert_eq!([0, 1, 2].map(|machine| member_id(&fleet, machine)), ids);
    kill(&mut fleet, &[0]);
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        wait_for_leader_of(&mut fleet, keyspace);
        assert_value(&mut fleet, keyspace, "acknowledged");
    }
}

#[test]
fn encrypting_an_old_disk_does_not_hide_the_rollback() {
    let mut fleet = three_members();
    let old_disk = fleet.cluster.machines[1].disk.copy();
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        put(&mut fleet, keyspace, "acknowledged");
    }
    fleet.run_for(Duration::from_secs(1));
    kill(&mut fleet, &[1]);
    fleet.cluster.machines[1].disk = old_disk;
    fleet.cluster.machines[1].options.encryption = Some(Keyring::new(MasterKey::new([7; 32])));
    fleet.boot(&[1]);
    fleet.wait_healthy();
    assert!(fleet.cluster.machines[1].disk.files().iter().any(|file| file.ends_with("GENERATION")));
    kill(&mut fleet, &[0]);
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        wait_for_leader_of(&mut fleet, keyspace);
        assert_value(&mut fleet, keyspace, "acknowledged");
    }
}

#[test]
fn a_majority_with_old_disks_elects_no_leader_and_is_recovered_from_the_third_member() {
    let mut fleet = three_members();
    let old_disks = [1, 2].map(|machine| (machine, fleet.cluster.machines[machine].disk.copy()));
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        put(&mut fleet, keyspace, "acknowledged");
    }
    // Every member probes every other in this time.
    fleet.run_for(Duration::from_secs(6));
    for (machine, disk) in old_disks {
        kill(&mut fleet, &[machine]);
        fleet.cluster.machines[machine].disk = disk;
    }
    fleet.boot(&[1, 2]);
    fleet.run_for(Duration::from_secs(8));
    assert_eq!(fleet.nodes().len(), 1, "they must not run");

    force_new_cluster(&mut fleet, 0);
    fleet.wait_voters(&[0, 1, 2]);
    assert_eq!(recover(&mut fleet).unwrap().survivor.unwrap().member_name, "m0");
    fleet.wait_healthy();
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        assert_value(&mut fleet, keyspace, "acknowledged");
    }
}

#[test]
fn members_that_return_empty_are_not_mistaken_for_ones_that_are_down() {
    let mut fleet = three_members();
    [1, 2].into_iter().for_each(|machine| fleet.cluster.machines[machine].wipe());
    fleet.boot(&[1, 2]);
    fleet.run_for(Duration::from_secs(3));
    let health = fleet.cluster.call(0, |node| async move { node.cluster_health().await }).unwrap();
    let errors: Vec<_> = health.into_iter().filter_map(|member| member.state.err()).collect();
    assert!(
        errors.len() == 2 && errors.iter().all(|error| error.to_string().ends_with("until it has joined")),
        "{errors:?}"
    );

    force_new_cluster(&mut fleet, 0);
    fleet.wait_voters(&[0, 1, 2]);
    let problems = status(&mut fleet, 0, "t").problems;
    assert!(problems.contains(&"member m1 has rejoined without its replica".into()), "{problems:?}");
}

#[test]
fn a_rollback_that_no_peer_saw_leaves_the_last_good_replica_alone() {
    let mut fleet = three_members();
    let old_disk = fleet.cluster.machines[1].disk.copy();
    kill(&mut fleet, &[2]);
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        wait_for_leader_of(&mut fleet, keyspace);
        (0..5).for_each(|_| put(&mut fleet, keyspace, "acknowledged"));
    }
    fleet.run_for(Duration::from_secs(2));
    kill(&mut fleet, &[0, 1]);
    fleet.cluster.machines[1].disk = old_disk;
    fleet.boot(&[1, 2]);
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        wait_for_leader_of(&mut fleet, keyspace);
    }
    fleet.run_for(Duration::from_secs(2));

    fleet.boot(&[0]);
    fleet.run_for(Duration::from_secs(20));
    assert_eq!(fleet.cluster.failures()[0], None);
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        let status = status(&mut fleet, 1, keyspace);
        assert_eq!(status.state, "degraded", "{status:?}");
        assert!(status.split_brain.contains("on m0 is out of service"), "{status:?}");
    }
    keep_side_of(&mut fleet, 1, "m0");
    fleet.wait_voters(&[0, 1, 2]);
    fleet.wait_healthy();
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        assert_value(&mut fleet, keyspace, "acknowledged");
    }
}

#[test]
fn the_only_replica_serves_an_old_disk_only_after_a_recovery() {
    let mut fleet = with_tenant("abct");
    let old_disk = fleet.cluster.machines[3].disk.copy();
    put(&mut fleet, "t", "lost");
    fleet.run_for(Duration::from_secs(1));
    kill(&mut fleet, &[3]);
    fleet.cluster.machines[3].disk = old_disk;
    fleet.boot(&[3]);
    fleet.run_for(Duration::from_secs(5));
    assert_eq!(holders(&fleet, "t"), [0; 0]);
    assert!(status(&mut fleet, 0, "t").problems.iter().any(|it| it.contains("restored from an old copy")));

    assert!(recover(&mut fleet).unwrap().keyspace.unwrap().revision > BUMP);
    assert_value(&mut fleet, "t", "kept");
}

#[test]
fn a_recovery_keeps_the_most_advanced_survivor_and_fences_the_others() {
    let mut fleet = start("ttttt", 5, |_| {});
    fleet.create_keyspace("t", settings(5, ""));
    fleet.wait_healthy();
    assert!(recover(&mut fleet).unwrap_err().to_string().contains("has a quorum"));
    let [voters, _] = fleet.membership().unwrap().map(|machines| machines.into_iter().flatten().collect::<Vec<_>>());
    let behind = voters[0];
    let ahead = voters[1];
    let lost: Vec<usize> = (0..5).filter(|machine| ![behind, ahead].contains(machine)).collect();
    kill(&mut fleet, &[behind]);
    wait_for_leader_of(&mut fleet, "t");
    put(&mut fleet, "t", "latest");
    fleet.run_for(Duration::from_secs(1));
    let old_files = lost.iter().map(|it| replica_files(&fleet.cluster.machines[*it])).collect::<Vec<_>>();
    // Leaves `behind` no leader to catch up from.
    kill(&mut fleet, &[&lost[..], &[ahead]].concat());
    fleet.boot(&[behind, ahead]);
    fleet.run_for(Duration::from_secs(3));

    let began = fleet.cluster.now;
    let response = recover(&mut fleet).unwrap();
    assert!(fleet.cluster.now - began < Duration::from_secs(10));
    assert_eq!(response.survivor.unwrap().member_name, format!("m{ahead}"));
    assert!(response.keyspace.unwrap().revision > BUMP);
    assert_value(&mut fleet, "t", "latest");

    put(&mut fleet, "t", "after");
    fleet.boot(&lost);
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "after");
    for (machine, files) in lost.into_iter().zip(old_files) {
        assert!(replica_files(&fleet.cluster.machines[machine]).is_disjoint(&files));
    }

    // The fence must not keep out a later leader of the new group.
    kill(&mut fleet, &[ahead]);
    wait_for_leader_of(&mut fleet, "t");
    put(&mut fleet, "t", "new leader");
}

#[test]
fn a_replica_that_responds_but_makes_no_progress_is_reported() {
    let mut fleet = with_tenant("abcttt");
    let (leader, _) = fleet.serving("t").into_iter().find(|(_, replica)| replica.leads()).unwrap();
    let follower = if leader == 3 { 4 } else { 3 };
    for (from, to) in [(leader, follower), (follower, leader)] {
        fleet.cluster.network.set_link(from, to, |link| link.blocked = true);
    }
    fleet.run_for(Duration::from_secs(15));
    let status = status(&mut fleet, 0, "t");
    assert_eq!(
        (status.state.as_str(), status.problems),
        ("degraded", vec![format!("the replica on m{follower} has stalled: it has no leader")])
    );
    fleet.cluster.partition(&[]);
    fleet.wait_healthy();
}

#[test]
fn a_scale_down_outlives_its_request_and_the_leader() {
    let mut fleet = start("abcab", 5, |_| {});
    fleet.create_keyspace("t", settings(3, ""));
    fleet.wait_healthy();
    put(&mut fleet, "t", "kept");
    let leader = fleet.wait_leader();
    let [_, learners] = fleet.membership().unwrap();
    let leaving = [learners[0].unwrap(), leader];
    let ids = leaving.map(|machine| member_id(&fleet, machine));
    fleet.cluster.call(leader, move |node| async move { node.scale_down(&ids).await }).unwrap();

    for machine in leaving {
        fleet.cluster.run_until("the member to stop", |cluster| cluster.failures()[machine].is_some());
        assert!(!fleet.cluster.handles[machine].node().unwrap().should_rejoin());
    }
    kill(&mut fleet, &leaving);
    fleet.wait_voters(&(0..5).filter(|machine| !leaving.contains(machine)).collect::<Vec<_>>());
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "kept");
}

/// The states that `t` goes through until it is healthy on these machines.
fn states_until_held_by(fleet: &mut Fleet, machines: &[usize]) -> Vec<String> {
    let mut states = Vec::new();
    for _ in 0..2000 {
        let KeyspaceStatus { state, .. } = status(fleet, 0, "t");
        if state == "healthy" && holders(fleet, "t") == machines {
            states.dedup();
            return states;
        }
        states.push(state);
        fleet.cluster.run_for(Duration::from_millis(10));
    }
    panic!("the keyspace has not settled: {:?}", status(fleet, 0, "t"));
}

#[test]
fn a_keyspace_is_degraded_while_it_is_short_of_a_replica_but_not_during_a_planned_move() {
    let mut fleet = start("abc", 3, |_| {});
    fleet.create_keyspace("t", settings(1, "ab"));
    put(&mut fleet, "t", "kept");
    let update = |fleet: &mut Fleet, zones| {
        fleet.cluster.call(0, move |node| async move { node.update_keyspace("t", settings(2, zones)).await }).unwrap();
    };
    update(&mut fleet, "ab");
    assert_eq!(states_until_held_by(&mut fleet, &[0, 1]), ["degraded"]);

    update(&mut fleet, "abc");
    let drained = member_id(&fleet, 1);
    fleet.cluster.call(0, move |node| async move { node.set_draining(drained, true).await }).unwrap();
    let states = states_until_held_by(&mut fleet, &[0, 2]);
    assert!(states.contains(&"moving".into()) && !states.contains(&"degraded".into()), "{states:?}");
}
