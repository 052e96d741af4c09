//! Features beside a member of the latest release. `cargo xtask upgrade` runs these tests.

use quorate_client::{Client, ConnectOptions, GetOptions};
use quorate_core::request_id::{RequestId, Tag};
use quorate_core::{CompareTarget, Op, Revision};
use quorate_proto::etcdserverpb::compare::{CompareTarget as Target, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use quorate_testkit::Server;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::tools::skip;

use crate::sign_out::{accepts, enable_auth, sign_in, sign_out};

const OLD_MEMBER: usize = 2;

async fn connect(cluster: &Cluster, member: usize) -> Client {
    Client::connect([cluster.endpoint(member)], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap()
}

/// Sends two copies of a put with a request ID, and returns how often it was applied, which must be the same everywhere.
async fn applications(cluster: &Cluster, nonce: i64) -> i64 {
    let client = connect(cluster, 0).await;
    let key = format!("once/{nonce}");
    let id = RequestId { sent_after: Revision::new(client.get("k", None).await.unwrap().revision), nonce };
    let Op::Txn(tag) = Tag::Write { id, ticket: None }.to_op(key.clone().into()) else { panic!("a transaction") };
    let compare = |compare: &quorate_core::Compare| {
        let CompareTarget::Version(number) = compare.target else { panic!("a version") };
        let target_union = Some(TargetUnion::Version(number));
        Compare { key: key.clone().into(), target: Target::Version.into(), target_union, ..Compare::default() }
    };
    let put = Request::RequestPut(PutRequest { key: key.clone().into(), ..PutRequest::default() });
    let tag =
        Request::RequestTxn(TxnRequest { compare: tag.compares.iter().map(compare).collect(), ..Default::default() });
    let success = [put, tag].map(|request| RequestOp { request: Some(request) }).into();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    for _ in 0..2 {
        client.kv().txn(txn.clone()).await.unwrap();
    }
    let mut versions = Vec::new();
    for member in 0..cluster.len() {
        versions.push(connect(cluster, member).await.get(&*key, GetOptions::new()).await.unwrap().kvs[0].version);
    }
    assert!(versions.iter().all(|version| *version == versions[0]), "{versions:?}");
    versions[0]
}

async fn replace(cluster: &mut Cluster, member: usize, server: &Server) {
    cluster.terminate(member).await;
    cluster.set_server(member, server.clone());
    cluster.restart(member);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of an earlier commit in QUORATE_OLD_BIN"]
async fn request_ids_take_effect_in_a_mixed_version_cluster() {
    let Some(old) = std::env::var_os("QUORATE_OLD_BIN") else {
        return skip("QUORATE_OLD_BIN, a build of an earlier commit");
    };
    let old = Server::at(old.as_ref());
    let new = Server::find().expect("a server binary");
    let Some(mut cluster) = Cluster::start_with(old.clone(), ClusterSpec::new(3)).await else { return };
    for member in 0..OLD_MEMBER {
        replace(&mut cluster, member, &new).await;
        cluster.wait_serving().await;
    }
    let mut nonce = 0;
    let is_applied_once = async || {
        nonce += 1;
        applications(&cluster, nonce).await == 1
    };
    eventually("request IDs to take effect", is_applied_once).await;

    for member in [0, OLD_MEMBER] {
        let db = connect(&cluster, member).await.db();
        assert!(db.create("k", "1").await.unwrap().is_applied());
        db.put("k", "2").await.unwrap();
        assert_eq!((db.add("k", 1).await, db.delete("k").await.unwrap().deleted), (Ok(3), 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of an earlier commit in QUORATE_OLD_BIN"]
async fn a_sign_out_stays_out_of_the_log_of_a_mixed_version_cluster() {
    let Some(old) = std::env::var_os("QUORATE_OLD_BIN") else {
        return skip("QUORATE_OLD_BIN, a build of an earlier commit");
    };
    let new = Server::find().expect("a server binary");
    let Some(mut cluster) = Cluster::start_with(Server::at(old.as_ref()), ClusterSpec::new(3)).await else { return };
    for member in 0..OLD_MEMBER {
        replace(&mut cluster, member, &new).await;
        cluster.wait_serving().await;
    }
    enable_auth(&cluster).await;
    let token = sign_in(&cluster).await;
    assert!(!sign_out(&cluster, &token).await);
    assert!(!accepts(&cluster, 0, &token).await);

    cluster.terminate(OLD_MEMBER).await;
    assert!(!sign_out(&cluster, &sign_in(&cluster).await).await, "the old member may return");
    cluster.restart(OLD_MEMBER);
    assert!(accepts(&cluster, OLD_MEMBER, &sign_in(&cluster).await).await);

    replace(&mut cluster, OLD_MEMBER, &new).await;
    eventually("a revocation", async || sign_out(&cluster, &sign_in(&cluster).await).await).await;
}
