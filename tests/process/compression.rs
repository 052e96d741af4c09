//! Compression in real clusters: with quotas, keyspaces, encryption, zones and corruption. Quorate only.

use std::ops::{ControlFlow, Range};

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_storage::{Batch, EngineConfig, EngineKind, open_engine};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::http;
use quorate_tests::quorate::Quorate;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::SmallRng;

use crate::encryption::{KEY_A, MARKER, engine_kind, plaintext};

engine_tests! {
    existing_data_is_compressed_then_encrypted_and_converted_back: redb sled;
}

/// Makes a member train its first dictionary after 32 KiB.
pub const SMALL_BUFFER: &str = "--write-buffer-bytes=65536";
pub const ENABLED: &str = "compression has changed";
pub const TRAINED: &str = "trained a compression dictionary";

const VALUE_BYTES: usize = 20_000;

/// A value whose first part only a dictionary can compress.
pub fn value(number: usize, bytes: usize) -> String {
    let common = Alphanumeric.sample_string(&mut SmallRng::seed_from_u64(1), 400);
    format!("{:.<bytes$}", format!("{MARKER} {common} {number}"))
}

/// Text that the store leaves uncompressed, because seven random bits in each byte save too little.
pub fn incompressible(bytes: usize) -> String {
    let mut random = vec![0_u8; bytes];
    rand::fill(&mut random[..]);
    random.into_iter().map(|byte| char::from(byte >> 1)).collect()
}

pub async fn wait_for_log(cluster: &Cluster, member: usize, text: &str) {
    eventually(text, async || cluster.log(member).contains(text)).await;
}

async fn put(cluster: &Cluster, numbers: Range<usize>) {
    let client = cluster.client(0);
    for number in numbers {
        client.put(&format!("key{number:03}"), &value(number, VALUE_BYTES)).await.expect("a put");
    }
}

async fn assert_has_keys(cluster: &Cluster, member: usize, count: usize) {
    cluster.wait_member_serving(member).await;
    let found = cluster.client(member).get_prefix("key").await.expect("a read").kvs;
    assert!(found.into_iter().map(|kv| kv.value).eq((0..count).map(|number| value(number, VALUE_BYTES))));
}

/// The size of the rows of a stopped member, as its engine stores them.
fn stored_bytes(cluster: &Cluster) -> usize {
    let dir = cluster.data_dir(0);
    let engine = open_engine(engine_kind(&dir), &dir, EngineConfig::default()).expect("the engine");
    engine.usage().expect("its size").used_bytes as usize
}

async fn existing_data_is_compressed_then_encrypted_and_converted_back(engines: Engines) {
    let Some(_) = Quorate::find() else { return };
    let spec = ClusterSpec::new(1).on(engines).flag(SMALL_BUFFER).flag("--wal-segment-bytes=1048576");
    let Some(mut cluster) = Cluster::start(spec.flag("--compression=false")).await else { return };
    put(&cluster, 0..40).await;
    assert!(cluster.terminate(0).await.success());
    assert!(stored_bytes(&cluster) > 40 * VALUE_BYTES);

    cluster.restart_with(0, &["--compression=true"]);
    wait_for_log(&cluster, 0, TRAINED).await;
    assert!(cluster.terminate(0).await.success());
    cluster.restart_with(0, &["--compression=true", KEY_A]);
    assert_has_keys(&cluster, 0, 40).await;
    assert!(cluster.terminate(0).await.success());
    assert!(stored_bytes(&cluster) < 4 * VALUE_BYTES);
    assert_eq!(plaintext(&cluster, 0), [""; 0]);

    cluster.restart_with(0, &[KEY_A]);
    cluster.wait_serving().await;
    let in_use = async || cluster.client(0).status().await.expect("a status").db_size_in_use as usize;
    eventually("the conversion", async || in_use().await > 40 * VALUE_BYTES).await;
    assert_has_keys(&cluster, 0, 40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_counts_uncompressed_bytes_and_the_status_shows_both_sizes() {
    const QUOTA_BYTES: u64 = 8 << 20;
    let Some(_) = Quorate::find() else { return };
    let spec = ClusterSpec::new(1).on(Engines::Redb).flag("--write-buffer-bytes=1048576");
    let Some(cluster) = Cluster::start(spec).await else { return };
    wait_for_log(&cluster, 0, ENABLED).await;
    let admin = Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    admin.keyspace_create("tenant", KeyspaceOptions::new().replicas(1).quota_bytes(QUOTA_BYTES), None).await.unwrap();
    let tenant = Client::connect(cluster.endpoints(), ConnectOptions::new().keyspace("tenant").timeout(WAIT_TIMEOUT))
        .await
        .unwrap();
    let mut accepted = 0;
    while accepted < 200 && tenant.put(accepted.to_string(), value(accepted, 60_000), None).await.is_ok() {
        accepted += 1;
    }
    assert!((125..150).contains(&accepted), "{accepted}");
    let status = admin.keyspace_status("tenant").await.unwrap();
    assert!(status.size_bytes > QUOTA_BYTES * 3 / 4 && (1..QUOTA_BYTES / 4).contains(&status.disk_bytes), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_between_zones_are_compressed_and_a_damaged_dictionary_is_repaired() {
    let Some(_) = Quorate::find() else { return };
    let zones = ["a", "b", "c"].map(String::from).into();
    let spec = ClusterSpec { zones, ..ClusterSpec::new(3).on(Engines::Redb).flag(SMALL_BUFFER) };
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    put(&cluster, 0..100).await;
    wait_for_log(&cluster, 2, TRAINED).await;
    assert!(cluster.terminate(2).await.success());

    let engine = open_engine(EngineKind::Redb, &cluster.data_dir(2), EngineConfig::default()).expect("the engine");
    let mut batch = Batch::default();
    let mut truncate = |key: &[u8], row: &[u8]| {
        batch.put(key.to_vec(), row[..100].to_vec());
        ControlFlow::Continue(())
    };
    engine.scan(&[5], &[6], &mut truncate).expect("the dictionaries");
    engine.write(&batch).and_then(|()| engine.flush()).expect("a write");
    drop(engine);
    cluster.restart(2);
    assert_has_keys(&cluster, 2, 100).await;
    assert!(cluster.log(2).contains("does not match its checksum") && cluster.log(2).contains("has rebuilt"));
    cluster.assert_replicas_equal().await;

    // Both the appends and the rebuild have passed through one of these.
    for member in [0, 1] {
        let metrics = http::request(cluster.endpoint(member).trim_start_matches("http://"), "GET /metrics")
            .await
            .expect("the metrics")
            .body;
        let sent = metrics.lines().filter(|line| line.starts_with("etcd_network_peer_sent_bytes_total"));
        let sent: usize = sent.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok()).sum();
        assert!((1..50 * VALUE_BYTES).contains(&sent), "m{member} sent {sent} bytes");
    }
}
