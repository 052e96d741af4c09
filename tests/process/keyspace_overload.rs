//! A keyspace whose clients reach one of the server's limits leaves capacity for the others.

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient, watch_client::WatchClient};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http::request;
use quorate_tests::quorate::Quorate;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

/// Large enough to count against the limits on request and response bytes.
const VALUE_BYTES: usize = 200_000;

/// The member that has no replica of the named keyspaces.
const FORWARDER: usize = 1;

/// Two members with the keyspaces `busy` and `quiet`, each on its own port.
struct Fleet(Cluster);

impl Fleet {
    async fn start(flag: &str) -> Option<Self> {
        Quorate::find()?;
        let zones = ["a", "b"].map(String::from).into();
        let names = ["busy", "quiet"];
        let spec = ClusterSpec { zones, keyspace_listeners: names.map(String::from).into(), ..ClusterSpec::new(2) };
        let cluster = Cluster::start(spec.flag(flag)).await?;
        let admin = Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
        for name in names {
            admin.keyspace_create(name, KeyspaceOptions::new().replicas(1).zones(["a"]), None).await.unwrap();
        }
        let fleet = Self(cluster);
        fleet.put_and_get(FORWARDER, "busy", VALUE_BYTES).await.unwrap();
        Some(fleet)
    }

    fn address(&self, member: usize, keyspace: &str) -> String {
        let url =
            if keyspace == "default" { self.0.endpoint(member) } else { self.0.keyspace_endpoint(member, keyspace) };
        url.trim_start_matches("http://").to_owned()
    }

    fn channel(&self, member: usize, keyspace: &str) -> Channel {
        let url = format!("http://{}", self.address(member, keyspace));
        Channel::from_shared(url).unwrap().timeout(WAIT_TIMEOUT).connect_lazy()
    }

    async fn put_and_get(&self, member: usize, keyspace: &str, bytes: usize) -> Result<(), Status> {
        let mut kv = KvClient::new(self.channel(member, keyspace));
        kv.put(PutRequest { key: "k".into(), value: vec![7; bytes].into(), ..Default::default() }).await?;
        kv.range(RangeRequest { key: "k".into(), ..Default::default() }).await.map(drop)
    }

    async fn assert_others_serve(&self, overloaded: &str) {
        for keyspace in ["default", "busy", "quiet"].into_iter().filter(|it| *it != overloaded) {
            for member in 0..2 {
                let outcome = self.put_and_get(member, keyspace, VALUE_BYTES).await;
                assert!(outcome.is_ok(), "{keyspace} on m{member} beside {overloaded}: {outcome:?}");
            }
        }
    }

    async fn metric(&self, member: usize, name: &str) -> usize {
        let metrics = request(&self.address(member, "default"), "GET /metrics").await.unwrap().body;
        metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).expect(name).parse().unwrap()
    }

    async fn wait_released(&self, gauge: &str) {
        eventually(gauge, async || self.metric(0, gauge).await + self.metric(1, gauge).await == 0).await;
    }
}

fn limit_of(rejection: &Status) -> Option<&str> {
    rejection.metadata().get("quorate-limit")?.to_str().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaked_streams() {
    let Some(fleet) = Fleet::start("--max-concurrent-requests=40").await else { return };
    for (member, keyspace) in [(0, "busy"), (FORWARDER, "busy"), (0, "default")] {
        let mut streams = Vec::new();
        let rejection = loop {
            let (requests, receiver) = tokio::sync::mpsc::channel(1);
            match WatchClient::new(fleet.channel(member, keyspace)).watch(ReceiverStream::new(receiver)).await {
                Ok(responses) => streams.push((requests, responses)),
                Err(rejection) => break rejection,
            }
        };
        assert_eq!(limit_of(&rejection), Some("max-concurrent-requests"));
        fleet.assert_others_serve(keyspace).await;
        assert_eq!(streams.len(), 20 + 8, "half of the limit, and half of the allowance for watches");
        drop(streams);
        fleet.wait_released("quorate_requests_open").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_renewals_have_a_tunnel_of_their_own() {
    let Some(fleet) = Fleet::start("--max-concurrent-requests=400").await else { return };
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
    let client = Client::connect([fleet.address(FORWARDER, "busy")], options).await.unwrap();
    let lease = client.lease_grant(600).await.unwrap();
    // The replica's member counts the scrape and each tunnel.
    let has_tunnels = async |count: usize| fleet.metric(0, "quorate_connections_open").await == 1 + count;
    eventually("one tunnel", async || has_tunnels(1).await).await;
    let _alive = client.lease_keep_alive(lease.id).await.unwrap();
    eventually("two tunnels", async || has_tunnels(2).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_uploads_to_the_json_gateway() {
    let Some(fleet) = Fleet::start("--max-inflight-bytes=1000000").await else { return };
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nQuorate-Keyspace: busy\r\nContent-Length: 900000\r\n\r\n";
    let mut upload = TcpStream::connect(fleet.address(FORWARDER, "default")).await.unwrap();
    upload.write_all(format!(r#"{head}{{"value":"{}"#, "A".repeat(800_000)).as_bytes()).await.unwrap();
    eventually("the upload", async || fleet.metric(FORWARDER, "quorate_requests_bytes").await == 800_010).await;
    let rejection = fleet.put_and_get(FORWARDER, "busy", VALUE_BYTES).await.unwrap_err();
    assert_eq!(limit_of(&rejection), Some("max-inflight-bytes"));
    fleet.assert_others_serve("busy").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaked_connections() {
    let Some(fleet) = Fleet::start("--max-connections=40").await else { return };
    let mut clients = Vec::new();
    loop {
        let mut kv = KvClient::new(fleet.channel(0, "busy"));
        if kv.range(RangeRequest { key: "absent".into(), ..Default::default() }).await.is_err() {
            break;
        }
        clients.push(kv);
    }
    fleet.assert_others_serve("busy").await;
    assert_eq!(clients.len(), 20);
    assert_ne!(fleet.metric(0, r#"quorate_connections_dropped_total{reason="keyspace_share"}"#).await, 0);
}

mod without_login {
    use super::*;
    use bytes::Bytes;
    use h2::client::SendRequest;
    use quorate_proto::etcdserverpb::{self as pb, auth_client::AuthClient};
    use tokio::task::JoinSet;

    const PASSWORD: &str = "password";

    /// A fleet in which `busy` has authentication on.
    async fn start_locked(flag: &str) -> Option<Fleet> {
        let fleet = Fleet::start(flag).await?;
        let mut auth = AuthClient::new(fleet.channel(0, "busy"));
        let root = pb::AuthUserAddRequest { name: "root".into(), password: PASSWORD.into(), ..Default::default() };
        auth.user_add(root).await.unwrap();
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
        auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        Some(fleet)
    }

    async fn log_in_and_put(fleet: &Fleet, member: usize) -> Result<(), quorate_client::Error> {
        let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).user("root", PASSWORD);
        let client = Client::connect([fleet.0.keyspace_endpoint(member, "busy")], options).await?;
        client.put("k", vec![7; VALUE_BYTES], None).await.map(drop)
    }

    /// The connection lives as long as `drivers`.
    async fn connect(address: &str, drivers: &mut JoinSet<Result<(), h2::Error>>) -> SendRequest<Bytes> {
        let (client, driver) = h2::client::handshake(TcpStream::connect(address).await.unwrap()).await.unwrap();
        drivers.spawn(driver);
        client
    }

    /// Begins a call, and resolves when the member has ended it.
    async fn stall(client: SendRequest<Bytes>, path: &str, start: &'static [u8]) -> Result<(), h2::Error> {
        let request = http::Request::post(format!("http://x/{path}")).header("content-type", "application/grpc");
        let (response, mut body) = client.ready().await?.send_request(request.body(()).unwrap(), false)?;
        body.send_data(start.into(), false)?;
        response.await?.into_body().trailers().await.map(drop)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn stalled_calls_leave_the_share_to_its_users() {
        const CALLS: usize = 600;
        const HALF_SENT: &[u8] = b"\0\0\0\0\x09\x0a";
        // The share is 200 calls, and the allowance for anonymous ones is 50.
        let Some(fleet) = start_locked("--max-concurrent-requests=400").await else { return };
        for member in [0, FORWARDER] {
            for (path, start, open_max) in [
                ("etcdserverpb.Watch/Watch", &[][..], 50),
                ("etcdserverpb.Auth/Authenticate", HALF_SENT, 220),
                ("etcdserverpb.KV/Put", HALF_SENT, 220),
            ] {
                let mut drivers = JoinSet::new();
                let client = connect(&fleet.address(member, "busy"), &mut drivers).await;
                let mut calls: JoinSet<_> = (0..CALLS).map(|_| stall(client.clone(), path, start)).collect();
                while calls.len() > open_max {
                    drop(tokio::time::timeout(WAIT_TIMEOUT, calls.join_next()).await.expect(path));
                }
                let outcome = log_in_and_put(&fleet, member).await;
                assert!(outcome.is_ok(), "beside {path} on m{member}: {outcome:?}");
                drop(drivers);
                fleet.wait_released("quorate_requests_open").await;
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn idle_connections_give_way_to_new_ones() {
        let Some(fleet) = start_locked("--max-connections=40").await else { return };
        let mut drivers = JoinSet::new();
        let mut idle = Vec::new();
        for (member, port) in [(0, "busy"), (FORWARDER, "busy"), (0, "default")] {
            for _ in 0..30 {
                idle.push(connect(&fleet.address(member, port), &mut drivers).await);
            }
            eventually("a user to be served", async || log_in_and_put(&fleet, member).await).await;
        }
        fleet.assert_others_serve("busy").await;
        assert_ne!(fleet.metric(0, r#"quorate_connections_dropped_total{reason="no_login"}"#).await, 0);
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_unread_response_that_exceeds_the_limit() {
        let Some(fleet) = Fleet::start("--max-response-buffer-bytes=1000000").await else { return };
        for member in [0, FORWARDER] {
            fleet.wait_released("quorate_answers_bytes").await;
            fleet.put_and_get(member, "busy", 1_200_000).await.unwrap();
            fleet.wait_released("quorate_answers_bytes").await;
            let socket = TcpStream::connect(fleet.address(member, "busy")).await.unwrap();
            let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
            let connection = tokio::spawn(connection);
            let range =
                http::Request::post("http://x/etcdserverpb.KV/Range").header("content-type", "application/grpc");
            let (response, mut body) = client.send_request(range.body(()).unwrap(), false).unwrap();
            let range_of_k: &[u8] = b"\0\0\0\0\x03\x0a\x01k";
            body.send_data(range_of_k.into(), true).unwrap();
            let _unread = response.await.unwrap();

            let rejection = fleet.put_and_get(member, "busy", VALUE_BYTES).await.unwrap_err();
            assert_eq!(limit_of(&rejection), Some("max-answer-bytes"));
            fleet.assert_others_serve("busy").await;
            connection.abort();
        }
    }
}
