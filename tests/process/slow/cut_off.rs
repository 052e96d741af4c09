//! A member that has lost its peers or its leader: etcd's Go client, as etcdctl, leaves it, or it forwards.

use quorate_client::{Client, ConnectOptions};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_testkit::Server;
use quorate_testkit::wait::eventually;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::tools::{Etcdctl, skip};

/// Long enough for a starved machine. It costs nothing while a call succeeds.
const PATIENCE: [&str; 2] = ["--command-timeout=60s", "--dial-timeout=60s"];

const ROOT: &str = "--user=root:secret";

/// Returns a cluster, and one of its followers.
async fn start(etcdctl: &Etcdctl, has_passwords: bool) -> Option<(Cluster, usize)> {
    let spec = ClusterSpec::new(3).in_namespaces();
    let cluster = Cluster::start(spec).await.filter(Cluster::is_quorate)?;
    let leader = cluster.wait_leader().await;
    let etcdctl = etcdctl.with_endpoints(&cluster.endpoints());
    if has_passwords {
        for command in
            [&["user", "add", "root:secret"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]]
        {
            run(&etcdctl, command);
        }
    }
    Some((cluster, (leader + 1) % 3))
}

#[track_caller]
fn run(etcdctl: &Etcdctl, args: &[&str]) -> String {
    etcdctl
        .run(&[&PATIENCE[..], args].concat())
        .unwrap_or_else(|error| panic!("etcdctl {}: {error:#}", etcdctl.version))
}

/// Cuts the member off, and waits until it sends the Go client away.
async fn cut_off(cluster: &Cluster, etcdctl: &Etcdctl, member: usize, credentials: &[&str]) {
    cluster.links().split(&[member], &[(member + 1) % 3, (member + 2) % 3]).expect("a partition");
    let alone = etcdctl.with_endpoints(&[cluster.endpoint(member)]);
    eventually("the member to send the client away", async || {
        let read = alone.run(&[credentials, &["--command-timeout=1s", "--dial-timeout=1s", "get", "k"][..]].concat());
        read.is_err_and(|error| format!("{error:#}").contains("there is no connection available"))
    })
    .await;
}

async fn each_put_is_applied_once(has_passwords: bool) {
    let versions = Etcdctl::all();
    let Some(first) = versions.first() else { return skip("etcdctl (cargo xtask install-tools)") };
    let Some((cluster, member)) = start(first, has_passwords).await else { return };
    let credentials = if has_passwords { &[ROOT][..] } else { &[] };
    cut_off(&cluster, first, member, credentials).await;

    let mut endpoints = cluster.endpoints();
    for etcdctl in &versions {
        for _ in 0..6 {
            endpoints.rotate_left(1);
            run(&etcdctl.with_endpoints(&endpoints), &[credentials, &["put", "k", "v"][..]].concat());
        }
    }
    if !has_passwords {
        let alone = first.with_endpoints(&[cluster.endpoint(member)]);
        run(&alone, &["endpoint", "status"]);
        assert_eq!(run(&alone, &["get", "k", "--consistency=s"]), "");
    }
    cluster.links().heal().expect("heal the partition");
    let fields = run(&first.with_endpoints(&endpoints), &[credentials, &["get", "k", "-w", "fields"][..]].concat());
    assert!(fields.contains(&format!("\"Version\" : {}\n", 6 * versions.len())), "{fields}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_go_client_repeats_its_puts_on_another_member() {
    each_put_is_applied_once(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_go_client_logs_in_on_another_member() {
    each_put_is_applied_once(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of an earlier commit in QUORATE_OLD_BIN"]
async fn a_member_behind_a_firewall_forwards_in_a_mixed_version_cluster() {
    let Some(old) = std::env::var_os("QUORATE_OLD_BIN") else {
        return skip("QUORATE_OLD_BIN, a build of an earlier commit");
    };
    let spec = ClusterSpec::new(3).in_namespaces();
    let Some(mut cluster) = Cluster::start_with(Server::at(old.as_ref()), spec).await else { return };
    cluster.terminate(0).await;
    cluster.set_server(0, Server::find().expect("a server binary"));
    cluster.restart(0);
    cluster.wait_serving().await;
    let own_id = cluster.member_id(0, 0).await.unwrap();

    cluster.links().add_firewall(0).expect("a firewall");
    let client = Client::connect([cluster.endpoint(0)], ConnectOptions::new()).await.unwrap();
    eventually("an old member to execute a put", async || {
        let put = client.kv().put(PutRequest { key: "k".into(), ..PutRequest::default() }).await;
        put.is_ok_and(|response| response.header.is_some_and(|header| header.member_id != own_id))
    })
    .await;
}
