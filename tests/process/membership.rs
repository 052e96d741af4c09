//! Membership changes on a running cluster.

use quorate_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, RangeRequest,
};
use quorate_testkit::wait::eventually;
use quorate_tests::client::{Client, bytes};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use std::assert_matches;
use tonic::{Code, Request, Status};

// The engine matters only when a new member receives the data, so those tests run on every engine. The others each use
// one.
engine_tests! {
    a_promoted_learner_counts_toward_the_quorum: redb sled mixed;
    a_learner_serves_only_serializable_reads_and_status: mixed;
    a_removed_member_stops: redb;
    the_leader_removes_itself: sled;
    a_member_that_lost_its_data_cannot_rejoin: redb sled mixed;
}

/// Retries a membership change until it is accepted. The server may reject it until its peers have been healthy for a
/// while or a learner has caught up. Any other error fails the test.
async fn change<T>(client: &Client, call: impl AsyncFn() -> Result<tonic::Response<T>, Status>) -> T {
    eventually("the membership change", async || {
        client.with_deadline(call()).await.inspect_err(|status| {
            assert_matches!(status.code(), Code::Unavailable | Code::FailedPrecondition, "{status}");
        })
    })
    .await
}

async fn add(cluster: &Cluster, via: usize, member: usize, is_learner: bool) -> u64 {
    let client = cluster.client(via);
    let request = MemberAddRequest { peer_urls: vec![cluster.peer_url(member)], is_learner };
    let response = change(&client, async || client.cluster().member_add(request.clone()).await).await;
    let added = response.member.expect("the new member");
    assert_eq!(added.is_learner, is_learner);
    added.id
}

async fn remove(cluster: &Cluster, via: usize, id: u64) {
    let client = cluster.client(via);
    change(&client, async || client.cluster().member_remove(MemberRemoveRequest { id }).await).await;
}

async fn promote(cluster: &Cluster, via: usize, id: u64) {
    let client = cluster.client(via);
    change(&client, async || client.cluster().member_promote(MemberPromoteRequest { id }).await).await;
}

fn assert_rejected_by_learner(status: &Status) {
    assert_eq!(status.message(), "etcdserver: rpc not supported for learner");
    // Up to etcd 3.5 the code was `Unavailable`, which made clients retry.
    assert_matches!(status.code(), Code::FailedPrecondition | Code::Unavailable, "{status}");
}

async fn fill(cluster: &Cluster, prefix: &str, count: usize) {
    let client = cluster.client(0);
    for number in 0..count {
        client.put(&format!("{prefix}/{number}"), "value").await.expect("a put");
    }
}

async fn a_promoted_learner_counts_toward_the_quorum(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    fill(&cluster, "before", 50).await;
    let learner = cluster.prepare_member();
    let id = add(&cluster, 0, learner, true).await;
    cluster.restart(learner);

    promote(&cluster, 0, id).await;
    cluster.wait_member_serving(learner).await;
    fill(&cluster, "after", 10).await;
    let found = cluster.client(learner).get_prefix("before").await.expect("a read from the new member");
    assert_eq!(found.count, 50);
    cluster.assert_replicas_equal().await;

    let client = cluster.client(learner);
    let list = client.with_deadline(client.cluster().member_list(MemberListRequest { linearizable: true })).await;
    let members = list.expect("member list").members;
    assert_eq!(members.len(), 4);
    assert!(members.iter().all(|member| !member.is_learner && !member.client_urls.is_empty()), "{members:?}");

    // With one of the four members down, the quorum needs the new member's vote.
    let old = (0..3).find(|&member| member != 0).expect("three members");
    cluster.kill9(old);
    cluster.wait_serving().await;
    fill(&cluster, "quorum", 5).await;
}

async fn a_learner_serves_only_serializable_reads_and_status(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1).on(engines)).await else { return };
    fill(&cluster, "key", 5).await;
    let learner = cluster.prepare_member();
    add(&cluster, 0, learner, true).await;
    cluster.restart(learner);

    let client = cluster.client(learner);
    // The learner responds immediately, but has the key only once it has caught up.
    let kv = eventually("a serializable read from the learner", async || client.get("key/4", true).await.ok()?.1).await;
    assert_eq!(kv.value, "value");
    let error = client.get("key/4", false).await.expect_err("a linearizable read from a learner");
    assert_rejected_by_learner(&error);
    let error = client.put("key/4", "other").await.expect_err("a write to a learner");
    assert_rejected_by_learner(&error);
    assert!(client.status().await.expect("status").is_learner);
    if !cluster.is_quorate() {
        return;
    }
    // etcd clients before 3.6 try another member only on `Unavailable`, which was the code for this error then.
    for (version, code) in [("3.5", Code::Unavailable), ("3.6", Code::FailedPrecondition)] {
        let mut request = Request::new(RangeRequest { key: bytes("key/4"), ..RangeRequest::default() });
        request.metadata_mut().insert("client-api-version", version.parse().unwrap());
        let error = client.kv().range(request).await.expect_err("a linearizable read from a learner");
        assert_rejected_by_learner(&error);
        assert_eq!(error.code(), code, "client API version {version}");
    }
}

async fn a_removed_member_stops(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let leader = cluster.wait_leader().await;
    let removed = (leader + 1) % 3;
    let id = cluster.member_id(leader, removed).await.expect("the member ID");
    remove(&cluster, leader, id).await;
    cluster.wait_exit(removed).await;

    // It cannot rejoin with its old data.
    cluster.restart(removed);
    cluster.wait_exit(removed).await;
    cluster.client(leader).put("after", "x").await.expect("two of two members serve");
    cluster.assert_replicas_equal().await;
}

async fn the_leader_removes_itself(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let leader = cluster.wait_leader().await;
    let id = cluster.member_id(leader, leader).await.expect("the member ID");
    remove(&cluster, leader, id).await;
    cluster.wait_exit(leader).await;
    let next = cluster.wait_leader().await;
    assert_ne!(next, leader);
    cluster.wait_serving().await;
    cluster.client(next).put("after", "x").await.expect("two of two members serve");
    cluster.assert_replicas_equal().await;
}

async fn a_member_that_lost_its_data_cannot_rejoin(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let leader = cluster.wait_leader().await;
    let wiped = (leader + 1) % 3;
    fill(&cluster, "key", 20).await;
    cluster.kill9(wiped);
    std::fs::remove_dir_all(cluster.data_dir(wiped)).expect("the data directory is removed");

    // A voter without its log could help elect a leader that lacks entries that this voter had acknowledged.
    cluster.restart(wiped);
    let status = cluster.wait_exit(wiped).await;
    assert!(!status.success(), "{status}");

    // To recover, remove the member and add it with a new ID.
    let id = cluster.member_id(leader, wiped).await.expect("the member ID");
    remove(&cluster, leader, id).await;
    let replacement = cluster.prepare_replacement(wiped);
    add(&cluster, leader, replacement, false).await;
    cluster.restart(replacement);
    cluster.wait_member_serving(replacement).await;
    assert_eq!(cluster.client(replacement).get_prefix("key").await.expect("a read").count, 20);
    cluster.assert_replicas_equal().await;
}
