//! A member that has restarted and cannot become ready describes itself, serves no data, and costs clients no request.

use std::time::Duration;

use quorate_client::health::NOT_READY;
use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::Etcdctl;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::home::Home;

/// HTTP/2's preface and empty SETTINGS, after which a gRPC client waits for the server's.
const CLIENT_HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_survivor_responds_to_diagnosis_and_holds_other_clients() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
    cluster.client(0).put("k", "v").await.unwrap();
    (0..3).for_each(|member| cluster.kill9(member));
    cluster.restart(0);
    // It stands for the members that a client of the survivor can still use.
    let Some(healthy) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let endpoint = cluster.endpoint(0);
    let address = endpoint.trim_start_matches("http://");
    eventually("the client port", async || http::request(address, "GET /version").await.is_ok()).await;
    let mut held = TcpStream::connect(address).await.unwrap();
    held.write_all(CLIENT_HELLO).await.unwrap();

    for (request, status, text) in [
        ("GET /metrics", "200", "etcd_server_has_leader 0"),
        ("GET /livez", "200", "ok"),
        ("GET /health", "503", "RAFT NO LEADER"),
        ("GET /health?serializable=true", "503", NOT_READY),
        ("GET /readyz?exclude=linearizable_read", "503", NOT_READY),
        ("POST /v3/cluster/member/list {}", "200", "peerURLs"),
        (r#"POST /v3/kv/range {"key":"aw==","serializable":true}"#, "503", "etcdserver: no leader"),
        (r#"POST /v3/watch {"create_request":{"key":"aw==","start_revision":1}}"#, "503", "etcdserver: no leader"),
        ("POST /v3/maintenance/snapshot {}", "503", "etcdserver: no leader"),
    ] {
        let response = http::request(address, request).await.unwrap();
        assert!(response.status.contains(status) && response.body.contains(text), "{request}: {response:?}");
    }
    std::thread::scope(|scope| {
        for (command, code, text) in [
            ("endpoint status", 0, NOT_READY),
            ("member list", 0, "started"),
            ("keyspace list", 0, "unavailable"),
            ("check health", 2, "no quorum: 1 of 3 voters up"),
            ("status", 1, "1 of 3 voters up, no quorum"),
        ] {
            let mut cli = quorate.command();
            cli.args(["--endpoints", &endpoint]).args(command.split(' '));
            scope.spawn(move || {
                let output = cli.output().unwrap();
                assert_eq!(output.status.code(), Some(code), "{command}: {output:?}");
                assert!(String::from_utf8_lossy(&output.stdout).contains(text), "{command}: {output:?}");
            });
        }
    });

    let both = [endpoint.clone(), healthy.endpoint(0)];
    let etcdctls = Etcdctl::all();
    for _ in 0..8 {
        Client::connect(&both, ConnectOptions::new()).await.unwrap().put("k", "v", None).await.unwrap();
        for etcdctl in &etcdctls {
            etcdctl.with_endpoints(&both).run(&["put", "k", "v"]).unwrap();
        }
    }
    assert!(timeout(Duration::from_millis(10), held.read_u8()).await.is_err(), "the member sent SETTINGS or closed");

    cluster.restart(1);
    let mut frame_start = [0; 4];
    timeout(WAIT_TIMEOUT, held.read_exact(&mut frame_start)).await.unwrap().unwrap();
    assert_eq!(frame_start[3], 4, "a connection that waited gets SETTINGS");
    assert_eq!(cluster.client(0).get("k", true).await.unwrap().1.unwrap().value, "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspaces_port_holds_clients_until_its_member_can_serve() {
    let Some(_quorate) = Quorate::find() else { return };
    let spec = ClusterSpec { keyspace_listeners: vec!["app".to_owned()], ..ClusterSpec::new(3) };
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    let admin = Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    admin.keyspace_create("app", KeyspaceOptions::new().replicas(3), None).await.unwrap();
    let url = cluster.keyspace_endpoint(0, "app");
    let address = url.trim_start_matches("http://");
    eventually("a write", async || quorate_tests::client::Client::new(&url, WAIT_TIMEOUT).put("k", "v").await).await;

    (0..3).for_each(|member| cluster.kill9(member));
    cluster.restart(0);
    eventually("the keyspace's port", async || http::request(address, "GET /version").await.is_ok()).await;
    let mut held = TcpStream::connect(address).await.unwrap();
    held.write_all(CLIENT_HELLO).await.unwrap();
    assert!(timeout(Duration::from_secs(1), held.read_u8()).await.is_err(), "the member sent SETTINGS or closed");

    cluster.restart(1);
    let mut frame_start = [0; 4];
    timeout(WAIT_TIMEOUT, held.read_exact(&mut frame_start)).await.unwrap().unwrap();
    assert_eq!(frame_start[3], 4, "a connection that waited gets SETTINGS");
}

#[test]
fn only_roots_certificate_gets_a_status_before_enable_auth_has_taken_effect() {
    let Some(mut home) = Home::new() else { return };
    home.start(
        "quorate cert init --dir . --hosts 127.0.0.1; quorate cert client app --dir .
         quorate server --name a --initial-cluster a=http://127.0.0.1:2380,b=http://127.0.0.2:2380 \
           --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380 \
           --listen-client-urls https://127.0.0.1:2379 --advertise-client-urls https://127.0.0.1:2379 \
           --cert-file member.crt --key-file member.key --trusted-ca-file ca.crt --client-cert-auth \
           --enable-auth > log 2>&1 &",
    );
    let cli = |user| format!("quorate --endpoints 127.0.0.1:2379 --cacert ca.crt --cert {user}.crt --key {user}.key");
    home.wait_for(&format!("{} endpoint status", cli("client")), &[NOT_READY]);
    home.fails(&format!("{} --command-timeout 3s endpoint status", cli("app")), "(etcdserver: no leader)");
}
