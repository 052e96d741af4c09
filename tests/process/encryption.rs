//! Encryption at rest: what is left in the files, key errors, conversion, rotation and the offline commands. Quorate
//! only.

use std::fs;
use std::ops::{ControlFlow, Range};
use std::path::Path;

use quorate_storage::{Batch, EngineConfig, EngineKind, open_engine, open_for_check};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

use crate::verify::files;

engine_tests! {
    a_member_is_converted_and_rotated_and_rejects_other_keys: redb sled;
    offline_commands_take_the_key_and_write_no_plaintext: redb sled;
}

/// Part of every key, value, user name and role name that these tests write.
pub(crate) const MARKER: &str = "top-secret";

pub(crate) const KEY_A: &str = "--encryption-key-command=echo qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqo=";
pub(crate) const OLD_KEY_A: &str = "--encryption-old-key-command=echo qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqo=";
pub(crate) const KEY_B: &str = "--encryption-key-command=echo u7u7u7u7u7u7u7u7u7u7u7u7u7u7u7u7u7u7u7u7u7s=";

fn spec(members: usize, engines: Engines) -> ClusterSpec {
    // Small segments, so that some are sealed or recycled.
    ClusterSpec::new(members).on(engines).quorate_flag("--wal-segment-bytes=65536")
}

fn pair(number: usize) -> (String, String) {
    (format!("{MARKER}/{number:03}"), format!("{MARKER} {number} ").repeat(200))
}

async fn put(cluster: &Cluster, numbers: Range<usize>) {
    let client = cluster.client(0);
    for (key, value) in numbers.map(pair) {
        client.put(&key, &value).await.expect("a put");
    }
}

async fn assert_has_keys(cluster: &Cluster, count: usize) {
    cluster.wait_serving().await;
    let found = cluster.client(0).get_prefix(MARKER).await.expect("a read").kvs;
    let expected = (0..count).map(pair).map(|(key, value)| (key.into(), value.into()));
    assert!(found.into_iter().map(|kv| (kv.key, kv.value)).eq(expected), "expected {count} keys");
}

pub(crate) fn is_plaintext(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    text.contains(MARKER) || text.contains("$argon2")
}

/// The files and rows of a stopped member that hold a marker or a password hash. sled compresses its files, so the rows
/// are also read as the engine stores them.
pub(crate) fn plaintext(cluster: &Cluster, member: usize) -> Vec<String> {
    let dir = cluster.data_dir(member);
    let readable = files(&dir).into_iter().filter(|(_, content)| is_plaintext(content));
    let mut found: Vec<_> = readable.map(|(path, _)| path.display().to_string()).collect();
    let mut visit = |key: &[u8], value: &[u8]| {
        found.extend((is_plaintext(key) || is_plaintext(value)).then(|| format!("table {}", key[0])));
        ControlFlow::Continue(())
    };
    let named = fs::read_dir(dir.join("keyspaces")).into_iter().flatten().map(|entry| entry.expect("an entry").path());
    for dir in named.filter(|path| path.is_dir()).chain([dir.clone()]) {
        let (engine, _) = open_for_check(engine_kind(&dir), &dir, cluster.dir()).expect("the engine");
        engine.scan(&[], &[0xff], &mut visit).expect("a scan");
    }
    found.dedup();
    found
}

pub fn engine_kind(dir: &Path) -> EngineKind {
    if dir.join("engine.sled").exists() { EngineKind::Sled } else { EngineKind::Redb }
}

async fn assert_start_rejected(cluster: &mut Cluster, flags: &[&str], expected: &str) {
    let before = files(&cluster.data_dir(0));
    let logged = cluster.log(0).len();
    cluster.restart_with(0, flags);
    assert_eq!(cluster.wait_exit(0).await.code(), Some(1));
    let log = cluster.log(0).split_off(logged);
    assert!(log.contains(expected) && !log.contains("corrupt"), "{log}");
    assert!(files(&cluster.data_dir(0)) == before, "{flags:?} changed the directory");
}

async fn a_member_is_converted_and_rotated_and_rejects_other_keys(engines: Engines) {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(spec(1, engines)).await else { return };
    let endpoint = cluster.endpoint(0);
    let user = format!("{MARKER}:password");
    put(&cluster, 0..40).await;
    quorate.run(&["--endpoints", &endpoint, "user", "add", &user]).expect("a user");
    quorate.run(&["--endpoints", &endpoint, "role", "add", MARKER]).expect("a role");
    assert!(cluster.terminate(0).await.success());
    // As a control, the search finds the log, the records and the system rows.
    let before = plaintext(&cluster, 0).join(" ");
    assert!([".wal", "table 2", "table 4"].iter().all(|place| before.contains(place)), "{before}");

    cluster.restart_with(0, &[KEY_A]);
    assert_has_keys(&cluster, 40).await;
    put(&cluster, 40..60).await;
    cluster.kill9(0);
    assert_eq!(plaintext(&cluster, 0), [""; 0]);
    assert_start_rejected(&mut cluster, &[], "no encryption key was given").await;
    assert_start_rejected(&mut cluster, &[KEY_B], "wrong encryption key").await;

    cluster.restart_with(0, &[KEY_B, OLD_KEY_A]);
    assert_has_keys(&cluster, 60).await;
    cluster.kill9(0);
    assert_start_rejected(&mut cluster, &[KEY_A], "wrong encryption key").await;
    cluster.restart_with(0, &[KEY_B]);
    assert_has_keys(&cluster, 60).await;
    quorate.run(&["--endpoints", &endpoint, "user", "get", MARKER]).expect("the user");
    assert!(cluster.terminate(0).await.success());
    assert_eq!(plaintext(&cluster, 0), [""; 0]);
}

async fn offline_commands_take_the_key_and_write_no_plaintext(engines: Engines) {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(spec(1, engines).quorate_flag(KEY_B)).await else { return };
    put(&cluster, 0..40).await;
    let [plain, sealed] = ["plain", "sealed"].map(|name| cluster.dir().join(name).display().to_string());
    let save = ["--endpoints", &cluster.endpoint(0), "snapshot", "save"];
    for target in [plain.as_str(), &format!("file://{plain}"), "-"] {
        let output = quorate.output(&[&save[..], &[target]].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains("pass --allow-plaintext"), "{stderr}");
        assert!(output.stdout.is_empty() && !fs::exists(&plain).expect("a lookup"));
    }
    for args in [[plain.as_str(), "--allow-plaintext"], [&sealed, KEY_A]] {
        quorate.run(&[&save[..], &args].concat()).expect("a snapshot");
    }
    assert!(cluster.terminate(0).await.success());
    let content = fs::read(&sealed).expect("the snapshot");
    assert!(is_plaintext(&fs::read(&plain).expect("the snapshot")) && !is_plaintext(&content));

    let rejects = |args: &[&str], key: &[&str], expected: &str| {
        let (_, error) = quorate.run_failing(&[args, key].concat());
        assert!(error.contains(expected), "{args:?}: {error}");
    };
    for target in [plain.clone(), format!("file://{plain}")] {
        rejects(&save, &[&target, "--encryption-key-file", &plain], "is an encryption key");
    }
    for command in [&["snapshot", "status"][..], &["hashkv"]] {
        let of_sealed = quorate.run(&[command, &[&sealed, KEY_A]].concat()).expect("a summary");
        assert_eq!(of_sealed, quorate.run(&[command, &[&plain]].concat()).expect("a summary"));
        rejects(command, &[&sealed], "no encryption key was given");
    }
    fs::write(&plain, &content[..content.len() - 20]).expect("a truncated copy");
    rejects(&["snapshot", "status", &plain], &[KEY_A], "the encrypted data is corrupt");

    let dir = cluster.data_dir(0);
    let before = files(&dir);
    let dir_flag = format!("--data-dir={}", dir.display());
    for command in [&["debug", "verify", &dir_flag][..], &["defrag", &dir_flag]] {
        rejects(command, &[], "no encryption key was given");
        rejects(command, &[KEY_A], "wrong encryption key");
        assert!(files(&dir) == before, "{command:?} changed the directory");
        quorate.run(&[command, &[KEY_B]].concat()).expect("the right key");
    }
    assert_eq!(plaintext(&cluster, 0), [""; 0]);

    fs::remove_dir_all(&dir).expect("the member is wiped");
    let identity = cluster.identity_flags(0);
    let restore: Vec<&str> = ["snapshot", "restore", &sealed, "--bump-revision=0"]
        .into_iter()
        .chain(identity.iter().map(String::as_str))
        .collect();
    rejects(&restore, &[KEY_B], "wrong encryption key");
    assert!(!dir.exists());
    quorate.run(&[&restore[..], &[KEY_B, OLD_KEY_A]].concat()).expect("a restore");
    assert_eq!(plaintext(&cluster, 0), [""; 0]);
    cluster.restart(0);
    assert_has_keys(&cluster, 40).await;
    assert!(cluster.terminate(0).await.success());

    // With the right key, a modified row is corruption, and is traced to its key.
    flip_bit_in_index_row(&dir);
    let report = String::from_utf8(quorate.output(&["debug", "verify", &dir_flag, KEY_B]).stdout).expect("text");
    assert!(report.contains("fails authentication") && report.contains(MARKER), "{report}");
}

fn flip_bit_in_index_row(dir: &Path) {
    let engine = open_engine(engine_kind(dir), dir, EngineConfig::default()).expect("the engine");
    let mut batch = Batch::default();
    let mut flip = |key: &[u8], value: &[u8]| {
        batch.put(key.to_vec(), [&[value[0] ^ 1], &value[1..]].concat());
        ControlFlow::Break(())
    };
    engine.scan(&[3], &[4], &mut flip).expect("a scan");
    engine.write(&batch).and_then(|()| engine.flush()).expect("a write");
}

mod slow {
    use super::*;
    use quorate_tests::load::{Load, LoadSpec};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_cluster_is_converted_and_rotated_under_load() {
        let Some(_) = Quorate::find() else { return };
        let Some(mut cluster) = Cluster::start(spec(3, Engines::Mixed)).await else { return };
        let load = Load::start(LoadSpec { prefix: "top-secret/load/", ..LoadSpec::default() }, &cluster.endpoints());
        for flags in [&[KEY_A][..], &[KEY_B, OLD_KEY_A], &[KEY_B]] {
            for member in 0..3 {
                load.wait_progress(50).await;
                cluster.kill9(member);
                cluster.restart_with(member, flags);
                cluster.wait_member_serving(member).await;
            }
        }
        load.assert_linearizable().await;
        cluster.assert_replicas_equal().await;
        for member in 0..3 {
            cluster.kill9(member);
            assert_eq!(plaintext(&cluster, member), [""; 0]);
        }
    }
}

#[test]
fn the_server_and_offline_commands_warn_about_a_weak_key() {
    let Some(quorate) = Quorate::find() else { return };
    let half = "9f86d081884c7d659a2feaa0c55ad015";
    for (key, is_weak) in [(half.to_owned(), true), (format!("{half}a3bf4f1b2b0b822cd15d6c15b0f00a08"), false)] {
        let flag = format!("--encryption-key-command=echo {key}");
        for command in [&["config", "check", &flag][..], &["defrag", "--data-dir=/missing", &flag]] {
            let output = quorate.output(command);
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert_eq!(text.contains("at most 128 bits"), is_weak, "{command:?}: {text}");
            assert!(!text.contains(half), "{text}");
        }
    }
}
