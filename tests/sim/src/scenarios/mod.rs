//! Scripted regression tests for bugs that random simulation found.
//!
//! A seed's history changes with the code. Each script builds the failing state directly instead.

mod aged_archive;
mod autopilot;
mod backup;
mod deadlines;
mod distance;
mod encryption;
mod fleet;
mod heap;
mod keyspaces;
mod request_ids;
mod snapshots;
mod steps;

use crate::cluster::Cluster;
use crate::random::Random;
use quorate_core::{AuthCommand, LeaseId};
use quorate_node::Config;
use quorate_wal::Disk;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Long enough for background flushes and checkpoints to finish.
const SETTLE: Duration = Duration::from_secs(6);

/// Text that takes its full size in the WAL and the engine.
fn incompressible(bytes: usize) -> String {
    let mut random = Random::new(1);
    (0..bytes).map(|_| char::from(random.below(128) as u8)).collect()
}

fn config() -> Config {
    Config { wal_segment_bytes: 256 << 10, quota_bytes: -1, ..Config::default() }
}

#[test]
fn startup_replays_a_log_larger_than_the_write_buffer() {
    let mut cluster = Cluster::start(1, config());
    cluster.fill(0, 150, 1 << 10);
    cluster.machines[0].kill();
    cluster.machines[0].config_mut().tail_bytes_max = 8 << 10;
    cluster.boot(0);
    cluster.wait_ready(0);
    assert_eq!(cluster.revision(0), 151);
}

#[test]
fn startup_makes_the_engine_file_name_durable() {
    let mut cluster = Cluster::start(1, config());
    cluster.run_for(SETTLE);
    cluster.machines[0].kill();
    let disk = cluster.machines[0].disk.clone();
    let engine = cluster.machines[0].engine_file().unwrap();
    let temporary = engine.with_extension("redb.new");
    // An unsynced rename survives some power cuts by chance.
    for seed in 0..12 {
        // The state after a crash between renaming a new engine file and syncing its directory.
        disk.rename(&engine, &temporary).unwrap();
        disk.sync_dir(engine.parent().unwrap()).unwrap();
        disk.rename(&temporary, &engine).unwrap();
        cluster.boot(0);
        cluster.wait_ready(0);
        cluster.machines[0].power_cut(seed);
        assert!(disk.files().contains(&engine), "power cut {seed} lost the engine file");
    }
}

#[test]
fn startup_resumes_when_the_log_disk_has_space_again() {
    let mut cluster = Cluster::start(1, config());
    cluster.fill(0, 8, 1 << 10);
    cluster.run_for(SETTLE);
    let machine = &mut cluster.machines[0];
    machine.kill();
    // The flag appends an entry during startup, which needs a new segment at this size.
    machine.config_mut().force_new_cluster = true;
    machine.options.force_new_cluster_reuses_revisions = true;
    machine.config_mut().wal_segment_bytes = 4 << 10;
    machine.disk.set_capacity(Some(machine.disk.used_bytes()));
    cluster.boot(0);
    cluster.run_for(SETTLE);
    assert_eq!(cluster.failures(), [None]);
    assert!(cluster.handles[0].node().is_none(), "startup should be waiting for space");

    cluster.machines[0].disk.set_capacity(None);
    cluster.wait_ready(0);
    assert_eq!(cluster.revision(0), 9);
}

#[test]
fn a_lease_expires_on_time_while_authentication_is_being_enabled() {
    let mut cluster = Cluster::start(1, config());
    cluster.run_for(SETTLE);
    cluster.call(0, |node| async move {
        for command in [
            AuthCommand::UserAdd { user: "root".into(), password: None },
            AuthCommand::UserGrantRole { user: "root".into(), role: "root".into() },
        ] {
            node.auth_change(command).await.unwrap();
        }
        node.local().lease_grant(LeaseId::new(1), 2).await.unwrap();
    });
    // The revocation is proposed while the change before it waits for the disk.
    cluster.machines[0].set_sync_ms((300, 300));
    cluster.run_for(Duration::from_millis(1850));
    cluster.call(0, |node| async move { node.auth_change(AuthCommand::Enable).await }).unwrap();
    cluster.run_for(Duration::from_secs(1));
    assert_eq!(cluster.handles[0].node().unwrap().local().lease_count(), 0);
}

#[test]
fn a_new_leader_completes_a_joint_configuration() {
    let is_joint = |cluster: &mut Cluster, member| {
        cluster.call(member, |node| async move { node.metrics_text().contains("\nquorate_voters_changing 1\n") })
    };
    let mut cluster = Cluster::start(4, config());
    let leader = cluster.leader();
    let [removed, survivor] = [1, 2].map(|offset| (leader + offset) % 4);
    let id = cluster.handles[removed].node().unwrap().member_id();
    let _removal = cluster.spawn(leader, move |node| async move { node.member_remove(id).await });
    cluster.run_until("the joint configuration", |cluster| is_joint(cluster, leader));
    // The final configuration is still in flight, and never arrives.
    cluster.set_isolated(leader, true);
    cluster.machines[leader].kill();

    cluster.run_until("a new leader to commit it", |cluster| is_joint(cluster, survivor));
    cluster.run_until("the final configuration", |cluster| !is_joint(cluster, survivor));
    // Two of the three remaining voters are a quorum; two of the original four are not.
    cluster.run_for(SETTLE);
    cluster.machines[removed].kill();
    cluster.fill(survivor, 1, 1);
}

#[test]
fn a_leader_that_commits_its_own_removal_transfers_leadership_before_it_stops() {
    let is_joint = |cluster: &mut Cluster, member| {
        cluster.call(member, |node| async move { node.metrics_text().contains("\nquorate_voters_changing 1\n") })
    };
    let leader = 0;
    let removed = 1;
    let survivors = [2, 3];
    let mut cluster = Cluster::new(4, config(), 1);
    // The member being removed is the first to campaign.
    for survivor in survivors {
        cluster.machines[survivor].config_mut().election_timeout = Duration::from_secs(8);
    }
    (0..4).for_each(|member| cluster.boot(member));
    (0..4).for_each(|member| cluster.wait_ready(member));
    let [leader_id, removed_id] = [leader, removed].map(|member| cluster.handles[member].node().unwrap().member_id());
    let first = cluster.leader();
    cluster.call(first, move |node| async move { node.move_leader(leader_id).await }).unwrap();
    cluster.run_for(SETTLE);

    let _removal = cluster.spawn(leader, move |node| async move { node.member_remove(removed_id).await });
    cluster.run_until("the joint configuration", |cluster| is_joint(cluster, leader));
    cluster.set_isolated(leader, true);
    cluster.machines[leader].kill();
    let leads = |cluster: &Cluster, member: usize| cluster.handles[member].node().is_some_and(|node| node.leads());
    cluster.run_until("the removed member to be elected", |cluster| leads(cluster, removed));
    cluster.run_until("it to stop", |cluster| cluster.handles[removed].failure().is_some());
    cluster.machines[removed].kill();

    // Otherwise a supervisor could restart it before the survivors' election timeout, and it would win again.
    cluster.run_for(Duration::from_secs(1));
    assert!(survivors.iter().any(|survivor| leads(&cluster, *survivor)), "no survivor took over");
    cluster.fill(survivors[0], 1, 1);
}

#[test]
fn an_engine_failure_during_snapshot_transfer_stops_the_member() {
    let mut cluster = Cluster::start_uncompressed(3, Config { wal_keep_bytes: 1 << 10, ..config() });
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.set_isolated(follower, true);
    // Enough that the follower's engine file has to grow during the transfer, which syncs it.
    cluster.fill(leader, 12, 256 << 10);
    cluster.run_for(SETTLE);
    let disk = cluster.machines[follower].disk.clone();
    disk.fail_sync_at(disk.syncs());
    cluster.set_isolated(follower, false);
    cluster.run_until("the failed sync", |_| disk.failed_syncs() == 1);

    cluster.run_for(Duration::from_millis(10));
    assert_eq!(cluster.handles[follower].fatal(), None, "the engine should have failed, not the log");
    let failure = cluster.handles[follower].failure().expect("the member is still running");
    assert!(failure.contains("engine.redb"), "{failure}");
    assert_eq!(cluster.revision(follower), 1, "the snapshot should not have been installed");
}

#[test]
fn an_engine_failure_interrupts_leadership_transfer_at_shutdown() {
    let mut cluster = Cluster::start(3, Config { flush_interval: Duration::from_millis(400), ..config() });
    let leader = cluster.leader();
    cluster.run_for(SETTLE);
    cluster.fill(leader, 1, 1);
    cluster.set_isolated(leader, true);
    let shutdown = cluster.spawn(leader, |node| async move { node.shutdown().await });
    cluster.run_for(Duration::from_millis(10));
    assert!(shutdown.is_empty(), "the leader should be waiting for the transfer");
    // The next sync is the engine's flush of the write above.
    let disk = cluster.machines[leader].disk.clone();
    disk.fail_sync_at(disk.syncs());
    cluster.run_until("the failed sync", |_| disk.failed_syncs() == 1);

    cluster.run_for(Duration::from_millis(100));
    assert!(!shutdown.is_empty(), "the failed leader is still waiting for the transfer");
    let failure = cluster.handles[leader].failure().unwrap();
    assert!(failure.contains("engine.redb"), "{failure}");
}

#[test]
fn an_engine_failure_stops_a_member_that_is_still_comparing_timelines() {
    let mut cluster = Cluster::start(3, Config { flush_interval: Duration::from_millis(100), ..config() });
    let leader = cluster.leader();
    let [starting, silent] = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.machines[starting].kill();
    cluster.fill(leader, 4, 1);
    cluster.network.set_link(starting, silent, |link| link.blocked = true);
    cluster.boot(starting);
    // It has opened its engine by then, and waits for the silent member.
    cluster.run_for(Duration::from_millis(200));
    cluster.machines[starting].fails_next_write.store(true, Ordering::SeqCst);
    let mut was_starting = false;
    cluster.run_until("the failed sync", |cluster| {
        let has_failed = cluster.machines[starting].disk.failed_syncs() == 1;
        if !has_failed {
            was_starting = cluster.handles[starting].node().is_none();
        }
        has_failed
    });
    assert!(was_starting, "the engine should have failed during the start");

    cluster.run_for(Duration::from_millis(50));
    let failure = cluster.handles[starting].failure().expect("the member is still running");
    assert!(failure.contains("engine.redb"), "{failure}");
}
