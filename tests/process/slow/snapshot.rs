//! Snapshots are saved under load and restored into clusters of any size. Corrupt files are rejected.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, HashKvRequest, LeaseGrantRequest, PutRequest, SnapshotRequest, WatchCreateRequest, WatchRequest,
};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::client::{Client, bytes};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::{Etcdctl, scratch_dir};
use tokio::task::JoinHandle;

/// Less than the default revision bump.
const BUMP: i64 = 1_000_000_000;

/// Writes until stopped and counts the acknowledged puts.
struct Writer {
    stop: Arc<AtomicBool>,
    task: JoinHandle<u64>,
}

impl Writer {
    fn start(client: Client, prefix: &'static str) -> Writer {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut acknowledged = 0;
            while !stopped.load(Ordering::Relaxed) {
                // Reuse keys, so that they have history.
                let key = format!("{prefix}/{}", acknowledged % 50);
                if client.put(&key, &format!("value {acknowledged}")).await.is_ok() {
                    acknowledged += 1;
                }
            }
            acknowledged
        });
        Writer { stop, task }
    }

    async fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("the writer")
    }
}

fn path_text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

/// Restores `snapshot` for each member of a cluster of `nodes`, and starts it.
async fn restore(quorate: &Quorate, nodes: usize, snapshot: &Path, flags: &[&str]) -> Cluster {
    let prepare = |cluster: &Cluster, member: usize| restore_member(quorate, cluster, member, snapshot, flags);
    Cluster::start_on(ClusterSpec::new(nodes), prepare).await.expect("a restored cluster")
}

fn restore_member(quorate: &Quorate, cluster: &Cluster, member: usize, snapshot: &Path, flags: &[&str]) {
    let identity = cluster.identity_flags(member);
    let mut args = vec!["snapshot", "restore", path_text(snapshot)];
    args.extend(identity.iter().map(String::as_str));
    args.extend(flags);
    let output = quorate.run(&args).expect("a restore");
    assert!(output.contains("Restored member"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_restored_from_another_snapshot_cannot_join() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(old) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let files = ["0", "1"].map(|value| old.dir().join(format!("{value}.db")));
    for (value, file) in ["0", "1"].into_iter().zip(&files) {
        old.client(0).put("a", value).await.expect("a put");
        quorate.run(&["--endpoints", &old.endpoint(0), "snapshot", "save", path_text(file)]).expect("a save");
    }
    let mut cluster = restore(&quorate, 3, &files[0], &[]).await;
    cluster.terminate(2).await;
    std::fs::remove_dir_all(cluster.data_dir(2)).expect("remove the data directory");
    restore_member(&quorate, &cluster, 2, &files[1], &[]);
    cluster.restart(2);
    eventually("the mismatch", async || cluster.log(2).contains("cluster ID mismatch")).await;
    let (_, found) = cluster.client(0).get("a", false).await.expect("the others serve");
    assert_eq!(found.expect("the key").value, "0");
    assert!(cluster.client(2).get("a", false).await.is_err(), "the mismatched member must not serve");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saved_under_load_and_restored_to_clusters_of_one_three_and_five() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
    let client = cluster.client(0);
    for number in 0..30 {
        client.put(&format!("before/{number}"), "old").await.expect("a put");
    }
    let lease =
        client.with_deadline(client.lease().lease_grant(LeaseGrantRequest { id: 0, ttl: 600 })).await.expect("a lease");
    let leased = PutRequest { key: bytes("leased"), value: bytes("x"), lease: lease.id, ..Default::default() };
    client.with_deadline(client.kv().put(leased)).await.expect("a put");

    let writer = Writer::start(cluster.client(1), "during");
    eventually("the writer to start", async || client.get("during/0", false).await.expect("a read").1).await;
    let file = cluster.dir().join("backup.db");
    let output =
        quorate.run(&["--endpoints", &cluster.endpoint(0), "snapshot", "save", path_text(&file)]).expect("a save");
    assert!(output.starts_with(&format!("Snapshot saved at {}\n", file.display())), "{output}");
    assert!(writer.stop().await > 0, "no write ran during the save");
    assert!(!PathBuf::from(format!("{}.part", file.display())).exists());
    let status = quorate.run(&["snapshot", "status", path_text(&file), "-w", "json"]).expect("a status");
    let saved: i64 = field(&status, "revision");
    assert!(saved >= 32, "{status}");

    // Every restore of this file must have the same hash.
    let mut hashes = Vec::new();
    for nodes in [1, 3, 5] {
        let restored = restore(&quorate, nodes, &file, &["--bump-revision=1000000000", "--mark-compacted"]).await;
        let client = restored.client(0);
        let (revision, kv) = client.get("before/7", false).await.expect("a read");
        assert_eq!(kv.map(|kv| kv.value), Some(bytes("old")), "{nodes} members");
        assert!(revision >= saved + BUMP, "revision {revision} after {saved}");
        let (_, kv) = client.get("leased", false).await.expect("a read");
        assert_eq!(kv.map(|kv| kv.lease), Some(lease.id), "the lease is still attached");
        assert!(!client.get_prefix("during/").await.expect("a read").kvs.is_empty());
        restored.assert_replicas_equal().await;
        let response = client
            .with_deadline(client.maintenance().hash_kv(HashKvRequest { revision: saved + BUMP }))
            .await
            .expect("a hash");
        hashes.push(response.hash);
        for etcdctl in Etcdctl::all() {
            let etcdctl = etcdctl.with_endpoints(&restored.endpoints());
            let read = etcdctl.run(&["get", "before/", "--prefix", "--keys-only", "-w", "fields"]).expect("etcdctl");
            assert!(read.contains("\"Count\" : 30"), "etcdctl {}: {read}", etcdctl.version);
        }
        client.put("after", "new").await.expect("a put");
        restored.assert_replicas_equal().await;
    }
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "restores of one file differ: {hashes:?}");
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_has_the_hash_of_its_member() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let client = cluster.client(0);
    for number in 0..20 {
        client.put(&format!("k{}", number % 3), &number.to_string()).await.expect("a put");
    }
    let compaction = CompactionRequest { revision: 12, physical: true };
    client.with_deadline(client.kv().compact(compaction)).await.expect("a compaction");
    let file = cluster.dir().join("hashed.db");
    quorate.run(&["--endpoints", &cluster.endpoint(0), "snapshot", "save", path_text(&file)]).expect("a save");
    for revision in [0, 15, 21] {
        let hash =
            client.with_deadline(client.maintenance().hash_kv(HashKvRequest { revision })).await.expect("a hash");
        let rev = format!("--rev={revision}");
        let output = quorate.run(&["hashkv", path_text(&file), &rev]).expect("a hash of the file");
        assert_eq!(output, format!("{}, {}, {}\n", hash.hash, hash.hash_revision, hash.compact_revision));
    }
    assert!(quorate.run(&["hashkv", path_text(&file), "--rev=5"]).is_err(), "the revision is compacted");
}

/// A snapshot preserves users, passwords, roles and whether auth is enabled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_passwords_are_restored_into_a_cluster_of_another_size() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let run = |cluster: &Cluster, user: &str, line: &str| {
        let endpoints = cluster.endpoints().join(",");
        let user_flags = if user.is_empty() { vec![] } else { vec!["--user", user] };
        let args: Vec<&str> =
            ["--endpoints", &endpoints].into_iter().chain(user_flags).chain(line.split(' ')).collect();
        quorate.run(&args)
    };
    for line in [
        "user add root:rootpw",
        "user add ann:annpw",
        "user add bob --no-password",
        "role add a",
        "role grant-permission a readwrite a/ --prefix",
        "user grant-role ann a",
        "user grant-role bob a",
        "put a/1 x",
        "auth enable",
    ] {
        run(&cluster, "", line).expect(line);
    }
    let file = cluster.dir().join("backup.db");
    let save = format!("snapshot save {}", file.display());
    assert!(format!("{:#}", run(&cluster, "ann:annpw", &save).unwrap_err()).contains("permission denied"));
    run(&cluster, "root:rootpw", &save).expect("a save");
    // This later change must not be in the snapshot.
    run(&cluster, "root:rootpw", "user delete ann").expect("a change");

    let prepare = |cluster: &Cluster, member: usize| {
        let identity = cluster.identity_flags(member);
        let mut args = vec!["snapshot", "restore", path_text(&file)];
        args.extend(identity.iter().map(String::as_str));
        quorate.run(&args).expect("a restore");
    };
    let restored = Cluster::start_on(ClusterSpec::new(3).auth_enabled(), prepare).await.expect("a restored cluster");
    assert_eq!(run(&restored, "ann:annpw", "get a/1").expect("a get"), "a/1\nx\n");
    run(&restored, "ann:annpw", "put a/1 y").expect("a put");
    for (user, line, expected) in [
        ("", "get a/1", "user name is empty"),
        ("ann:wrong", "get a/1", "authentication failed, invalid user ID or password"),
        ("ann:annpw", "put b x", "permission denied"),
        ("bob:x", "get a/1", "password was given for no password user"),
        ("ann:annpw", "user list", "permission denied"),
    ] {
        let error = format!("{:#}", run(&restored, user, line).expect_err(line));
        assert!(error.contains(expected), "{user} {line}: {error}");
    }
    assert_eq!(run(&restored, "root:rootpw", "user list").expect("a list"), "ann\nbob\nroot\n");
    run(&restored, "root:rootpw", "auth disable").expect("a change");
    restored.assert_replicas_equal().await;
}

/// Extracts a numeric field from JSON output.
fn field(json: &str, name: &str) -> i64 {
    let (_, rest) = json.split_once(&format!("\"{name}\":")).expect("the field");
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    rest[..end].parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_from_beyond_the_snapshot_gets_a_compaction_error() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let client = cluster.client(0);
    client.put("a", "1").await.expect("a put");
    let file = cluster.dir().join("backup.db");
    quorate.run(&["--endpoints", &cluster.endpoint(0), "snapshot", "save", path_text(&file)]).expect("a save");
    // A client sees these writes, but the snapshot does not contain them.
    let mut seen = 0;
    for number in 0..5 {
        seen = client.put("a", &format!("later {number}")).await.expect("a put");
    }
    let exact = restore(&quorate, 1, &file, &["--bump-revision=0"]).await;
    assert_eq!(
        exact.client(0).get("a", false).await.expect("a read").0,
        seen - 5,
        "the revision is not bumped, as with etcdutl"
    );
    drop(exact);

    let restored = restore(&quorate, 1, &file, &[]).await;
    let client = restored.client(0);
    let create = WatchCreateRequest { key: bytes("a"), start_revision: seen + 1, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    sender.send(request).await.expect("the stream takes a request");
    let stream = client.watch().watch(tokio_stream::wrappers::ReceiverStream::new(receiver)).await.expect("a watch");
    let mut stream = stream.into_inner();
    let compacted = tokio::time::timeout(WAIT_TIMEOUT, async {
        loop {
            let response = stream.message().await.expect("a response").expect("a response");
            if response.canceled {
                return response.compact_revision;
            }
        }
    });
    assert!(compacted.await.expect("the watch is cancelled") > seen + BUMP);

    // Later restores of the same file start above the writes of the earlier ones.
    let seen = client.put("a", "after the first restore").await.expect("a put");
    let second = restore(&quorate, 1, &file, &[]).await;
    assert!(second.client(0).get("a", false).await.expect("a read").0 > seen);
    let seen = second.client(0).put("a", "after the second restore").await.expect("a put");
    drop((restored, second));
    let third = restore(&quorate, 3, &file, &[]).await;
    assert!(third.client(0).get("a", false).await.expect("a read").0 > seen);
    third.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_snapshot_is_rejected_with_its_offset_and_leaves_no_files() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let client = cluster.client(0);
    for number in 0..200 {
        client.put(&format!("key/{number}"), &"v".repeat(4000)).await.expect("a put");
    }
    let file = cluster.dir().join("backup.db");
    quorate.run(&["--endpoints", &cluster.endpoint(0), "snapshot", "save", path_text(&file)]).expect("a save");
    let original = std::fs::read(&file).expect("the file");
    let dir = cluster.dir().join("restored");
    let assert_rejected = |content: &[u8], case: &str| {
        let bad = cluster.dir().join("bad.db");
        std::fs::write(&bad, content).expect("a file");
        for command in [vec!["status"], vec!["restore", "--data-dir", path_text(&dir)]] {
            let args = [vec!["snapshot", command[0], path_text(&bad)], command[1..].to_vec()].concat();
            let (code, output) = quorate.run_failing(&args);
            assert_eq!(code, Some(1), "{case}: {output}");
            assert!(output.contains(&format!("{}: at offset ", bad.display())), "{case}: {output}");
            assert!(!dir.exists(), "{case}: files were left behind");
        }
    };
    // Every region: magic, header, each block of records, padding, hash.
    for offset in
        [0, 8, 12, 40].into_iter().chain((100..original.len()).step_by(original.len() / 20)).chain([original.len() - 1])
    {
        let mut changed = original.clone();
        changed[offset] ^= 0x40;
        assert_rejected(&changed, &format!("byte {offset} changed"));
    }
    for length in [0, 7, 100, original.len() / 2, original.len() - 32, original.len() - 1] {
        assert_rejected(&original[..length], &format!("truncated at {length}"));
    }

    // A non-empty directory is left untouched.
    std::fs::create_dir(&dir).expect("a directory");
    std::fs::write(dir.join("mine"), "x").expect("a file");
    let (_, output) = quorate.run_failing(&["snapshot", "restore", path_text(&file), "--data-dir", path_text(&dir)]);
    assert_eq!(output, format!("Error: data-dir {:?} not empty or could not be read\n", path_text(&dir)));
    assert!(dir.join("mine").exists());
    std::fs::rename(dir.join("mine"), dir.join("engine.redb")).expect("what a killed restore leaves");
    let (_, output) = quorate.run_failing(&["snapshot", "restore", path_text(&file), "--data-dir", path_text(&dir)]);
    assert!(output.contains("as after an interrupted restore"), "{output}");
    let running = cluster.data_dir(0);
    let (_, output) =
        quorate.run_failing(&["snapshot", "restore", path_text(&file), "--data-dir", path_text(&running)]);
    assert!(output.contains("is running there"), "{output}");
    cluster.terminate(0).await;
    let (_, output) =
        quorate.run_failing(&["snapshot", "restore", path_text(&file), "--data-dir", path_text(&running)]);
    assert!(output.contains("it holds a member's data"), "{output}");
    std::fs::rename(dir.join("engine.redb"), dir.join("mine")).expect("a rename");

    // An empty directory is cleaned up but not removed, because it may be a mount point.
    std::fs::remove_file(dir.join("mine")).expect("remove the file");
    let bad = cluster.dir().join("bad.db");
    quorate.run_failing(&["snapshot", "restore", path_text(&bad), "--data-dir", path_text(&dir)]);
    assert_eq!(std::fs::read_dir(&dir).expect("the directory still exists").count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_does_not_start() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    cluster.client(0).put("a", "1").await.expect("a put");
    let file = cluster.dir().join("backup.db");
    quorate.run(&["--endpoints", &cluster.endpoint(0), "snapshot", "save", path_text(&file)]).expect("a save");
    for engine in ["redb", "sled"] {
        let dir = cluster.dir().join(engine);
        let restore =
            ["snapshot", "restore", path_text(&file), "--data-dir", path_text(&dir), "--storage-engine", engine];
        quorate.run(&restore).expect("a restore");
        let (_, output) = quorate.run_failing(&restore);
        assert!(output.contains("not empty"), "{output}");
        // The identity is written last, so removing it simulates a killed restore.
        std::fs::remove_file(dir.join("IDENTITY")).expect("remove the identity file");
        let data_dir = format!("--data-dir={}", dir.display());
        let (_, output) = quorate.run_failing(&[
            "server",
            &data_dir,
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:1",
            "--listen-peer-urls=http://127.0.0.1:0",
        ]);
        assert!(output.contains("no IDENTITY") && output.contains("a `snapshot restore` was interrupted"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_member_is_defragmented() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    cluster.client(0).put("a", "1").await.expect("a put");
    let dir = cluster.data_dir(0);
    let defrag = ["defrag", "--data-dir", path_text(&dir)];
    let (code, output) = quorate.run_failing(&defrag);
    assert!(code == Some(1) && output.contains("in use by another process"), "{output}");
    cluster.terminate(0).await;
    let output = quorate.run(&defrag).expect("a defragmentation");
    let expected = format!("Finished defragmenting etcd data[{}]: ", dir.display());
    assert!(output.starts_with(&expected) && output.ends_with(" before\n"), "{output}");
    cluster.restart(0);
    cluster.wait_member_serving(0).await;
    assert!(cluster.client(0).get("a", false).await.expect("a read").1.is_some());
    let (_, output) = quorate.run_failing(&["defrag", "--data-dir", "/nowhere"]);
    assert!(output.contains("this is not the data directory of a member"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_arguments_get_etcds_error_messages() {
    let Some(quorate) = Quorate::find() else { return };
    let dir = scratch_dir().expect("a directory");
    let missing = dir.path().join("missing.db");
    let missing = path_text(&missing);
    for (args, code, expected) in [
        (vec!["status"], 128, "Error: snapshot status requires exactly one argument\n".to_owned()),
        (vec!["restore"], 128, "Error: snapshot restore requires exactly one argument\n".to_owned()),
        (vec!["save"], 128, "Error: snapshot save expects one argument\n".to_owned()),
        (vec!["status", missing], 1, format!("Error: stat {missing}: no such file or directory\n")),
    ] {
        assert_eq!(quorate.run_failing(&[vec!["snapshot"], args.clone()].concat()), (Some(code), expected), "{args:?}");
    }
    let file = dir.path().join("s.db");
    std::fs::write(&file, "x").expect("a file");
    let file = path_text(&file);
    for (flags, expected) in [
        (vec!["--name=x"], "couldn't find local name \"x\" in the initial cluster configuration"),
        (vec!["--initial-cluster=default=http://a:1"], "--initial-cluster must include default=http://localhost:2380"),
        (vec!["--mark-compacted", "--bump-revision=0"], "--mark-compacted required if --bump-revision > 0"),
        (vec!["--bump-revision=5"], "--mark-compacted required if --bump-revision > 0"),
    ] {
        let (_, output) = quorate.run_failing(&[vec!["snapshot", "restore", file], flags.clone()].concat());
        assert!(output.starts_with("Error: ") && output.contains(expected), "{flags:?}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_snapshot_is_streamed_with_little_memory() {
    const VALUE_BYTES: usize = 128 << 10;
    const VALUES: usize = 800;
    const GROWTH_MAX_KIB: u64 = 24 << 10;
    let mut spec = ClusterSpec::new(1).on(Engines::Redb).flag("--quota-backend-bytes=4294967296");
    for flag in ["--engine-cache-bytes=4194304", "--record-cache-bytes=4194304", "--write-buffer-bytes=4194304"] {
        spec = spec.quorate_flag(flag);
    }
    let Some(cluster) = Cluster::start(spec).await else { return };
    if !cluster.is_quorate() {
        return;
    }
    let client = cluster.client(0);
    for number in 0..VALUES {
        client.put(&format!("key/{number}"), &"v".repeat(VALUE_BYTES)).await.expect("a put");
    }
    let pid = cluster.pid(0);
    let before = resident_kib(pid, "VmRSS:");
    // Reset the peak RSS, so that it measures only the snapshot.
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("the peak is reset");
    let writer = Writer::start(cluster.client(0), "during");
    let mut stream = client.maintenance().snapshot(SnapshotRequest {}).await.expect("a snapshot").into_inner();
    let mut received = 0;
    let mut last = None;
    while let Some(chunk) = stream.message().await.expect("a chunk") {
        received += chunk.blob.len();
        // Read more slowly than the disk, so that the server must apply backpressure.
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(chunk.blob.len() < 4 << 20, "a chunk of {} bytes", chunk.blob.len());
        assert_eq!(chunk.version, "3.6.0");
        last = Some(chunk.remaining_bytes);
    }
    writer.stop().await;
    assert_eq!(last, Some(0));
    assert!(received > VALUE_BYTES * VALUES, "{received} bytes");
    let peak = resident_kib(pid, "VmHWM:");
    println!("{} MiB of data, {before} KiB resident before, {peak} KiB at the peak", received >> 20);
    assert!(peak < before + GROWTH_MAX_KIB, "{before} KiB before, {peak} KiB at the peak");
}

fn resident_kib(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process status");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a memory field");
    line.trim().trim_end_matches(" kB").trim().parse().expect("a number")
}
