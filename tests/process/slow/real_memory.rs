//! A member's real use of memory, against the limit that it is given. Quorate only.

use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest};
use quorate_proto::quorate_v1::MemberReportRequest;
use quorate_testkit::wait::eventually;
use quorate_tests::client::{Client, bytes, prefix_end};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;

use crate::compression::{incompressible, wait_for_log};

async fn is_short(client: &Client) -> bool {
    let report = client.quorate().member_report(MemberReportRequest::default()).await;
    report.expect("a report").into_inner().is_short_of_memory
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_that_nothing_counts_makes_a_member_short_until_it_is_freed() {
    const VALUE_BYTES: usize = 200_000;
    const MEMORY_BYTES: usize = 96 << 20;
    let Some(_) = Quorate::find() else { return };
    // No budget counts the rows of this engine.
    let spec = ClusterSpec::new(1).flag("--memory-mib=96").flag("--storage-engine=memory").flag("--compression=false");
    let Some(cluster) = Cluster::start(spec).await else { return };
    let client = cluster.client(0);
    let value = incompressible(VALUE_BYTES);
    assert!(!is_short(&client).await);
    for number in 0..MEMORY_BYTES / VALUE_BYTES {
        client.put(&format!("key/{number}"), &value).await.expect("a put");
        if is_short(&client).await {
            break;
        }
    }
    wait_for_log(&cluster, 0, "short of memory").await;

    let delete = DeleteRangeRequest { key: bytes("key/"), range_end: prefix_end("key/"), prev_kv: false };
    client.kv().delete_range(delete).await.expect("a delete");
    let revision = client.put("small", "value").await.expect("a small write");
    client.kv().compact(CompactionRequest { revision, physical: true }).await.expect("a compaction");
    eventually("the shortage to end", async || !is_short(&client).await).await;
}
