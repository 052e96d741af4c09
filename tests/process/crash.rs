//! Crashes under load: what was acknowledged is kept, and the rest is consistent.

use std::time::Duration;

use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::load::{Load, LoadSpec};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

// Crashes exercise each engine's own recovery, so the tests run on every engine.
engine_tests! {
    one_member_after_another_is_killed: mixed;
}

mod slow {
    use super::*;

    engine_tests! {
        the_leader_is_killed_repeatedly: mixed;
        all_members_are_killed_at_once: mixed;
        a_single_member_is_killed_and_keeps_everything: redb sled;
    }
}

mod nightly {
    use super::*;

    engine_tests! {
        one_member_after_another_is_killed: redb sled;
        the_leader_is_killed_repeatedly: redb sled;
        all_members_are_killed_at_once: redb sled;
    }
}

async fn one_member_after_another_is_killed(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines).with_fast_elections()).await else { return };
    let load = Load::start(LoadSpec::default(), &cluster.endpoints());
    let mut random = SmallRng::seed_from_u64(7);
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(random.random_range(300..900))).await;
        let member = random.random_range(0..3);
        cluster.kill9(member);
        load.wait_progress(100).await;
        cluster.restart(member);
        cluster.wait_member_serving(member).await;
    }
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

async fn the_leader_is_killed_repeatedly(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines).with_fast_elections()).await else { return };
    let load = Load::start(LoadSpec { seed: 2, ..LoadSpec::default() }, &cluster.endpoints());
    for _ in 0..4 {
        load.wait_progress(100).await;
        let leader = cluster.wait_leader().await;
        cluster.kill9(leader);
        load.wait_progress(100).await;
        cluster.restart(leader);
        cluster.wait_member_serving(leader).await;
    }
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

async fn all_members_are_killed_at_once(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines).with_fast_elections()).await else { return };
    let load = Load::start(LoadSpec { seed: 3, ..LoadSpec::default() }, &cluster.endpoints());
    for round in 0..4 {
        load.wait_progress(100 + 50 * round).await;
        cluster.crash_all();
        load.wait_progress(100).await;
    }
    cluster.wait_serving().await;
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

async fn a_single_member_is_killed_and_keeps_everything(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1).on(engines)).await else { return };
    let load = Load::start(LoadSpec { seed: 4, ..LoadSpec::default() }, &cluster.endpoints());
    for _ in 0..3 {
        load.wait_progress(100).await;
        cluster.kill9(0);
        cluster.restart(0);
        load.wait_progress(100).await;
    }
    load.assert_linearizable().await;
}
