//! Named keyspaces on real processes: forwarding, isolation and moves.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{Client, ConnectOptions, Error, GetOptions, KeyspaceOptions, UndeleteOptions, WatchOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::quorate::Quorate;

/// A client that stays on its endpoints, as an unmodified etcd client does.
async fn connect(endpoints: &[String], keyspace: &str) -> Client {
    let options = ConnectOptions::new().keyspace(keyspace).direct(false).timeout(WAIT_TIMEOUT);
    Client::connect(endpoints, options).await.expect("a client")
}

/// The indexes of the members that hold a keyspace.
async fn holders(admin: &Client, keyspace: &str) -> Vec<usize> {
    let status = admin.keyspace_status(keyspace).await.expect("a status");
    status.replicas.iter().map(|replica| replica.member_name[1..].parse().expect("a name like m0")).collect()
}

async fn count(client: &Client) -> i64 {
    client.get("", GetOptions::new().prefix().count_only()).await.expect("a count").count
}

fn replica_files(cluster: &Cluster, member: usize) -> usize {
    std::fs::read_dir(cluster.data_dir(member).join("keyspaces")).map_or(0, Iterator::count)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_replica_forwards_every_kind_of_call() {
    let Some(_) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(2)).await else { return };
    let admin = connect(&cluster.endpoints(), "default").await;
    admin.keyspace_create("a", KeyspaceOptions::new().replicas(1), None).await.expect("a keyspace");
    let holder = holders(&admin, "a").await[0];
    let other = cluster.endpoint(1 - holder);
    let client = connect(std::slice::from_ref(&other), "a").await;

    let mut watch = client.watch("k", None).await.expect("a watch");
    let large = vec![7; 1 << 20];
    assert_eq!(client.put("k", large.clone(), None).await.expect("a put").revision, 2);
    assert!(watch.next().await.expect("an event").expect("an event").events[0].kv.value == large);
    assert!(client.get("k", None).await.expect("a get").kvs[0].value == large);
    let rejection = client.put("k", vec![7; 3 << 20], None).await.expect_err("over the size limit");
    assert_matches!(rejection, Error::Rejected { .. });
    assert_eq!((count(&client).await, count(&admin).await, replica_files(&cluster, 1 - holder)), (1, 0, 0));

    let address = other.trim_start_matches("http://");
    let post = async |path: &str, keyspace: &str, body: &str| {
        let line = format!("POST /v3/{path} @Quorate-Keyspace={keyspace} {body}");
        http::request(address, &line).await.expect("a response").body
    };
    assert!(post("lease/grant", "a", r#"{"ID":5,"TTL":600}"#).await.contains(r#""TTL":"600""#));
    assert!(post("lease/keepalive", "a", r#"{"ID":5}"#).await.contains(r#""TTL":"600""#));
    assert!(admin.leases().await.expect("the leases").is_empty());
    assert!(post("kv/put", "b", r#"{"key":"aw=="}"#).await.contains(r#"keyspace \"b\" does not exist"#));
    assert!(post("quorate/keyspace/delete", "a", r#"{"name":"a"}"#).await.contains("permission denied"));
    assert!(
        post("cluster/member/add", "a", r#"{"peerURLs":["http://127.0.0.1:1"]}"#).await.contains("permission denied")
    );
    assert_eq!(count(&admin).await, 0);

    cluster.crash_all();
    cluster.wait_serving().await;
    assert!(client.get("k", None).await.expect("a get after a restart").kvs[0].value == large);

    admin.keyspace_delete("a").await.expect("a deletion");
    eventually("the files to be deleted", async || replica_files(&cluster, holder) == 0).await;
    admin.keyspace_create("a", KeyspaceOptions::new(), None).await.expect("a new keyspace");
    assert_eq!(count(&connect(&[other], "a").await).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_rate_limit_compaction_and_backup_belong_to_one_keyspace() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let endpoints = cluster.endpoints();
    let archive = format!("file://{}", cluster.dir().join("archive").display());
    let admin = connect(&endpoints, "default").await;
    let create = async |name, options| {
        admin.keyspace_create(name, options, None).await.expect("a keyspace");
        connect(&endpoints, name).await
    };
    let small = create("small", KeyspaceOptions::new().quota_bytes(1 << 20)).await;
    let slow = create("slow", KeyspaceOptions::new().requests_per_second(1)).await;
    let short = create("short", KeyspaceOptions::new().retention(Duration::from_secs(1)).backup_url(&archive)).await;

    let full = small.put("k", vec![7; 1 << 20], None).await.expect_err("over the quota");
    assert!(full.to_string().contains("database space exceeded"), "{full}");
    assert_eq!(admin.keyspace_status("small").await.expect("a status").problems, ["alarm NOSPACE on m0"]);
    let range = r#"POST /v3/kv/range @Quorate-Keyspace=slow {"key":"aw=="}"#;
    let address = endpoints[0].trim_start_matches("http://");
    let is_throttled = async || {
        let mut burst: FuturesUnordered<_> = (0..20).map(|_| http::request(address, range)).collect();
        burst.by_ref().any(async |response| response.expect("a response").body.contains("too many")).await
    };
    eventually("the rate limit", is_throttled).await;
    for client in [&admin, &short, &admin, &short] {
        client.put("k", vec![7; 1 << 20], None).await.expect("another keyspace accepts writes");
    }
    let first_version = || GetOptions::new().revision(2).count_only();
    eventually("a compaction", async || short.get("k", first_version()).await.is_err()).await;
    admin.get("k", first_version()).await.expect("the default keyspace keeps its history");

    admin.keyspace_update("small", KeyspaceOptions::new().quota_bytes(1 << 30)).await.expect("an update");
    eventually("the alarm to clear", async || small.put("k", "v", None).await).await;
    admin.keyspace_update("slow", KeyspaceOptions::new().requests_per_second(0)).await.expect("an update");
    eventually("the limit to be lifted", async || slow.put("k", "v", None).await).await;

    short.put("archived", "v", None).await.expect("a put");
    let metrics = http::request(address, "GET /metrics").await.expect("the metrics").body;
    assert!(metrics.contains("quorate_keyspace_keys{keyspace=\"short\"} 2\n"), "{metrics}");
    let has_base =
        || quorate.run(&["backup", "list", &archive, "-w", "json"]).is_ok_and(|list| list.contains("\"bases\""));
    eventually("a base snapshot", async || has_base()).await;
    assert!(cluster.terminate(0).await.success());
    std::fs::remove_dir_all(cluster.data_dir(0)).expect("the member is wiped");
    let identity = cluster.identity_flags(0);
    let restore: Vec<&str> =
        ["backup", "restore", &archive].into_iter().chain(identity.iter().map(String::as_str)).collect();
    quorate.run(&restore).expect("a restore");
    cluster.restart(0);
    cluster.wait_serving().await;
    assert_eq!(count(&connect(&endpoints, "default").await).await, 2, "the keyspace's backup became a cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_and_a_dead_member_lose_no_write_and_no_event() {
    let Some(_) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(4)).await else { return };
    let admin = connect(&cluster.endpoints(), "default").await;
    admin.keyspace_create("a", KeyspaceOptions::new(), None).await.expect("a keyspace");
    let before = holders(&admin, "a").await;
    let drained = before[0];
    let killed = before[1];
    // These clients begin on a member with a replica, and end up being forwarded by it.
    let client = connect(&[cluster.endpoint(drained)], "a").await;
    let mut watch = client.watch("", WatchOptions::new().prefix()).await.expect("a watch");
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let client = client.clone();
        let stop = Arc::clone(&stop);
        async move {
            let mut acknowledged = Vec::new();
            for key in (0..).map(|n: u32| n.to_string()).take_while(|_| !stop.load(Relaxed)) {
                match client.put(key.clone(), "v", None).await {
                    Ok(put) => acknowledged.push((put.revision, key)),
                    Err(error) => assert!(!matches!(error, Error::Rejected { .. }), "{error:?}"),
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            acknowledged
        }
    });

    let id = cluster.member_id(drained, drained).await.expect("an ID");
    eventually("the drain", async || admin.member_drain(id).await.is_ok_and(|left| left.keyspaces.is_empty())).await;
    eventually("the files to be deleted", async || replica_files(&cluster, drained) == 0).await;
    assert!(!holders(&admin, "a").await.contains(&drained));
    cluster.kill9(killed);
    eventually("a write without the dead member", async || client.put("last", "v", None).await.is_ok()).await;
    stop.store(true, Relaxed);
    let acknowledged = writer.await.expect("the writer");

    let last = client.get("last", None).await.expect("a get").revision;
    let mut events = Vec::new();
    while events.last().is_none_or(|(revision, _)| *revision < last) {
        let batch = tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.expect("events").expect("an open watch");
        let batch = batch.expect("no error").events.into_iter();
        events.extend(batch.map(|event| (event.kv.mod_revision, String::from_utf8_lossy(&event.kv.key).into_owned())));
    }
    assert!(events.iter().map(|(revision, _)| *revision).eq(2..2 + events.len() as i64), "a gap: {events:?}");
    assert!(!acknowledged.is_empty() && acknowledged.iter().all(|write| events.contains(write)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_from_the_first_member_gets_three_replicas_unless_one_was_chosen() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let endpoints = cluster.endpoints();
    let admin = connect(&endpoints, "default").await;
    admin.keyspace_create("chosen", KeyspaceOptions::new().replicas(1), None).await.expect("a keyspace");
    for name in ["usual", "undeleted"] {
        admin.keyspace_create(name, KeyspaceOptions::new(), None).await.expect("a keyspace");
    }
    admin.keyspace_delete("undeleted").await.expect("a deletion");
    admin.keyspace_undelete("undeleted", UndeleteOptions::new()).await.expect("an undelete");

    for _ in 0..2 {
        let new = cluster.prepare_member();
        let name = format!("m{new}");
        let url = cluster.peer_url(new);
        let add = ["--endpoints", &endpoints[0], "--command-timeout=60s", "member", "add", &name, "--peer-urls", &url];
        eventually("the cluster to accept a member", async || quorate.run(&add)).await;
        cluster.restart(new);
        cluster.wait_member_serving(new).await;
    }
    for name in ["usual", "undeleted"] {
        eventually("three replicas", async || holders(&admin, name).await.len() == 3).await;
    }
    assert_eq!(admin.keyspace_status("chosen").await.expect("a status").settings.expect("settings").replicas, Some(1));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_backup_keeps_its_timeline_through_a_restart_and_a_move() {
        let Some(quorate) = Quorate::find() else { return };
        let Some(mut cluster) = Cluster::start(ClusterSpec::new(2)).await else { return };
        let endpoints = cluster.endpoints();
        let archive = cluster.dir().join("archive");
        let admin = connect(&endpoints, "default").await;
        let url = format!("file://{}", archive.display());
        admin
            .keyspace_create("a", KeyspaceOptions::new().replicas(1).backup_url(&url), None)
            .await
            .expect("a keyspace");
        let put_and_restore = async |name: &str, keys| {
            let revision =
                connect(&endpoints, "a").await.put(name, "v", None).await.expect("a put").revision.to_string();
            let restore = ["--endpoints", &endpoints[0], "keyspace", "restore", name, &url, "--to-revision", &revision];
            eventually("the write to be restorable", async || quorate.run(&restore).is_ok()).await;
            assert_eq!(count(&connect(&endpoints, name).await).await, keys);
            assert_eq!(std::fs::read_dir(&archive).expect("the archive").count(), 1, "timelines once {name}");
            admin.keyspace_delete(name).await.expect("a deletion");
        };
        put_and_restore("created", 1).await;

        cluster.crash_all();
        cluster.wait_serving().await;
        put_and_restore("restarted", 2).await;

        let holder = admin.keyspace_status("a").await.expect("a status").replicas[0].member_id;
        let is_drained = async || admin.member_drain(holder).await.expect("a drain").keyspaces.is_empty();
        eventually("the move", is_drained).await;
        admin.member_cancel_drain(holder).await.expect("a canceled drain");
        put_and_restore("moved", 3).await;
    }
}
