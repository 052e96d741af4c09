//! Corruption detection and recovery. Divergent data with valid checksums must be detected at startup and at run time.
//! A member with divergent data or flipped bits must rebuild itself. These tests modify data directories, so they run
//! only against Quorate.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_core::GroupId;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, CompactionRequest, HashKvRequest};
use quorate_storage::testing::alter_values;
use quorate_storage::{EngineConfig, EngineKind, Store, StoreConfig, open_engine};
use quorate_testkit::wait::{accept_if, eventually};
use quorate_tests::client::Client;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::{Engines, corrupt_redb};
use quorate_tests::http;
use tonic::Code;

use crate::compression::incompressible;

/// Changes the value of `key` in a stopped member's data, keeping the checksums valid.
fn alter(data_dir: &Path, engine: EngineKind, key: &str) {
    let engine = open_engine(engine, data_dir, EngineConfig::default()).expect("the engine opens");
    let store = Arc::new(Store::open(engine, GroupId::DEFAULT, StoreConfig::default()).expect("the store opens"));
    let altered = alter_values(&store, |record| record.key == key).expect("the values are written");
    assert_eq!(altered, 1, "{key} has exactly one record");
}

fn engine_of(member: usize) -> EngineKind {
    EngineKind::from_name(Engines::Mixed.of(member)).expect("an engine")
}

/// Starts a cluster with identical data on all members. Returns `None` for etcd.
async fn start(spec: ClusterSpec) -> Option<Cluster> {
    let cluster = Cluster::start(spec).await?;
    if !cluster.is_quorate() {
        return None;
    }
    let client = cluster.client(0);
    for number in 0..100 {
        client.put(&format!("key{number}"), "right").await.expect("a put");
    }
    cluster.assert_replicas_equal().await;
    Some(cluster)
}

/// The IDs of the members with a CORRUPT alarm.
async fn corrupt_alarms(client: &Client) -> Vec<u64> {
    let alarms =
        client.with_deadline(client.maintenance().alarm(AlarmRequest::default())).await.expect("a list").alarms;
    alarms.iter().filter(|alarm| alarm.alarm == AlarmType::Corrupt as i32).map(|alarm| alarm.member_id).collect()
}

async fn id(client: &Client) -> u64 {
    client.status().await.expect("a status").header.expect("a header").member_id
}

/// Stops a member, alters its data, and starts it again.
async fn corrupt_member(cluster: &mut Cluster, member: usize) {
    cluster.terminate(member).await;
    alter(&cluster.data_dir(member), engine_of(member), "key42");
    cluster.restart(member);
}

async fn wait_for_alarm(client: &Client, member: u64) {
    let raised =
        eventually("an alarm", async || accept_if(corrupt_alarms(client).await, |raised| !raised.is_empty())).await;
    assert_eq!(raised, [member], "only the diverged member has an alarm");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_member_does_not_start() {
    // The flag takes effect only on the first start. Leaving it set must not bypass the check.
    for (member, forced) in ["--force-new-cluster=false", "--force-new-cluster"].into_iter().enumerate() {
        let spec = ClusterSpec::new(3).quorate_flag("--self-rebuild=false").quorate_flag(forced);
        let Some(mut cluster) = start(spec).await else { return };
        corrupt_member(&mut cluster, member).await;
        let status = cluster.wait_exit(member).await;
        assert_eq!(status.code(), Some(1));
        let log = cluster.log(member);
        for fragment in
            ["found data inconsistency with peers", "quorate member remove", "--initial-cluster-state existing"]
        {
            assert!(log.contains(fragment), "the log explains the recovery ({fragment}): {log}");
        }
        // The healthy members are unaffected and can still restart.
        let client = cluster.client(2);
        client.put("after", "1").await.expect("the majority accepts writes");
        assert_eq!(corrupt_alarms(&client).await, [0; 0]);
        cluster.terminate(2).await;
        cluster.restart(2);
        cluster.wait_leader().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_detects_a_diverged_member() {
    let spec = ClusterSpec::new(3)
        .quorate_flag("--self-rebuild=false")
        .quorate_flag("--experimental-initial-corrupt-check=false")
        .quorate_flag("--corrupt-check-time=1s");
    let Some(mut cluster) = start(spec).await else { return };
    eventually("a check to pass", async || {
        (0..3).any(|member| cluster.log(member).contains("corruption check passed"))
    })
    .await;
    assert_eq!(corrupt_alarms(&cluster.client(0)).await, [0; 0]);
    corrupt_member(&mut cluster, 0).await;
    cluster.wait_serving().await;
    let diverged = id(&cluster.client(0)).await;
    let client = cluster.client(1);
    wait_for_alarm(&client, diverged).await;
    let rejection = client.put("a", "1").await.expect_err("corrupt");
    assert_eq!((rejection.code(), rejection.message()), (Code::DataLoss, "etcdserver: corrupt cluster"));
    assert!(client.get("key42", false).await.is_ok(), "reads still work");

    // The alarm is replicated, so it survives a restart. With a sound member down instead, a check would find no
    // majority and raise another alarm.
    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_serving().await;
    assert_eq!(corrupt_alarms(&cluster.client(0)).await, [diverged]);

    let action = AlarmAction::Deactivate.into();
    let request = AlarmRequest { action, member_id: diverged, alarm: AlarmType::Corrupt.into() };
    let client = cluster.client(2);
    let disarmed = client.with_deadline(client.maintenance().alarm(request)).await.expect("disarm the alarm");
    assert_eq!(disarmed.alarms, [AlarmMember { member_id: diverged, alarm: AlarmType::Corrupt.into() }]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_triggers_a_hash_comparison() {
    let spec = ClusterSpec::new(3)
        .quorate_flag("--self-rebuild=false")
        .quorate_flag("--feature-gates=InitialCorruptCheck=false")
        .quorate_flag("--corrupt-check-time=0s")
        .quorate_flag("--compact-hash-check-time=1s");
    let Some(mut cluster) = start(spec).await else { return };
    corrupt_member(&mut cluster, 1).await;
    cluster.wait_serving().await;
    let diverged = id(&cluster.client(1)).await;
    let client = cluster.client(0);
    assert_eq!(corrupt_alarms(&client).await, [0; 0], "the startup check is off");
    let revision = client.put("more", "1").await.expect("a put");
    let compaction = CompactionRequest { revision, physical: true };
    client.with_deadline(client.kv().compact(compaction)).await.expect("a compaction");
    wait_for_alarm(&client, diverged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hashes_are_equal_at_equal_revisions_on_all_engines() {
    let Some(cluster) = start(ClusterSpec::new(3)).await else { return };
    let client = cluster.client(0);
    let compaction = CompactionRequest { revision: 50, physical: true };
    client.with_deadline(client.kv().compact(compaction)).await.expect("a compaction");
    cluster.assert_replicas_equal().await;
    for revision in [0, 50, 77, 101] {
        let mut hashes = Vec::new();
        for member in 0..3 {
            let client = cluster.client(member);
            let request = HashKvRequest { revision };
            let response = client.with_deadline(client.maintenance().hash_kv(request)).await.expect("a hash");
            // At the compacted revision itself, the hash is the one from before the compaction.
            assert_eq!(response.compact_revision, if revision == 50 { -1 } else { 50 });
            assert_eq!(response.hash_revision, if revision == 0 { 101 } else { revision });
            hashes.push(response.hash);
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "at {revision}: {hashes:?}");
    }
    let too_old = client.with_deadline(client.maintenance().hash_kv(HashKvRequest { revision: 49 })).await;
    assert_eq!(too_old.expect_err("compacted").message(), "etcdserver: mvcc: required revision has been compacted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hash_at_a_revision_survives_compaction_to_it() {
    let Some(quorate) = quorate_tests::quorate::Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let client = cluster.client(0);
    let endpoint = cluster.endpoint(0);
    for commands in [&["put k 1", "put k 2", "del k", "put k 3"][..], &["compaction 4 --physical"], &["defrag"]] {
        for command in commands {
            let args: Vec<_> = ["--endpoints", &endpoint].into_iter().chain(command.split(' ')).collect();
            quorate.run(&args).expect(command);
        }
        let response = client.with_deadline(client.maintenance().hash_kv(HashKvRequest { revision: 4 })).await.unwrap();
        assert_eq!((response.hash, response.compact_revision), (1_215_411_969, -1), "{commands:?}");
    }
}

/// Writes keys through all members in rotation until stopped, and records the acknowledged ones.
struct Load {
    task: tokio::task::JoinHandle<Vec<String>>,
    stop: Arc<AtomicBool>,
}

impl Load {
    fn start(cluster: &Cluster, prefix: &'static str) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = (0..cluster.len()).map(|i| cluster.client(i)).collect::<Vec<_>>();
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            for number in 0.. {
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
                let key = format!("{prefix}{number:05}");
                if clients[number % clients.len()].put(&key, &key).await.is_ok() {
                    acknowledged.push(key);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            acknowledged
        });
        Load { task, stop }
    }

    async fn stop(self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("the load ends")
    }
}

/// Waits until the member has rebuilt itself, serves again, and has no CORRUPT alarm.
async fn wait_rebuilt(cluster: &Cluster, member: usize) {
    eventually("a rebuild", async || cluster.log(member).contains("this member has rebuilt its state from the others"))
        .await;
    cluster.wait_member_serving(member).await;
    eventually("the alarm to clear", async || corrupt_alarms(&cluster.client(member)).await.is_empty()).await;
}

/// Waits until the member rejects even a serializable read.
async fn wait_out_of_service(client: &Client) {
    let status = eventually("the member to stop serving", async || match client.get("key42", true).await {
        Err(status) if status.message().contains("the member is out of service until it has rebuilt itself") => {
            Ok(status)
        }
        outcome => Err(outcome),
    })
    .await;
    assert_eq!(status.code(), Code::Unavailable);
}

async fn assert_has_keys(client: &Client, keys: &[String]) {
    assert!(!keys.is_empty());
    for key in keys {
        let (_, kv) = client.get(key, false).await.expect("a read");
        assert_eq!(kv.expect("an acknowledged key").value, key.as_bytes());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_member_is_quarantined_and_rebuilds_itself() {
    let spec = ClusterSpec::new(3)
        .quorate_flag("--experimental-initial-corrupt-check=false")
        .quorate_flag("--corrupt-check-time=1s");
    let Some(mut cluster) = start(spec).await else { return };
    // Corrupt the leader, which must transfer leadership first.
    let diverged = cluster.wait_leader().await;
    corrupt_member(&mut cluster, diverged).await;
    let load = Load::start(&cluster, "load/");
    wait_out_of_service(&cluster.client(diverged)).await;
    wait_rebuilt(&cluster, diverged).await;
    let acknowledged = load.stop().await;
    let others = (0..3).filter(|member| *member != diverged);
    assert!(others.clone().any(|member| cluster.log(member).contains("raising CORRUPT")), "an alarm was raised");
    assert!(cluster.log(diverged).contains("member quarantined; it will rebuild"), "{}", cluster.log(diverged));
    for member in others {
        assert!(
            !cluster.log(member).contains("member quarantined; it will rebuild"),
            "a healthy member was quarantined"
        );
    }
    assert_has_keys(&cluster.client(diverged), &acknowledged).await;
    let (_, kv) = cluster.client(diverged).get("key42", true).await.expect("a serializable read");
    assert_eq!(kv.expect("the key").value, "right");
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_diverges_at_startup_rebuilds_itself_before_joining() {
    let Some(mut cluster) = start(ClusterSpec::new(3)).await else { return };
    corrupt_member(&mut cluster, 1).await;
    let load = Load::start(&cluster, "load/");
    wait_rebuilt(&cluster, 1).await;
    let acknowledged = load.stop().await;
    assert_has_keys(&cluster.client(1), &acknowledged).await;
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_is_scrubbed_and_the_member_rebuilds_itself() {
    // Only the scrubber reads that row.
    let spec = ClusterSpec::new(3).quorate_flag("--experimental-initial-corrupt-check=false");
    rebuilds_after_a_flip(spec.quorate_flag("--scrub-interval=1s")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_is_detected_at_startup_and_the_member_rebuilds_itself() {
    rebuilds_after_a_flip(ClusterSpec::new(3)).await;
}

async fn rebuilds_after_a_flip(spec: ClusterSpec) {
    let Some(mut cluster) = start(spec.on(Engines::Redb)).await else { return };
    let flipped = 2;
    wait_checkpoint(&cluster, flipped).await;
    cluster.terminate(flipped).await;
    flip_in_engine(&cluster.data_dir(flipped));
    cluster.restart(flipped);
    let load = Load::start(&cluster, "load/");
    wait_rebuilt(&cluster, flipped).await;
    let acknowledged = load.stop().await;
    assert_has_keys(&cluster.client(flipped), &acknowledged).await;
    let (_, kv) = cluster.client(flipped).get("key42", true).await.expect("a serializable read");
    assert_eq!(kv.expect("the key").value, "right");
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_reports_corruption_and_serves_no_wrong_value() {
    let spec = ClusterSpec::new(1).on(Engines::Redb).quorate_flag("--scrub-interval=1s");
    let Some(mut cluster) = start(spec).await else { return };
    wait_checkpoint(&cluster, 0).await;
    cluster.terminate(0).await;
    flip_in_engine(&cluster.data_dir(0));
    cluster.restart(0);
    cluster.wait_serving().await;
    let client = cluster.client(0);
    let own_id = id(&client).await;
    wait_for_alarm(&client, own_id).await;
    assert!(cluster.log(0).contains("restore a snapshot"), "{}", cluster.log(0));
    let mut rejected = 0;
    for number in 0..100 {
        match client.get(&format!("key{number}"), false).await {
            Ok((_, kv)) => assert_eq!(kv.expect("a key").value, "right", "key{number}"),
            Err(_) => rejected += 1,
        }
    }
    assert!(rejected >= 1, "corrupt records are not served");
}

/// Waits until the index checkpoint is complete. Startup then reads no records, so corruption is detected only by the
/// first read.
pub async fn wait_checkpoint(cluster: &Cluster, member: usize) {
    let address = cluster.endpoint(member).replace("http://", "");
    eventually(&format!("m{member} to complete its checkpoint"), async || {
        let page = http::request(&address, "GET /metrics").await.expect("metrics").body;
        let is_zero = |name| {
            page.lines().any(|line| line.strip_prefix(name).is_some_and(|value| value.trim().parse() == Ok(0.0)))
        };
        ["quorate_tail_bytes", "quorate_checkpoint_keys", "quorate_checkpoint_lag_records"].into_iter().all(is_zero)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_engine_file_causes_a_rebuild_or_an_error_that_names_it() {
    let Some(mut cluster) = start(ClusterSpec::new(3).on(Engines::Redb)).await else { return };
    for (member, flags) in [(1, &["--self-rebuild=false"][..]), (2, &[])] {
        cluster.terminate(member).await;
        corrupt_redb(&cluster.data_dir(member));
        cluster.restart_with(member, flags);
        if flags.is_empty() {
            wait_rebuilt(&cluster, member).await;
        } else {
            let status = cluster.wait_exit(member).await;
            assert_eq!(status.code(), Some(1), "{}", cluster.log(member));
            let log = cluster.log(member);
            assert!(log.contains("engine.redb is corrupt") && log.contains("quorate member replace"), "{log}");
            cluster.restart(member);
            wait_rebuilt(&cluster, member).await;
        }
        assert!(!cluster.log(member).contains("stack backtrace"), "{}", cluster.log(member));
    }
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_wal_segment_is_dropped_if_the_engine_has_its_entries() {
    let spec = ClusterSpec::new(3).quorate_flag("--wal-segment-bytes=65536");
    let Some(mut cluster) = start(spec).await else { return };
    let client = cluster.client(0);
    for number in 0..40 {
        client.put(&format!("large{number}"), &incompressible(8 << 10)).await.expect("a put");
    }
    for member in 0..3 {
        cluster.terminate(member).await;
        let wal = cluster.data_dir(member).join("wal");
        let mut segments: Vec<_> =
            std::fs::read_dir(&wal).expect("the log").map(|file| file.expect("a file").path()).collect();
        segments.retain(|path| !path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("spare")));
        segments.sort();
        assert!(segments.len() > 2, "{segments:?}");
        let corrupted = &segments[segments.len() / 2];
        let mut content = std::fs::read(corrupted).expect("a segment");
        content[3000] ^= 4;
        std::fs::write(corrupted, content).expect("write the corrupted file");
        cluster.restart(member);
        cluster.wait_member_serving(member).await;
        let log = cluster.log(member);
        let name = corrupted.display().to_string();
        assert!(log.contains("going on without that part") && log.contains(&name), "{log}");
    }
    client.put("after", "1").await.expect("a put");
    cluster.assert_replicas_equal().await;
    // The WAL is repaired, so the warning does not repeat.
    for member in 0..3 {
        cluster.terminate(member).await;
        cluster.restart(member);
        cluster.wait_member_serving(member).await;
        assert_eq!(cluster.log(member).matches("going on without that part").count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_in_sled_is_found_and_the_member_rebuilds_itself() {
    let Some(mut cluster) = start(ClusterSpec::new(3).on(Engines::Sled)).await else { return };
    wait_checkpoint(&cluster, 1).await;
    cluster.terminate(1).await;
    flip_in_sled(&cluster.data_dir(1).join("engine.sled"));
    cluster.restart_with(1, &["--scrub-interval=1s"]);
    wait_rebuilt(&cluster, 1).await;
    assert!(!cluster.log(1).contains("stack backtrace"), "{}", cluster.log(1));
    cluster.assert_replicas_equal().await;
}

/// Flips one bit every 64 bytes in sled's data files.
fn flip_in_sled(dir: &Path) {
    let mut pending = vec![dir.to_path_buf()];
    let mut flipped = 0;
    while let Some(dir) = pending.pop() {
        for entry in std::fs::read_dir(dir).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                pending.push(path);
                continue;
            }
            if !path.to_string_lossy().contains("slabs") {
                continue;
            }
            let mut content = std::fs::read(&path).expect("a file");
            for offset in (32..content.len()).step_by(64).filter(|offset| content[*offset] != 0).collect::<Vec<usize>>()
            {
                content[offset] ^= 8;
                flipped += 1;
            }
            std::fs::write(&path, content).expect("write the file");
        }
    }
    assert!(flipped > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_rebuilds_itself_at_most_three_times_in_a_row() {
    let Some(mut cluster) = start(ClusterSpec::new(3).on(Engines::Redb)).await else { return };
    for round in 1..=4 {
        cluster.terminate(2).await;
        corrupt_redb(&cluster.data_dir(2));
        cluster.restart(2);
        if round <= 3 {
            let rebuilt = || cluster.log(2).matches("this member has rebuilt its state from the others").count();
            eventually(&format!("rebuild {round}"), async || rebuilt() >= round).await;
            cluster.wait_member_serving(2).await;
        }
    }
    let status = cluster.wait_exit(2).await;
    assert_eq!(status.code(), Some(1));
    let log = cluster.log(2);
    assert!(
        log.contains("The member has rebuilt itself 3 times already") && log.contains("quorate member add"),
        "{log}"
    );
    cluster.client(0).put("after", "1").await.expect("the other members accept writes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_with_corrupt_engines_rebuild_from_the_third() {
    let Some(mut cluster) = start(ClusterSpec::new(3).on(Engines::Redb)).await else { return };
    // The intact member remembers a leader that cannot lead again until it has been rebuilt.
    let leader = cluster.wait_leader().await;
    (0..3).for_each(|member| cluster.kill9(member));
    let intact = (leader + 1) % 3;
    for member in (0..3).filter(|member| *member != intact) {
        corrupt_redb(&cluster.data_dir(member));
    }
    for member in 0..3 {
        cluster.restart(member);
    }
    for member in 0..3 {
        cluster.wait_member_serving(member).await;
    }
    let client = cluster.client(leader);
    let (_, found) = client.get("key42", false).await.expect("a read");
    assert_eq!(found.expect("the key").value, "right");
    client.put("after", "1").await.expect("a put");
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_engine_is_older_than_its_log_rebuilds_itself() {
    let spec = ClusterSpec::new(3).on(Engines::Redb).quorate_flag("--wal-segment-bytes=65536");
    let Some(mut cluster) = start(spec.quorate_flag("--wal-keep-bytes=65536")).await else { return };
    let engine = cluster.data_dir(2).join("engine.redb");
    cluster.terminate(2).await;
    let older = std::fs::read(&engine).expect("the engine's file");
    cluster.restart(2);
    cluster.wait_member_serving(2).await;
    let segment = cluster.data_dir(2).join(format!("wal/{:016x}.wal", 1));
    eventually("the log to be purged", async || {
        cluster.client(0).put("large", &incompressible(16 << 10)).await.expect("a put");
        !segment.exists()
    })
    .await;
    cluster.terminate(2).await;
    std::fs::write(&engine, older).expect("the older file");
    cluster.restart(2);
    wait_rebuilt(&cluster, 2).await;
    assert!(cluster.log(2).contains("the log begins after entry"), "{}", cluster.log(2));
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_checks_the_engine_after_a_panic_regardless_of_its_size() {
    let spec = ClusterSpec::new(3).on(Engines::Redb).quorate_flag("--initial-corrupt-check-bytes=1");
    let Some(mut cluster) = start(spec).await else { return };
    let dir = cluster.data_dir(2);
    let panics = |log: String| log.matches("hit invalid data in its files").count();
    cluster.terminate(2).await;
    corrupt_redb(&dir);
    cluster.restart_with(2, &["--self-rebuild=false"]);
    cluster.wait_exit(2).await;
    let before = panics(cluster.log(2));
    assert!(before > 0 && dir.join("SUSPECT").exists(), "{}", cluster.log(2));
    cluster.restart(2);
    wait_rebuilt(&cluster, 2).await;
    assert_eq!(panics(cluster.log(2)), before, "the check runs before the engine is used");
    assert!(!dir.join("SUSPECT").exists());
}

/// Flips a bit in every copy of key42's record in the redb file.
fn flip_in_engine(data_dir: &Path) {
    let path = data_dir.join("engine.redb");
    let mut content = std::fs::read(&path).expect("the engine's file");
    // A stored put starts with the key length and the key, followed by its metadata and value.
    let needle = b"\x05key42";
    let offsets: Vec<usize> = (0..content.len() - 16).filter(|offset| content[*offset..].starts_with(needle)).collect();
    assert!(!offsets.is_empty());
    for offset in offsets {
        content[offset + needle.len()] ^= 2;
    }
    std::fs::write(&path, content).expect("write the corrupted file");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_endpoints_report_a_quarantined_member() {
    let Some(mut cluster) = start(ClusterSpec::new(3).on(Engines::Redb)).await else { return };
    let flipped = 2;
    let down = 0;
    wait_checkpoint(&cluster, flipped).await;
    cluster.terminate(flipped).await;
    flip_in_engine(&cluster.data_dir(flipped));
    // The leader grants no rebuild while another member is down, so the quarantine persists.
    cluster.terminate(down).await;
    cluster.restart_with(flipped, &["--experimental-initial-corrupt-check=false", "--scrub-interval=1s"]);
    wait_out_of_service(&cluster.client(flipped)).await;
    let address = cluster.endpoint(flipped).trim_start_matches("http://").to_owned();
    let get = async |path: &str| http::request(&address, &format!("GET {path}")).await.expect("a response");
    let reason = "the member is out of service until it has rebuilt itself";
    for path in ["/health", "/health?serializable=true", "/readyz", "/readyz?verbose", "/readyz/serializable_read"] {
        let response = get(path).await;
        assert!(response.status.contains("503"), "{path}: {response:?}");
        assert!(response.body.contains(reason), "{path}: {response:?}");
    }
    // It still votes, so a liveness probe that killed it would cost the quorum.
    assert!(get("/livez").await.status.contains("200"));
    assert!(get("/metrics").await.body.contains("quorate_out_of_service 1"));
    cluster.restart(down);
    wait_rebuilt(&cluster, flipped).await;
    for path in ["/health", "/readyz", "/livez"] {
        assert!(get(path).await.status.contains("200"), "{path}");
    }
    cluster.assert_replicas_equal().await;
}
