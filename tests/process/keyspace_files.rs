//! What is done to the files of named keyspaces while Raft is not running: encryption, WAL repair, `debug verify` and
//! offline snapshots. Quorate only.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use quorate_client::{Client, ConnectOptions, GetOptions, KeyspaceOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::SmallRng;

use crate::encryption::{KEY_A, KEY_B, MARKER, OLD_KEY_A, is_plaintext, plaintext};
use crate::verify::files;

engine_tests! {
    a_stopped_replica_is_saved_with_the_entries_of_its_log: redb sled;
    a_replica_that_was_unreadable_is_encrypted_at_a_later_start: redb sled;
}

fn spec(members: usize, engines: Engines) -> ClusterSpec {
    // Small segments, so that some are sealed.
    ClusterSpec::new(members).on(engines).quorate_flag("--wal-segment-bytes=65536")
}

async fn connect(cluster: &Cluster, keyspace: &str) -> Client {
    let options = ConnectOptions::new().keyspace(keyspace).direct(false).timeout(WAIT_TIMEOUT);
    Client::connect(cluster.endpoints(), options).await.expect("a client")
}

fn pair(number: usize) -> (String, String) {
    // Random, so that the values fill WAL segments.
    let filling = Alphanumeric.sample_string(&mut SmallRng::seed_from_u64(number as u64), 10_000);
    (format!("{MARKER}/{number:03}"), format!("{MARKER} {filling}"))
}

async fn put(cluster: &Cluster, keyspace: &str, numbers: Range<usize>) {
    let client = connect(cluster, keyspace).await;
    for (key, value) in numbers.map(pair) {
        client.put(key, value, None).await.expect("a put");
    }
}

async fn create(cluster: &Cluster, keyspace: &str, keys: usize) {
    let admin = connect(cluster, "default").await;
    admin.keyspace_create(keyspace, KeyspaceOptions::new(), None).await.expect("a keyspace");
    put(cluster, keyspace, 0..keys).await;
}

async fn assert_has_keys(cluster: &Cluster, keyspace: &str, count: usize) {
    let client = connect(cluster, keyspace).await;
    let found = client.get(MARKER, GetOptions::new().prefix()).await.expect("a read").kvs;
    let expected = (0..count).map(pair).map(|(key, value)| (key.into(), value.into()));
    assert!(found.into_iter().map(|kv| (kv.key, kv.value)).eq(expected), "expected {count} keys in {keyspace}");
}

/// The directory of a member's replica of a named keyspace.
fn replica_dir(cluster: &Cluster, member: usize, keyspace: &str) -> PathBuf {
    let names = files(&cluster.data_dir(member).join("keyspaces"));
    let marker = names.into_iter().find(|(_, content)| content.trim_ascii() == keyspace.as_bytes());
    marker.expect("a replica").0.with_extension("")
}

/// Overwrites the start of every file of an engine. Returns their previous contents.
fn corrupt_engine(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let before = files(dir);
    for (path, content) in &before {
        let mut corrupt = content.clone();
        corrupt.iter_mut().take(64).for_each(|byte| *byte ^= 0x55);
        fs::write(path, corrupt).expect("a write");
    }
    before.into_iter().collect()
}

fn path_flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

/// Runs `debug verify`, which must find a fault, and returns its report.
fn faults(quorate: &Quorate, dir: &Path, flags: &[&str]) -> String {
    let output = quorate.output(&[&["debug", "verify", &path_flag("data-dir", dir)], flags].concat());
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

async fn a_replica_that_was_unreadable_is_encrypted_at_a_later_start(engines: Engines) {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(spec(1, engines)).await else { return };
    create(&cluster, "sound", 5).await;
    create(&cluster, "broken", 5).await;
    assert!(cluster.terminate(0).await.success());
    let data_dir = cluster.data_dir(0);
    let broken = replica_dir(&cluster, 0, "broken");
    let intact = corrupt_engine(&broken);
    let report = faults(&quorate, &data_dir, &[]);
    for line in ["keyspace default: engine ok", "keyspace sound: engine ok", "keyspace broken: engine DAMAGED"] {
        assert!(report.contains(line), "{report}");
    }

    cluster.restart_with(0, &[KEY_A]);
    cluster.wait_serving().await;
    assert_has_keys(&cluster, "sound", 5).await;
    assert!(cluster.terminate(0).await.success());
    fs::remove_dir_all(&broken).expect("a removal");
    for (path, content) in intact {
        fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(path, content)).expect("a write");
    }
    let report = faults(&quorate, &data_dir, &[KEY_A]);
    assert!(report.contains("keyspace broken: the engine is not encrypted") && report.contains("1 fault"), "{report}");

    cluster.restart_with(0, &[KEY_A]);
    cluster.wait_serving().await;
    assert_has_keys(&cluster, "broken", 5).await;
    assert!(cluster.terminate(0).await.success());
    assert_eq!(plaintext(&cluster, 0), [""; 0]);
    quorate.run(&["defrag", &path_flag("data-dir", &data_dir), KEY_A]).expect("a defragmentation");
    quorate.run(&["debug", "verify", &path_flag("data-dir", &data_dir), KEY_A]).expect("no fault");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_wal_segment_is_dropped_only_if_every_engine_has_its_entries() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(spec(1, Engines::Redb).quorate_flag(KEY_A)).await else { return };
    create(&cluster, "idle", 1).await;
    create(&cluster, "deleted", 1).await;
    create(&cluster, "busy", 30).await;
    let deleted = replica_dir(&cluster, 0, "deleted");
    connect(&cluster, "default").await.keyspace_delete("deleted").await.expect("a deletion");
    eventually("the replica to be deleted", async || !deleted.exists()).await;
    assert!(cluster.terminate(0).await.success());
    let data_dir = cluster.data_dir(0);
    let segment = data_dir.join(format!("wal/{:016x}.wal", 2));
    let mut content = fs::read(&segment).expect("a sealed segment");
    content[3000] ^= 4;
    fs::write(&segment, content).expect("a write");

    // The segments that would be dropped hold the only other copy of this engine's entries.
    let idle = replica_dir(&cluster, 0, "idle");
    let aside = cluster.dir().join("aside");
    fs::rename(&idle, &aside).expect("a rename");
    cluster.restart(0);
    assert_eq!(cluster.wait_exit(0).await.code(), Some(1));
    assert!(cluster.log(0).contains(&segment.display().to_string()), "{}", cluster.log(0));
    let snapshot = cluster.dir().join("snapshot.db").display().to_string();
    let dir_flag = path_flag("data-dir", &data_dir);
    let save = |keyspace| quorate.run(&["--keyspace", keyspace, "snapshot", "save", &snapshot, &dir_flag, KEY_A]);
    assert!(save("busy").expect("a snapshot of an intact replica").contains("revision 31,"));
    save("idle").expect_err("its entries are lost");

    fs::rename(&aside, &idle).expect("a rename");
    cluster.restart(0);
    cluster.wait_serving().await;
    assert!(cluster.log(0).contains("going on without that part"), "{}", cluster.log(0));
    assert_has_keys(&cluster, "busy", 30).await;
    put(&cluster, "idle", 1..2).await;
    assert_has_keys(&cluster, "idle", 2).await;
    eventually("the segment to be freed", async || !segment.exists()).await;
    assert!(cluster.terminate(0).await.success());
    quorate.run(&["debug", "verify", &dir_flag, KEY_A]).expect("no fault");
}

async fn a_stopped_replica_is_saved_with_the_entries_of_its_log(engines: Engines) {
    let Some(quorate) = Quorate::find() else { return };
    let wal = tempfile::tempdir().expect("a directory");
    let wal_flag = path_flag("wal-dir", wal.path());
    let spec = spec(1, engines).quorate_flag(KEY_A).quorate_flag(&wal_flag);
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    let data_dir = cluster.data_dir(0);
    let dir_flag = path_flag("data-dir", &data_dir);
    let [named, default] = ["named.db", "default.db"].map(|name| cluster.dir().join(name).display().to_string());
    let rejects = |flags: &[&str], expected: &str| {
        let (_, error) = quorate.run_failing(&[&["snapshot", "save", &named], flags].concat());
        assert!(error.contains(expected) && !Path::new(&named).exists(), "{flags:?}: {error}");
    };
    create(&cluster, "a", 5).await;
    rejects(&[&dir_flag, &wal_flag, KEY_A], "in use by another process");
    assert!(cluster.terminate(0).await.success());

    // Putting this engine back below ensures that the later writes are only in the log.
    let replica = replica_dir(&cluster, 0, "a");
    let earlier = cluster.dir().join("earlier");
    assert!(std::process::Command::new("cp").arg("-a").arg(&replica).arg(&earlier).status().expect("cp").success());
    cluster.restart(0);
    cluster.wait_serving().await;
    put(&cluster, "a", 5..12).await;
    put(&cluster, "default", 0..3).await;
    cluster.kill9(0);
    fs::remove_dir_all(&replica).and_then(|()| fs::rename(&earlier, &replica)).expect("the earlier engine");

    let before = (files(&data_dir), files(wal.path()));
    rejects(&[&dir_flag, &wal_flag], "no encryption key was given");
    rejects(&[&dir_flag, KEY_A], "--wal-dir");
    rejects(&[&dir_flag, &wal_flag, KEY_A, "--keyspace=b"], "the directory holds: a, default");
    let saved = quorate.run(&["--keyspace=a", "snapshot", "save", &named, &dir_flag, &wal_flag, KEY_A]);
    assert!(saved.expect("a snapshot").contains("Keyspace a at revision 13,"));
    assert!((files(&data_dir), files(wal.path())) == before, "the save changed a file");
    assert!(!is_plaintext(&fs::read(&named).expect("the snapshot")));

    // The member sets its data aside as after a removal by autopilot, and then fails to join a cluster.
    fs::create_dir(data_dir.join("removed.tmp")).expect("a directory");
    cluster.restart(0);
    let removed = data_dir.join("removed");
    eventually("the data to be set aside", async || removed.exists()).await;
    let removed_flag = path_flag("data-dir", &removed);
    quorate
        .run(&["--keyspace=default", "snapshot", "save", &default, &removed_flag, &wal_flag, KEY_A])
        .expect("a snapshot");
    cluster.kill9(0);

    for dir in [&data_dir, wal.path()] {
        fs::remove_dir_all(dir).expect("the member is wiped");
    }
    let identity = cluster.identity_flags(0);
    let identity: Vec<&str> = identity.iter().map(String::as_str).collect();
    quorate
        .run(&[&["--keyspace=default", "snapshot", "restore", &default, &wal_flag, KEY_A], &identity[..]].concat())
        .expect("a restore");
    cluster.restart(0);
    cluster.wait_serving().await;
    assert_has_keys(&cluster, "default", 3).await;
    let endpoint = cluster.endpoint(0);
    let restore = ["--endpoints", &endpoint, "--command-timeout=60s", "keyspace", "restore", "a", &named, KEY_A];
    quorate.run(&restore).expect("a restore");
    assert_has_keys(&cluster, "a", 12).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rolling_restarts_encrypt_three_members_and_rotate_their_key_despite_a_corrupt_replica() {
        let Some(quorate) = Quorate::find() else { return };
        let spec = ClusterSpec { keyspace_listeners: vec!["a".into(), "b".into()], ..spec(3, Engines::Mixed) };
        let Some(mut cluster) = Cluster::start(spec).await else { return };
        create(&cluster, "a", 10).await;
        create(&cluster, "b", 10).await;
        cluster.assert_keyspace_replicas_equal("b").await;
        let corrupt = replica_dir(&cluster, 0, "b");
        let mut keys = 10;
        for flags in [&[KEY_A][..], &[KEY_B, OLD_KEY_A]] {
            for member in 0..3 {
                assert!(cluster.terminate(member).await.success());
                if member == 0 && flags == [KEY_A] {
                    corrupt_engine(&corrupt);
                }
                cluster.restart_with(member, flags);
                cluster.wait_member_ready(member).await;
                eventually("the corrupt replica to be replaced", async || !corrupt.exists()).await;
                put(&cluster, "a", keys..keys + 1).await;
                keys += 1;
                cluster.assert_keyspace_replicas_equal("a").await;
                cluster.assert_keyspace_replicas_equal("b").await;
            }
        }
        assert_has_keys(&cluster, "a", keys).await;
        assert_has_keys(&cluster, "b", 10).await;
        assert!(cluster.log(0).contains("cannot encrypt a replica") && !corrupt.with_extension("unencrypted").exists());
        (0..3).for_each(|member| cluster.kill9(member));
        for member in 0..3 {
            assert_eq!(plaintext(&cluster, member), [""; 0]);
            let dir = path_flag("data-dir", &cluster.data_dir(member));
            let report = quorate.run(&["debug", "verify", &dir, KEY_B]).expect("only the new key is needed");
            assert!(report.contains("keyspace a: engine ok") && report.contains("keyspace b: engine ok"), "{report}");
        }
    }
}
