//! The record of request IDs is replicated state: a member has it however it got its data.

use quorate_client::{Client, Compare, ConnectOptions, Is, Op, OpResponse, Txn};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::{Cluster, ClusterSpec};

const WRITE: i64 = -0x5155_4f52_4154_4501;
const SETTLE: i64 = WRITE - 1;
const APPLIED: i64 = 1;
const CANCELED: i64 = 2;

fn tag(kind: i64, nonce: i64) -> Op {
    Op::txn(Txn::new().when([kind, i64::MAX, nonce, 0].map(|number| Compare::version("once", Is::Equal, number))))
}

async fn write(client: &Client, nonce: i64) {
    client.txn(Txn::new().then([Op::put("once", "", None), tag(WRITE, nonce)])).await.expect("a tagged write");
}

/// Whether the request was applied, if the cluster knows.
pub async fn settle(client: &Client, nonce: i64) -> Option<bool> {
    let response = client.txn(Txn::new().then([tag(SETTLE, nonce)])).await.expect("a settlement");
    matches!(&response.responses[..], [OpResponse::Txn(tag)] if tag.succeeded).then_some(response.succeeded)
}

pub async fn connect(cluster: &Cluster, member: usize) -> Client {
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
    Client::connect([cluster.endpoint(member)], options).await.expect("a client")
}

/// Applies one request, and cancels another.
pub async fn leave_receipts(client: &Client) {
    write(client, APPLIED).await;
    assert_eq!(settle(client, CANCELED).await, Some(false));
}

/// Late copies of both requests must change nothing.
pub async fn assert_receipts(client: &Client) {
    write(client, APPLIED).await;
    write(client, CANCELED).await;
    assert_eq!((settle(client, APPLIED).await, settle(client, CANCELED).await), (Some(true), Some(false)));
    assert_eq!(client.get("once", None).await.expect("a read").kvs[0].version, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipts_begin_with_the_first_tagged_write_and_survive_restarts() {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await.filter(Cluster::is_quorate) else { return };
    let client = connect(&cluster, 0).await;
    let update = async || client.db().update_json("n", |old| old.unwrap_or(0) + 1).await.expect("an update");
    assert!(cluster.terminate(2).await.success());
    assert_eq!(settle(&client, 0).await, None);
    assert_eq!((update().await, settle(&client, 0).await), (1, Some(false)), "a member that is down delays nothing");
    cluster.restart(2);
    cluster.wait_serving().await;
    leave_receipts(&client).await;

    // The first then reads them from its engine, and the others from their logs.
    assert!(cluster.terminate(0).await.success());
    (1..3).for_each(|member| cluster.kill9(member));
    (0..3).for_each(|member| cluster.restart(member));
    cluster.wait_serving().await;
    for member in 0..3 {
        assert_receipts(&connect(&cluster, member).await).await;
    }
}
