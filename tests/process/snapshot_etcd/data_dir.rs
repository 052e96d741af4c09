//! etcd's restore procedures, run against Quorate's data directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_proto::etcdserverpb::LeaseGrantRequest;
use quorate_testkit::wait::eventually;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::program;

use super::{Etcd, assert_next_revision, compare, text, write};

fn save(quorate: &Quorate, cluster: &Cluster) -> PathBuf {
    let file = cluster.dir().join("backup.db");
    quorate.run(&["--endpoints", &cluster.endpoint(0), "snapshot", "save", text(&file)]).unwrap();
    file
}

/// Stops an etcd that has only just started, with all its writes in its database.
///
/// A snapshot makes it commit first, so that the test does not depend on how it handles an early SIGTERM.
async fn stop_new_etcd(quorate: &Quorate, cluster: &mut Cluster) {
    save(quorate, cluster);
    cluster.terminate(0).await;
}

/// Runs `snapshot restore` of Quorate or of etcd for one member, into `dir`.
fn restore(tool: &Path, file: &Path, cluster: &Cluster, member: usize, dir: &Path, extra_flags: &[&str]) {
    let is_etcd = tool.ends_with("etcdctl") || tool.ends_with("etcdutl");
    let mut flags = cluster.identity_flags(member);
    flags.retain(|flag| !(flag.starts_with("--data-dir") || is_etcd && flag.starts_with("--storage-engine")));
    let args = ["snapshot", "restore", text(file), "--data-dir", text(dir)];
    let output = program(tool).args(args).args(flags).args(extra_flags).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Restores into a sibling directory and swaps `member/`, as restore scripts do.
fn replace_member_dir(tool: &Path, file: &Path, cluster: &Cluster) {
    let staging = cluster.dir().join("beside");
    let member = cluster.data_dir(0).join("member");
    restore(tool, file, cluster, 0, &staging, &[]);
    fs::remove_dir_all(&member).unwrap();
    fs::rename(staging.join("member"), member).unwrap();
    fs::remove_dir_all(staging).unwrap();
}

fn checksums(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(checksums(&path));
        } else {
            found.insert(path.clone(), crc32c::crc32c(&fs::read(path).unwrap()));
        }
    }
    found
}

/// A stopped member in which `k` is `newer`, and a snapshot in which it is `saved`.
async fn stopped_member() -> Option<(Quorate, Cluster, PathBuf)> {
    let quorate = Quorate::find()?;
    let mut cluster = Cluster::start(ClusterSpec::new(1)).await?;
    cluster.client(0).put("k", "saved").await.unwrap();
    let file = save(&quorate, &cluster);
    cluster.client(0).put("k", "newer").await.unwrap();
    cluster.terminate(0).await;
    Some((quorate, cluster, file))
}

/// Starts the member, checks `k`, sets it to `newer`, and stops the member.
async fn assert_serves(cluster: &mut Cluster, flags: &[&str], expected: &str) {
    cluster.restart_with(0, flags);
    cluster.wait_member_serving(0).await;
    assert_eq!(cluster.client(0).get("k", false).await.unwrap().1.unwrap().value, expected);
    cluster.client(0).put("k", "newer").await.unwrap();
    cluster.terminate(0).await;
}

async fn assert_start_fails(cluster: &mut Cluster, flags: &[&str], expected: &str) {
    let logged = cluster.log(0).len();
    cluster.restart_with(0, flags);
    assert_eq!(cluster.wait_exit(0).await.code(), Some(1));
    let log = &cluster.log(0)[logged..];
    assert!(log.contains(expected), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_imports_what_etcdctl_restored() {
    let Some([etcd, _]) = Etcd::all() else { return };
    assert_imported_once(etcd, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_import_what_etcdutl_restored() {
    let Some([_, etcd]) = Etcd::all() else { return };
    assert_imported_once(etcd, 3).await;
}

async fn assert_imported_once(etcd: Etcd, nodes: usize) {
    let Some(quorate) = Quorate::find() else { return };
    let source = Cluster::start_with(etcd.server.clone(), ClusterSpec::new(1)).await.unwrap();
    let written = write(&source.client(0)).await;
    let file = save(&quorate, &source);
    let original = std::cell::OnceCell::new();
    let prepare = |cluster: &Cluster, member| {
        restore(&etcd.tool, &file, cluster, member, &cluster.data_dir(member), &[]);
        original.get_or_init(|| checksums(&cluster.data_dir(0)));
    };
    let mut cluster = Cluster::start_on(ClusterSpec::new(nodes), prepare).await.unwrap();
    compare(&source.client(0), &cluster.client(nodes - 1), &written).await;
    assert_next_revision(&cluster.client(0), &written).await;

    cluster.crash_all();
    cluster.wait_serving().await;
    assert!(cluster.client(0).get("after", false).await.unwrap().1.is_some());
    cluster.assert_replicas_equal().await;
    let mut now = checksums(&cluster.data_dir(0).join("member"));
    now.retain(|path, _| !text(path).contains("/QUORATE-"));
    assert_eq!(Some(&now), original.get());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_shares_a_separate_wal_directory_with_etcd() {
    let Some([_, etcd]) = Etcd::all() else { return };
    let Some((quorate, mut cluster, file)) = stopped_member().await else { return };
    let (dir, wal) = (cluster.data_dir(0), format!("--wal-dir={}/log", text(cluster.dir())));
    fs::remove_dir_all(&dir).unwrap();
    restore(&etcd.tool, &file, &cluster, 0, &dir, &[&wal]);
    assert_serves(&mut cluster, &[&wal], "saved").await;
    assert_serves(&mut cluster, &[&wal], "newer").await;
    quorate.run(&["debug", "verify", "--data-dir", text(&dir), &wal]).unwrap();

    replace_member_dir(quorate.binary(), &file, &cluster);
    assert_start_fails(&mut cluster, &[&wal], "not supported with --wal-dir").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_the_member_directory_restores_the_snapshot() {
    let Some([_, etcd]) = Etcd::all() else { return };
    let Some((quorate, mut cluster, file)) = stopped_member().await else { return };
    // The same snapshot twice in a row must not be mistaken for a restart.
    for tool in [quorate.binary(), &etcd.tool, &etcd.tool] {
        replace_member_dir(tool, &file, &cluster);
        assert_serves(&mut cluster, &[], "saved").await;
        assert_serves(&mut cluster, &[], "newer").await;
    }
    let entries = fs::read_dir(cluster.data_dir(0)).unwrap().map(|entry| entry.unwrap().path());
    let replaced: Vec<_> = entries.filter(|path| text(path).contains("/replaced-")).collect();
    assert_eq!(replaced.len(), 3);
    for dir in replaced {
        quorate.run(&["debug", "verify", "--data-dir", text(&dir)]).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_keyspace_stays_in_the_trash_after_a_restore_and_raises_no_warning() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let endpoint = format!("--endpoints={}", cluster.endpoint(0));
    let run = |line: &str| {
        let args = [endpoint.as_str(), "--command-timeout=90s"].into_iter().chain(line.split(' '));
        quorate.run(&args.collect::<Vec<_>>()).unwrap()
    };
    run("keyspace create gone --replicas=1");
    run("--keyspace=gone put k v");
    run("keyspace delete gone --yes");
    let trash = cluster.data_dir(0).join("trash");
    eventually("the entry and its engine", async || fs::read_dir(&trash).is_ok_and(|files| files.count() == 2)).await;
    let file = save(&quorate, &cluster);
    cluster.terminate(0).await;

    replace_member_dir(quorate.binary(), &file, &cluster);
    cluster.restart(0);
    cluster.wait_member_serving(0).await;
    assert!(run("trash list").contains("gone"));
    let health = program(quorate.binary()).args([&endpoint, "--command-timeout=90s", "check", "health"]).output();
    let health = String::from_utf8(health.unwrap().stdout).unwrap();
    assert!(!health.is_empty() && !health.contains("the trash has"), "{health}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_directory_that_does_not_match_the_data_is_rejected() {
    let Some((_, mut cluster, file)) = stopped_member().await else { return };
    let dir = cluster.data_dir(0);
    let moved = cluster.dir().join("moved");

    fs::create_dir(dir.join("member/snap")).unwrap();
    fs::copy(file, dir.join("member/snap/db")).unwrap();
    assert_start_fails(&mut cluster, &[], "etcd data that was not imported").await;
    fs::remove_dir_all(dir.join("member/snap")).unwrap();

    fs::rename(dir.join("member"), &moved).unwrap();
    assert_start_fails(&mut cluster, &[], "member/ was removed").await;
    fs::remove_file(dir.join("MEMBER-DIR")).unwrap();
    assert_serves(&mut cluster, &[], "newer").await;

    fs::remove_dir_all(&dir).unwrap();
    fs::create_dir(&dir).unwrap();
    fs::rename(moved, dir.join("member")).unwrap();
    assert_start_fails(&mut cluster, &[], "whose data is not here").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_directory_can_be_defragmented_before_its_first_start() {
    let Some((quorate, mut cluster, file)) = stopped_member().await else { return };
    let dir = cluster.data_dir(0);
    fs::remove_dir_all(&dir).unwrap();
    restore(quorate.binary(), &file, &cluster, 0, &dir, &[]);
    quorate.run(&["debug", "verify", "--data-dir", text(&dir)]).unwrap();
    quorate.run(&["defrag", "--data-dir", text(&dir)]).unwrap();
    assert_serves(&mut cluster, &[], "saved").await;
    assert_eq!(fs::read_dir(dir.join("member")).unwrap().count(), 1, "only the marker is left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn freshly_formatted_volumes_count_as_empty() {
    let Some((quorate, mut cluster, file)) = stopped_member().await else { return };
    let dir = cluster.data_dir(0);
    let wal_dir = cluster.dir().join("log");
    fs::remove_dir_all(&dir).unwrap();
    let kept = [dir.join("lost+found/#12"), wal_dir.join("lost+found")];
    kept.iter().for_each(|path| fs::create_dir_all(path).unwrap());
    let wal = format!("--wal-dir={}", text(&wal_dir));
    let bad = cluster.dir().join("bad.db");
    fs::write(&bad, "x").unwrap();
    let (_, error) = quorate.run_failing(&["snapshot", "restore", text(&bad), "--data-dir", text(&dir), &wal]);
    assert!(error.contains("not a snapshot"), "{error}");
    restore(quorate.binary(), &file, &cluster, 0, &dir, &[&wal]);
    assert_serves(&mut cluster, &[&wal], "saved").await;
    assert!(kept.iter().all(|path| path.exists()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_command_migrates_a_directory_that_etcd_has_used() {
    let Some([old, new]) = Etcd::all() else { return };
    let Some((quorate, source, file)) = stopped_member().await else { return };
    for (etcd, restored) in [(old, false), (new, true)] {
        let prepare = |cluster: &Cluster, member| {
            if restored {
                restore(&etcd.tool, &file, cluster, member, &cluster.data_dir(member), &[]);
            }
        };
        let mut cluster = Cluster::start_with_on(etcd.server.clone(), ClusterSpec::new(1), prepare).await.unwrap();
        cluster.client(0).put("k", "from etcd").await.unwrap();
        stop_new_etcd(&quorate, &mut cluster).await;
        let dir = source.dir().join(format!("etcd's data {restored}"));
        fs::rename(cluster.data_dir(0), &dir).unwrap();

        let before = checksums(&dir);
        let (_, error) = quorate.run_failing(&[
            "server",
            "--name=m0",
            &format!("--data-dir={}", text(&dir)),
            &format!("--listen-client-urls={}", cluster.endpoint(0)),
            &format!("--advertise-client-urls={}", cluster.endpoint(0)),
            &format!("--listen-peer-urls={}", cluster.peer_url(0)),
        ]);
        assert_eq!(checksums(&dir), before);
        let command = error.split('`').find(|part| part.starts_with("quorate snapshot ")).expect(&error);
        assert!(command.contains(&format!("--initial-cluster='m0={}'", cluster.peer_url(0))), "{command}");
        let script = format!("quorate() {{ \"$0\" \"$@\"; }}; {command}");
        let output = Command::new("sh").args(["-c", &script]).arg(quorate.binary()).output().unwrap();
        assert!(output.status.success(), "{output:?}");

        fs::rename(dir.join("quorate"), cluster.data_dir(0)).unwrap();
        cluster.set_server(0, quorate_testkit::Server::at(quorate.binary()));
        assert_serves(&mut cluster, &[], "from etcd").await;
    }
}

/// An etcd that commits its database only when it stops, after it has acknowledged a put and a grant.
async fn etcd_with_uncommitted_writes(etcd: &Etcd) -> Cluster {
    let spec = ClusterSpec::new(1).flag("--backend-batch-interval=1h");
    let cluster = Cluster::start_with(etcd.server.clone(), spec).await.unwrap();
    cluster.client(0).put("k", "from etcd").await.unwrap();
    cluster.client(0).lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_directory_of_a_killed_etcd_is_refused_until_etcd_has_applied_its_log() {
    let Some(versions) = Etcd::all() else { return };
    let Some(quorate) = Quorate::find() else { return };
    let Some(host) = Cluster::start(ClusterSpec::new(1)).await else { return };
    for etcd in versions {
        let mut cluster = etcd_with_uncommitted_writes(&etcd).await;
        cluster.kill9(0);
        let database = cluster.data_dir(0).join("member/snap/db");
        let target = cluster.dir().join("restored");
        let command = ["snapshot", "restore", text(&database), "--skip-hash-check", "--data-dir", text(&target)];
        let (_, error) = quorate.run_failing(&command);
        assert!(error.contains("only in etcd's WAL"), "{error}");
        assert!(!target.exists());

        let link = cluster.dir().join("link.db");
        std::os::unix::fs::symlink(&database, &link).unwrap();
        let into_keyspace = ["keyspace", "restore", "a", text(&link), "--skip-hash-check"];
        let (_, error) = quorate.run_failing(&[&["--endpoints", &host.endpoint(0)], &into_keyspace[..]].concat());
        assert!(error.contains("only in etcd's WAL"), "{error}");

        let (_, error) = quorate.run_failing(&[
            "server",
            &format!("--data-dir={}", text(&cluster.data_dir(0))),
            &format!("--listen-client-urls={}", cluster.endpoint(0)),
            &format!("--advertise-client-urls={}", cluster.endpoint(0)),
            &format!("--listen-peer-urls={}", cluster.peer_url(0)),
        ]);
        assert!(error.contains("only in etcd's WAL") && !error.contains("snapshot restore"), "{error}");

        cluster.restart(0);
        cluster.wait_serving().await;
        stop_new_etcd(&quorate, &mut cluster).await;
        quorate.run(&command).unwrap();
    }
}

mod nightly {
    use super::*;
    use quorate_tests::tools::{in_path, skip};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_killed_import_is_completed_by_the_next_start() {
        let Some([_, etcd]) = Etcd::all() else { return };
        kill_at_each_fsync(&etcd.tool).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_killed_installation_is_completed_by_the_next_start() {
        let Some(quorate) = Quorate::find() else { return };
        kill_at_each_fsync(quorate.binary()).await;
    }

    async fn kill_at_each_fsync(tool: &Path) {
        let Some(strace) = in_path("strace") else { return skip("strace") };
        let Some((quorate, mut cluster, file)) = stopped_member().await else { return };
        // A start that survives the replacement exits on this port.
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", taken.local_addr().unwrap());
        for fsync in 1.. {
            replace_member_dir(tool, &file, &cluster);
            let output = program(&strace)
                .args(["-e", "trace=fsync", "-e", &format!("inject=fsync:signal=KILL:when={fsync}")])
                .args([text(quorate.binary()), "server", "--listen-peer-urls", &cluster.peer_url(0)])
                .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
                .args(cluster.identity_flags(0))
                .output()
                .unwrap();
            assert_serves(&mut cluster, &[], "saved").await;
            let log = String::from_utf8_lossy(&output.stderr);
            if !log.contains("killed by SIGKILL") {
                assert!(fsync > 10 && log.contains("cannot listen"), "fsync {fsync}: {log}");
                break;
            }
        }
    }
}
