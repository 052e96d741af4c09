//! Power cuts and disk faults: acknowledged writes are durable, and a failing disk stops its member.

use std::time::Duration;

use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::load::{Load, LoadSpec};
use quorate_tests::syncs;
use quorate_tests::tools::{in_path, skip};

// As in `crash.rs`, these tests exercise each engine's recovery of unsynced data. Tests about the leader alone do not
// depend on the engine and run once.
engine_tests! {
    no_acknowledged_write_is_lost_when_all_lose_power: mixed;
    a_single_member_keeps_what_it_acknowledged_when_it_loses_power: redb sled;
    a_leader_transfers_leadership_if_only_its_disk_is_slow: redb;
    a_member_whose_disk_fails_stops_at_once: mixed;
}

mod nightly {
    use super::*;

    engine_tests! {
        no_acknowledged_write_is_lost_when_all_lose_power: redb sled;
        the_leader_loses_power_repeatedly: mixed;
    }
}

async fn no_acknowledged_write_is_lost_when_all_lose_power(engines: Engines) {
    let spec = ClusterSpec::new(3).on(engines).on_disks().with_fast_elections();
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    let load = Load::start(LoadSpec { seed: 11, ..LoadSpec::default() }, &cluster.endpoints());
    for round in 0..4 {
        load.wait_progress(200 + 100 * round).await;
        for member in 0..3 {
            cluster.cut_power(member);
        }
        for member in 0..3 {
            cluster.restore_power(member);
            cluster.restart(member);
        }
        cluster.wait_serving().await;
    }
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

async fn the_leader_loses_power_repeatedly(engines: Engines) {
    let spec = ClusterSpec::new(3).on(engines).on_disks().with_fast_elections();
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    let load = Load::start(LoadSpec { seed: 12, ..LoadSpec::default() }, &cluster.endpoints());
    for _ in 0..4 {
        load.wait_progress(100).await;
        let leader = cluster.wait_leader().await;
        cluster.cut_power(leader);
        cluster.wait_leader().await;
        cluster.restore_power(leader);
        cluster.restart(leader);
        cluster.wait_member_serving(leader).await;
    }
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

async fn a_single_member_keeps_what_it_acknowledged_when_it_loses_power(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1).on(engines).on_disks()).await else { return };
    let load = Load::start(LoadSpec { seed: 13, ..LoadSpec::default() }, &cluster.endpoints());
    for round in 0..4 {
        load.wait_progress(200 + 300 * round).await;
        cluster.cut_power(0);
        cluster.restore_power(0);
        cluster.restart(0);
        cluster.wait_serving().await;
    }
    load.assert_linearizable().await;
}

async fn a_member_whose_disk_fails_stops_at_once(engines: Engines) {
    if in_path("strace").is_none() {
        return skip("strace (Debian strace)");
    }
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines).with_fast_elections()).await else { return };
    let load = Load::start(LoadSpec { seed: 14, ..LoadSpec::default() }, &cluster.endpoints());
    for _ in 0..2 {
        load.wait_progress(100).await;
        let leader = cluster.wait_leader().await;
        let mut strace = syncs::fail(cluster.pid(leader)).expect("strace");
        let status = cluster.wait_exit(leader).await;
        assert!(!status.success(), "{status}");
        strace.wait().expect("strace exits with its tracee");

        // The others keep serving, and the member restarts with a working disk.
        cluster.wait_leader().await;
        cluster.wait_serving().await;
        cluster.restart(leader);
        cluster.wait_member_serving(leader).await;
    }
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

/// The simulation checks that it keeps the leadership while all disks are slow.
async fn a_leader_transfers_leadership_if_only_its_disk_is_slow(engines: Engines) {
    if in_path("strace").is_none() {
        return skip("strace (Debian strace)");
    }
    let Some(cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    if !cluster.is_quorate() {
        return;
    }
    let leader = cluster.wait_leader().await;
    let load = Load::start(LoadSpec { seed: 15, ..LoadSpec::default() }, &cluster.endpoints());
    // Far longer than the others' real fsyncs take, even on a busy machine.
    let mut strace = syncs::delay(cluster.pid(leader), Duration::from_secs(2)).expect("strace");
    cluster.wait_new_leader(leader).await;
    assert!(cluster.log(leader).contains("much slower than the others'"), "{}", cluster.log(leader));
    syncs::end(&mut strace).expect("strace exits");
    cluster.wait_serving().await;
    load.assert_linearizable().await;
}
