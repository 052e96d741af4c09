//! The JSON gateway's responses match etcd's byte for byte.

use quorate_testkit::Server;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::tools::{bundled, skip};

const REQUESTS: &str = include_str!("gateway/requests.txt");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_match_etcd() {
    let Some(etcd) = bundled("etcd") else { return skip("etcd 3.5.1 (cargo xtask install-tools)") };
    // Responses include member names and peer URLs, so both clusters have one member.
    let theirs = Cluster::start_with(Server::at(&etcd), ClusterSpec::new(1)).await.expect("etcd");
    // etcd's default, which adds headers to every response.
    let Some(ours) = Cluster::start(ClusterSpec::new(1).flag("--cors=*")).await else { return };
    let mut differences = Vec::new();
    let mut request_count = 0;
    for line in REQUESTS.lines().filter(|line| !line.starts_with('#')) {
        let send = async |cluster: &Cluster| {
            let address = cluster.endpoint(0).replace("http://", "");
            let response = http::request(&address, line).await;
            let mut response = response.unwrap_or_else(|error| panic!("{line}: {error:#}"));
            response.body = response.body.replace(&cluster.peer_url(0), "PEER");
            response
        };
        let (theirs, ours) = tokio::join!(send(&theirs), send(&ours));
        request_count += 1;
        if theirs != ours {
            differences.push(format!("{line}\n  etcd:    {theirs:?}\n  Quorate: {ours:?}"));
        }
    }
    assert!(differences.is_empty(), "{} of {request_count} differ:\n{}", differences.len(), differences.join("\n"));
    assert!(request_count > 100, "{request_count} requests");
}
