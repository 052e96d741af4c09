//! Endpoint and URL forms, and bootstrapping next to members that are starting, down or part of another cluster.

use std::net::TcpListener;
use std::time::Duration;

use quorate_testkit::wait::eventually;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;

async fn start(nodes: usize) -> Option<(Quorate, Cluster)> {
    Some((Quorate::find()?, Cluster::start(ClusterSpec::new(nodes).with_fast_elections()).await?))
}

fn put(quorate: &Quorate, endpoints: &str, flags: &[&str]) {
    let args = [&["--endpoints", endpoints, "--command-timeout=20s", "put", "k", "v"], flags].concat();
    assert_eq!(quorate.run(&args).expect("a put"), "OK\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_skip_an_endpoint_that_accepts_but_does_not_serve() {
    let Some((quorate, cluster)) = start(1).await else { return };
    let starting = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoints = format!("{},{}", starting.local_addr().expect("the local address"), cluster.endpoint(0));
    for _ in 0..16 {
        put(&quorate, &endpoints, &[]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_and_the_cli_accept_etcds_address_forms() {
    let Some((quorate, mut cluster)) = start(1).await else { return };
    let url = cluster.endpoint(0);
    let socket = cluster.dir().join("s").display().to_string();
    let port = url.rsplit(':').next().expect("a port");
    cluster.kill9(0);
    let listen = format!("--listen-client-urls=HTTP://127.0.0.1:{port}, unix://@{socket},UNIXS:{socket}");
    cluster.restart_with(0, &[&listen, "--auto-tls"]);
    cluster.wait_serving().await;
    for prefix in ["", "http://", "HTTP://LOCALHOST", "http://u:p@127.0.0.1", "dns:///localhost", "[localhost]"] {
        put(&quorate, &format!("{prefix}:{port}"), &[]);
    }
    for prefix in ["unix:@", "unix-abstract:", "unixs://"] {
        put(&quorate, &format!("{prefix}{socket}"), &["--insecure-skip-tls-verify"]);
    }
    for prefix in ["unix:@", "unix:"] {
        put(&quorate, &format!("{prefix}{socket}"), &["--insecure-skip-tls-verify", "--insecure-transport=false"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_urls_match_by_address_when_founding_and_joining() {
    let Some((quorate, mut cluster)) = start(1).await else { return };
    let by_name = |url: String| url.replace("http://127.0.0.1", "HTTP://localhost");
    let id = cluster.member_id(0, 0).await.expect("the member ID");
    cluster.kill9(0);
    std::fs::remove_dir_all(cluster.data_dir(0)).expect("the data is removed");
    cluster.restart_with(0, &[&format!("--initial-advertise-peer-urls={}", by_name(cluster.peer_url(0)))]);
    cluster.wait_serving().await;
    assert_eq!(cluster.member_id(0, 0).await.expect("the member ID"), id);

    let new = cluster.prepare_member();
    let url = by_name(cluster.peer_url(new));
    quorate.run(&["--endpoints", &cluster.endpoint(0), "member", "add", "m1", "--peer-urls", &url]).expect("an add");
    cluster.restart(new);
    cluster.wait_member_serving(new).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_waits_for_an_older_cluster_to_release_its_ports() {
    let Some((quorate, mut cluster)) = start(2).await else { return };
    for member in 0..2 {
        cluster.kill9(member);
        std::fs::remove_dir_all(cluster.data_dir(member)).expect("the data is removed");
        cluster.restart_with(member, &["--initial-cluster-token=newer"]);
        eventually("the mismatch", async || cluster.log(0).contains("cluster ID mismatch")).await;
    }
    cluster.wait_serving().await;
    put(&quorate, &cluster.endpoint(0), &[]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_is_added_while_one_of_five_members_is_down() {
    let Some((quorate, mut cluster)) = start(5).await else { return };
    let leader = cluster.wait_leader().await;
    cluster.kill9((leader + 1) % 5);
    // The leader counts a member as active for two election timeouts.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    let new = cluster.prepare_member();
    let endpoint = cluster.endpoint(leader);
    let url = cluster.peer_url(new);
    let output = quorate.run(&["--endpoints", &endpoint, "member", "add", "m5", "--peer-urls", &url]).expect("an add");
    assert!(output.contains("added to cluster"), "{output}");
    cluster.restart(new);
    cluster.wait_member_serving(new).await;
}
