//! The command's preview, its limits and its mistakes.

use quorate_admin::revert::{Error, Point, Revert};
use quorate_client::store::Store as _;
use quorate_client::{Client, ConnectOptions, PutOptions, WatchOptions};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::ClusterSpec;

use super::{fill, now_text, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revert_is_previewed_seen_by_watches_and_undone_by_the_printed_command() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    for line in ["put it's/changed 1", "put it's/gone 1", "put it's/same 1"] {
        cli.run(line);
    }
    let time = now_text();
    for line in ["put it's/changed 2", "del it's/gone", "put it's/new\n 2", "put other 2"] {
        cli.run(line);
    }
    let values = || cli.run("get --from-key a");
    let damaged = values();
    let revert = format!("revert it's/ it's/g --to-time {time}");
    let preview = "From revision 8 back to 4, read from the history:\n  create it's/gone\n  change it's/changed\n  \
                   delete \"it's/new\\n\"\n1 to create, 1 to change, 1 to delete, in one transaction.\n";
    assert_eq!(cli.run(&format!("{revert} --dry-run --yes")), format!("{preview}Dry run: nothing was changed.\n"));
    let missing = cli.json(&format!("{revert} --dry-run --only-missing"));
    assert_eq!(missing["changes"], serde_json::json!([{ "action": "create", "key": "aXQncy9nb25l" }]));
    cli.fails(&revert, "add --yes");
    cli.fails("revert it --yes", "--to-time");
    cli.fails("revert --to-revision 1 --yes", "PREFIX");
    cli.fails("revert it --to-revision 0 --yes", "must be 1 or more");
    cli.fails("revert it --to-revision 99 --yes", "has not reached revision 99");
    cli.fails("revert it --to-time 2999-01-01T00:00:00Z --yes", "in the future");
    cli.fails("revert it --to-time 2001-01-01T00:00:00Z --yes", "no record of its revision at that time");
    assert_eq!(values(), damaged);

    let mut watch = db.watch("it", WatchOptions::new().prefix()).await.unwrap();
    let said = cli.run(&format!("{revert} --yes"));
    assert_eq!(values(), "it's/changed\n1\nit's/gone\n1\nit's/same\n1\nother\n2\n");
    assert_eq!(watch.next().await.unwrap().unwrap().events.len(), 3);
    assert!(cli.run(&revert).ends_with("Nothing to revert.\n"));

    let (_, undo) = said.trim_end().split_once("To undo: quorate ").unwrap();
    let script = format!("\"$0\" {undo} --yes --command-timeout=60s --dial-timeout=60s");
    let undone =
        quorate_testkit::program("sh".as_ref()).args(["-c", &script]).arg(cli.quorate.binary()).output().unwrap();
    assert_eq!(values(), damaged, "{undone:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_keeps_its_lease_and_is_skipped_if_that_has_ended() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    let mut leases = Vec::new();
    for key in ["k/alive", "k/ended", "k/ending"] {
        let lease = db.lease_grant(9000).await.unwrap().id;
        db.put_with(key, "v", PutOptions::new().lease(lease)).await.unwrap();
        leases.push(lease);
    }
    cli.run("del k/ --prefix");
    db.lease_revoke(leases[1]).await.unwrap();
    assert!(cli.run("revert k/ --to-revision 4 --dry-run").contains("skip   k/ended\nSkipping 1 key whose lease"));
    let plan = Revert::prefixes(["k/"], Point::Revision(4)).preview(&db).await.unwrap();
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
    let said = cli.run(&format!("revert k/ --to-revision {revision} --yes"));
    assert!(said.contains("Reverted: 100 created") && said.contains("This was not atomic"), "{said}");
    cli.fails(&format!("revert l --to-revision {revision} --yes"), "--max-request-bytes, such as large");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revert_that_exceeds_the_quota_is_finished_by_repeating_it() {
    let Some((mut cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    // The plan is too large to stay in memory.
    let revision = fill(&db, 120, &[7; 10_000]).await;
    cli.run("del k/ --prefix");
    cluster.kill9(0);
    cluster.restart_with(0, &["--quota-backend-bytes=22500000"]);
    cluster.wait_serving().await;
    let revert = format!("revert k/ --to-revision {revision}");
    assert!(cli.run(&format!("{revert} --dry-run")).contains("This is not atomic"));
    cli.fails(&format!("{revert} --yes"), &format!("To finish the revert: quorate {revert} "));
    let written = cli.run("ls k/").lines().count();
    assert!((1..1200).contains(&written), "{written}");

    cluster.kill9(0);
    cluster.restart_with(0, &["--quota-backend-bytes=100000000"]);
    cluster.wait_serving().await;
    cli.run("alarm disarm");
    assert_eq!(cli.json(&format!("{revert} --yes"))["created"], 1200 - written);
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
    assert!(matches!(plan.apply().await, Err(Error::Replaced)));
    assert_eq!(cli.run("--keyspace a ls"), "");
}
