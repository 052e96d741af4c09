//! The first finding and the rejected caller's hint name the cause, on real members.

use std::net::TcpStream;

use quorate_client::{Client, ConnectOptions};
use quorate_testkit::free_address;
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use serde_json::Value;

use crate::check_health::{CRITICAL, Checker, OK, WARNING, start};
use crate::keyspace_cli::Cli;

async fn connect(cluster: &Cluster, keyspace: &str) -> Client {
    Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT).keyspace(keyspace)).await.unwrap()
}

fn cli(cluster: &Cluster) -> Cli {
    Cli { quorate: Quorate::find().unwrap(), endpoint: cluster.endpoint(0) }
}

/// Waits for a check with this exit code and text, and returns its findings.
#[track_caller]
fn findings(cluster: &Cluster, code: i32, text: &str) -> Vec<Value> {
    let document = Checker::new(&cluster.endpoints()).wait_for_json(&[], code, text);
    document["findings"].as_array().unwrap().clone()
}

/// As [`findings`], if there is only one and it has this cause.
#[track_caller]
fn expect_finding(cluster: &Cluster, code: i32, cause: &str, text: &str) -> Value {
    let mut found = findings(cluster, code, text);
    assert!(found.len() == 1 && found[0]["cause"] == cause, "{found:?}");
    found.remove(0)
}

/// What a command that fails prints.
fn failure(endpoint: &str, line: &str) -> String {
    let words: Vec<_> = ["--endpoints", endpoint, "--command-timeout=60s"].into_iter().chain(line.split(' ')).collect();
    let output = Quorate::find().unwrap().output(&words);
    assert!(!output.status.success(), "{line}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_give_a_note_then_a_warning_and_then_a_hint() {
    let Some(cluster) = start(ClusterSpec::new(1).flag("--max-leases=10")).await else { return };
    let client = connect(&cluster, "").await;
    for (grants, code, cause, text) in [
        (8, OK, "limit_near", "used 80% of the limit on leases (8 of 10)"),
        (1, WARNING, "limit_near", "used 90% of the limit on leases (9 of 10)"),
        (1, WARNING, "limit_reached", "reached the limit on leases (10 of 10); new leases and locks are rejected"),
    ] {
        for _ in 0..grants {
            client.lease_grant(3600).await.unwrap();
        }
        expect_finding(&cluster, code, cause, text);
    }
    let said = failure(&cluster.endpoint(0), "lease grant 60");
    assert!(said.contains("Hint: the call met the limit on leases") && said.contains("raise --max-leases"), "{said}");
    let metrics = cluster.member(0).metrics().unwrap();
    for (name, value) in [("used", 10), ("max", 10), ("reached", 1)] {
        assert!(metrics.contains(&format!("\nquorate_limit_{name}{{limit=\"max-leases\"}} {value}\n")), "{metrics}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_keyspace_at_its_limit_is_named() {
    let Some(cluster) = start(ClusterSpec::new(1).flag("--max-leases=1")).await else { return };
    cli(&cluster).run("keyspace create shop --open");
    connect(&cluster, "shop").await.lease_grant(3600).await.unwrap();
    let finding = expect_finding(&cluster, WARNING, "limit_reached", "keyspace shop has reached the limit on leases");
    assert_eq!(finding["keyspaces"][0], "shop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_that_holds_the_watchers_is_named_only_to_root() {
    let Some(cluster) = start(ClusterSpec::new(1).flag("--max-watchers=2").flag("--bcrypt-cost=4")).await else {
        return;
    };
    for line in ["user add root:pw", "user add monitor:pw", "auth enable"] {
        cli(&cluster).run(line);
    }
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).user("root", "pw");
    let client = Client::connect(cluster.endpoints(), options).await.unwrap();
    let watches = [client.watch("a", None).await.unwrap(), client.watch("b", None).await.unwrap()];
    let checker = Checker::new(&cluster.endpoints());
    let text = |holder| format!("the limit on watchers (2 of 2, and {holder} holds 100%); new watches are rejected");
    checker.wait_for(&["--user=root:pw"], WARNING, &text("client 127.0.0.1"));
    checker.wait_for(&["--user=monitor:pw"], WARNING, &text("one client"));
    drop(watches);
    checker.wait_for(&["--user=root:pw"], OK, "1 of 1 voters up");

    let said = failure(&cluster.endpoint(0), "--user=monitor:pw put jobs/1 v");
    assert!(said.contains(r#"Hint: user "monitor" may not run `put` on "jobs/1"."#), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_reported_before_they_run_out() {
    let Some(cluster) =
        start(ClusterSpec::new(1).flag("--max-connections=100").flag("--header-read-timeout=10m")).await
    else {
        return;
    };
    let address = cluster.endpoint(0).replace("http://", "");
    let _idle: Vec<_> = (0..90).map(|_| TcpStream::connect(&address).unwrap()).collect();
    let finding = expect_finding(&cluster, WARNING, "limit_near", "of the limit on client connections");
    assert!(finding["message"].as_str().unwrap().contains("client 127.0.0.1 holds"), "{finding}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_request_is_only_a_note() {
    let Some(cluster) = start(ClusterSpec::new(1).flag("--max-request-bytes=2000")).await else { return };
    let said = failure(&cluster.endpoint(0), &format!("put key {}", "x".repeat(3000)));
    assert!(said.contains("Hint: the call met the limit on the size of a request"), "{said}");
    expect_finding(&cluster, OK, "limit_reached", "within the last minute at the limit on the size of a request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_that_fills_the_quota_is_one_finding() {
    let Some(cluster) = start(ClusterSpec::new(1).flag("--quota-backend-bytes=1000000")).await else { return };
    let client = connect(&cluster, "").await;
    while client.put("only-key", vec![0u8; 100_000], None).await.is_ok() {}
    expect_finding(&cluster, CRITICAL, "quota_full", "old versions are");
    let said = failure(&cluster.endpoint(0), "status");
    assert!(said.starts_with("Status: CRITICAL, 1 of 1 voters up; writes are rejected"), "{said}");
    assert!(failure(&cluster.endpoint(0), "put k v").contains("`quorate status` says which"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_member_is_reported_without_waiting_for_the_timeout() {
    let Some(mut cluster) = start(ClusterSpec::new(3).with_fast_elections()).await else { return };
    cluster.kill9(2);
    connect(&cluster, "").await.get("key", None).await.unwrap();
    // A check that used this timeout would outlast the test.
    Checker::new(&cluster.endpoints()).wait_for(&["--cluster", "--command-timeout=24h"], WARNING, "m2 is down");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_full_index_is_blamed_on_memory() {
        let Some(cluster) = start(ClusterSpec::new(1).flag("--memory-mib=64")).await else { return };
        let client = connect(&cluster, "").await;
        for number in 0u32.. {
            // The keys share almost no prefix, so the index holds all of their bytes. A member that is short of memory
            // would reject larger ones.
            let key = format!("{number}/{}", "k".repeat(30_000));
            if client.put(key, "", None).await.is_err_and(|error| error.is_no_space()) {
                break;
            }
        }
        let found = findings(&cluster, CRITICAL, "because the memory for keys and leases is full");
        assert_eq!(found[0]["cause"], "memory_full");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_peer_port_is_recognized() {
        let Some(cluster) = start(ClusterSpec::new(1)).await else { return };
        let peer_url = cluster.member(0).peer_url();
        let quorate = Quorate::find().unwrap();
        quorate_testkit::wait::eventually_blocking("the hint", || {
            let (_, said) = quorate.run_failing(&["--endpoints", &peer_url, "--command-timeout=1s", "get", "key"]);
            said.contains("Hint: this may be a member's peer port")
        });
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn members_that_have_moved_are_the_cause_of_the_lost_quorum() {
        let Some(mut cluster) = start(ClusterSpec::new(2)).await else { return };
        cluster.kill9(0);
        cluster.kill9(1);
        let urls = [(); 2].map(|()| format!("http://{}", free_address()));
        let members = format!("--initial-cluster=m0={},m1={}", urls[0], urls[1]);
        for (index, url) in urls.iter().enumerate() {
            let flags = [format!("--listen-peer-urls={url}"), format!("--initial-advertise-peer-urls={url}")];
            cluster.restart_with(index, &[&flags[0], &flags[1], &members]);
        }
        let found = findings(&cluster, CRITICAL, &format!("but runs at {}", urls[1]));
        assert_eq!(found[0]["cause"], "members_moved");
    }
}
