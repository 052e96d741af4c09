//! A member that resumes after a pause must not act on stale state.

use std::time::Duration;

use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::load::{Load, LoadSpec};
use quorate_tests::quorate::Quorate;

// The engine does not matter here, so each test uses one.
engine_tests! {
    a_paused_leader_serves_nothing_stale: sled;
    a_read_queued_at_a_paused_leader_sees_newer_writes: redb;
    a_lagging_follower_does_not_enforce_stale_auth_rules: redb;
}

async fn a_paused_leader_serves_nothing_stale(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines).with_fast_elections()).await else { return };
    // The deadline outlasts the pause, so the old leader responds to queued requests when it resumes.
    let spec = LoadSpec { deadline: Duration::from_secs(8), seed: 5, clients: 18, ..LoadSpec::default() };
    let load = Load::start(spec, &cluster.endpoints());
    for _ in 0..3 {
        load.wait_progress(100).await;
        let leader = cluster.wait_leader().await;
        cluster.stop(leader);
        cluster.wait_new_leader(leader).await;
        load.wait_progress(200).await;
        cluster.cont(leader);
        cluster.wait_serving().await;
    }
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

async fn a_read_queued_at_a_paused_leader_sees_newer_writes(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let old = cluster.wait_leader().await;
    let old_client = cluster.client(old);
    old_client.put("pause/key", "before").await.expect("a put");
    cluster.stop(old);

    // These requests queue in the paused process's socket.
    let reads: Vec<_> = (0..20)
        .map(|_| {
            let client = old_client.clone();
            tokio::spawn(async move { client.get("pause/key", false).await })
        })
        .collect();
    let write = tokio::spawn({
        let client = old_client.clone();
        async move { client.put("pause/lost", "x").await }
    });
    let new = cluster.wait_leader().await;
    assert_ne!(new, old);
    let revision = cluster.client(new).put("pause/key", "after").await.expect("a put on the new leader");
    // This read starts after the write was acknowledged, so it must see it on any member.
    let late = tokio::spawn({
        let client = old_client.clone();
        async move { client.get("pause/key", false).await }
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.cont(old);

    for read in reads {
        // These reads started before the write, so either value is valid, and so is an error.
        if let Ok((_, kv)) = read.await.expect("a read does not panic") {
            let value = kv.expect("the key exists").value;
            assert!(value == "before" || value == "after", "{value:?}");
        }
    }
    if let Ok((read_revision, kv)) = late.await.expect("a read does not panic") {
        assert_eq!(kv.expect("the key exists").value, "after", "a stale read at revision {read_revision}");
        assert!(read_revision >= revision);
    }
    let acknowledged = write.await.expect("a write does not panic");
    cluster.wait_serving().await;
    if let Ok(revision) = acknowledged {
        for member in 0..3 {
            let (_, kv) = cluster.client(member).get("pause/lost", false).await.expect("a read");
            let found = kv.map(|kv| kv.mod_revision);
            assert_eq!(found, Some(revision), "m{member} lost a write that the paused leader acknowledged");
        }
    }
    cluster.assert_replicas_equal().await;
}

async fn a_lagging_follower_does_not_enforce_stale_auth_rules(engines: Engines) {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let leader = cluster.wait_leader().await;
    let follower = (leader + 1) % 3;
    let endpoint = cluster.endpoint(leader);
    let client = cluster.client(follower);
    let run =
        |line: &str| quorate.run(&format!("--endpoints {endpoint} {line}").split(' ').collect::<Vec<_>>()).expect(line);
    run("user add root:pw");
    run("auth enable");
    client.put("a", "1").await.expect_err("anonymous writes are rejected");
    cluster.stop(follower);
    run("--user root:pw auth disable");
    let resume = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        cluster.cont(follower);
    };
    let (put, ()) = tokio::join!(client.put("a", "1"), resume);
    put.expect("auth was disabled before the request was sent");
}
