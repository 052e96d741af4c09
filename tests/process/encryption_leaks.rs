//! Where an encrypted cluster could still leave plaintext: on a new member, and in earlier data. Quorate only.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_testkit::wait::{eventually, eventually_blocking};
use quorate_testkit::{ProcessCluster, STABLE_LEADER};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

use crate::encryption::{KEY_A, KEY_B, MARKER, OLD_KEY_A, is_plaintext};
use crate::verify::files;

engine_tests! {
    a_conversion_encrypts_the_data_that_a_restore_replaced: redb sled;
}

async fn start(spec: ClusterSpec) -> Option<(Quorate, Cluster)> {
    let quorate = Quorate::find()?;
    let cluster = Cluster::start(spec.quorate_flag("--wal-segment-bytes=65536")).await?;
    cluster.client(0).put("k", MARKER).await.expect("a put");
    Some((quorate, cluster))
}

async fn restart_serving(cluster: &mut Cluster, member: usize, flags: &[&str]) {
    if cluster.is_running(member) {
        cluster.terminate(member).await;
    }
    cluster.restart_with(member, flags);
    cluster.wait_member_serving(member).await;
}

async fn assert_start_refused(cluster: &mut Cluster, member: usize, flags: &[&str]) {
    cluster.restart_with(member, flags);
    assert_eq!(cluster.wait_exit(member).await.code(), Some(1));
    assert!(cluster.log(member).contains("--allow-plaintext"), "{}", cluster.log(member));
}

async fn add_learner(quorate: &Quorate, cluster: &mut Cluster) -> usize {
    let member = cluster.prepare_member();
    let urls = format!("--peer-urls={}", cluster.peer_url(member));
    let add = ["--endpoints", &cluster.endpoint(0), "--command-timeout=2m", "member", "add", "new", "--learner", &urls];
    quorate.run(&add).expect("a member");
    member
}

async fn wait_for_value(cluster: &Cluster, member: usize) {
    eventually("the value", async || cluster.client(member).get("k", true).await.ok()?.1).await;
}

fn plaintext_files(dir: &Path) -> Vec<PathBuf> {
    files(dir).into_iter().filter(|(_, content)| is_plaintext(content)).map(|(path, _)| path).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_member_is_refused_until_it_has_a_key() {
    let Some((quorate, mut cluster)) = start(ClusterSpec::new(1)).await else { return };
    restart_serving(&mut cluster, 0, &[KEY_A]).await;
    let member = add_learner(&quorate, &mut cluster).await;
    assert_start_refused(&mut cluster, member, &[]).await;
    cluster.client(0).put("other", "value").await.expect("the cluster still has a quorum");

    cluster.restart_with(member, &[KEY_B]);
    wait_for_value(&cluster, member).await;
    cluster.terminate(member).await;
    assert_eq!(plaintext_files(&cluster.data_dir(member)), [] as [PathBuf; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_allowed_plaintext_restarts_without_the_flag() {
    let Some((quorate, mut cluster)) = start(ClusterSpec::new(1)).await else { return };
    restart_serving(&mut cluster, 0, &[KEY_A]).await;
    let member = add_learner(&quorate, &mut cluster).await;
    for flags in [&["--allow-plaintext"][..], &[]] {
        cluster.restart_with(member, flags);
        wait_for_value(&cluster, member).await;
        cluster.terminate(member).await;
    }
}

#[test]
fn a_late_founder_without_a_key_is_refused() {
    let Some(quorate) = Quorate::find() else { return };
    let mut cluster = ProcessCluster::new(tempfile::tempdir().expect("a directory"));
    for _ in 0..3 {
        cluster.add_on_loopback().expect("free ports");
    }
    let start = |cluster: &mut ProcessCluster, member: usize, key: Option<&str>| {
        let mut server = quorate.command();
        server.args(["server", STABLE_LEADER, &cluster.initial_cluster_flag(0..3)]);
        server.args(cluster.member(member).flags()).args(key);
        cluster.run(member, server).expect("a process");
    };
    start(&mut cluster, 0, Some(KEY_A));
    start(&mut cluster, 1, Some(KEY_A));
    eventually_blocking("a quorum", || quorate.run(&["--endpoints", &cluster.endpoint(0), "put", "k", MARKER]));
    start(&mut cluster, 2, None);
    assert_eq!(cluster.expect_exit(2).code(), Some(1));
    assert!(cluster.log(2).contains("--allow-plaintext"), "{}", cluster.log(2));
}

/// Stops the member and restores its own snapshot into `member/`, so that its next start moves its data aside.
async fn restore_over(quorate: &Quorate, cluster: &mut Cluster) {
    let file = cluster.dir().join("backup.db").display().to_string();
    quorate.run(&["--endpoints", &cluster.endpoint(0), "snapshot", "save", &file]).expect("a snapshot");
    cluster.kill9(0);
    let staging = cluster.dir().join("staging");
    let mut flags = cluster.identity_flags(0);
    flags.retain(|flag| !flag.starts_with("--data-dir"));
    flags.push(format!("--data-dir={}", staging.display()));
    let restore: Vec<&str> =
        ["snapshot", "restore", &file].into_iter().chain(flags.iter().map(String::as_str)).collect();
    quorate.run(&restore).expect("a restore");
    fs::remove_dir_all(cluster.data_dir(0).join("member")).expect("the old member/");
    fs::rename(staging.join("member"), cluster.data_dir(0).join("member")).expect("the new member/");
}

fn replaced(cluster: &Cluster) -> PathBuf {
    let mut entries = fs::read_dir(cluster.data_dir(0)).expect("a directory").map(|entry| entry.expect("an entry"));
    entries.find(|entry| entry.file_name().to_string_lossy().starts_with("replaced-")).expect("earlier data").path()
}

async fn a_conversion_encrypts_the_data_that_a_restore_replaced(engines: Engines) {
    let Some((quorate, mut cluster)) = start(ClusterSpec::new(1).on(engines)).await else { return };
    restore_over(&quorate, &mut cluster).await;
    restart_serving(&mut cluster, 0, &[]).await;
    assert!(!plaintext_files(&replaced(&cluster)).is_empty());

    restart_serving(&mut cluster, 0, &[KEY_A]).await;
    restart_serving(&mut cluster, 0, &[KEY_B, OLD_KEY_A]).await;
    cluster.terminate(0).await;
    assert_eq!(plaintext_files(&cluster.data_dir(0)), [] as [PathBuf; 0]);

    // It is still a complete data directory, and has followed the rotation.
    let [dir, aside] = [cluster.data_dir(0), cluster.dir().join("aside")];
    fs::rename(replaced(&cluster), &aside).expect("a move");
    fs::remove_file(aside.join("MEMBER-DIR")).expect("the marker");
    fs::remove_dir_all(&dir).expect("the restored data");
    fs::rename(aside, dir).expect("a move");
    restart_serving(&mut cluster, 0, &[KEY_B]).await;
    wait_for_value(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_encrypts_the_data_and_the_separate_log_of_a_removed_member() {
    let wal = tempfile::tempdir().expect("a directory");
    let wal_flag = format!("--wal-dir={}", wal.path().display());
    let Some((quorate, mut cluster)) = start(ClusterSpec::new(1).quorate_flag(&wal_flag)).await else { return };
    let on_member = ["--endpoints", &cluster.endpoint(0), "--command-timeout=2m"];
    for command in [&["keyspace", "create", "shop"][..], &["--keyspace=shop", "put", "k", MARKER]] {
        quorate.run(&[&on_member, command].concat()).expect("a named keyspace");
    }
    cluster.terminate(0).await;
    // The member sets its data aside as after a removal by autopilot, and then finds no cluster to join.
    let removed = cluster.data_dir(0).join("removed");
    fs::create_dir(removed.with_extension("tmp")).expect("a directory");
    cluster.restart_with(0, &[KEY_A, "--initial-cluster-state=existing"]);
    cluster.wait_exit(0).await;

    assert_eq!([plaintext_files(&cluster.data_dir(0)), plaintext_files(wal.path())].concat(), [] as [PathBuf; 0]);
    let file = cluster.dir().join("shop.db").display().to_string();
    let dir_flag = format!("--data-dir={}", removed.display());
    let saved = quorate.run(&["--keyspace=shop", "snapshot", "save", &file, &dir_flag, &wal_flag, KEY_A]);
    assert!(saved.expect("a snapshot").contains("Keyspace shop at revision"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn earlier_data_that_cannot_be_encrypted_stops_a_conversion_and_is_kept() {
    let Some((_, mut cluster)) = start(ClusterSpec::new(1)).await else { return };
    cluster.terminate(0).await;
    let fragment = cluster.data_dir(0).join("replaced-0000000000000000/engine.redb");
    fs::create_dir(fragment.parent().expect("a parent")).expect("a directory");
    fs::write(&fragment, MARKER).expect("a file");
    assert_start_refused(&mut cluster, 0, &[KEY_A]).await;
    restart_serving(&mut cluster, 0, &[]).await;

    restart_serving(&mut cluster, 0, &[KEY_A, "--allow-plaintext"]).await;
    restart_serving(&mut cluster, 0, &[KEY_A]).await;
    cluster.terminate(0).await;
    assert_eq!(plaintext_files(&cluster.data_dir(0)), [fragment]);
}
