//! `quorate check health` and the console's overview in a cluster with named keyspaces.

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::quorate::Quorate;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_check_covers_a_keyspaces_quota_backup_and_quorum() {
    let Some(quorate) = Quorate::find() else { return };
    let spec = ClusterSpec { zones: ["a", "a", "b"].map(String::from).into(), ..ClusterSpec::new(3) };
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    let endpoint = cluster.endpoint(0);
    let run = |arguments: &str| {
        let common = ["--endpoints", &endpoint, "--command-timeout=20s"];
        let output = quorate.output(&common.into_iter().chain(arguments.split(' ')).collect::<Vec<_>>());
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let overview = async |keyspace: &str| {
        let line = format!("POST /v3/quorate/overview @Quorate-Keyspace={keyspace} {{}}");
        http::request(endpoint.trim_start_matches("http://"), &line).await.unwrap().body
    };
    let not_a_directory = cluster.dir().join("file");
    std::fs::write(&not_a_directory, "").unwrap();
    let url = format!("file://{}/archive", not_a_directory.display());
    let admin = Client::connect([&endpoint], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    admin
        .keyspace_create("small", KeyspaceOptions::new().open(true).quota_bytes(1 << 20).backup_url(&url), None)
        .await
        .unwrap();
    admin.keyspace_create("single", KeyspaceOptions::new().open(true).replicas(1).zones(["b"]), None).await.unwrap();

    let has_backup_error = async || run("--keyspace small check health --cluster").contains("cannot write the backup");
    eventually("the failing backup", has_backup_error).await;
    assert_eq!(overview("small").await.matches(r#""quota_bytes":"1048576""#).count(), 3);
    // The keyspace's status takes the error from the backup periodically.
    let is_in_status =
        async || admin.keyspace_status("small").await.unwrap().backups.iter().any(|it| !it.error.is_empty());
    eventually("the error in the keyspace's status", is_in_status).await;
    let output = run("check health --cluster");
    assert!(output.contains("keyspace small has a failing backup") && !output.contains("no backup"), "{output}");

    for command in ["user add root:pw", "user add monitor:pw", "auth enable"] {
        run(command);
    }
    let output = run("--user monitor:pw check health");
    assert!(output.contains("has a failing backup"), "{output}");
    assert!(!output.contains("small") && !output.contains("/archive"), "{output}");
    run("--user root:pw auth disable");

    cluster.kill9(2);
    let has_leader = async || admin.keyspace_status("small").await.unwrap().state == "degraded";
    eventually("the other keyspace to have a leader", has_leader).await;
    let outage = "keyspace single is unavailable";
    let output = run("check health");
    assert!(output.contains(&format!("CRITICAL: {outage}")), "{output}");
    assert!(overview("default").await.contains(outage));
    assert!(!run("--keyspace small check health").contains(outage) && !overview("small").await.contains(outage));
}
