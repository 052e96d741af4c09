//! Recoveries that go right and wrong, and what `recover` and the trash make of them.

use super::incidents::{force_new_cluster, kill, status, three_members};
use crate::cluster::address;
use crate::scenarios::fleet::Fleet;
use crate::scenarios::keyspaces::scripted::{assert_value, put, start, wait_for_leader_of};
use crate::scenarios::keyspaces::settings;
use quorate_node::{
    DEFAULT_KEYSPACE, Keyring, KeyspaceError, KeyspaceRecovery, KeyspaceRestore, MasterKey, RecoverRequest,
    RecoverResponse, TrashEntry,
};
use std::time::Duration;

const SETTLE: Duration = Duration::from_secs(4);

pub(super) fn request(keep: Vec<String>, dry_run: bool) -> RecoverRequest {
    let mut request = RecoverRequest::default();
    request.keep = keep;
    request.dry_run = dry_run;
    request
}

pub(super) fn recover(
    fleet: &mut Fleet,
    via: usize,
    request: RecoverRequest,
) -> Result<RecoverResponse, KeyspaceError> {
    fleet.cluster.call(via, |node| async move { node.recover(request).await })
}

/// Returns each keyspace that was recovered, with its source.
#[track_caller]
pub(super) fn recover_all(fleet: &mut Fleet, via: usize, keep: Vec<String>) -> Vec<String> {
    let response = recover(fleet, via, request(keep, false)).unwrap();
    let serves = |entry: &KeyspaceRecovery| entry.new_revision >= entry.revision + i64::from(!entry.keeps_history);
    assert!(response.keyspaces.iter().all(serves), "{response:#?}");
    response.keyspaces.iter().map(|entry| format!("{} from {}", entry.name, entry.source)).collect()
}

/// Ends every split brain in favour of the side that `member` is on.
#[track_caller]
pub(super) fn keep_side_of(fleet: &mut Fleet, via: usize, member: &str) {
    let keep = sides_of(fleet, via, member);
    recover_all(fleet, via, keep.clone());
    // A member of the other side may be stopping by now.
    let kept = member.trim_start_matches('m').parse().unwrap();
    assert_eq!(recover_all(fleet, kept, keep), [""; 0], "repeating the command changes nothing");
}

/// The names of the sides that `member` is on.
#[track_caller]
pub(super) fn sides_of(fleet: &mut Fleet, via: usize, member: &str) -> Vec<String> {
    let plan = recover(fleet, via, request(Vec::new(), true)).unwrap();
    let sides = plan.keyspaces.iter().flat_map(|entry| &entry.sides);
    let keep: Vec<_> =
        sides.filter(|side| side.members.iter().any(|name| name == member)).map(|side| side.timeline.clone()).collect();
    assert!(!keep.is_empty(), "{plan:#?}");
    keep
}

pub(super) fn trash(fleet: &mut Fleet) -> Vec<TrashEntry> {
    let leader = fleet.wait_leader();
    fleet.cluster.call(leader, |node| async move { node.trash().await }).unwrap().entries
}

/// Returns the name of the new keyspace.
#[track_caller]
fn restore(fleet: &mut Fleet, entry: &TrashEntry) -> String {
    let leader = fleet.wait_leader();
    let id = entry.id.clone();
    let mut restore = KeyspaceRestore::default();
    restore.settings = settings(1, "");
    let name = fleet
        .cluster
        .call(leader, |node| async move { node.restore_from_trash(&id, &id, restore).await })
        .unwrap()
        .name;
    wait_for_leader_of(fleet, &name);
    name
}

#[track_caller]
pub(super) fn assert_in_trash(fleet: &mut Fleet, keyspace: &str, value: &str) {
    let entry = fleet.eventually(|fleet| {
        let entries = trash(fleet).into_iter().filter(|entry| entry.keyspace == keyspace);
        entries.max_by_key(|entry| entry.revision).ok_or(format!("the trash has nothing of {keyspace}"))
    });
    let name = restore(fleet, &entry);
    assert_value(fleet, &name, value);
}

pub(super) fn out_of_service(fleet: &Fleet) -> Vec<usize> {
    fleet.nodes().into_iter().filter(|(_, node)| node.out_of_service().is_some()).map(|(machine, _)| machine).collect()
}

fn put_via(fleet: &mut Fleet, machine: usize, value: &'static str) {
    fleet.cluster.wait_ready(machine);
    fleet.cluster.call(machine, move |node| async move { node.keyspace().put("k", value).await }).unwrap();
}

pub(super) fn restart(fleet: &mut Fleet, machines: &[usize]) {
    kill(fleet, machines);
    machines.iter().for_each(|machine| fleet.cluster.machines[*machine].config_mut().force_new_cluster = false);
    fleet.boot(machines);
    fleet.run_for(SETTLE);
}

#[test]
fn one_call_recovers_every_keyspace_and_the_lost_members_follow() {
    let mut fleet = three_members();
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        put(&mut fleet, keyspace, "kept");
    }
    assert_eq!(recover_all(&mut fleet, 0, Vec::new()), [""; 0]);
    fleet.run_for(Duration::from_secs(1));
    kill(&mut fleet, &[1, 2]);
    let mut outdated = request(Vec::new(), false);
    outdated.plan_id = "another".into();
    assert!(recover(&mut fleet, 0, outdated).unwrap_err().to_string().contains("has changed"));

    assert_eq!(recover_all(&mut fleet, 0, Vec::new()), ["default from m0", "t from m0"]);
    fleet.boot(&[1, 2]);
    fleet.wait_voters(&[0, 1, 2]);
    fleet.wait_healthy();
    for keyspace in [DEFAULT_KEYSPACE, "t"] {
        assert_value(&mut fleet, keyspace, "kept");
    }
    assert_eq!(trash(&mut fleet), []);
}

#[test]
fn a_keyspace_that_was_purged_just_before_the_loss_does_not_stop_the_recovery() {
    let mut fleet = three_members();
    fleet.create_keyspace("gone", settings(3, ""));
    fleet.wait_healthy();
    let leader = fleet.wait_leader();
    fleet.cluster.call(leader, |node| async move { node.purge_keyspace("gone").await }).unwrap();
    // This follower has the purge only in its log.
    let survivor = (leader + 2) % 3;
    kill(&mut fleet, &[leader, (leader + 1) % 3]);

    let plan = recover(&mut fleet, survivor, request(Vec::new(), true)).unwrap();
    assert!(plan.keyspaces.iter().any(|entry| entry.name == "gone"), "{plan:#?}");
    let expected = ["default", "t"].map(|name| format!("{name} from m{survivor}"));
    assert_eq!(recover_all(&mut fleet, survivor, Vec::new()), expected);
}

#[test]
fn an_abandoned_recovery_stays_out_even_while_the_cluster_is_down() {
    let mut fleet = three_members();
    kill(&mut fleet, &[2]);
    put_via(&mut fleet, 0, "missed");
    kill(&mut fleet, &[0, 1]);
    force_new_cluster(&mut fleet, 2);
    put_via(&mut fleet, 2, "abandoned");
    kill(&mut fleet, &[2]);
    force_new_cluster(&mut fleet, 0);
    put_via(&mut fleet, 0, "since");

    restart(&mut fleet, &[1, 2]);
    assert_eq!(out_of_service(&fleet), [2]);
    let split_brain = status(&mut fleet, 0, DEFAULT_KEYSPACE).split_brain;
    assert!(
        split_brain.contains("on m0, m1 serves") && split_brain.contains("on m2 is out of service"),
        "{split_brain}"
    );
    kill(&mut fleet, &[0, 1]);
    restart(&mut fleet, &[2]);
    assert_eq!(out_of_service(&fleet), [2]);
    restart(&mut fleet, &[0, 1]);
    assert_eq!(out_of_service(&fleet), [2]);

    // Stopping the rival does not end the rivalry.
    kill(&mut fleet, &[2]);
    restart(&mut fleet, &[0, 1]);
    assert_eq!(out_of_service(&fleet), [0; 0]);
    assert!(status(&mut fleet, 0, DEFAULT_KEYSPACE).split_brain.contains("it does not respond"));
    restart(&mut fleet, &[2]);

    assert!(recover(&mut fleet, 2, request(vec!["123".into()], false)).unwrap_err().to_string().contains("no side"));
    keep_side_of(&mut fleet, 2, "m0");
    fleet.wait_voters(&[0, 1, 2]);
    assert_value(&mut fleet, DEFAULT_KEYSPACE, "since");
    assert_in_trash(&mut fleet, DEFAULT_KEYSPACE, "abandoned");
    assert!(recover(&mut fleet, 0, request(vec!["123".into()], false)).unwrap_err().to_string().contains("no side"));
}

#[test]
fn an_abandoned_recovery_does_not_take_over_a_cluster_that_wrote_only_to_a_named_keyspace() {
    let mut fleet = three_members();
    kill(&mut fleet, &[0, 1]);
    recover_all(&mut fleet, 2, Vec::new());
    kill(&mut fleet, &[2]);
    fleet.boot(&[0, 1]);
    wait_for_leader_of(&mut fleet, "t");
    put(&mut fleet, "t", "in use");
    fleet.wait_leader();

    restart(&mut fleet, &[2]);
    assert_eq!(out_of_service(&fleet), [2]);
    assert_value(&mut fleet, "t", "in use");
    keep_side_of(&mut fleet, 0, "m0");
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "in use");
}

#[test]
fn the_trash_outlives_its_member_and_follows_the_key() {
    let mut fleet = start("abc", 3, |_| {});
    kill(&mut fleet, &[0]);
    put_via(&mut fleet, 1, "only on the old majority");
    kill(&mut fleet, &[1, 2]);
    force_new_cluster(&mut fleet, 0);
    put_via(&mut fleet, 0, "new");
    restart(&mut fleet, &[1, 2]);
    assert_eq!(out_of_service(&fleet), [1, 2]);
    keep_side_of(&mut fleet, 0, "m0");
    fleet.wait_voters(&[0, 1, 2]);
    let plaintext = trash(&mut fleet);
    assert_eq!(plaintext.len(), 2);

    for machine in [1, 2] {
        fleet.cluster.machines[machine].options.encryption = Some(Keyring::new(MasterKey::new([7; 32])));
        restart(&mut fleet, &[machine]);
    }
    let ids: Vec<_> = trash(&mut fleet).into_iter().map(|entry| entry.id).collect();
    assert!(ids.len() == 2 && plaintext.iter().all(|entry| !ids.contains(&entry.id)), "{ids:?}");
    assert_in_trash(&mut fleet, DEFAULT_KEYSPACE, "only on the old majority");
    assert_eq!(status(&mut fleet, 0, DEFAULT_KEYSPACE).trash_entries, 2);

    let mistyped = [ids[0].clone(), "../wal".into()];
    fleet.cluster.call(0, |node| async move { node.purge_trash(&mistyped).await }).unwrap_err();
    assert_eq!(fleet.cluster.call(0, |node| async move { node.purge_trash(&ids).await }).unwrap().purged.len(), 2);
    let mut files = fleet.cluster.machines.iter().flat_map(|machine| machine.disk.files());
    assert_eq!(files.find(|file| file.iter().any(|part| part == "trash")), None);
}

#[test]
fn a_stale_member_is_not_forced_past_a_quorum_without_named_keyspaces() {
    let mut fleet = start("abc", 3, |_| {});
    let leader = fleet.wait_leader();
    force_new_cluster(&mut fleet, leader);
    fleet.cluster.run_until("the start to fail", |cluster| cluster.failures()[leader].is_some());
    let failure = fleet.cluster.failures().remove(leader).unwrap();
    assert!(failure.contains("the cluster has a quorum"), "{failure}");
}

#[test]
fn a_keyspace_that_the_survivor_never_heard_of_is_adopted_and_can_be_deleted() {
    let mut fleet = three_members();
    kill(&mut fleet, &[0]);
    fleet.run_for(Duration::from_secs(2));
    fleet.create_keyspace("late", settings(2, "bc"));
    put(&mut fleet, "late", "kept");
    kill(&mut fleet, &[1, 2]);
    force_new_cluster(&mut fleet, 0);
    put_via(&mut fleet, 0, "new");
    fleet.boot(&[1, 2]);
    fleet.wait_voters(&[0, 1, 2]);
    assert_eq!(fleet.wait_healthy().len(), 2);
    assert_value(&mut fleet, "late", "kept");

    fleet.cluster.call(0, |node| async move { node.delete_keyspace("late").await }).unwrap();
    assert_eq!(fleet.wait_healthy().len(), 1);
    assert_eq!(trash(&mut fleet), []);
}

#[test]
fn a_replica_that_returns_after_its_keyspace_was_recovered_goes_to_the_trash() {
    let mut fleet = super::incidents::with_tenant("abcttt");
    fleet.run_for(Duration::from_secs(1));
    kill(&mut fleet, &[3]);
    wait_for_leader_of(&mut fleet, "t");
    put(&mut fleet, "t", "left out");
    kill(&mut fleet, &[4, 5]);
    restart(&mut fleet, &[3]);
    assert_eq!(recover_all(&mut fleet, 0, Vec::new()), ["t from m3"]);
    // One returns at once, and the other after it was removed.
    fleet.boot(&[4]);
    fleet.wait("the removal", |_, learners| learners.len() == 2);
    fleet.boot(&[5]);
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "kept");
    assert_eq!(trash(&mut fleet).len(), 2);
    assert_in_trash(&mut fleet, "t", "left out");
}

#[test]
fn a_keyspace_whose_survivor_follows_a_leader_is_not_recovered() {
    let mut fleet = super::incidents::with_tenant("abcttt");
    let (leader, _) = fleet.serving("t").into_iter().find(|(_, replica)| replica.leads()).unwrap();
    for (voter, holder) in (0..3).flat_map(|voter| [(voter, leader), (voter, if leader == 3 { 4 } else { 3 })]) {
        fleet.cluster.network.set_link(voter, holder, |link| link.blocked = true);
        fleet.cluster.network.set_link(holder, voter, |link| link.blocked = true);
    }
    let response = recover(&mut fleet, 0, request(Vec::new(), false)).unwrap();
    assert!(response.keyspaces[0].obstacle.contains("follows a leader"), "{response:?}");
}

#[test]
fn copies_that_ran_at_other_addresses_do_not_condemn_the_originals() {
    let mut fleet = start("abcabc", 3, |_| {});
    for copy in 3..6 {
        let original = &mut fleet.cluster.machines[copy - 3];
        let disk = original.disk.copy();
        *fleet.cluster.machines[copy].config_mut() = original.config_mut().clone();
        fleet.cluster.machines[copy].disk = disk;
        fleet.cluster.set_address(copy, address(copy));
    }
    put_via(&mut fleet, 0, "kept");
    fleet.run_for(Duration::from_secs(6));
    // They may stop once, to rebuild themselves.
    for _ in 0..2 {
        fleet.boot(&[3, 4, 5]);
        fleet.cluster.run_for(Duration::from_secs(6));
        kill(&mut fleet, &[3, 4, 5]);
    }
    for is_isolated in [true, false] {
        (0..3).for_each(|machine| fleet.cluster.set_isolated(machine, is_isolated));
        fleet.run_for(SETTLE);
    }
    fleet.wait_voters(&[0, 1, 2]);
    assert_value(&mut fleet, DEFAULT_KEYSPACE, "kept");
}

#[test]
fn a_forced_member_does_not_hide_its_rollback_from_its_named_keyspaces() {
    let mut fleet = start("abct", 3, |_| {});
    fleet.boot(&[3]);
    fleet.wait_formed(3);
    fleet.create_keyspace("t", settings(3, "abt"));
    fleet.wait_healthy();
    let old_disk = fleet.cluster.machines[0].disk.copy();
    put(&mut fleet, "t", "acknowledged");
    fleet.run_for(Duration::from_secs(6));
    kill(&mut fleet, &[0, 1, 2]);
    fleet.cluster.machines[0].disk = old_disk;
    force_new_cluster(&mut fleet, 0);
    fleet.wait_leader();
    fleet.run_for(SETTLE);
    let problems = status(&mut fleet, 0, "t").problems;
    assert!(problems.iter().any(|problem| problem.contains("restored from an old copy")), "{problems:?}");
}

#[test]
fn an_unused_forced_member_does_not_expel_an_idle_cluster_and_rejoins_it() {
    let mut fleet = start("abc", 3, |_| {});
    put_via(&mut fleet, 0, "kept");
    fleet.run_for(Duration::from_secs(1));
    kill(&mut fleet, &[1, 2]);
    force_new_cluster(&mut fleet, 0);
    fleet.wait_leader();
    // It has now marked the others as removed.
    fleet.run_for(SETTLE);
    kill(&mut fleet, &[0]);
    restart(&mut fleet, &[1, 2]);
    restart(&mut fleet, &[0]);
    assert_eq!(out_of_service(&fleet), [0]);
    keep_side_of(&mut fleet, 1, "m1");
    assert_eq!(out_of_service(&fleet), [0; 0]);
    fleet.wait_voters(&[0, 1, 2]);
    assert_value(&mut fleet, DEFAULT_KEYSPACE, "kept");
}

#[test]
fn a_cluster_notices_the_recovery_of_a_member_that_it_has_removed() {
    let mut fleet = start("abcd", 4, |_| {});
    let lost = fleet.wait_leader();
    fleet.cluster.partition(&[lost]);
    fleet.wait("the removal", |voters, learners| !voters.contains(&Some(lost)) && learners.is_empty());
    force_new_cluster(&mut fleet, lost);
    put_via(&mut fleet, lost, "alone");
    let other = (lost + 1) % 4;
    put_via(&mut fleet, other, "together");
    fleet.cluster.partition(&[]);
    fleet.run_for(SETTLE * 3);
    assert_eq!(out_of_service(&fleet), [0, 1, 2, 3]);
    keep_side_of(&mut fleet, lost, &format!("m{lost}"));
    fleet.wait_converged(3);
    assert_value(&mut fleet, DEFAULT_KEYSPACE, "alone");
    assert_in_trash(&mut fleet, DEFAULT_KEYSPACE, "together");
}

#[test]
fn a_keyspace_that_only_the_losing_side_has_recovered_becomes_healthy() {
    let mut fleet = three_members();
    kill(&mut fleet, &[1, 2]);
    recover_all(&mut fleet, 0, Vec::new());
    put(&mut fleet, "t", "recovered");
    kill(&mut fleet, &[0]);
    force_new_cluster(&mut fleet, 1);
    put_via(&mut fleet, 1, "forced");
    restart(&mut fleet, &[0, 2]);
    keep_side_of(&mut fleet, 1, "m1");
    fleet.wait_healthy();
    assert_value(&mut fleet, "t", "recovered");
}
