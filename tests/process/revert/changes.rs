//! Finding out what happened: `history --prefix`, and reads of what has been compacted.

use quorate_testkit::wait::eventually;
use quorate_tests::cluster::ClusterSpec;
use quorate_tests::tools::scratch_dir;

use super::{fill, now_text, start};
use crate::keyspace_cli::Cli;

/// The lines of `history` without their times, which every line must have.
#[track_caller]
fn lines(cli: &Cli, arguments: &str) -> Vec<String> {
    let without_time = |line: &str| {
        let (rest, time) = line.rsplit_once('\t').unwrap();
        assert!(time.starts_with("20") && time.ends_with('Z'), "{line}");
        rest.trim_end().replace('\t', " ")
    };
    cli.run(&format!("history {arguments}")).lines().map(without_time).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_lists_one_line_for_each_revision_and_says_where_the_past_begins() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    fill(&db, 2, b"v").await;
    cli.run("put other 1");
    let time = now_text();
    cli.run("del k/ --prefix");
    cli.run("put k/new 1");
    let all = ["6 PUT k/new", "5 DELETE 20 keys under k/", "3 PUT 10 keys under k/", "2 PUT 10 keys under k/"];
    assert_eq!(lines(&cli, "k/ --prefix"), all);
    assert_eq!(lines(&cli, "k/ --prefix --limit 3"), all[..3]);
    assert_eq!(lines(&cli, &format!("k/ --prefix --since {time}")), all[..2]);
    assert_eq!(lines(&cli, "k/ --prefix --since 3 --until 5"), all[1..3]);
    assert_eq!(lines(&cli, "k/ --prefix --deletions"), all[1..2]);
    assert_eq!(lines(&cli, "k/0001 --deletions"), ["5 DELETE"]);
    let json = cli.json("history k/ --prefix --limit 1");
    assert_eq!((&json["changes"][0]["puts"], &json["more"]), (&1.into(), &true.into()));
    cli.fails("history k/ --prefix --since 6 --until 3", "--since is after --until");
    cli.fails("history k/ --prefix --since 1798979000", "--since is a future revision");
    assert!(lines(&cli, "k/ --prefix --since 7").is_empty());
    assert!(cli.notes("history k/ --deletions").contains("Add --prefix"));
    cli.run("keyspace create new");
    assert!(cli.notes("--keyspace new history k/ --prefix --since @1").contains("quorate trash list"));

    let notes = cli.notes("history k/ --prefix");
    let revert = notes.split_once("quorate ").unwrap().1.split(" --context").next().unwrap();
    assert_eq!(revert, "revert k/ --only-missing --to-revision 4");
    assert!(!notes.contains("known past"), "{notes}");

    cli.run("compaction 5");
    assert_eq!(lines(&cli, "k/ --prefix --since 2"), all[..1]);
    assert_eq!(cli.json("history k/ --prefix")["known_after_revision"], 5);
    let notes = cli.notes("history k/ --prefix");
    assert!(notes.contains("The known past begins after revision 5, at 20") && !notes.contains("backup"), "{notes}");
    cli.fails("history k/ --prefix --from-backup", "has no continuous backup");
    cli.run("compaction 6");
    assert!(cli.notes("history k/0001").contains("compacted up to revision 6"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hint_passes_over_released_locks() {
    let Some((_cluster, cli, _)) = start(ClusterSpec::new(1)).await else { return };
    assert!(cli.notes("history c/ --prefix --deletions").contains("Keyspace default has no such changes"));
    for line in ["put c/real v", "del c/real", "lock c/job true", "lock c/job true"] {
        cli.run(line);
    }
    assert_eq!(lines(&cli, "c/ --prefix --deletions").len(), 3);
    assert!(cli.notes("history c/ --prefix --deletions").contains("quorate revert c/real --exact"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hint_passes_over_a_work_queue() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    fill(&db, 1, b"v").await;
    cli.run("del k/ --prefix");
    for job in 0..14 {
        db.put(format!("q/{job}"), "v").await.unwrap();
        db.delete(format!("q/{job}")).await.unwrap();
    }
    let notes = cli.notes("history  --prefix --deletions");
    assert!(notes.contains("quorate revert k/ --only-missing --to-revision 2"), "{notes}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_revisions_than_a_page_holds_are_all_listed() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    let puts = (0..1100).map(|number| db.put(format!("k/{}", number % 7), "v").into_future());
    futures::future::try_join_all(puts).await.unwrap();
    let revisions: Vec<i64> =
        lines(&cli, "k/ --prefix").iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect();
    assert!(revisions.into_iter().eq((2..=1101).rev()));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_read_reaches_the_backup_only_when_asked_and_across_an_undelete() {
        let archive = scratch_dir().unwrap();
        let url = format!("file://{}", archive.path().display());
        let spec = ClusterSpec::new(1).quorate_flag(&format!("--backup-url={url}"));
        let Some((cluster, admin, _)) = start(spec.quorate_flag("--backup-revert-without-auth")).await else { return };
        admin.run("keyspace create a");
        let run = |line: &str| admin.run(&format!("--keyspace a {line}"));
        let list = ["backup", "list", &url, "-w", "json"];
        let has_bases = |count| admin.quorate.run(&list).is_ok_and(|said| said.matches("\"bases\"").count() == count);
        eventually("the first bases", async || has_bases(2)).await;
        let began = now_text();
        run("put config/a precious");
        run("put config/b/c 1");
        let before = now_text();
        run("put config/a worse");
        let between = now_text();
        let reads = |then: &str, later: &str| {
            let lines = [
                "get config/ --prefix --rev",
                "ls config/ --rev",
                "du --rev",
                "export --rev",
                "history config/a --rev",
            ];
            let mut said: Vec<_> = lines.iter().map(|line| run(&format!("{line} {then}"))).collect();
            said.push(run(&format!("diff config/ --to-rev {later} --from-rev {then}")));
            said
        };
        let expected = reads("3", "4");
        // The replay repeats these compactions, and must keep the revisions anyway.
        for line in ["compaction 4", "del config/ --prefix", "put other 1", "compaction 6 --physical"] {
            run(line);
        }

        admin.fails(
            "--keyspace a get config/a --rev 3",
            "required revision has been compacted\nHint: add --from-backup",
        );
        assert_eq!(run("history config/a"), "");
        assert!(admin.notes("--keyspace a history config/a").contains("--from-backup"));
        assert_eq!(run("history config/ --prefix"), "");
        assert!(!cluster.log(0).contains("replaying the backup"));

        let changes = ["5 DELETE 2 keys", "4 PUT config/a", "3 PUT config/b/c", "2 PUT config/a"];
        let changes = changes.map(|line| line.replace("2 keys", "config/a and config/b/c"));
        assert_eq!(lines(&admin, &format!("--keyspace a config/ --prefix --since {began}")), changes);
        assert_eq!(reads(&before, &between), expected);
        assert_eq!(reads("3 --from-backup", "4"), expected);
        assert_eq!(run(&format!("diff config/b --from-rev {before}")), "- config/b/c = 1\n");
        assert_eq!(lines(&admin, "--keyspace a config/a --from-backup"), ["5 DELETE", "4 PUT worse", "2 PUT precious"]);
        assert!(run("revert config/ --to-revision 3 --dry-run").contains("create config/a = precious"));

        admin.run("keyspace delete a --yes");
        admin.run("keyspace undelete a --as b");
        // The backup never has what is compacted before its first base.
        eventually("the base of b", async || has_bases(3)).await;
        for line in ["put other 2", "put other 3", "compaction 8"] {
            admin.run(&format!("--keyspace b {line}"));
        }
        assert_eq!(lines(&admin, "--keyspace b config/ --prefix --from-backup"), changes);
        assert_eq!(lines(&admin, "--keyspace b other --since 6"), ["8 PUT 3", "7 PUT 2", "6 PUT 1"]);
        admin.run(&format!("--keyspace b revert config/ --to-time {before} --yes"));
        assert_eq!(admin.run("--keyspace b get config/a"), "config/a\nprecious\n");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn revisions_that_a_migration_made_up_are_unknown() {
        let archive = scratch_dir().unwrap();
        let url = format!("file://{}", archive.path().display());
        let spec = ClusterSpec::new(1).quorate_flag(&format!("--backup-url={url}"));
        let Some((_cluster, cli, _)) = start(spec.quorate_flag("--backup-revert-without-auth")).await else { return };
        let Some((_source, source, _)) = start(ClusterSpec::new(1)).await else { return };
        let list = ["backup", "list", &url, "-w", "json"];
        eventually("the first base", async || cli.quorate.run(&list).is_ok_and(|said| said.contains("\"bases\"")))
            .await;
        for line in ["put a 1", "put a 2", "put a 3", "compaction 4", "put a 4"] {
            source.run(line);
        }
        cli.run(&format!("migrate --from {} --cutover", source.endpoint));
        cli.run("put a 5");
        cli.run("compaction 6");

        assert_eq!(cli.run("get a --rev 4 --from-backup"), "a\n3\n");
        cli.fails("get a --rev 3 --from-backup", "the source had compacted its history");
        cli.fails("revert a --to-revision 3 --yes", "the source had compacted its history");
        let versions = cli.run("history a --from-backup");
        assert_eq!(versions.lines().map(|line| line.split('\t').nth(2).unwrap()).collect::<Vec<_>>(), ["5", "4", "3"]);
        assert!(cli.notes("history a --prefix --since 2").contains("The known past begins after revision 4"));
    }
}
