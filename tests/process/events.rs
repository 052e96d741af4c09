//! `quorate events` tells what happened after the fact, and `quorate status` since when.

use quorate_client::{Client, ConnectOptions};
use quorate_proto::quorate_v1::{TrafficInterval, TrafficRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;

use crate::keyspace_cli::Cli;

async fn start(spec: ClusterSpec) -> Option<(Cluster, Cli)> {
    let quorate = Quorate::find()?;
    let cluster = Cluster::start(spec).await?;
    let endpoint = cluster.endpoint(0);
    Some((cluster, Cli { quorate, endpoint }))
}

/// Waits until the output of `command` has each of these texts, and returns it.
async fn wait_for_story(cli: &Cli, command: &str, texts: &[&str]) -> String {
    let has_all = |story: &String| texts.iter().all(|text| story.contains(text));
    eventually(&format!("{texts:?}"), async || accept_if(cli.run(command), has_all)).await
}

fn enable_auth(cli: &Cli, prefix: &str) {
    for line in ["user add root:pw", "user grant-role root root", "user add app:pw", "auth enable"] {
        cli.run(&format!("{prefix}{line}"));
    }
}

/// One of the counts of the last hour.
async fn total(client: &Client, count: fn(&TrafficInterval) -> u64) -> u64 {
    client.recent().traffic(TrafficRequest::default()).await.unwrap().intervals.iter().map(count).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_tells_of_its_start_and_rejects_an_empty_period() {
    let Some((_cluster, cli)) = start(ClusterSpec::new(1)).await else { return };
    wait_for_story(&cli, "events", &["m0 starts (version ", "m0 is the leader (term "]).await;
    assert!(cli.run("events --until 2001-01-01T00:00:00Z").ends_with("There are no events in that time.\n"));
    cli.fails("events --since 2002-01-01T00:00:00Z --until 2001-01-01T00:00:00Z", "--until is earlier than --since");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_that_comes_and_goes_right_after_the_start_is_told() {
    // The member samples its state only a few times in an election timeout.
    let Some((_cluster, cli)) = start(ClusterSpec::new(1).flag("--election-timeout=20000")).await else { return };
    cli.run("keyspace create shop");
    cli.run("keyspace delete shop --yes");
    let texts = ["keyspace shop: the keyspace is created", "keyspace shop: the keyspace is deleted"];
    wait_for_story(&cli, "events", &texts).await;
}

mod slow {
    use super::*;
    use quorate_testkit::Server;
    use quorate_tests::tools::skip;
    use std::time::Duration;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_survivors_tell_of_a_dead_leader_and_of_its_return() {
        let Some((mut cluster, mut cli)) = start(ClusterSpec::new(3)).await else { return };
        let leader = cluster.wait_leader().await;
        cli.endpoint = cluster.endpoint((leader + 1) % 3);
        let elected = format!("m{leader} is the leader");
        wait_for_story(&cli, "events", &[&elected]).await;

        cluster.kill9(leader);
        let down = format!("m{leader} does not respond (its process has ended; seen by m");
        let successor = format!("is the leader, because the process of m{leader} has ended");
        // Only the dead member has recorded its own election.
        let story = wait_for_story(&cli, "events", &[&elected, &down, &successor, "ONGOING"]).await;
        assert!(story.rfind(&down) < story.rfind(&successor), "{story}");
        assert!(cli.notes("events").contains(&format!("member m{leader} cannot be asked")));

        cluster.restart(leader);
        let back = format!("m{leader} is back");
        eventually("the end of the outage", async || accept_if(cli.run("events"), |story| !story.contains("ONGOING")))
            .await;
        wait_for_story(&cli, "events", &[&elected, &down, &back]).await;
        cluster.wait_serving().await;
        wait_for_story(&cli, "status", &["Since:", "`quorate events` tells what happened"]).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_member_that_has_stopped_has_left_its_reasons_with_its_peers() {
        let Some((mut cluster, mut cli)) = start(ClusterSpec::new(3)).await else { return };
        let leader = cluster.wait_leader().await;
        cli.endpoint = cluster.endpoint((leader + 1) % 3);
        wait_for_story(&cli, "events", &["is the leader"]).await;
        cluster.terminate(leader).await;
        let stop = format!("m{leader} shuts down, because it was told to");
        let handover = format!("m{leader} hands over the leadership, because it is about to stop (to m");
        wait_for_story(&cli, "events", &[&stop, &handover, &format!("after a handover from m{leader}")]).await;

        let id = cluster.member_id((leader + 1) % 3, leader).await.unwrap();
        cli.run(&format!("member remove {id:x}"));
        let removed = format!("member m{leader} is removed");
        let is_closed = |story: &String| story.contains(&removed) && !story.contains("ONGOING");
        eventually("the removal", async || accept_if(cli.run("events"), is_closed)).await;
        assert!(!cli.run("events").contains("is added"), "the founders were not added");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_last_member_tells_of_the_lost_quorum_and_the_failed_calls_with_auth_on() {
        let Some((mut cluster, cli)) = start(ClusterSpec::new(3)).await else { return };
        enable_auth(&cli, "");
        let options = ConnectOptions::new().direct(false).timeout(WAIT_TIMEOUT).user("root", "pw");
        let client = Client::connect([cluster.endpoint(0)], options).await.unwrap();
        cluster.kill9(1);
        cluster.kill9(2);
        // A command first tries to log in for as long as its dial timeout, which `Cli` makes long.
        let run = |user: &str, line: &str| {
            let options = ["--endpoints", &cli.endpoint, "--user", user];
            let output = cli.quorate.command().args(options).args(line.split(' ')).output().unwrap();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        let wait_for = async |user: &str, line: &str, texts: &[&str]| {
            let has_all = |output: &String| texts.iter().all(|text| output.contains(text));
            eventually(&format!("{texts:?}"), async || accept_if(run(user, line), has_all)).await;
        };
        let lost = "no leader with a quorum, so writes and linearizable reads fail (seen by m0; ONGOING)";
        wait_for("app:pw", "events", &[lost, "m1 does not respond", "m2 does not respond"]).await;
        wait_for("app:wrong", "events", &["invalid user ID or password"]).await;

        client.with_timeout(Duration::from_secs(2)).put("k", "v", None).await.unwrap_err();
        wait_for("app:pw", "events", &["calls to m0 fail or time out"]).await;
        eventually("the error in the graph", async || total(&client, |interval| interval.failed).await > 0).await;
        wait_for("app:pw", "status", &["Since:", "ago), no leader with a quorum"]).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn limits_and_alarms_are_told_with_their_causes() {
        let Some((_cluster, cli)) = start(ClusterSpec::new(1).flag("--max-leases=1")).await else { return };
        cli.run("lease grant 3600");
        cli.fails("lease grant 3600", "too many");
        cli.run("keyspace create shop --quota 1MiB");
        let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).keyspace("shop");
        let shop = Client::connect([cli.endpoint.clone()], options).await.unwrap();
        eventually("a full quota", async || shop.put("k", vec![7_u8; 300_000], None).await.is_err()).await;
        let texts = [
            "m0 rejects calls because of --max-leases",
            "m0 is at or near its limit on leases",
            "keyspace shop: the keyspace is created",
            "keyspace shop: m0 raises NOSPACE, because the quota is used up",
            "keyspace shop: the NOSPACE alarm is active, so writes are rejected (for m0; ONGOING)",
            "keyspace shop: calls to m0 are rejected at a limit or quota",
        ];
        wait_for_story(&cli, "events", &texts).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_rate_limit_that_only_delays_calls_is_told() {
        let Some((_cluster, cli)) = start(ClusterSpec::new(1)).await else { return };
        cli.run("keyspace create shop --rate-limit 1");
        let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).keyspace("shop");
        let shop = Client::connect([cli.endpoint.clone()], options).await.unwrap();
        futures::future::try_join_all((0..3).map(|_| shop.get("k", None))).await.unwrap();
        let texts = ["keyspace shop: m0 delays calls because of the keyspace's --rate-limit"];
        wait_for_story(&cli, "events", &texts).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_tenant_sees_only_its_own_keyspace_and_only_root_sees_all() {
        let Some((cluster, cli)) = start(ClusterSpec::new(1)).await else { return };
        for keyspace in ["private", "shop"] {
            cli.run(&format!("keyspace create {keyspace}"));
            cli.run(&format!("--keyspace {keyspace} put key value"));
            enable_auth(&cli, &format!("--keyspace {keyspace} "));
        }
        enable_auth(&cli, "");
        wait_for_story(&cli, "--user root:pw events", &["private", "shop"]).await;
        let of_user = cli.run("--user app:pw events");
        assert!(of_user.contains("m0 starts") && !of_user.contains("keyspace"), "{of_user}");
        let of_tenant = cli.json("--keyspace shop --user root:pw events");
        let events = of_tenant["events"].as_array().unwrap();
        assert!(!events.is_empty() && events.iter().all(|event| event["keyspaces"] == serde_json::json!(["shop"])));

        let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).user("root", "pw");
        let default = Client::connect([cluster.endpoint(0)], options.clone()).await.unwrap();
        let shop = Client::connect([cluster.endpoint(0)], options.keyspace("shop")).await.unwrap();
        eventually("both writes", async || total(&default, |interval| interval.writes).await >= 2).await;
        assert_eq!(total(&shop, |interval| interval.writes).await, 1);

        cli.run("--user root:pw keyspace delete shop --yes");
        cli.run("--user root:pw keyspace create shop --open --reuse-name");
        assert!(!cli.run("--keyspace shop events").contains("deleted"), "a new keyspace has no past");
        wait_for_story(&cli, "--user root:pw events", &["keyspace shop: the keyspace is deleted"]).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs a build of an earlier commit in QUORATE_OLD_BIN"]
    async fn the_upgraded_member_tells_the_story_of_a_mixed_version_cluster() {
        let Some(old) = std::env::var_os("QUORATE_OLD_BIN") else {
            return skip("QUORATE_OLD_BIN, a build of an earlier commit");
        };
        let Some(quorate) = Quorate::find() else { return };
        let Some(mut cluster) = Cluster::start_with(Server::at(old.as_ref()), ClusterSpec::new(3)).await else {
            return;
        };
        let endpoints: Vec<String> = (0..3).map(|member| cluster.endpoint(member)).collect();
        let cli = Cli { quorate, endpoint: endpoints.join(",") };
        cli.fails("events", "the server keeps no events");

        cluster.terminate(2).await;
        cluster.set_server(2, Server::find().expect("a server binary"));
        cluster.restart(2);
        cluster.wait_serving().await;
        wait_for_story(&cli, "events", &["m2 starts"]).await;
        let names_old_member = |notes: &String| notes.contains("member m0 runs a version that keeps no history");
        eventually("the warning", async || accept_if(cli.notes("events"), names_old_member)).await;
    }
}
