//! No revision is used twice after a restore of several members, or after `--force-new-cluster`.

use std::assert_matches;
use std::fs;
use std::path::Path;

use quorate_client::{Client, ConnectOptions, Error, WatchOptions};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

use crate::disaster::join;
use crate::keyspace_cli::Cli;
use crate::migrate::harness::Migrate;
use crate::old_data::{spec, unpack};

/// The revision of the write that the forced member has, and of the last one that it has lost.
const KEPT: i64 = 2;
const LOST: i64 = 4;

fn cli(cluster: &Cluster, member: usize) -> Cli {
    Cli { quorate: Quorate::find().expect("the binary"), endpoint: cluster.endpoint(member) }
}

async fn put(cluster: &Cluster, value: &str) -> i64 {
    cluster.client(0).put("k", value).await.expect("a put")
}

/// The first `count` values that a watch from `revision` delivers.
async fn watch(cluster: &Cluster, member: usize, revision: i64, count: usize) -> Result<Vec<String>, Error> {
    let options = ConnectOptions::new().direct(false).timeout(WAIT_TIMEOUT);
    let client = Client::connect([cluster.endpoint(member)], options).await?;
    let mut watch = client.watch("k", WatchOptions::new().start_revision(revision)).await?;
    let mut values = Vec::new();
    while values.len() < count {
        let batch = tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.expect("an event").expect("a batch")?;
        values.extend(batch.events.iter().map(|event| String::from_utf8_lossy(&event.kv.value).into_owned()));
    }
    Ok(values)
}

async fn restore(members: usize, file: &Path, flags: &str) -> Cluster {
    let prepare = |cluster: &Cluster, member: usize| {
        let identity = cluster.identity_flags(member).join(" ");
        cli(cluster, member).run(format!("snapshot restore {} {identity} {flags}", file.display()).trim());
    };
    Cluster::start_on(ClusterSpec::new(members).with_fast_elections(), prepare).await.expect("a restored cluster")
}

/// A member that was forced on a copy of its disk that lacks the last writes.
async fn force(spec: ClusterSpec) -> Option<Cluster> {
    Quorate::find()?;
    let mut cluster = Cluster::start(spec).await?;
    assert_eq!(put(&cluster, "kept").await, KEPT);
    cluster.terminate(0).await;
    let dir = cluster.data_dir(0);
    let stale = cluster.dir().join("stale");
    assert!(std::process::Command::new("cp").arg("-a").args([&dir, &stale]).status().expect("cp").success());
    cluster.restart(0);
    cluster.wait_serving().await;
    put(&cluster, "lost").await;
    assert_eq!(put(&cluster, "lost").await, LOST);
    cluster.kill9(0);
    fs::remove_dir_all(&dir).and_then(|()| fs::rename(&stale, &dir)).expect("the stale disk");
    cluster.restart_with(0, &["--force-new-cluster"]);
    cluster.wait_serving().await;
    Some(cluster)
}

async fn assert_history_spans_the_jump(cluster: &Cluster, member: usize) {
    assert_eq!(watch(cluster, member, KEPT - 1, 2).await.expect("a watch"), ["kept", "forced"]);
    assert_eq!(watch(cluster, member, KEPT + 1, 1).await.expect("a watch"), ["forced"]);
    assert!(watch(cluster, member, LOST + 1, 1).await.expect_err("its client saw lost writes").is_compacted());
    let cli = cli(cluster, member);
    assert_eq!(cli.run(&format!("get k --rev {KEPT}")), "k\nkept\n");
    cli.fails(&format!("get k --rev {LOST}"), "has been compacted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_restore_of_several_members_starts_above_the_first() {
    let Some(_) = Quorate::find() else { return };
    let Some(original) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let file = original.dir().join("snapshot.db");
    cli(&original, 0).run(&format!("snapshot save {}", file.display()));
    let first = restore(2, &file, "").await;
    let seen = put(&first, "first").await;
    let seen_term = first.client(0).status().await.expect("a status").raft_term;
    drop(first);

    let second = restore(2, &file, "").await;
    assert!(put(&second, "second").await > seen);
    assert!(second.client(0).status().await.expect("a status").raft_term > seen_term);
    assert!(watch(&second, 1, seen + 1, 1).await.expect_err("its client must read again").is_compacted());
    second.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_first_leader_of_a_restored_cluster_bumps_the_revision() {
    let Some(_) = Quorate::find() else { return };
    let Some(original) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let file = original.dir().join("snapshot.db");
    cli(&original, 0).run(&format!("snapshot save {}", file.display()));
    let mut restored = restore(2, &file, "").await;
    let before = put(&restored, "before").await;
    restored.crash_all();
    restored.wait_serving().await;
    assert_eq!(put(&restored, "after").await, before + 1);
    restored.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_member_skips_the_lost_revisions_and_keeps_its_history() {
    let Some(cluster) = force(ClusterSpec::new(1)).await else { return };
    assert!(put(&cluster, "forced").await > LOST);
    assert_history_spans_the_jump(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_joins_a_forced_one_copies_its_history() {
    let Some(mut cluster) = force(ClusterSpec::new(1)).await else { return };
    let new = join(&mut cluster, 0).await;
    put(&cluster, "forced").await;
    assert_history_spans_the_jump(&cluster, new).await;
    cluster.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jump_is_no_corruption_before_or_after_a_write_or_a_compaction() {
    const KEY: &str = "--encryption-key-command=printf %064d 7";
    let Some(mut cluster) = force(ClusterSpec::new(1).quorate_flag(KEY)).await else { return };
    let cli = cli(&cluster, 0);
    let dir = format!("--data-dir={}", cluster.data_dir(0).display());
    for line in ["get k", "put k forced", &format!("compaction {LOST} --physical")] {
        cli.run(line);
        cli.run("endpoint hashkv");
        cluster.terminate(0).await;
        cli.quorate.run(&["debug", "verify", &dir, KEY]).expect("no fault");
        cluster.restart(0);
        cluster.wait_serving().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_to_a_skipped_revision_ends_at_a_readable_one() {
    let Some(cluster) = force(ClusterSpec::new(1)).await else { return };
    let jumped_to = put(&cluster, "forced").await - 1;
    cli(&cluster, 0).run(&format!("compaction {LOST}"));
    let error = watch(&cluster, 0, KEPT, 1).await.expect_err("it is compacted");
    assert_matches!(error, Error::WatchCompacted { compact_revision, .. } if compact_revision == jumped_to);
    assert_eq!(cli(&cluster, 0).run(&format!("get k --rev {jumped_to}")), "k\nkept\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_member_is_migrated_with_its_history() {
    let Some(source) = force(ClusterSpec::new(1)).await else { return };
    let Some(target) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let revision = put(&source, "forced").await;
    let migrate = Migrate::between(&source.endpoints(), &target.endpoints(), target.dir());
    let target = cli(&target, 0);
    target.run("keyspace create a");
    migrate.expect(&["--keyspace=a", "--cutover"], 0, "Cutover complete");
    assert_eq!(target.json("--keyspace a get k")["kvs"][0]["mod_revision"], revision);
    assert_eq!(target.run(&format!("--keyspace a get k --rev {KEPT}")), "k\nkept\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_formats_of_a_jump_keep_their_meaning() {
    const FIXTURE: &str = "jump-1";
    let Some(_) = Quorate::find() else { return };
    let prepare = |cluster: &Cluster, member: usize| unpack(FIXTURE, &cluster.data_dir(member));
    let Some(cluster) = Cluster::start_on(spec(FIXTURE, Engines::Redb), prepare).await else { return };
    assert_history_spans_the_jump(&cluster, 0).await;

    let files = cluster.dir().join("files");
    unpack("jump-1.snapshot", &files);
    let restored = restore(1, &files.join("snapshot.db"), "--bump-revision=0").await;
    put(&restored, "forced").await;
    assert_history_spans_the_jump(&restored, 0).await;
}
