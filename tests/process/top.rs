//! `quorate top` and the slow-request log name the sources of the load.

use quorate_client::{Client, ConnectOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use serde_json::Value;

use crate::keyspace_cli::Cli;

fn has(report: &Value, list: &str, keyspace: &str, name: &str) -> bool {
    report[list].as_array().unwrap().iter().any(|row| row["keyspace"] == keyspace && row["name"] == name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_reports_for_all_and_a_tenant_sees_only_its_keyspace() {
    let Some(quorate) = Quorate::find() else { return };
    let spec = ClusterSpec::new(3).flag("--warning-unary-request-duration=1us");
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    cli.run("keyspace create shop");
    for line in ["user add root:pw", "user grant-role root root", "user add app:pw", "auth enable"] {
        cli.run(&format!("--keyspace shop {line}"));
    }
    let options = ConnectOptions::new().direct(false).timeout(WAIT_TIMEOUT);
    let default = Client::connect([cluster.endpoint(1)], options.clone()).await.unwrap();
    let shop = Client::connect([cluster.endpoint(2)], options.keyspace("shop").user("root", "pw")).await.unwrap();

    let is_bordered_hex = |line: &str| line.starts_with('|') && line.contains(r"\x6f\x72\x64\x65\x72\x73\x2f");
    // On a busy machine, the writes can leave the window before the reports are made.
    eventually("reports with the writes", async || {
        default.put("/private/plans/1", "v", None).await.unwrap();
        shop.put("orders/17", "confidential", None).await.unwrap();
        let of_tenant = cli.json("--keyspace shop --user root:pw top --once");
        assert!(!of_tenant.to_string().contains("default") && !of_tenant.to_string().contains("private"));
        let of_operator = cli.json("top --once");
        has(&of_tenant, "prefixes", "shop", "orders/")
            && has(&of_operator, "prefixes", "default", "/private/plans/")
            && has(&of_operator, "users", "shop", "root")
            && has(&of_operator, "clients", "shop", "127.0.0.1")
            && cli.run("top --once -w table --hex").lines().any(is_bordered_hex)
    })
    .await;
    cli.fails("--keyspace shop --user app:pw top --once", "permission denied");

    let names_caller =
        |line: &str| ["took too long", "shop", "root", "127.0.0.1", "orders/17"].map(|it| line.contains(it));
    let is_logged = async || cluster.log(2).lines().any(|line| names_caller(line) == [true; 5]);
    eventually("the slow request's log line", is_logged).await;
    assert!(!cluster.log(2).contains("confidential"));

    cluster.kill9(1);
    cluster.kill9(2);
    let without_quorum = cli.run("top --once");
    assert!(without_quorum.contains("Warning: member m2 is left out"), "{without_quorum}");
}
