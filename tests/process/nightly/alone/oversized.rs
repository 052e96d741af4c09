//! A single response or revision that is larger than the member's memory.

use quorate_tests::client::Target;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::tools::skip;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_survives_responses_and_events_that_exceed_its_memory() {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1).with_memory_limit(256)).await else { return };
    if !cluster.is_quorate() {
        return skip("Quorate as the server");
    }
    quorate_tests::oversized::run(&Target::new(&cluster.endpoints()), 0, 160).await.expect("clear outcomes");
    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_serving().await;
    assert_eq!(cluster.memory(0).kills().expect("a count"), 0, "the member was OOM-killed");
}
