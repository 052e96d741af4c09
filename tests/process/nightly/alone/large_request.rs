//! A request near a `--max-request-bytes` of 100 MiB passes through forwarding, the WAL, both engines and catch-up.

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::client::{Client, bytes};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;

engine_tests! {
    a_100_mib_value_replicates_and_survives_a_crash: mixed;
}

async fn assert_stored(cluster: &Cluster, member: usize, value: &str) {
    eventually("a read", async || cluster.client(member).get("probe", false).await).await;
    let mut kv = Client::new(&cluster.endpoint(member), WAIT_TIMEOUT).kv().max_decoding_message_size(usize::MAX);
    let request = RangeRequest { key: bytes("large"), ..Default::default() };
    let response = kv.range(request).await.expect("a read").into_inner();
    assert!(response.kvs[0].value == value.as_bytes(), "member {member} has a different value");
}

async fn a_100_mib_value_replicates_and_survives_a_crash(engines: Engines) {
    // An election during the write would leave its outcome unknown.
    let spec = ClusterSpec::new(3).on(engines).flag("--max-request-bytes=104857600").flag("--election-timeout=5000");
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    let leader = cluster.wait_leader().await;
    let follower = (leader + 1) % 3;
    let absent = (leader + 2) % 3;
    cluster.kill9(absent);
    let value = "0123456789".repeat((10 << 20) - 10);
    Client::new(&cluster.endpoint(follower), WAIT_TIMEOUT).put("large", &value).await.expect("a put");

    for member in [leader, follower] {
        cluster.kill9(member);
    }
    for member in [leader, follower] {
        cluster.restart(member);
    }
    for member in [leader, follower] {
        assert_stored(&cluster, member, &value).await;
    }
    cluster.restart(absent);
    assert_stored(&cluster, absent, &value).await;
}
