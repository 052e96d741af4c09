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
