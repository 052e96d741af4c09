//! The times of revisions, through restarts, snapshots and clock jumps.

use std::time::{Duration, SystemTime};

use futures::TryStreamExt as _;
use quorate_client::store::Db;
use quorate_testkit::Process;
use quorate_testkit::wait::eventually;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::tools::scratch_dir;

use super::{connect, fill, now, now_text, start};
use crate::old_data;

/// Newest first.
async fn times(db: &Db, key: &str) -> Vec<Option<SystemTime>> {
    db.history(key).await.unwrap().map_ok(|version| version.time).try_collect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_take_a_time_in_place_of_a_revision() {
    let Some((_cluster, cli, _)) = start(ClusterSpec::new(1)).await else { return };
    let empty = now_text();
    cli.run("put a 1");
    let time = now_text();
    cli.run("put b 2");
    for line in [
        "get a z --rev",
        "get a z --max-mod-rev",
        "ls --rev",
        "du --rev",
        "export --rev",
        "history b --rev",
        "diff b --from-rev",
        "diff b --from-rev 1 --to-rev",
    ] {
        assert_eq!(cli.run(&format!("{line} {time}")), cli.run(&format!("{line} 2")), "{line}");
    }
    assert_eq!(cli.run(&format!("get a z --min-create-rev {time}")), "b\n2\n");
    assert_eq!(cli.run(&format!("ls --rev {empty}")), "");
    cli.fails("get a --rev 2001-01-01T00:00:00Z", "no record of its revision at 2001-01-01");
    cli.fails("get a --rev 2001-01-01", "expected a time with a zone");
    cli.run("compaction 3");
    cli.fails(&format!("get a --rev {time}"), "required revision has been compacted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_and_compaction_take_a_time() {
    let Some((_cluster, cli, _)) = start(ClusterSpec::new(1)).await else { return };
    cli.run("put a before");
    let time = now_text();
    cli.run("put a after");

    let logs = scratch_dir().unwrap();
    let mut command = cli.quorate.command();
    command.args(["--command-timeout=60s", "--dial-timeout=60s", "--endpoints", &cli.endpoint]);
    command.args(["watch", "a", "--rev", &time]);
    let watch = Process::start(command, logs.path().join("watch")).unwrap();
    eventually("the event", async || watch.log().contains("after")).await;
    assert!(!watch.log().contains("before"), "{}", watch.log());

    for command in ["watch a --rev", "compaction"] {
        cli.fails(&format!("{command} yesterday"), "no record of its revision");
        cli.fails(&format!("{command} 1h"), "expected a time");
        cli.fails(&format!("{command} 2999-01-01T00:00Z"), "in the future");
        cli.fails(&format!("{command} x"), r#"strconv.ParseInt: parsing "x": invalid syntax"#);
    }
    assert_eq!(cli.run(&format!("compaction {time}")), "compacted revision 2\n");
    assert_eq!(cli.run(&format!("get a --rev {time}")), "a\nbefore\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_times_open_and_earlier_data_has_none() {
    let unpack = |cluster: &Cluster, member| old_data::unpack("times-1", &cluster.data_dir(member));
    let Some(cluster) = Cluster::start_on(ClusterSpec::new(1), unpack).await else { return };
    let db = connect(&cluster, 0).await;
    // The second version's value is the second in which it was written.
    let value = db.get("k").await.unwrap().unwrap().value;
    let written = SystemTime::UNIX_EPOCH + Duration::from_secs(str::from_utf8(&value).unwrap().parse().unwrap());
    assert_eq!(times(&db, "k").await, [Some(written), None]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_time_before_a_migration_is_unknown_to_the_history_and_the_backup() {
        let archive = scratch_dir().unwrap();
        let url = format!("file://{}", archive.path().display());
        let spec = ClusterSpec::new(1).quorate_flag(&format!("--backup-url={url}"));
        let Some((mut cluster, cli, db)) = start(spec.quorate_flag("--backup-revert-without-auth")).await else {
            return;
        };
        let Some((_source, source, _)) = start(ClusterSpec::new(1)).await else { return };
        source.run("put a good");
        source.run("put b good");
        let list = ["backup", "list", &url, "-w", "json"];
        eventually("the first base", async || cli.quorate.run(&list).is_ok_and(|said| said.contains("\"bases\"")))
            .await;
        let before = now_text();
        source.run("put a bad");
        cli.run(&format!("migrate --from {} --cutover", source.endpoint));
        let after = now_text();
        cli.run("put b bad");

        cluster.terminate(0).await;
        cluster.restart(0);
        cluster.wait_serving().await;
        assert_eq!(times(&db, "a").await, [None, None]);
        cli.fails(&format!("get b --rev {before}"), "no record of its revision");
        cli.fails(&format!("revert a b --to-time {before} --yes"), "`migrate` was still copying");
        cli.run(&format!("revert a b --to-time {after} --yes"));
        assert_eq!(cli.run("get a --from-key"), "a\nbad\nb\ngood\n");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn times_reach_a_member_in_a_snapshot_and_outlast_the_log() {
        let spec = ClusterSpec::new(3).on(Engines::Mixed).flag("--snapshot-count=100");
        let spec = spec.quorate_flag("--wal-segment-bytes=65536").quorate_flag("--wal-keep-bytes=65536");
        let Some((mut cluster, _, db)) = start(spec).await else { return };
        cluster.terminate(2).await;
        cluster.wait_member_serving(0).await;
        let before = now();
        let revision = db.put("early", "v").await.unwrap().revision;
        let after = now();
        let written = times(&db, "early").await;
        assert!((before - Duration::from_secs(1)..after).contains(&written[0].unwrap()));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let first_segments = [0, 1].map(|member| {
            let files =
                std::fs::read_dir(cluster.data_dir(member).join("wal")).unwrap().map(|file| file.unwrap().path());
            files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).min().unwrap()
        });
        fill(&db, 300, &rand::random::<[u8; 1000]>()).await;
        let is_purged = async || first_segments.iter().all(|segment| !segment.exists());
        eventually("the early write to leave both logs", is_purged).await;

        cluster.restart(2);
        assert_eq!(times(&connect(&cluster, 2).await, "early").await, written);
        assert!(cluster.log(2).contains("receiving a snapshot"));
        cluster.crash_all();
        for member in 0..3 {
            let db = connect(&cluster, member).await;
            assert_eq!(times(&db, "early").await, written);
            assert_eq!(db.revision_at(after).await.unwrap(), Some(revision));
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_clock_jump_reorders_no_version() {
        let Some((cluster, cli, db)) = start(ClusterSpec::new(1).with_clocks()).await else { return };
        let mut moments = Vec::new();
        for offset in ["+0", "+400000", "-400000", "+0", "+0"] {
            cluster.set_clock(0, offset);
            // libfaketime keeps the previous offset until the end of the next second.
            tokio::time::sleep(Duration::from_millis(2100)).await;
            db.put("k", moments.len().to_string()).await.unwrap();
            moments.push(now_text());
        }
        let times = times(&db, "k").await;
        assert_eq!(times.iter().map(Option::is_some).collect::<Vec<_>>(), [true, true, true, false, true]);
        assert!(times.iter().rev().flatten().is_sorted());
        cli.fails(&format!("revert k --to-time {} --yes", moments[1]), "no record of its revision");
        cli.run(&format!("revert k --to-time {} --yes", moments[3]));
        assert_eq!(cli.run("get k"), "k\n3\n");
    }
}
