//! Learners that hold named keyspaces but not the default one, on real processes.

use std::path::Path;

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::quorate::Quorate;

const SECRET: &str = "only-for-voters";

async fn connect(cluster: &Cluster, member: usize, options: ConnectOptions) -> Client {
    Client::connect([cluster.endpoint(member)], options.timeout(WAIT_TIMEOUT)).await.expect("a client")
}

fn contains_secret(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains_secret(&entry.path())),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(SECRET)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_forwards_the_default_keyspace_and_stores_it_only_once_it_is_promoted() {
    let Some(quorate) = Quorate::find() else { return };
    let join = |peers: &[String], _: &[String]| vec![format!("--join={}", peers[0]), "--cluster-size=1".to_owned()];
    let Some(mut cluster) = Cluster::start_with_discovery(ClusterSpec::new(1), join).await else { return };
    let admin = connect(&cluster, 0, ConnectOptions::new()).await;
    admin.put("before", SECRET, None).await.expect("a put");
    admin.keyspace_create("a", KeyspaceOptions::new(), None).await.expect("a keyspace");
    let learner = cluster.prepare_member();
    cluster.restart(learner);
    cluster.wait_member_serving(learner).await;

    let client = connect(&cluster, learner, ConnectOptions::new()).await;
    let mut watch = client.watch("after", None).await.expect("a watch");
    assert_eq!(client.put("after", SECRET, None).await.expect("a put").revision, 3);
    assert_eq!(watch.next().await.expect("an event").expect("an event").events[0].kv.value, SECRET.as_bytes());
    let session = client.session(60).await.expect("a lease");
    session.lock(SECRET).await.expect("a lock").unlock().await.expect("an unlock");
    let endpoint = cluster.endpoint(learner);
    let request = async |line: &str| http::request(endpoint.trim_start_matches("http://"), line).await.expect("HTTP");
    assert!(request(r#"POST /v3/kv/range {"key":"YmVmb3Jl"}"#).await.body.contains(r#""count":"1""#));
    assert_eq!(request("GET /readyz").await.body, "ok\n");
    assert!(request("GET /health").await.body.contains(r#""health":"true""#));

    let run = |arguments: &str| {
        let common = ["--endpoints", &endpoint, "--command-timeout=60s"];
        quorate.run(&common.into_iter().chain(arguments.split(' ')).collect::<Vec<_>>())
    };
    let snapshot = cluster.dir().join("snapshot.db");
    run(&format!("snapshot save {} --keyspace default", snapshot.display())).expect("a snapshot");
    assert!(contains_secret(&snapshot));
    run("keyspace update a --open").expect("an open keyspace");
    run("user add root:pw").and_then(|_| run("auth enable")).expect("authentication");
    assert!(run("get before").is_err());
    assert!(run("--user root:pw get before").expect("a get").contains(SECRET));

    let admin = connect(&cluster, learner, ConnectOptions::new().user("root", "pw")).await;
    let holders = admin.keyspace_status("default").await.expect("a status").replicas;
    assert_eq!(holders.iter().map(|replica| replica.member_name.as_str()).collect::<Vec<_>>(), ["m0"]);
    assert!(contains_secret(&cluster.data_dir(0)) && !contains_secret(&cluster.data_dir(learner)));

    cluster.stop(learner);
    let copy = cluster.dir().join("copy");
    let copied = std::process::Command::new("cp").arg("-a").arg(cluster.data_dir(learner)).arg(&copy).status();
    cluster.cont(learner);
    assert!(copied.expect("cp").success());
    let offline = run(&format!("snapshot save {} --data-dir {}", snapshot.display(), copy.display()));
    assert!(offline.expect_err("no keys to save").to_string().contains("this member is catalog-only"));

    run("--user root:pw member scale-down 1 --keep m1").expect("a scale-down");
    eventually("the voter to exit", async || cluster.try_exit(0).is_some()).await;
    assert_eq!(admin.get("before", None).await.expect("a get").kvs[0].value, SECRET.as_bytes());
}
