//! The command's preview, its limits and its mistakes.

use std::assert_matches;
use std::io::Read as _;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use quorate_admin::revert::{Error, Point, Revert};
use quorate_client::store::Store as _;
use quorate_client::{Client, ConnectOptions, PutOptions, WatchOptions};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::ClusterSpec;
use quorate_tests::tools::scratch_dir;

use super::{fill, now, now_text, start};
use crate::keyspace_cli::Cli;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revert_is_previewed_seen_by_watches_and_undone_by_the_printed_command() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    for line in ["put it's/changed 1", "put it's/gone 1", "put it's/same 1"] {
        cli.run(line);
    }
    let started = now();
    let time = now_text();
    for line in ["put it's/changed 2", "del it's/gone", "put it's/new\n 2", "put other 2"] {
        cli.run(line);
    }
    let values = || cli.run("get --from-key a");
    let damaged = values();
    let revert = format!("revert it's/ it's/g --to-time {time}");
    let preview = "From revision 8 back to 4, read from the history:\n  create it's/gone\n  change it's/changed\n  \
                   delete \"it's/new\\n\"\n1 to create, 1 to change, 1 to delete";
    for (options, claim) in [("", ", in one transaction"), (" --yes", ""), (" --yes --atomic", ", in one transaction")]
    {
        let said = cli.run(&format!("{revert} --dry-run{options}"));
        let [cluster, time, rest] = said.splitn(3, '\n').collect::<Vec<_>>()[..] else { panic!("{said}") };
        assert!(
            cluster.ends_with(&format!(", keyspace default at {}", cli.endpoint)) && time.ends_with(" ago"),
            "{said}"
        );
        assert_eq!(rest, format!("{preview}{claim}.\nDry run: nothing was changed.\n"));
    }
    assert!(
        cli.run(&format!("{revert} --dry-run --show-values")).contains("gone = 1\n  change it's/changed = 2 -> 1\n")
    );
    for (selection, changes, warning) in [
        ("it's/ --exclude it's/g --exclude it's/n", 1, ""),
        ("it's/ --exclude typo", 3, "excludes nothing"),
        ("--exact it's/changed it's/same", 1, ""),
        ("--exact it's/", 0, "no key is named"),
        ("it's/same", 0, ""),
        ("/it's/", 0, "no key begins with"),
    ] {
        let plan = cli.json(&format!("revert {selection} --to-revision 4 --dry-run"));
        assert_eq!(plan["changes"].as_array().unwrap().len(), changes, "{selection}");
        let warned = plan["warnings"][0].as_str().unwrap_or_default();
        assert!(warned.contains(warning) && warned.is_empty() == warning.is_empty(), "{selection}: {warned}");
    }
    let point = Revert::prefixes(["it"], Point::Revision(4)).preview(&db).await.unwrap().time.unwrap();
    assert!((started - Duration::from_secs(1)..now()).contains(&point));
    let missing = cli.json(&format!("{revert} --dry-run --only-missing"));
    assert_eq!(missing["changes"], serde_json::json!([{ "action": "create", "key": "aXQncy9nb25l" }]));
    cli.fails(&revert, "add --yes");
    cli.fails("revert it --yes", "--to-time");
    cli.fails("revert --to-revision 1 --yes", "PREFIX");
    cli.fails("revert it --to-revision 0 --yes", "must be 1 or more");
    cli.fails("revert it --to-revision 99 --yes", "has not reached revision 99");
    cli.fails("revert it --to-time 2999-01-01T00:00:00Z --yes", "in the future");
    cli.fails("revert it --to-time 2001-01-01T00:00:00Z --yes", "no record of its revision at that time");
    cli.fails("revert it --to-time 2001-01-01T00:00:00Z --yes", "and the keyspace has no continuous backup");
    cli.fails(&format!("{revert} --yes --cluster-id 1f"), "this revert is meant for cluster 1f");
    assert_eq!(values(), damaged);

    let mut watch = db.watch("it", WatchOptions::new().prefix()).await.unwrap();
    let said = cli.run(&format!("{revert} --yes"));
    assert_eq!(values(), "it's/changed\n1\nit's/gone\n1\nit's/same\n1\nother\n2\n");
    assert_eq!(watch.next().await.unwrap().unwrap().events.len(), 3);
    assert!(cli.run(&revert).ends_with("Nothing to revert.\n"));

    let undone = run_undo(&cli, cli.quorate.command(), &said);
    assert_eq!(values(), damaged, "{undone:?}");
}

/// Runs the undo command in `said`, with the environment of `command`.
fn run_undo(cli: &Cli, command: Command, said: &str) -> Output {
    let undo = said.lines().find_map(|line| line.strip_prefix("To undo: quorate ")).unwrap();
    let script = format!("\"$0\" {undo} --yes --command-timeout=60s --dial-timeout=60s");
    let mut shell = quorate_testkit::program("sh".as_ref());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell.args(["-c", &script]).arg(cli.quorate.binary()).output().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_undo_command_stays_with_its_cluster_when_the_context_changes() {
    let Some((_cluster, cli, _)) = start(ClusterSpec::new(1)).await else { return };
    let home = scratch_dir().unwrap();
    let command = || {
        let mut command = cli.quorate.command();
        command.env("XDG_CONFIG_HOME", home.path()).env_remove("QUORATE_CONTEXT");
        command
    };
    let run = |line: &str| {
        let output =
            command().args(line.split(' ')).args(["--command-timeout=60s", "--dial-timeout=60s"]).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    cli.run("keyspace create live");
    for key in ["a", "b", "c", "d"] {
        cli.run(&format!("--keyspace live put {key} live"));
    }
    run(&format!("context add prod --endpoints {} --keyspace live", cli.endpoint));
    run(&format!("context add staging --endpoints {} --use", cli.endpoint));
    run("put d 1");
    run("put d 2");
    let said = run("revert d --to-revision 2 --yes");
    assert!(said.contains("keyspace default at context staging"), "{said}");

    run("context use prod");
    let mut elsewhere = command();
    elsewhere.env("QUORATE_KEYSPACE", "live");
    let refused = run_undo(&cli, elsewhere, &said);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is meant for cluster"), "{refused:?}");
    let undone = run_undo(&cli, command(), &said);
    assert_eq!([cli.run("get d"), run("get d")], ["d\n2\n", "d\nlive\n"], "{undone:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_atomic_revert_writes_every_key_or_none() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    for line in ["put account/a 50", "put account/b 50", "put account/a 0", "put account/b 100"] {
        cli.run(line);
    }
    let preview = async || Revert::prefixes(["account/"], Point::Revision(3)).preview(&db).await.unwrap();
    let balances = || cli.run("get account/ --prefix --print-value-only");
    let plan = preview().await;
    cli.run("put account/b 90");
    cli.run("put account/c 10");
    assert_matches!(plan.apply_atomically().await, Err(Error::Changed(key)) if key == "account/b");
    assert_eq!(balances(), "0\n90\n10\n");

    let plan = preview().await;
    assert_eq!(plan.apply_atomically().await.unwrap().transactions, 1);
    assert_eq!(plan.apply_atomically().await.unwrap().counts.already_reverted, 3);
    assert_eq!(balances(), "50\n50\n");

    fill(&db, 13, b"v").await;
    cli.fails("revert k/ --to-revision 3 --yes --atomic", "cannot be atomic");
    assert_eq!(cli.run("ls k/").lines().count(), 130);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_keeps_its_holder() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    let mut holders = Vec::new();
    for _ in 0..2 {
        holders.push(PutOptions::new().lease(db.lease_grant(9000).await.unwrap().id));
    }
    db.put("app/mode", "good").await.unwrap();
    db.put("app/promoted", "permanent").await.unwrap();
    db.put_with("app/leader", "old", holders[0].clone()).await.unwrap();
    let revision = db.put_with("app/released", "old", holders[0].clone()).await.unwrap().revision;
    db.put("app/mode", "bad").await.unwrap();
    db.delete("app/released").await.unwrap();
    for key in ["app/leader", "app/lock", "app/promoted"] {
        db.put_with(key, "new", holders[1].clone()).await.unwrap();
    }
    let values = || cli.run("get app/ --prefix --print-value-only");

    let said = cli.partly_fails(&format!("revert app/ --to-revision {revision} --yes"), "left out 4 keys with a lease");
    let skipped = "skip   app/leader\n  skip   app/lock\n  skip   app/promoted\n  skip   app/released\nSkipping 4 keys";
    assert!(said.contains(skipped) && said.contains("add --include-leased"), "{said}");
    assert_eq!(values(), "new\nnew\ngood\nnew\n");
    let said = cli.run(&format!("revert app/ --to-revision {revision} --yes --include-leased"));
    assert_eq!(values(), "old\ngood\npermanent\nold\n");
    let undone = run_undo(&cli, cli.quorate.command(), &said);
    assert_eq!(values(), "new\nnew\ngood\nnew\n", "{undone:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revert_that_can_write_nothing_fails_unless_the_skipped_key_is_excluded() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    let lease = db.lease_grant(9000).await.unwrap().id;
    db.put_with("k/session", "v", PutOptions::new().lease(lease)).await.unwrap();
    cli.run("del k/session");
    let revert = "revert k/ --to-revision 2 --yes";
    assert!(cli.partly_fails(&format!("{revert} -w json"), "1 key with a lease").contains(r#""leased":1"#));
    db.lease_revoke(lease).await.unwrap();
    cli.partly_fails(revert, "1 key whose lease has ended");
    cli.run(&format!("{revert} --exclude k/session"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revert_fails_after_leaving_alone_a_key_that_changed_meanwhile() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    // The preview prints more than a pipe holds, so the command waits there until its output is read.
    let revision = db.put("k/a", "good").await.unwrap().revision;
    db.put("k/a", "x".repeat(1_000_000)).await.unwrap();
    let mut command = cli.quorate.command();
    command.args(["--command-timeout=60s", "--dial-timeout=60s", "--endpoints", &cli.endpoint]);
    command.args(["revert", "k/", "--yes", "--show-values", &format!("--to-revision={revision}")]);
    let mut revert = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    revert.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    db.put("k/a", "newer").await.unwrap();
    let output = revert.wait_with_output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("1 key that changed after the preview"), "{error}");
    assert_eq!(cli.run("get k/a"), "k/a\nnewer\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_included_key_keeps_its_lease_and_is_skipped_if_that_has_ended() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    let mut leases = Vec::new();
    for key in ["k/alive", "k/ended", "k/ending"] {
        let lease = db.lease_grant(9000).await.unwrap().id;
        db.put_with(key, "v", PutOptions::new().lease(lease)).await.unwrap();
        leases.push(lease);
    }
    cli.run("del k/ --prefix");
    db.lease_revoke(leases[1]).await.unwrap();
    let preview = cli.partly_fails("revert k/ --to-revision 4 --dry-run", "would be incomplete");
    assert!(preview.contains("skip   k/ended\nSkipping 1 key whose lease"));
    let plan = Revert::prefixes(["k/"], Point::Revision(4)).include_leased().preview(&db).await.unwrap();
    db.lease_revoke(leases[2]).await.unwrap();
    let counts = plan.apply().await.unwrap().counts;
    assert_eq!((counts.created, counts.lease_ended), (1, 2));
    assert_eq!(cli.run("ls k/"), "k/alive\n");
    assert_eq!(db.get("k/alive").await.unwrap().unwrap().lease, leases[0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revert_adapts_to_lower_limits_and_says_that_it_was_not_atomic() {
    let Some((mut cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    db.put("large", [7; 100_000]).await.unwrap();
    let revision = fill(&db, 10, &[7; 4000]).await;
    cli.run("del a --from-key");
    cluster.kill9(0);
    cluster.restart_with(0, &["--max-txn-ops=30", "--max-request-bytes=65536"]);
    cluster.wait_serving().await;
    cli.fails(&format!("revert k/ --to-revision {revision} --yes --atomic"), "cannot be atomic");
    let revert = format!("revert k/ large --to-revision {revision} --yes");
    cli.fails(&revert, "--max-request-bytes, such as \"large\"");
    assert_eq!(cli.run("ls"), "");
    let said = cli.run(&format!("{revert} --exclude large"));
    assert!(said.contains("Reverted: 100 created") && said.contains("This was not atomic"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revert_that_would_exceed_the_quota_writes_nothing() {
    let Some((mut cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    // The plan is too large to stay in memory.
    let revision = fill(&db, 120, &[7; 10_000]).await;
    cli.run("del k/ --prefix");
    cluster.kill9(0);
    cluster.restart_with(0, &["--quota-backend-bytes=22500000"]);
    cluster.wait_serving().await;
    let revert = format!("revert k/ --to-revision {revision}");
    assert!(cli.partly_fails(&format!("{revert} --dry-run"), "would fail").contains("This is not atomic"));
    let plan = cli.partly_fails(&format!("{revert} --dry-run -w json"), "raise its quota");
    assert!(
        serde_json::from_str::<serde_json::Value>(&plan).unwrap()["obstacle"]
            .as_str()
            .unwrap()
            .contains("raise its quota")
    );
    cli.fails(&format!("{revert} --yes"), "raise its quota");
    assert_eq!([cli.run("ls k/"), cli.run("alarm list")], ["", ""]);

    // There is room for the old values once, but not twice.
    cluster.kill9(0);
    cluster.restart_with(0, &["--quota-backend-bytes=33000000"]);
    cluster.wait_serving().await;
    assert_eq!(cli.json(&format!("{revert} --yes"))["created"], 1200);
    assert_eq!(cli.run(&format!("diff k/ --from-rev {revision}")), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_writes_once_and_never_into_a_later_keyspace_of_the_same_name() {
    let Some((cluster, cli, _)) = start(ClusterSpec::new(1)).await else { return };
    for line in ["keyspace create a", "--keyspace a put k secret", "--keyspace a del k"] {
        cli.run(line);
    }
    let options = ConnectOptions::new().keyspace("a").timeout(WAIT_TIMEOUT);
    let client = Client::connect([cluster.endpoint(0)], options).await.unwrap();
    let plan = Revert::prefixes(["k"], Point::Revision(2)).preview(&client).await.unwrap();
    assert_eq!(plan.apply().await.unwrap().counts.created, 1);
    let again = plan.apply().await.unwrap();
    assert_eq!((again.counts.created, again.counts.already_reverted, again.undo_revision), (0, 1, None));

    cli.run("keyspace delete a --yes");
    cli.run("keyspace create a");
    assert_matches!(plan.apply().await, Err(Error::Replaced));
    assert_eq!(cli.run("--keyspace a ls"), "");
}
