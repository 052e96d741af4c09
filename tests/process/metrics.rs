//! Metrics that etcd's alerts use have the values that those alerts expect.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::{Client, ConnectOptions, Error, PutOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;
use quorate_tests::{engine_tests, http};

const SIZE: &str = "etcd_mvcc_db_total_size_in_bytes";
const IN_USE: &str = "etcd_mvcc_db_total_size_in_use_in_bytes";
const QUOTA: &str = "etcd_server_quota_backend_bytes";

/// Values by name and labels.
type Samples = BTreeMap<String, f64>;

async fn scrape(cluster: &Cluster, member: usize) -> Samples {
    let endpoint = cluster.endpoint(member);
    let response = http::request(endpoint.trim_start_matches("http://"), "GET /metrics").await.unwrap();
    let samples = response.body.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    samples.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect()
}

async fn wait_for(cluster: &Cluster, member: usize, series: &str, holds: impl Fn(f64) -> bool) -> Samples {
    eventually(series, async || {
        let samples = scrape(cluster, member).await;
        accept_if(samples.get(series).copied(), |value| value.is_some_and(&holds)).map(|_| samples)
    })
    .await
}

async fn start(spec: ClusterSpec) -> Option<(Cluster, Client)> {
    Quorate::find()?;
    let cluster = Cluster::start(spec).await?;
    let client = Client::connect([cluster.endpoint(0)], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    Some((cluster, client))
}

/// Writes data that sled cannot compress.
async fn put_random(client: &Client, key: usize, bytes: usize) -> Result<(), Error> {
    let mut value = vec![0u8; bytes];
    rand::fill(&mut value[..]);
    client.put(key.to_string(), value, None).await.map(drop)
}

engine_tests! {
    the_quota_alert_shows_the_share_of_an_explicit_quota: redb sled;
    the_quota_alert_reaches_100_percent_when_the_disk_fills: redb sled;
}

async fn the_quota_alert_shows_the_share_of_an_explicit_quota(engines: Engines) {
    const VALUE_BYTES: usize = 40_000;
    let spec = ClusterSpec::new(1).on(engines).flag(&format!("--quota-backend-bytes={}", 100 * VALUE_BYTES));
    let Some((cluster, client)) = start(spec).await else { return };
    for key in 0..52 {
        put_random(&client, key, VALUE_BYTES).await.unwrap();
    }
    let samples = wait_for(&cluster, 0, "quorate_tail_bytes", |bytes| bytes == 0.0).await;
    assert_eq!(samples[QUOTA], 100.0 * VALUE_BYTES as f64);
    // A scrape that overlaps a write-back may count a batch twice.
    let samples = wait_for(&cluster, 0, SIZE, |bytes| (0.52..0.53).contains(&(bytes / samples[QUOTA]))).await;
    assert_eq!(samples[IN_USE], samples[SIZE]);
    wait_for(&cluster, 0, "quorate_db_file_bytes", |bytes| bytes >= 52.0 * VALUE_BYTES as f64).await;

    for key in 52..110 {
        if let Err(error) = put_random(&client, key, VALUE_BYTES).await {
            assert!(error.is_no_space(), "{error}");
            break;
        }
    }
    let samples = wait_for(&cluster, 0, SIZE, |bytes| (0.98..1.02).contains(&(bytes / samples[QUOTA]))).await;
    assert_eq!(samples["quorate_alarm_no_space"], 1.0);
}

async fn the_quota_alert_reaches_100_percent_when_the_disk_fills(engines: Engines) {
    const DISK_MIB: u32 = 128;
    let spec = ClusterSpec::new(1).on(engines).on_disks_of(DISK_MIB).quorate_flag("--wal-segment-bytes=4194304");
    let Some((cluster, client)) = start(spec).await else { return };
    put_random(&client, 0, 100_000).await.unwrap();
    let samples = scrape(&cluster, 0).await;
    assert!(samples[SIZE] / samples[QUOTA] < 0.2, "{} of {}", samples[SIZE], samples[QUOTA]);
    assert!(samples[IN_USE] <= samples[SIZE]);
    let disk_bytes = f64::from(DISK_MIB << 20);
    assert!((disk_bytes * 0.7..=disk_bytes).contains(&samples["quorate_disk_total_bytes"]));
    assert!(samples["quorate_disk_free_bytes"] > disk_bytes / 2.0);

    cluster.fill_disk(0);
    wait_for(&cluster, 0, "quorate_alarm_no_space", |raised| raised == 1.0).await;
    // The first page with the alarm may have read the quota before the disk was full.
    let samples = scrape(&cluster, 0).await;
    assert_eq!(samples[SIZE], samples[QUOTA]);
    assert!(samples["quorate_disk_free_bytes"] < disk_bytes / 4.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_times_applies_and_log_writes_and_the_serving_member_times_ranges() {
    let Some((cluster, client)) = start(ClusterSpec::new(3)).await else { return };
    client.put("a", "1", None).await.unwrap();
    client.put("b", "2", None).await.unwrap();
    client.put("c", "3", PutOptions::new().lease(7)).await.expect_err("there is no such lease");
    client.delete("b", None).await.unwrap();
    let applies = |op: &str, success: bool| {
        format!("etcd_server_apply_duration_seconds_count{{op=\"{op}\",success=\"{success}\",version=\"v3\"}}")
    };
    for member in 0..3 {
        let samples = wait_for(&cluster, member, &applies("DeleteRange", true), |count| count == 1.0).await;
        assert_eq!((samples[&applies("Put", true)], samples[&applies("Put", false)]), (2.0, 1.0), "member {member}");
        assert!(samples[&applies("Put", true).replace("_count", "_sum")] > 0.0);
        assert!(samples["etcd_disk_wal_write_duration_seconds_sum"] > 0.0);
        assert!(samples["etcd_disk_wal_write_duration_seconds_bucket{le=\"8.192\"}"] >= 1.0);
    }

    let ranges = |samples: &Samples| {
        [true, false]
            .map(|success| samples[&format!("etcd_server_range_duration_seconds_count{{success=\"{success}\"}}")])
    };
    let [succeeded, failed] = ranges(&scrape(&cluster, 0).await);
    client.get("a", None).await.unwrap();
    client.get("a", quorate_client::GetOptions::new().revision(1000)).await.expect_err("a future revision");
    assert_eq!(ranges(&scrape(&cluster, 0).await), [succeeded + 1.0, failed + 1.0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_counts_late_heartbeats() {
    const LATE: &str = "etcd_server_heartbeat_send_failures_total";
    // The election timeout is long enough for the leader to survive the pause.
    let spec = ClusterSpec::new(2).flag("--heartbeat-interval=100");
    let Some((mut cluster, _)) = start(spec).await else { return };
    let leader = cluster.wait_leader().await;
    let before = scrape(&cluster, leader).await[LATE];
    cluster.stop(leader);
    tokio::time::sleep(Duration::from_millis(400)).await;
    cluster.cont(leader);
    wait_for(&cluster, leader, LATE, |count| count > before).await;
    assert_eq!(scrape(&cluster, 1 - leader).await[LATE], 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn known_peers_follows_the_membership() {
    let Some((cluster, client)) = start(ClusterSpec::new(1)).await else { return };
    let local = client.member_list().await.unwrap()[0].id;
    let series = |remote: u64| format!("etcd_network_known_peers{{Local=\"{local:x}\",Remote=\"{remote:x}\"}}");
    let peer_url = format!("http://127.0.0.1:{}", quorate_testkit::free_port().unwrap());
    let learner = client.member_add([peer_url], true).await.unwrap().id;
    wait_for(&cluster, 0, &series(learner), |known| known == 1.0).await;
    client.member_remove(learner).await.unwrap();
    let samples = wait_for(&cluster, 0, &series(learner), |known| known == 0.0).await;
    assert_eq!(samples[&series(local)], 1.0);
}
