//! Ordinary events that bring two histories together. None may stop a cluster that clients are using.

use super::incidents::{kill, three_members};
use super::recovery::{
    assert_in_trash, keep_side_of, out_of_service, recover, recover_all, request, restart, sides_of,
};
use crate::scenarios::fleet::Fleet;
use crate::scenarios::keyspaces::scripted::{assert_value, holders, put, wait_for_leader_of};
use crate::scenarios::keyspaces::{new_fleet, settings};
use quorate_core::{AuthCommand, KeyRange, LeaseId, Op, Put, RangeRequest, Revision, Txn};
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceSettings, Node};
use quorate_proto::quorate_v1::KeyspaceDeleteRequest;
use std::time::Duration;

const KEYSPACES: [&str; 2] = [DEFAULT_KEYSPACE, "t"];

/// Long enough for every member to have asked every other.
const CONTACT: Duration = Duration::from_secs(8);

const LEASE_SECONDS: u64 = 6;

#[track_caller]
fn call_via<F>(
    fleet: &mut Fleet,
    machine: usize,
    keyspace: &str,
    job: impl FnOnce(Node) -> F + Send + 'static,
) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let (_, replica) = fleet.eventually(|fleet| {
        let replica = fleet.serving(keyspace).into_iter().find(|(holder, _)| *holder == machine);
        replica.ok_or(format!("m{machine} does not serve {keyspace}"))
    });
    fleet.cluster.call(machine, |_| job(replica))
}

#[track_caller]
fn put_via(fleet: &mut Fleet, machine: usize, keyspace: &str, value: &'static str) -> Revision {
    let put = Put { key: "k".into(), value: value.into(), ..Put::default() };
    call_via(fleet, machine, keyspace, |replica| async move { replica.local().execute(Txn::of(Op::Put(put))).await })
        .unwrap()
        .header
        .revision
}

/// Recovers m0, and boots m1 and m2 without a link to it. A lease of each keyspace expires on both sides.
fn recover_beside_a_returning_site() -> Fleet {
    let mut fleet = three_members();
    for keyspace in KEYSPACES {
        put_via(&mut fleet, 0, keyspace, "before");
        call_via(&mut fleet, 0, keyspace, |replica| async move {
            let lease = LeaseId::new(7);
            replica.local().lease_grant(lease, LEASE_SECONDS as i64).await.unwrap();
            replica
                .local()
                .execute(Txn::of(Op::Put(Put { key: "lock".into(), lease, ..Put::default() })))
                .await
                .unwrap();
        });
    }
    kill(&mut fleet, &[1, 2]);
    recover_all(&mut fleet, 0, Vec::new());
    fleet.cluster.partition(&[0]);
    fleet.boot(&[1, 2]);
    fleet.run_for(Duration::from_secs(LEASE_SECONDS * 2));
    fleet
}

#[track_caller]
fn assert_serving_after_contact(fleet: &mut Fleet, expected: &[usize]) {
    fleet.cluster.partition(&[]);
    fleet.run_for(CONTACT);
    assert_eq!(out_of_service(fleet), Vec::from_iter((0..3).filter(|machine| !expected.contains(machine))));
    assert_eq!(holders(fleet, "t"), expected);
}

/// Keeps the side of `machine`, and checks that no revision was skipped or compacted.
#[track_caller]
fn keep_with_history(fleet: &mut Fleet, machine: usize, keep_history: bool) {
    let revisions = KEYSPACES.map(|keyspace| {
        let old = put_via(fleet, machine, keyspace, "old");
        (keyspace, old, put_via(fleet, machine, keyspace, "kept"))
    });
    let mut keep = request(sides_of(fleet, machine, &format!("m{machine}")), false);
    keep.keep_history = keep_history;
    let response = recover(fleet, machine, keep.clone()).unwrap();
    assert!(response.keyspaces.iter().all(|entry| entry.keeps_history && entry.new_revision > 0), "{response:#?}");
    fleet.wait_voters(&[0, 1, 2]);
    fleet.wait_healthy();
    assert_eq!(recover(fleet, machine, keep).unwrap().keyspaces, [], "repeating the command changes nothing");
    for (keyspace, old, kept) in revisions {
        for member in 0..3 {
            let past = RangeRequest { revision: old, ..RangeRequest::new(KeyRange::Single("k".into())) };
            let read =
                call_via(fleet, member, keyspace, |replica| async move { replica.local().range(past).await }).unwrap();
            assert_eq!((read.header.revision, &read.body.kvs[0].value[..]), (kept, &b"old"[..]), "{keyspace}");
        }
    }
}

/// Cuts m0 off and recovers it, while m1 and m2 go on serving.
fn recover_a_minority(fleet: &mut Fleet) {
    fleet.run_for(Duration::from_secs(1));
    fleet.cluster.partition(&[0]);
    fleet.run_for(Duration::from_secs(4));
    recover_all(fleet, 0, Vec::new());
}

#[track_caller]
fn change_auth(fleet: &mut Fleet, machine: usize, command: AuthCommand) {
    fleet.cluster.call(machine, |node| async move { node.auth_change(command).await }).unwrap();
}

/// Heals the network. The majority has to serve, and the plan has to show `count` changes for it alone.
#[track_caller]
fn assert_majority_prevails_with_changes(fleet: &mut Fleet, count: u32) {
    fleet.cluster.partition(&[]);
    fleet.run_for(CONTACT);
    assert_eq!(out_of_service(fleet), [0]);
    let plan = recover(fleet, 1, request(Vec::new(), true)).unwrap();
    let sides = &plan.keyspaces[0].sides;
    let [minority, majority] = ["m0", "m1"].map(|name| sides.iter().find(|side| side.members[0] == name).unwrap());
    assert_eq!([minority.own_changes, majority.own_changes], [0, count], "{plan:#?}");
    assert!(majority.description.contains(&format!("users or settings that only it has: {count}")), "{plan:#?}");
}

#[test]
fn a_second_recovery_brings_back_a_keyspace_that_was_created_just_before_the_loss() {
    let mut fleet = three_members();
    kill(&mut fleet, &[0, 1, 2]);
    fleet.boot(&[0]);
    fleet.run_for(CONTACT);
    let first = recover(&mut fleet, 0, request(Vec::new(), false)).unwrap();
    let [default, late] = &first.keyspaces[..] else { panic!("{first:#?}") };
    assert!(default.new_revision > 0 && late.obstacle.contains("run the command again"), "{first:#?}");
    assert_eq!(recover_all(&mut fleet, 0, Vec::new()), ["t from m0"]);
}

#[test]
fn the_plan_shows_a_tenants_last_write_on_the_side_that_was_killed() {
    let mut fleet = three_members();
    // Until then, m0 would not find the keyspace in its catalog after a kill.
    fleet.run_for(CONTACT);
    kill(&mut fleet, &[0]);
    for keyspace in KEYSPACES {
        put_via(&mut fleet, 1, keyspace, "only on m1 and m2");
    }
    kill(&mut fleet, &[1, 2]);
    fleet.boot(&[0]);
    fleet.run_for(CONTACT);
    assert_eq!(recover_all(&mut fleet, 0, Vec::new()), ["default from m0", "t from m0"]);
    for keyspace in KEYSPACES {
        put_via(&mut fleet, 0, keyspace, "only on m0");
    }
    fleet.boot(&[1, 2]);
    fleet.run_for(CONTACT);

    let plan = recover(&mut fleet, 0, request(Vec::new(), true)).unwrap();
    let tenant = plan.keyspaces.iter().find(|keyspace| keyspace.name == "t").unwrap();
    let [recovered, killed] =
        ["m0", "m1"].map(|name| tenant.sides.iter().find(|side| side.members[0] == name).unwrap());
    assert_eq!((recovered.own_revisions, recovered.has_uncounted_writes), (1, false), "{plan:#?}");
    assert_eq!((killed.own_revisions, killed.has_uncounted_writes), (0, true), "{plan:#?}");
}

#[test]
fn a_healed_split_undoes_neither_a_protection_nor_a_purge() {
    let mut fleet = three_members();
    fleet.create_keyspace("leaver", settings(3, ""));
    fleet.wait_healthy();
    recover_a_minority(&mut fleet);
    let mut protect = KeyspaceSettings::default();
    protect.protect = Some(true);
    fleet.cluster.call(1, |node| async move { node.update_keyspace("t", protect).await }).unwrap();
    let mut purge = KeyspaceDeleteRequest::default();
    purge.name = "leaver".into();
    purge.purge = Some(true);
    fleet.cluster.call(1, |node| async move { node.delete_keyspace_with(purge).await }).unwrap();
    assert_majority_prevails_with_changes(&mut fleet, 2);

    keep_side_of(&mut fleet, 1, "m1");
    fleet.wait_voters(&[0, 1, 2]);
    fleet.wait_healthy();
    assert!(call_via(&mut fleet, 0, "t", |replica| async move { replica.keyspace_settings().protect() }));
    assert_eq!(holders(&fleet, "leaver"), [0; 0]);
}

#[test]
fn a_healed_split_does_not_turn_authentication_off() {
    let mut fleet = three_members();
    change_auth(&mut fleet, 1, AuthCommand::UserAdd { user: "root".into(), password: None });
    change_auth(&mut fleet, 1, AuthCommand::UserGrantRole { user: "root".into(), role: "root".into() });
    recover_a_minority(&mut fleet);
    change_auth(&mut fleet, 1, AuthCommand::Enable);
    assert_majority_prevails_with_changes(&mut fleet, 1);
}

#[test]
fn the_plan_shows_a_deleted_user_and_the_operator_can_give_that_up() {
    let mut fleet = three_members();
    change_auth(&mut fleet, 1, AuthCommand::UserAdd { user: "leaver".into(), password: None });
    recover_a_minority(&mut fleet);
    change_auth(&mut fleet, 1, AuthCommand::UserDelete { user: "leaver".into() });
    assert_majority_prevails_with_changes(&mut fleet, 1);

    keep_side_of(&mut fleet, 1, "m0");
    fleet.wait_voters(&[0, 1, 2]);
    fleet.wait_healthy();
    assert!(fleet.nodes().iter().all(|(_, node)| node.auth().users().contains_key("leaver")));
}

#[test]
fn a_side_that_has_only_expired_a_deleted_keyspace_follows_a_recovery() {
    const RETENTION: Duration = Duration::from_secs(15);
    let mut fleet = new_fleet("abc", 3, 1);
    fleet.cluster.machines.iter_mut().for_each(|machine| machine.options.trash_retention = Some(RETENTION));
    fleet.set_dns(&[0, 1, 2], &[0, 1, 2]);
    fleet.boot(&[0, 1, 2]);
    fleet.wait_formed(3);
    fleet.create_keyspace("t", settings(3, ""));
    fleet.wait_healthy();
    fleet.cluster.call(1, |node| async move { node.delete_keyspace("t").await }).unwrap();
    recover_a_minority(&mut fleet);
    let deleted =
        |fleet: &mut Fleet| fleet.cluster.call(1, |node| async move { node.trash().await }).unwrap().deleted_keyspaces;
    assert_ne!(deleted(&mut fleet), []);
    fleet.eventually(|fleet| deleted(fleet).is_empty().then_some(()).ok_or("t has not expired".into()));
    fleet.cluster.partition(&[]);
    fleet.run_for(CONTACT);
    assert_eq!(out_of_service(&fleet), [0; 0]);
}

#[test]
fn a_site_where_only_leases_expired_yields_to_a_recovery_and_is_dismissed_without_a_compaction() {
    let mut fleet = recover_beside_a_returning_site();
    assert_serving_after_contact(&mut fleet, &[0]);
    keep_with_history(&mut fleet, 0, false);
}

#[test]
fn a_recovery_that_no_client_used_yields_to_a_tenant_that_has_restarted_since_its_last_write() {
    let mut fleet = recover_beside_a_returning_site();
    put_via(&mut fleet, 1, "t", "in use");
    restart(&mut fleet, &[1, 2]);
    assert_serving_after_contact(&mut fleet, &[1, 2]);
    assert_value(&mut fleet, "t", "in use");
}

#[test]
fn an_abandoned_recovery_is_dismissed_without_a_compaction_if_the_operator_says_so() {
    let mut fleet = three_members();
    kill(&mut fleet, &[0, 1]);
    recover_all(&mut fleet, 2, Vec::new());
    KEYSPACES.into_iter().for_each(|keyspace| put(&mut fleet, keyspace, "abandoned"));
    kill(&mut fleet, &[2]);
    restart(&mut fleet, &[0, 1]);
    KEYSPACES.into_iter().for_each(|keyspace| put(&mut fleet, keyspace, "in use"));
    restart(&mut fleet, &[2]);
    keep_with_history(&mut fleet, 0, true);
    KEYSPACES.into_iter().for_each(|keyspace| assert_in_trash(&mut fleet, keyspace, "abandoned"));
}

#[test]
fn machines_that_go_back_to_different_moments_continue_from_the_latest() {
    let mut fleet = three_members();
    fleet.create_keyspace("u", settings(3, ""));
    fleet.wait_healthy();
    let keyspaces = [DEFAULT_KEYSPACE, "t", "u"];
    let disks = [0, 1, 2].map(|machine| {
        keyspaces.into_iter().for_each(|keyspace| put(&mut fleet, keyspace, &format!("before the copy of m{machine}")));
        // The engine is flushed a second after the last write.
        fleet.run_for(Duration::from_secs(2));
        fleet.cluster.machines[machine].disk.copy()
    });
    kill(&mut fleet, &[0, 1, 2]);
    for (machine, disk) in disks.into_iter().enumerate() {
        fleet.cluster.machines[machine].disk = disk;
    }
    fleet.boot(&[0, 1]);
    fleet.run_for(Duration::from_millis(1500));
    fleet.boot(&[2]);
    fleet.wait_healthy();
    for keyspace in keyspaces {
        wait_for_leader_of(&mut fleet, keyspace);
        assert_value(&mut fleet, keyspace, "before the copy of m2");
    }
}
