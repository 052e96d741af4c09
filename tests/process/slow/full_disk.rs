//! Full disks: writes are rejected, reads continue, no acknowledged write is lost, and writes resume once space is
//! freed. If the other members have space, writes continue.
//!
//! etcd exits when its disk is full, so these tests run only against Quorate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{ConnectOptions, KeyspaceOptions};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthEnableRequest, AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, StatusRequest,
};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::client::{Client, Target, bytes, prefix_end, revision};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::load::{Load, LoadSpec};
use tonic::Code;

// The WAL and each engine handle a full disk differently.
engine_tests! {
    a_single_member_rejects_writes_until_space_is_freed: redb;
    a_single_member_killed_on_a_full_disk_loses_nothing: redb;
    all_disks_fill_under_load: redb;
    a_disk_fills_with_many_writes_in_flight: redb;
    a_full_leader_rejects_forwarded_writes: redb;
    one_full_member_fails_no_write_until_the_quorum_needs_it: redb;
    a_deleted_administrator_cannot_act_through_a_full_member: redb;
    a_member_clears_its_alarm_that_is_missing_from_its_own_log: redb;
    a_move_to_a_full_member_waits_for_space_and_blocks_no_write: redb;
}

mod nightly {
    use super::*;

    engine_tests! {
        a_single_member_rejects_writes_until_space_is_freed: sled;
        a_single_member_killed_on_a_full_disk_loses_nothing: sled;
        the_leaders_disk_fills_under_load: mixed;
        all_disks_fill_under_load: sled;
        a_disk_fills_with_many_writes_in_flight: sled;
        deleting_data_frees_space_on_a_full_disk: redb;
        a_member_low_on_space_during_a_snapshot_does_not_block_writes: redb;
    }
}

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

async fn start(nodes: usize, engines: Engines) -> Option<Cluster> {
    start_on(ClusterSpec::new(nodes).on(engines).on_disks_of(512)).await
}

async fn start_on(spec: ClusterSpec) -> Option<Cluster> {
    let cluster = Cluster::start(spec.quorate_flag("--wal-segment-bytes=4194304")).await?;
    if !cluster.is_quorate() {
        println!("etcd exits when its disk is full");
        return None;
    }
    Some(cluster)
}

/// Puts values until one fails, and records the acknowledged ones in `written`. Returns true if the put was rejected
/// with NOSPACE. Otherwise the WAL filled before the alarm could be raised and the put is blocked, or the disk filled
/// during an engine write and the member exited.
async fn put_until_rejected(client: &Client, written: &mut BTreeMap<String, String>) -> bool {
    for number in 0.. {
        let key = format!("full/{}", number % 50);
        let value = format!("{number}{}", "v".repeat(2000));
        match client.put(&key, &value).await {
            Ok(_) => drop(written.insert(key, value)),
            Err(status) if status.message() == NO_SPACE => {
                assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
                return true;
            }
            Err(status) => {
                println!("put {number}: {status}");
                // The write may still be applied.
                written.remove(&key);
                return false;
            }
        }
    }
    unreachable!("the disk must fill eventually")
}

/// Restarts a member if it exited because the disk filled during an engine write. Returns whether it did.
async fn restart_if_exited(cluster: &mut Cluster, member: usize) -> bool {
    let Ok(status) = tokio::time::timeout(Duration::from_millis(100), cluster.wait_exit(member)).await else {
        return false;
    };
    println!("m{member} exited on a full disk: {status}");
    assert!(!status.success(), "{status}");
    cluster.restart(member);
    true
}

/// Waits until a put succeeds. Freeing disk space must be the only intervention needed.
async fn wait_writable(client: &Client) {
    eventually("a write after freeing space", async || client.put("room", "again").await).await;
}

async fn assert_has_values(client: &Client, written: &BTreeMap<String, String>) {
    for (key, value) in written {
        let (_, kv) = client.get(key, false).await.expect("a read");
        assert_eq!(kv.expect("an acknowledged key").value, value.as_bytes(), "{key}");
    }
}

/// The members that have raised NOSPACE, by id.
async fn alarms(client: &Client) -> Vec<u64> {
    let request = AlarmRequest { action: AlarmAction::Get.into(), member_id: 0, alarm: AlarmType::Nospace.into() };
    let response = client.with_deadline(client.maintenance().alarm(request)).await.expect("the alarms");
    response.alarms.into_iter().map(|alarm| alarm.member_id).collect()
}

async fn a_single_member_rejects_writes_until_space_is_freed(engines: Engines) {
    let Some(mut cluster) = start(1, engines).await else { return };
    let client = cluster.client(0);
    let mut written = BTreeMap::new();
    for round in 0..2 {
        cluster.fill_disk(0);
        if put_until_rejected(&client, &mut written).await {
            assert_has_values(&client, &written).await;
            assert_eq!(alarms(&client).await.len(), 1, "round {round}");
        }
        cluster.free_disk_space(0);
        restart_if_exited(&mut cluster, 0).await;
        wait_writable(&client).await;
        assert_eq!(alarms(&client).await, [0; 0], "round {round}");
        assert_has_values(&client, &written).await;
    }
    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_serving().await;
    assert_has_values(&client, &written).await;
}

async fn a_single_member_killed_on_a_full_disk_loses_nothing(engines: Engines) {
    let Some(mut cluster) = start(1, engines).await else { return };
    let client = cluster.client(0);
    let mut written = BTreeMap::new();
    cluster.fill_disk(0);
    put_until_rejected(&client, &mut written).await;
    cluster.kill9(0);

    // The member may or may not start on a full disk, but it must not lose data.
    cluster.restart(0);
    eventually("the member to serve or exit", async || {
        cluster.try_exit(0).is_some() || client.get("probe", false).await.is_ok()
    })
    .await;
    if cluster.is_running(0) {
        assert_has_values(&client, &written).await;
        println!("the member serves on a full disk");
        cluster.kill9(0);
    }
    cluster.free_disk_space(0);
    cluster.restart(0);
    cluster.wait_serving().await;
    assert_has_values(&client, &written).await;
    wait_writable(&client).await;
}

async fn the_leaders_disk_fills_under_load(engines: Engines) {
    let Some(mut cluster) = start(3, engines).await else { return };
    let leader = cluster.wait_leader().await;
    fill_under_load(&mut cluster, &[leader]).await;
}

async fn all_disks_fill_under_load(engines: Engines) {
    let Some(mut cluster) = start(3, engines).await else { return };
    fill_under_load(&mut cluster, &[0, 1, 2]).await;
}

async fn fill_under_load(cluster: &mut Cluster, members: &[usize]) {
    let load = Load::start(LoadSpec { seed: 31, ..LoadSpec::default() }, &cluster.endpoints());
    load.wait_progress(100).await;
    for &member in members {
        cluster.fill_disk(member);
    }
    let client = cluster.client(members[0]);
    if members.len() == cluster.len() {
        put_until_rejected(&client, &mut BTreeMap::new()).await;
    } else {
        load.wait_progress(1000).await;
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    // Reads continue while a disk is full.
    load.wait_progress(1).await;
    if let [full] = members {
        cluster.wait_member_serving((full + 1) % 3).await;
    }

    for &member in members {
        cluster.free_disk_space(member);
        restart_if_exited(cluster, member).await;
    }
    wait_writable(&client).await;
    cluster.wait_serving().await;
    assert_eq!(alarms(&client).await, [0; 0]);
    load.wait_progress(100).await;
    load.assert_linearizable().await;
    cluster.assert_replicas_equal().await;
}

/// Uses large values, so that the engine has many unwritten bytes when the disk fills.
async fn a_disk_fills_with_many_writes_in_flight(engines: Engines) {
    const WRITERS: usize = 6;
    let Some(mut cluster) = start(1, engines).await else { return };
    let client = cluster.client(0);
    let busy_writers = Arc::new(AtomicUsize::new(0));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let client = client.clone();
            let busy_writers = busy_writers.clone();
            tokio::spawn(async move {
                let mut written = BTreeMap::new();
                for number in 0.. {
                    if number == 5 {
                        busy_writers.fetch_add(1, Ordering::Relaxed);
                    }
                    let key = format!("much/{writer}/{}", number % 5);
                    let value = format!("{number}{}", "v".repeat(100_000));
                    match client.put(&key, &value).await {
                        Ok(_) => drop(written.insert(key, value)),
                        // The outcome is unknown, so exclude this key from the check.
                        Err(status) => {
                            println!("writer {writer}: put {number}: {status}");
                            written.remove(&key);
                            return written;
                        }
                    }
                }
                written
            })
        })
        .collect();
    eventually("every writer to write all its keys", async || busy_writers.load(Ordering::Relaxed) >= WRITERS).await;
    cluster.fill_disk(0);
    let mut written = BTreeMap::new();
    for writer in writers {
        written.append(&mut writer.await.expect("a writer does not panic"));
    }
    assert!(written.len() > WRITERS, "only {} keys were acknowledged, too few to check", written.len());
    cluster.free_disk_space(0);
    restart_if_exited(&mut cluster, 0).await;
    cluster.wait_serving().await;
    wait_writable(&client).await;
    assert_has_values(&client, &written).await;
}

/// Waits until the keyspace's status reports this member's full disk.
async fn wait_relieved(admin: &quorate_client::Client, keyspace: &str, member: usize) {
    let is_reported = |problem: &String| problem.contains(&format!("m{member}")) && problem.contains("disk is full");
    eventually("the full disk to be reported", async || {
        let status = admin.keyspace_status(keyspace).await.ok()?;
        (status.state == "degraded" && status.problems.iter().any(is_reported)).then_some(())
    })
    .await;
}

async fn one_full_member_fails_no_write_until_the_quorum_needs_it(engines: Engines) {
    let Some(mut cluster) = start(3, engines).await else { return };
    let full = cluster.wait_leader().await;
    let [other, stopped] = [1, 2].map(|offset| (full + offset) % 3);
    let connect = async |member| {
        let options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
        quorate_client::Client::connect([&cluster.endpoint(member)], options).await.unwrap()
    };
    let admin = connect(other).await;
    admin.keyspace_create("app", KeyspaceOptions::new(), None).await.unwrap();
    eventually("all replicas", async || admin.keyspace_status("app").await.is_ok_and(|it| it.state == "healthy")).await;
    let mut watch = connect(full).await.watch("last", None).await.unwrap();
    let client = Client::new(&cluster.endpoint(full), WAIT_TIMEOUT);
    let tenant = Target::new(&cluster.endpoints()).named("app").client(full, WAIT_TIMEOUT);

    // Less than the reserve, but enough for the log.
    cluster.fill_disk_leaving(full, 40 << 20);
    for (keyspace, client) in [("default", &client), ("app", &tenant)] {
        client.put("k", "v").await.expect("a write before the member has noticed");
        wait_relieved(&admin, keyspace, full).await;
        client.put("k", "v").await.expect("a forwarded write");
    }
    assert_ne!(cluster.wait_leader().await, full);

    cluster.terminate(stopped).await;
    eventually("NOSPACE", async || client.put("k", "v").await.is_err_and(|status| status.message() == NO_SPACE)).await;
    cluster.restart(stopped);
    wait_writable(&client).await;

    // More than fits in the WAL's preallocated space, so that the member stops replicating.
    cluster.wait_for_flushes().await;
    cluster.fill_disk(full);
    let value = crate::compression::incompressible(1_000_000);
    for _ in 0..20 {
        client.put("large", &value).await.expect("the others have space");
    }
    client.put("last", "v").await.expect("a write");
    assert!(client.get("last", false).await.expect("a read").1.is_some());
    let batch = tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.expect("the watch resumes");
    assert_eq!(batch.unwrap().unwrap().events.len(), 1);

    cluster.free_disk_space(full);
    for keyspace in ["default", "app"] {
        let is_healthy = async || admin.keyspace_status(keyspace).await.is_ok_and(|it| it.state == "healthy");
        eventually("the member to catch up", is_healthy).await;
    }
    cluster.assert_replicas_equal().await;
}

async fn a_deleted_administrator_cannot_act_through_a_full_member(engines: Engines) {
    let Some(cluster) = start(3, engines).await else { return };
    let leader = cluster.wait_leader().await;
    let full = (leader + 1) % 3;
    let connect = async |member, user: &str| {
        let options = ConnectOptions::new().user(user, "pw").timeout(WAIT_TIMEOUT);
        quorate_client::Client::connect([&cluster.endpoint(member)], options).await.unwrap()
    };
    cluster.wait_for_flushes().await;
    let admin = connect(leader, "root").await;
    for name in ["root", "former"] {
        let user = AuthUserAddRequest { name: name.into(), password: "pw".into(), ..Default::default() };
        admin.auth().user_add(user).await.unwrap();
        admin
            .auth()
            .user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: "root".into() })
            .await
            .unwrap();
    }
    admin.auth().auth_enable(AuthEnableRequest {}).await.unwrap();
    let [root, former] = [connect(full, "root").await, connect(full, "former").await];
    // The member must learn the tokens while it still can.
    for client in [&root, &former] {
        client.get("k", None).await.unwrap();
    }
    cluster.fill_disk_leaving(full, 40 << 20);
    wait_relieved(&admin, "default", full).await;
    // More than fits in the WAL's preallocated space, so that the member stops replicating.
    cluster.fill_disk(full);
    let value = crate::compression::incompressible(1_000_000);
    for _ in 0..20 {
        admin.put("large", value.clone(), None).await.unwrap();
    }
    admin.auth().user_delete(AuthUserDeleteRequest { name: "former".into() }).await.unwrap();
    // After three election timeouts without entries, a member with free space would say that there is no leader.
    tokio::time::sleep(Duration::from_secs(4)).await;

    let peer_url = format!("http://{}", quorate_testkit::free_address());
    for (call, outcome) in [
        ("member add", former.member_add([peer_url], true).await.map(drop)),
        ("keyspace create", former.keyspace_create("app", KeyspaceOptions::new(), None).await.map(drop)),
        ("trash purge", former.trash_purge(&[]).await.map(drop)),
        ("defrag", former.maintenance().defragment(DefragmentRequest {}).await.map(drop)),
        ("status", former.maintenance().status(StatusRequest {}).await.map(drop)),
    ] {
        assert!(outcome.as_ref().is_err_and(quorate_client::Error::is_permission_denied), "{call}: {outcome:?}");
    }
    root.trash_purge(&[]).await.expect("the remaining administrator can free space");
    root.maintenance().status(StatusRequest {}).await.unwrap();
}

/// The follower that receives the writes has free space, but is no majority without the leader, which has none.
async fn a_full_leader_rejects_forwarded_writes(engines: Engines) {
    // More than fits in the WAL's preallocated space.
    const REJECTIONS: usize = 400;
    let Some(mut cluster) = start(3, engines).await else { return };
    let leader = cluster.wait_leader().await;
    let client = cluster.client((leader + 1) % 3);
    // Above its reserve, but too little to relieve the leader.
    cluster.fill_disk_leaving((leader + 2) % 3, 120 << 20);
    // A member measures its disk after each flush. Until then, it would offer to relieve the leader.
    cluster.wait_for_flushes().await;
    client.put("before", "1").await.expect("the disk has free space");
    cluster.fill_disk(leader);
    let value = crate::compression::incompressible(1_000_000);
    let start_time = Instant::now();
    let mut deadline = start_time + WAIT_TIMEOUT;
    let mut rejected = 0;
    while rejected < REJECTIONS {
        assert!(Instant::now() < deadline, "only {rejected} of {REJECTIONS} writes were rejected");
        match client.put("large", &value).await {
            Ok(_) => {}
            Err(status) => {
                assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, NO_SPACE));
                rejected += 1;
                deadline = Instant::now() + WAIT_TIMEOUT;
            }
        }
    }
    println!("{REJECTIONS} writes were rejected in {:?}", start_time.elapsed());
    assert!(client.get("before", true).await.expect("a read").1.is_some());
    cluster.free_disk_space(leader);
    restart_if_exited(&mut cluster, leader).await;
    wait_writable(&client).await;
    cluster.wait_serving().await;
    assert_eq!(alarms(&client).await, [0; 0]);
    cluster.assert_replicas_equal().await;
}

/// The engine file does not shrink: deleting frees space inside the file, not on the disk.
async fn deleting_data_frees_space_on_a_full_disk(engines: Engines) {
    let spec = ClusterSpec::new(1).on(engines).on_disks_of(256).quorate_flag("--wal-keep-bytes=4194304");
    let Some(mut cluster) = start_on(spec).await else { return };
    let client = Client::new(&cluster.endpoint(0), WAIT_TIMEOUT);
    let value = crate::compression::incompressible(1_000_000);
    let mut fitted = Vec::new();
    for restarts in [true, false] {
        let mut puts = 0;
        let rejection = loop {
            match client.put(&format!("data/{puts}"), &value).await {
                Ok(_) => puts += 1,
                Err(status) => break status,
            }
        };
        assert_eq!(rejection.message(), NO_SPACE, "after {puts} values");
        fitted.push(puts);
        if restarts {
            cluster.kill9(0);
            cluster.restart(0);
            cluster.wait_serving().await;
        }
        let range = DeleteRangeRequest { key: bytes("data/"), range_end: prefix_end("data/"), prev_kv: false };
        let deleted = client.with_deadline(client.kv().delete_range(range)).await.expect("deletes are accepted");
        let compaction = CompactionRequest { revision: revision(deleted.header).expect("a header"), physical: true };
        client.with_deadline(client.kv().compact(compaction)).await.expect("compaction is accepted");
        wait_writable(&client).await;
    }
    println!("{fitted:?} values fit");
    assert!(fitted[1] * 2 > fitted[0], "{fitted:?} values fit: too little space was reused");
}

/// A member keeps its old state while it receives a snapshot. Its free space then drops below the reserve, but is
/// enough to finish.
async fn a_member_low_on_space_during_a_snapshot_does_not_block_writes(engines: Engines) {
    const VALUES_BEFORE: usize = 70;
    const VALUES: usize = 94;
    let spec = ClusterSpec::new(3).on(engines).on_disks_of(256).quorate_flag("--wal-keep-bytes=4194304");
    // Two copies of the state also exceed the quota.
    let spec = spec.quorate_flag("--quota-backend-bytes=130000000");
    let Some(mut cluster) = start_on(spec).await else { return };
    let leader = cluster.wait_leader().await;
    let lagging = (leader + 1) % 3;
    let client = Client::new(&cluster.endpoint(leader), WAIT_TIMEOUT);
    let value = crate::compression::incompressible(1_000_000);
    for number in 0..VALUES {
        if number == VALUES_BEFORE {
            cluster.wait_member_serving(lagging).await;
            cluster.kill9(lagging);
        }
        client.put(&format!("data/{number}"), &value).await.expect("one copy of the state fits");
    }
    cluster.wait_for_flushes().await;

    cluster.restart(lagging);
    let returning = Client::new(&cluster.endpoint(lagging), Duration::from_secs(2));
    let last = format!("data/{}", VALUES - 1);
    let write_meanwhile = async || {
        // The member may not be serving yet.
        let _ = returning.put("meanwhile", "0").await;
        client.put("meanwhile", "1").await.expect("one member's disk does not block the cluster");
    };
    eventually("the member to catch up", async || {
        write_meanwhile().await;
        returning.get(&last, true).await.is_ok_and(|(_, kv)| kv.is_some())
    })
    .await;
    // Keep writing while it deletes its old state.
    let until = Instant::now() + Duration::from_secs(4);
    while Instant::now() < until {
        write_meanwhile().await;
    }
    assert!(cluster.log(lagging).contains("receiving a snapshot"), "the member caught up without a snapshot");
    assert_eq!(alarms(&client).await, [0; 0]);
    cluster.assert_replicas_equal().await;
}

/// Simulates a member that raised NOSPACE, could not store the alarm's entry, and was restarted with free space.
async fn a_member_clears_its_alarm_that_is_missing_from_its_own_log(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await.filter(Cluster::is_quorate) else {
        return;
    };
    let leader = cluster.wait_leader().await;
    let client = cluster.client(leader);
    let full = (leader + 1) % 3;
    let member_id = cluster.member_id(leader, full).await.expect("the member ID");
    cluster.terminate(full).await;
    let raise = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: AlarmType::Nospace.into() };
    client.maintenance().alarm(raise).await.expect("an alarm");
    assert_eq!(client.put("key", "value").await.expect_err("the put is rejected").message(), NO_SPACE);
    cluster.restart(full);
    wait_writable(&client).await;
}

async fn a_move_to_a_full_member_waits_for_space_and_blocks_no_write(engines: Engines) {
    const CAUSE: &str = "not enough disk space on m2";
    let spec = ClusterSpec { zones: ["a", "b", "c"].map(String::from).into(), ..ClusterSpec::new(3) };
    let Some(cluster) = start_on(spec.on(engines).on_disks_of(512)).await else { return };
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
    let admin = quorate_client::Client::connect([&cluster.endpoint(0)], options).await.unwrap();
    admin.keyspace_create("app", KeyspaceOptions::new().replicas(1).zones(["a"]), None).await.unwrap();
    let writer = Target::new(&cluster.endpoints()).named("app").client(0, WAIT_TIMEOUT);
    let status = async || admin.keyspace_status("app").await.unwrap();

    // Less than the reserve, but enough for the log.
    cluster.fill_disk_leaving(2, 40 << 20);
    wait_relieved(&admin, "default", 2).await;
    let rejection = admin.keyspace_update("app", KeyspaceOptions::new().zones(["c"])).await.unwrap_err();
    assert!(rejection.to_string().contains(CAUSE), "{rejection}");

    admin.keyspace_update("app", KeyspaceOptions::new().zones(["a", "c"])).await.unwrap();
    let progress = admin.member_drain(status().await.replicas[0].member_id).await.unwrap();
    assert!(progress.problems.iter().any(|problem| problem.contains(CAUSE)), "{progress:?}");
    // Long enough for a new replica to have raised its alarm.
    let until = Instant::now() + Duration::from_secs(3);
    while Instant::now() < until {
        writer.put("k", "v").await.expect("the keyspace is not on the full member");
    }

    cluster.free_disk_space(2);
    let has_moved = async || status().await.replicas.iter().map(|replica| &replica.member_name).eq(["m2"]);
    eventually("the move", has_moved).await;
    writer.put("k", "moved").await.expect("a put");
}
