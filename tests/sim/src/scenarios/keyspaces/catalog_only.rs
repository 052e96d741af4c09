//! Once there are named keyspaces, only the default keyspace's voters store its keys and leases.

use super::scripted::{assert_value, put, start};
use super::settings;
use crate::scenarios::fleet::Fleet;
use quorate_core::{KeyRange, LeaseId, Op, RangeRequest, Revision, Txn};
use quorate_node::{DEFAULT_KEYSPACE, Error, KeyspaceError, Node};
use std::time::Duration;

const SECRET: &str = "only for voters";

fn node(fleet: &Fleet, machine: usize) -> Node {
    fleet.cluster.handles[machine].node().unwrap()
}

/// Machines 0 to 2 vote and have a key, a lease and a named keyspace. Machine 3 is off.
fn with_data(zones: &str, wal_keep_bytes: u64) -> Fleet {
    let mut fleet = start(zones, 3, |config| {
        config.wal_segment_bytes = 8 << 10;
        config.wal_keep_bytes = wal_keep_bytes;
        config.flush_interval = Duration::from_millis(500);
    });
    fleet.create_keyspace("orders", settings(3, ""));
    fleet.cluster.call(0, |node| async move { node.local().lease_grant(LeaseId::new(7), 3600).await }).unwrap();
    write_secrets(&mut fleet);
    fleet
}

fn write_secrets(fleet: &mut Fleet) {
    (0..4).for_each(|_| put(fleet, DEFAULT_KEYSPACE, &SECRET.repeat(200)));
    put(fleet, DEFAULT_KEYSPACE, SECRET);
}

#[track_caller]
fn wait_catalog_only(fleet: &mut Fleet, machine: usize) {
    fleet.cluster.wait_ready(machine);
    fleet.wait_formed(3);
    fleet.eventually(Fleet::check_default_keyspace);
    assert!(node(fleet, machine).is_catalog_only());
}

#[track_caller]
fn assert_never_received(fleet: &Fleet, machine: usize) {
    let disk = &fleet.cluster.machines[machine].disk;
    assert_eq!(disk.files().iter().find(|path| String::from_utf8_lossy(&disk.content(path)).contains(SECRET)), None);
}

#[test]
fn a_learner_gets_no_user_data_by_log_snapshot_or_rebuild() {
    // With the short log, it falls behind the purged entries while it is off.
    for wal_keep_bytes in [64 << 20, 1 << 10] {
        let mut fleet = with_data("abcd", wal_keep_bytes);
        fleet.boot(&[3]);
        wait_catalog_only(&mut fleet, 3);
        write_secrets(&mut fleet);
        fleet.cluster.machines[3].power_cut(1);
        write_secrets(&mut fleet);
        fleet.create_keyspace("invoices", settings(1, "a"));
        fleet.run_for(Duration::from_secs(1));
        fleet.boot(&[3]);
        wait_catalog_only(&mut fleet, 3);
        fleet.cluster.call(3, |node| async move { node.keyspace_status("invoices").await }).unwrap();
        assert_never_received(&fleet, 3);

        let machine = &mut fleet.cluster.machines[3];
        machine.kill();
        machine.disk.overwrite(&machine.engine_file().unwrap(), 0, &[0xff; 4096]);
        fleet.boot(&[3]);
        wait_catalog_only(&mut fleet, 3);
        assert!(fleet.cluster.machines[3].rebuild_record().is_some());
        assert_never_received(&fleet, 3);
    }
}

#[test]
fn standbys_get_no_write_that_follows_the_first_keyspace() {
    let mut fleet = start("abcde", 5, |_| {});
    fleet.create_keyspace("orders", settings(3, ""));
    write_secrets(&mut fleet);
    fleet.eventually(Fleet::check_default_keyspace);
    let [_, learners] = fleet.membership().unwrap();
    assert_eq!(learners.len(), 2);
    learners.into_iter().for_each(|machine| assert_never_received(&fleet, machine.unwrap()));
}

#[test]
fn a_catalog_only_member_never_presents_its_empty_store_as_the_keyspace() {
    let mut fleet = with_data("abcd", 64 << 20);
    fleet.boot(&[3]);
    wait_catalog_only(&mut fleet, 3);
    let errors = fleet.cluster.call(3, |node| async move {
        let local = RangeRequest { serializable: true, ..RangeRequest::new(KeyRange::Single("k".into())) };
        assert_eq!(node.keyspace().range(local.clone()).await.unwrap().body.kvs[0].value, SECRET, "it forwards");
        [
            node.local().range(local.clone()).await.err(),
            node.local().range_chunks(local).await.err(),
            node.local()
                .execute(Txn::of(Op::Put(quorate_core::Put { key: "k".into(), ..Default::default() })))
                .await
                .err(),
            node.local().lease_time_to_live(LeaseId::new(7), false).await.err(),
            node.hash_kv(Revision::ZERO).await.err(),
            node.snapshot().await.err(),
        ]
    });
    assert!(errors.iter().all(|error| *error == Some(Error::NotSupportedForLearner)), "{errors:?}");
    let selected = node(&fleet, 3).in_keyspace(DEFAULT_KEYSPACE).err();
    assert!(matches!(&selected, Some(KeyspaceError::NotServedHere { members, .. }) if members.len() == 3));

    let machine = &mut fleet.cluster.machines[3];
    machine.kill();
    machine.config_mut().force_new_cluster = true;
    fleet.boot(&[3]);
    fleet.cluster.run_until("the start to fail", |cluster| cluster.failures()[3].is_some());
    let failure = fleet.cluster.failures().remove(3).unwrap();
    assert!(failure.contains("this member is catalog-only"), "{failure}");
}

#[test]
fn a_learner_copies_the_data_before_it_replaces_a_dead_voter() {
    let mut fleet = with_data("abcc", 64 << 20);
    fleet.boot(&[3]);
    wait_catalog_only(&mut fleet, 3);
    write_secrets(&mut fleet);
    fleet.cluster.machines[2].wipe();
    fleet.wait_voters(&[0, 1, 3]);
    fleet.eventually(Fleet::check_default_keyspace);

    let leader = fleet.wait_leader();
    let id = node(&fleet, 3).member_id();
    fleet.cluster.call(leader, move |node| async move { node.move_leader(id).await }).unwrap();
    assert_value(&mut fleet, DEFAULT_KEYSPACE, SECRET);
    assert_eq!(node(&fleet, 3).local().lease_count(), 1);
}

#[test]
fn a_power_cut_during_the_copy_leaves_the_member_catalog_only_or_complete() {
    let mut fleet = with_data("abcd", 64 << 20);
    fleet.boot(&[3]);
    wait_catalog_only(&mut fleet, 3);
    let id = node(&fleet, 3).member_id();
    fleet.cluster.call(0, move |node| async move { node.member_promote(id).await }).unwrap();
    let mut cuts = 0;
    loop {
        let disk = fleet.cluster.machines[3].disk.clone();
        disk.cut_power_at(disk.operations() + cuts);
        let has_data = |fleet: &Fleet| fleet.cluster.handles[3].node().is_some_and(|node| !node.is_catalog_only());
        while !disk.is_off() && !has_data(&fleet) {
            fleet.cluster.run_for(Duration::from_millis(5));
        }
        if !disk.is_off() {
            disk.cut_power_at(u64::MAX);
            break;
        }
        cuts += 1;
        fleet.cluster.machines[3].power_cut(cuts);
        fleet.boot(&[3]);
        fleet.cluster.run_until("the start", |cluster| cluster.handles[3].node().is_some());
    }
    assert!(cuts >= 3, "only {cuts} cuts");
    assert_eq!((node(&fleet, 3).status().keys, node(&fleet, 3).local().lease_count()), (1, 1));
    fleet.eventually(Fleet::check_default_keyspace);
    assert_value(&mut fleet, DEFAULT_KEYSPACE, SECRET);
}

#[test]
fn a_demoted_voter_ends_its_watch_streams_and_drops_the_data_until_it_is_promoted() {
    let mut fleet = with_data("aabc", 64 << 20);
    let watch =
        |node: Node| async move { matches!(node.keyspace().watch("k", None).await.unwrap().next().await, Some(Ok(_))) };
    let mut watches = [0, 1].map(|machine| fleet.cluster.spawn(machine, watch));
    let stream = |node: Node| async move { node.local().watch_stream().1.next().await };
    let mut streams = [0, 1].map(|machine| fleet.cluster.spawn(machine, stream));
    fleet.boot(&[3]);
    fleet.wait("the vote to move", |voters, learners| voters.contains(&Some(3)) && !learners.is_empty());
    let demoted = fleet.membership().unwrap()[1][0].unwrap();
    wait_catalog_only(&mut fleet, demoted);
    assert_eq!(streams[demoted].try_recv(), Ok(None));
    put(&mut fleet, DEFAULT_KEYSPACE, "forwarded");
    fleet.run_for(Duration::from_secs(1));
    assert_eq!(watches[demoted].try_recv(), Ok(true), "a keyspace's watch continues on another member");

    let id = node(&fleet, demoted).member_id();
    fleet.cluster.call(3, move |node| async move { node.member_promote(id).await }).unwrap();
    fleet.eventually(Fleet::check_default_keyspace);
    let mut event = fleet.cluster.spawn(demoted, watch);
    put(&mut fleet, DEFAULT_KEYSPACE, "again");
    fleet.run_for(Duration::from_secs(1));
    assert_eq!(event.try_recv(), Ok(true));
}
