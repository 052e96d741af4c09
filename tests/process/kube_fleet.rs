//! Three kube-apiservers on three keyspaces of one cluster, while a member is added, one is drained and one is killed.
//!
//! Each reaches its keyspace through listeners that are bound to it, and authenticates by certificate. The test takes
//! minutes, so it runs only with `cargo xtask test kube_fleet --run-ignored only`.

use std::process::Command;

use quorate_client::{Client, KeyspaceOptions};
use quorate_testkit::free_port;
use quorate_testkit::wait::eventually;
use quorate_tests::kubernetes::kube_apiserver;
use quorate_tests::programs::Program;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::script;

use crate::slow::alone::kube_apiserver::{PROGRESS_FLAG, start_apiserver};

const KEYSPACES: [&str; 3] = ["a", "b", "c"];
const MEMBERS: usize = 5;

/// Waits until all keyspaces are healthy, and the members that hold replicas are exactly `expected`.
async fn wait_for_holders(admin: &Client, expected: &[&str]) {
    eventually(&format!("replicas on {expected:?}"), async || {
        let keyspaces = admin.keyspace_list().await.unwrap_or_default();
        let named = || keyspaces.iter().skip(1);
        let mut holders: Vec<_> = named().flat_map(|it| &it.replicas).map(|it| it.member_name.as_str()).collect();
        holders.sort_unstable();
        holders.dedup();
        let is_placed = holders == expected && named().all(|keyspace| keyspace.state == "healthy");
        is_placed.then_some(()).ok_or(keyspaces)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn three_kube_apiservers_lose_no_write_and_no_event_while_members_change() {
    let Some(binary) = kube_apiserver() else { return };
    let mut cluster = SecureCluster::new(MEMBERS, "https");
    cluster.omit_initial_cluster();
    cluster.write(&cluster.ca.issue("server", &["127.0.0.1", "localhost"]), "server");
    for (common_name, file) in [("root", "root"), ("root", "client"), ("root@a", "a"), ("root@b", "b"), ("root@c", "c")]
    {
        cluster.write(&cluster.ca.issue(common_name, &[]), file);
    }
    std::fs::write(cluster.dir().join("tokens.csv"), "admin-token,admin,admin,system:masters\n").expect("a file");
    let urls = KEYSPACES.map(|_| [(); MEMBERS].map(|()| format!("https://127.0.0.1:{}", free_port().expect("a port"))));
    let join: Vec<_> = (0..3).map(|member| cluster.peer_url(member)).collect();
    for member in 0..MEMBERS {
        let bound: Vec<_> =
            KEYSPACES.iter().zip(&urls).map(|(name, urls)| format!("{name}={}", urls[member])).collect();
        let own = vec![
            format!("--join={}", join.join(",")),
            format!("--listen-keyspace-urls={}", bound.join(",")),
            "--dead-member-timeout=10s".to_owned(),
            PROGRESS_FLAG.to_owned(),
        ];
        let flags = [cluster.client_flags("server"), cluster.peer_flags("server"), own].concat();
        cluster.set_flags(member, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    }
    (0..4).for_each(|member| cluster.spawn(member));
    let admin = cluster.connect(cluster.endpoints(), None).await;
    wait_until_members(&admin, 4).await;
    for name in KEYSPACES {
        admin.keyspace_create(name, KeyspaceOptions::new(), Some("secret")).await.expect("a keyspace");
    }
    wait_for_holders(&admin, &["m0", "m1", "m2", "m3"]).await;
    for endpoint in &cluster.endpoints()[..4] {
        admin.at(endpoint).expect("a client").put("k", "v", None).await.expect("a learner serves the default keyspace");
    }

    let ports = KEYSPACES.map(|_| free_port().expect("a port"));
    let _servers: Vec<_> =
        (0..3).map(|n| start_apiserver(&binary, &cluster, &urls[n], KEYSPACES[n], ports[n], &[])).collect();
    let mut command = Command::new("python3");
    command.arg("-u").arg(script("kube_fleet_load.py")).args(ports.map(|port| port.to_string()));
    let mut load = Program::start(command);
    load.expect_line("running");

    cluster.spawn(4);
    wait_for_holders(&admin, &["m0", "m1", "m2", "m3", "m4"]).await;
    let first = admin.member_list().await.expect("the members").into_iter().find(|member| member.name == "m0");
    admin.member_drain(first.expect("m0").id).await.expect("a drain of m0");
    wait_for_holders(&admin, &["m1", "m2", "m3", "m4"]).await;
    cluster.kill9(1);
    wait_for_holders(&admin, &["m2", "m3", "m4"]).await;
    load.send_line("stop");
    load.finish();
}

async fn wait_until_members(admin: &Client, count: usize) {
    let is_whole = async || {
        admin.keyspace_status("default").await.is_ok_and(|it| it.replicas.len() == count && it.state == "healthy")
    };
    eventually(&format!("{count} members"), is_whole).await;
}
