//! Disaster recovery: replacing a lost member under load, forcing a new cluster from one survivor, and removing a
//! member while it is down.

use std::time::Duration;

use quorate_proto::etcdserverpb::{MemberAddRequest, MemberListRequest, MemberRemoveRequest};
use quorate_testkit::wait::{accept_if, eventually};
use quorate_tests::client::Client;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use tonic::Code;

async fn member_count(client: &Client) -> usize {
    let list = client.with_deadline(client.cluster().member_list(MemberListRequest { linearizable: true })).await;
    list.expect("a list of the members").members.len()
}

async fn wait_members(client: &Client, expected: usize) {
    eventually(&format!("{expected} members"), async || {
        accept_if(member_count(client).await, |&count| count == expected)
    })
    .await;
}

/// Adds a member to a single-member cluster and waits until it serves.
pub async fn join(cluster: &mut Cluster, survivor: usize) -> usize {
    let new = cluster.prepare_to_join_survivor(survivor);
    let client = cluster.client(survivor);
    let added = MemberAddRequest { peer_urls: vec![cluster.peer_url(new)], is_learner: false };
    client.with_deadline(client.cluster().member_add(added)).await.expect("a member is added");
    cluster.restart(new);
    cluster.wait_member_serving(new).await;
    new
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_needed_for_quorum_is_neither_removed_nor_replaced() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).with_fast_elections()).await else { return };
    let leader = cluster.wait_leader().await;
    let lost = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let ids = [
        cluster.member_id(leader, lost).await.expect("the member ID"),
        cluster.member_id(leader, other).await.expect("the member ID"),
    ];
    cluster.kill9(lost);
    let client = cluster.client(leader);
    // The leader counts a member as active for two election timeouts. After that, it must reject removing the healthy
    // one, which would cost the quorum.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let error = eventually("the rejection", async || {
        let removal = client.with_deadline(client.cluster().member_remove(MemberRemoveRequest { id: ids[1] })).await;
        accept_if(removal.expect_err("the removal is rejected"), |error| {
            error.message() == "etcdserver: unhealthy cluster"
        })
    })
    .await;
    assert_eq!(error.code(), Code::Unavailable);
    client.put("still", "there").await.expect("the cluster serves");

    // With two of three members down, the membership cannot change, and the command explains why.
    cluster.kill9(other);
    let id = format!("{:x}", ids[0]);
    let args =
        ["--endpoints", &cluster.endpoint(leader), "member", "replace", &id, "new", "--peer-urls=http://127.0.0.1:1"];
    let (code, output) = quorate.run_failing(&args);
    assert!(code == Some(1) && output.contains("only 1 of 3 voters are responding"), "{output}");
    assert!(output.contains("`quorate recover`"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_survivor_forces_a_new_cluster_and_others_join() {
    if Quorate::find().is_none() {
        return;
    }
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).with_fast_elections()).await else { return };
    let survivor = 1;
    let client = cluster.client(survivor);
    for number in 0..40 {
        client.put(&format!("key/{number}"), "v").await.expect("a put");
    }
    let before = client.get_prefix("key/").await.expect("a read").header.expect("a header");
    // A member may apply an entry before its own WAL has it, unless the quorum depends on that member.
    cluster.kill9(2);
    cluster.wait_serving().await;
    client.put("synced", "x").await.expect("a put");
    // All members go down. Two are considered lost, although one of them returns later.
    (0..2).for_each(|member| cluster.kill9(member));
    cluster.restart_with(survivor, &["--force-new-cluster"]);
    cluster.wait_member_serving(survivor).await;
    let read = client.get_prefix("key/").await.expect("a read");
    assert_eq!(read.count, 40, "the data is kept");
    let header = read.header.expect("a header");
    assert_eq!((header.cluster_id, header.member_id), (before.cluster_id, before.member_id));
    assert!(header.revision >= before.revision);
    wait_members(&client, 1).await;
    client.put("alone", "x").await.expect("a put");

    // If the flag stays in the unit file, the next start must not evict members that have joined since.
    let new = join(&mut cluster, survivor).await;
    wait_members(&client, 2).await;
    cluster.kill9(survivor);
    cluster.restart_with(survivor, &["--force-new-cluster"]);
    cluster.wait_member_serving(survivor).await;
    wait_members(&client, 2).await;
    assert!(cluster.log(survivor).contains("IGNORED"), "the log warns about the ignored flag");

    // A member of the old cluster learns that it was removed.
    cluster.restart(0);
    let status = cluster.wait_exit(0).await;
    assert!(!status.success());
    assert!(cluster.log(0).contains("permanently removed"), "the log gives the reason");
    cluster.assert_replicas_equal().await;

    // One start without the flag re-arms it.
    cluster.kill9(survivor);
    cluster.restart(survivor);
    cluster.wait_member_serving(survivor).await;
    cluster.kill9(survivor);
    cluster.kill9(new);
    cluster.restart_with(survivor, &["--force-new-cluster"]);
    cluster.wait_member_serving(survivor).await;
    wait_members(&client, 1).await;
    assert_eq!(client.get_prefix("key/").await.expect("a read").count, 40);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_removed_while_down_exits_and_logs_why() {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
    let leader = cluster.wait_leader().await;
    let removed = (leader + 1) % 3;
    let id = cluster.member_id(leader, removed).await.expect("the member ID");
    cluster.kill9(removed);
    // etcd allows the removal only after it notices that the member is down.
    let client = cluster.client(leader);
    eventually("the removal", async || {
        client.with_deadline(client.cluster().member_remove(MemberRemoveRequest { id })).await
    })
    .await;
    cluster.restart(removed);
    let status = cluster.wait_exit(removed).await;
    if cluster.is_quorate() {
        assert_eq!(status.code(), Some(3));
        assert!(cluster.log(removed).contains("the member has been permanently removed from the cluster"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_joins_again_once_its_member_directory_is_deleted() {
    let Some(_) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let second = join(&mut cluster, 0).await;
    let id = cluster.member_id(0, second).await.expect("the member ID");
    let client = cluster.client(0);
    eventually("the removal", async || {
        client.with_deadline(client.cluster().member_remove(MemberRemoveRequest { id })).await
    })
    .await;
    assert_eq!(cluster.wait_exit(second).await.code(), Some(3));

    let dir = cluster.data_dir(second);
    std::fs::remove_dir_all(dir.join("member")).unwrap();
    let added = MemberAddRequest { peer_urls: vec![cluster.peer_url(second)], is_learner: false };
    // An addition in the same second as the first would get the removed ID.
    eventually("the addition", async || client.with_deadline(client.cluster().member_add(added.clone())).await).await;
    cluster.restart(second);
    cluster.wait_member_serving(second).await;
    assert!(dir.join("removed/IDENTITY").exists(), "the old data is kept");
    assert!(!dir.join("RETIRED").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_a_mistyped_name_changes_nothing() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let endpoint = cluster.endpoint(0);
    for name in ["db4", "node4"] {
        let args = ["--endpoints", &endpoint, "member", "replace", name, "new", "--peer-urls=http://127.0.0.1:1"];
        let (_, output) = quorate.run_failing(&args);
        assert!(output.contains("no member has the name or ID"), "{output}");
    }
    assert_eq!(member_count(&cluster.client(0)).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_bumps_its_revision_past_those_of_the_lost_members() {
    const FLAGS: &[&str] = &["--force-new-cluster", "--force-new-cluster-bump-amount=1000"];
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).with_fast_elections()).await else { return };
    let leader = cluster.wait_leader().await;
    let survivor = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let client = cluster.client(survivor);
    // Each transaction depends on the previous revision, and the last few exist only in the WAL when the member is
    // killed.
    let mut known = 0;
    for number in 0..40 {
        if number == 39 {
            // A member may apply an entry before its own WAL has it, unless the quorum depends on that member.
            cluster.kill9(other);
            cluster.wait_serving().await;
        }
        known = client.cas("chain", known, &number.to_string()).await.expect("a transaction").revision;
    }
    cluster.kill9(survivor);
    cluster.restart(other);
    cluster.wait_serving().await;
    let lost = cluster.client(leader).put("lost", "x").await.expect("a put");
    cluster.running().into_iter().for_each(|member| cluster.kill9(member));

    // The second time the flags are ignored.
    for _ in 0..2 {
        cluster.restart_with(survivor, FLAGS);
        cluster.wait_member_serving(survivor).await;
        let (revision, chain) = client.get("chain", false).await.expect("a read");
        let chain = chain.expect("the key");
        assert_eq!((revision, chain.mod_revision, &chain.value[..]), (known + 1000, known, &b"39"[..]));
        let (_, output) =
            quorate.run_failing(&["--endpoints", &cluster.endpoint(survivor), "get", "lost", &format!("--rev={lost}")]);
        assert!(output.contains("required revision has been compacted"), "{output}");
        cluster.kill9(survivor);
    }
    quorate
        .run(&["debug", "verify", "--data-dir", &cluster.data_dir(survivor).display().to_string()])
        .expect("the data passes verification");

    cluster.restart(survivor);
    cluster.wait_member_serving(survivor).await;
    assert_eq!(client.put("after", "x").await.expect("a put"), known + 1001);
    let new = join(&mut cluster, survivor).await;
    assert_eq!(cluster.client(new).put("joined", "x").await.expect("a put"), known + 1002);
    cluster.assert_replicas_equal().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lost_member_is_replaced_under_load() {
        let Some(quorate) = Quorate::find() else { return };
        let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
        let leader = cluster.wait_leader().await;
        let lost = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        let id = format!("{:x}", cluster.member_id(leader, lost).await.expect("the member ID"));
        let endpoints = format!("{},{}", cluster.endpoint(leader), cluster.endpoint(other));
        let client = cluster.client(leader);
        for number in 0..50 {
            client.put(&format!("key/{number}"), "v").await.expect("a put");
        }

        // The replacement is rejected while the member is running.
        let new = cluster.prepare_replacement(lost);
        let peer_urls = format!("--peer-urls={}", cluster.peer_url(new));
        let name = format!("m{new}");
        let replace = ["--endpoints", &endpoints, "member", "replace", &id, &name, &peer_urls];
        let (code, output) = quorate.run_failing(&replace);
        assert!(code == Some(1) && output.contains("is still responding"), "{output}");

        cluster.kill9(lost);
        std::fs::remove_dir_all(cluster.data_dir(lost)).expect("remove the data directory");
        for (name, urls, problem) in [
            (&name, "--peer-urls=127.0.0.1:1", "--peer-urls: 127.0.0.1:1"),
            (&format!("m{other}"), &peer_urls, "is named"),
        ] {
            let (_, output) = quorate.run_failing(&["--endpoints", &endpoints, "member", "replace", &id, name, urls]);
            assert!(output.contains(problem), "{output}");
            assert_eq!(member_count(&client).await, 3);
        }
        let load = {
            let client = cluster.client(other);
            tokio::spawn(async move {
                let mut failed = 0;
                for number in 0..300 {
                    if client.put(&format!("load/{number}"), "v").await.is_err() {
                        failed += 1;
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                failed
            })
        };
        let output = quorate.run(&replace).expect("a replacement");
        for part in [
            format!("Member {id} removed\nMember "),
            format!("ETCD_NAME=\"{name}\"\n"),
            format!("{name}={}", cluster.peer_url(new)),
            "ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n".to_owned(),
        ] {
            assert!(output.contains(&part), "{part} is missing from {output}");
        }
        // The command is idempotent.
        let again = quorate.run(&replace).expect("a repeated replacement");
        assert!(!again.contains("added") && !again.contains("removed") && again.contains("ETCD_NAME"), "{again}");

        cluster.restart(new);
        cluster.wait_member_serving(new).await;
        assert_eq!(load.await.expect("the load"), 0, "writes failed during the replacement");
        eventually("the new member to be a voter and to catch up", async || {
            let status = cluster.client(new).status().await.expect("a status");
            !status.is_learner && cluster.client(new).get("load/299", false).await.is_ok_and(|(_, kv)| kv.is_some())
        })
        .await;
        cluster.assert_replicas_equal().await;
        let (_, output) = quorate.run_failing(&replace);
        assert!(output.contains("has been started"), "{output}");
    }
}
