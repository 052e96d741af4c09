//! A member's real use of memory, against the limit that it is given. Quorate only.

use quorate_client::ConnectOptions;
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest};
use quorate_proto::quorate_v1::MemberReportRequest;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::client::{bytes, prefix_end};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;

use crate::compression::{incompressible, wait_for_log};

async fn is_short(client: &quorate_client::Client) -> bool {
    client.diagnostics().member_report(MemberReportRequest::default()).await.expect("a report").is_short_of_memory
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
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
    let monitor = quorate_client::Client::connect(cluster.endpoints(), options).await.expect("a connection");
    let value = incompressible(VALUE_BYTES);
    assert!(!is_short(&monitor).await);
    for number in 0..MEMORY_BYTES / VALUE_BYTES {
        if let Err(failure) = client.put(&format!("key/{number}"), &value).await {
            assert_eq!(failure.metadata().get("quorate-limit").expect("a limit"), "memory-mib");
        }
        if is_short(&monitor).await {
            break;
        }
    }
    wait_for_log(&cluster, 0, "short of memory").await;

    let delete = DeleteRangeRequest { key: bytes("key/"), range_end: prefix_end("key/"), prev_kv: false };
    client.kv().delete_range(delete).await.expect("a delete");
    let revision = client.put("small", "value").await.expect("a small write");
    client.kv().compact(CompactionRequest { revision, physical: true }).await.expect("a compaction");
    // The engine frees deleted rows at its next flush, which needs a write.
    eventually("the shortage to end", async || {
        client.put("small", "value").await.expect("a small write");
        !is_short(&monitor).await
    })
    .await;
}

mod nightly {
    mod alone {
        use super::super::*;
        use quorate_proto::etcdserverpb::request_op::Request;
        use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
        use quorate_tests::client::Client;
        use quorate_tests::engine_tests;
        use quorate_tests::engines::Engines;

        engine_tests! {
            a_member_at_its_limit_catches_up_restarts_and_compacts: redb sled;
        }

        fn puts(pairs: impl IntoIterator<Item = (String, String)>) -> TxnRequest {
            let put = |(key, value): (String, String)| PutRequest {
                key: key.into(),
                value: value.into(),
                ..PutRequest::default()
            };
            let puts = pairs.into_iter().map(put).map(|put| RequestOp { request: Some(Request::RequestPut(put)) });
            TxnRequest { success: puts.collect(), ..TxnRequest::default() }
        }

        /// The keys share no prefix, so the index really takes what it counts.
        fn new_keys() -> TxnRequest {
            puts((0..100).map(|_| (incompressible(1000), String::new())))
        }

        /// Sends `txn` until it is not rejected for a passing shortage of memory, as after a burst in sled's cache.
        async fn write(client: &Client, txn: TxnRequest) -> Result<(), tonic::Status> {
            let is_shortage = |status: &tonic::Status| status.message() == "etcdserver: too many requests";
            eventually("memory for a write", async || {
                let outcome = client.kv().txn(txn.clone()).await.map(drop);
                (!outcome.as_ref().is_err_and(is_shortage)).then_some(outcome)
            })
            .await
        }

        async fn a_member_at_its_limit_catches_up_restarts_and_compacts(engines: Engines) {
            // The index has room for 650 or more, but the real usage can raise NOSPACE sooner.
            const BATCHES_BEFORE_THE_LIMIT: usize = 500;
            // sled exceeds its cache, so the manual allows it only above 256 MiB.
            let memory_mib = if engines == Engines::Sled { 288 } else { 128 };
            let Some(_) = Quorate::find() else { return };
            let spec = ClusterSpec::new(3).on(engines).with_memory_limit(memory_mib).flag("--wal-keep-bytes=131072");
            let Some(mut cluster) = Cluster::start(spec.flag("--wal-segment-bytes=1048576")).await else { return };
            let leader = cluster.wait_leader().await;
            let client = cluster.client(leader);
            let lagging = (leader + 1) % 3;
            for _ in 0..BATCHES_BEFORE_THE_LIMIT {
                write(&client, new_keys()).await.expect("new keys");
            }
            cluster.wait_member_serving(lagging).await;
            cluster.kill9(lagging);
            // Enough for the leader to purge the log that the other member needs.
            for _ in 0..200 {
                write(&client, puts([("large".to_owned(), incompressible(200_000))])).await.expect("a put");
            }
            cluster.wait_for_flushes().await;
            let refusal = loop {
                if let Err(status) = write(&client, new_keys()).await {
                    break status;
                }
            };
            assert_eq!(refusal.message(), "etcdserver: mvcc: database space exceeded");

            cluster.restart(lagging);
            // The snapshot is all that the member can hold, and it has almost no page cache left.
            let patient = ConnectOptions::new().timeout(5 * WAIT_TIMEOUT);
            let patient =
                quorate_client::Client::connect([cluster.endpoint(lagging)], patient).await.expect("a client");
            patient.get("probe", None).await.expect("a read after the snapshot");
            assert!(cluster.log(lagging).contains("receiving a snapshot"));
            cluster.kill9(lagging);
            cluster.restart(lagging);
            cluster.wait_member_serving(lagging).await;
            let (revision, _) = client.get("large", false).await.expect("a read");
            let compaction = CompactionRequest { revision, physical: true };
            cluster.client(lagging).kv().compact(compaction).await.expect("a compaction");
            cluster.assert_replicas_equal().await;
            assert_eq!([0, 1, 2].map(|member| cluster.memory(member).kills().unwrap()), [0; 3]);
        }
    }
}
