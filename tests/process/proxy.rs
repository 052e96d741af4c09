//! `quorate gateway` and `quorate grpc-proxy` between real clients and a cluster.

use std::fmt::Debug;
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use quorate_client::{BrowseOptions, Client, ConnectOptions, GetOptions, KeyspaceOptions, PutOptions, WatchOptions};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, MemberAddRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use quorate_proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use quorate_testkit::{Process, free_address};
use quorate_tests::burst::BurstClient;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::{Etcdctl, bundled, program, skip};
use tokio::sync::mpsc::UnboundedSender;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

/// A running proxy, killed on drop.
struct Proxy {
    process: Process,
    address: String,
}

impl Proxy {
    /// `line` holds the subcommand and its flags. `HERE` stands for the listen address.
    fn start(binary: &Path, dir: &Path, endpoints: &[String], line: &str) -> Proxy {
        let address = free_address();
        let mut command = program(binary);
        command.args(line.replace("HERE", &address).split_whitespace());
        command.args(["--listen-addr", &address, "--endpoints", &endpoints.join(",")]);
        let process = Process::start(command, dir.join(format!("proxy-{address}.log"))).expect("a proxy");
        process.wait_until("the proxy to listen", || TcpStream::connect(&address).is_ok());
        Proxy { process, address }
    }

    async fn client(&self) -> Client {
        connect(std::slice::from_ref(&self.address)).await
    }

    async fn page(&self, path: &str) -> String {
        http::request(&self.address, &format!("GET {path}")).await.expect("a response").body
    }
}

async fn connect(endpoints: &[String]) -> Client {
    Client::connect(endpoints, ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.expect("a client")
}

async fn wait_until_equal<T: PartialEq + Debug>(expected: T, probe: impl AsyncFn() -> T) {
    eventually(&format!("{expected:?}"), async || accept_if(probe().await, |seen| *seen == expected)).await;
}

async fn keys(client: &Client) -> Vec<String> {
    let all = client.get("", GetOptions::new().prefix()).await.expect("a read").kvs;
    all.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_and_watches_survive_the_loss_of_any_member() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
    let mut routes = Vec::new();
    for line in ["gateway start", "grpc-proxy start"] {
        let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), line);
        let client = proxy.client().await;
        routes.push((line, client.watch(line, None).await.expect("a watch"), client, proxy));
    }
    for member in 0..3 {
        cluster.kill9(member);
        cluster.wait_serving().await;
        for (key, watch, client, _) in &mut routes {
            // Read first: unlike a write, a read is retried if it hits a connection that has just broken.
            client.get(*key, None).await.expect("a read");
            for _ in 0..4 {
                let written = client.put(*key, "v", None).await.expect("a put").revision;
                let batch = tokio::time::timeout(WAIT_TIMEOUT, watch.next())
                    .await
                    .expect("a timely response")
                    .unwrap()
                    .unwrap();
                assert_eq!(
                    batch.events.iter().map(|event| event.kv.mod_revision).collect::<Vec<_>>(),
                    [written],
                    "{key}"
                );
            }
        }
        cluster.restart(member);
        cluster.wait_member_serving(member).await;
    }

    // Without a quorum, the proxy still serves what a single member can.
    let (key, _, client, proxy) = &routes[1];
    assert_eq!(proxy.page("/health").await, r#"{"health":"true","reason":""}"#);
    assert!(proxy.page("/metrics").await.contains("etcd_server_has_leader 1"));
    let puts = r#"grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 12"#;
    assert!(proxy.page("/proxy/metrics").await.contains(puts));
    (0..2).for_each(|member| cluster.kill9(member));
    eventually("the lost leader", async || proxy.page("/health").await.contains("no leader")).await;
    assert_eq!(client.get(*key, GetOptions::new().serializable()).await.expect("a read").kvs[0].version, 12);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespacing_matches_etcds_proxy() {
    let Some(quorate) = Quorate::find() else { return };
    let (Some(etcd), Some(etcdctl)) = (bundled("etcd"), Etcdctl::all().pop()) else { return skip("etcd 3.5.1") };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let direct = connect(&cluster.endpoints()).await;
    let mut seen = Vec::new();
    for (binary, namespace) in [(etcd.as_path(), "e/"), (quorate.binary(), "q/")] {
        direct.put(namespace.replace('/', "0"), "outside", None).await.expect("a put");
        let line = format!("grpc-proxy start --advertise-client-url HERE --namespace {namespace}");
        let proxy = Proxy::start(binary, cluster.dir(), &cluster.endpoints(), &line);
        let etcdctl = etcdctl.with_endpoints(std::slice::from_ref(&proxy.address));
        let run = |line: &str| etcdctl.run(&line.split(' ').collect::<Vec<_>>()).unwrap();
        let mut output =
            ["put a 1", "put a 2 --prev-kv", "put b 3", "get  --prefix", "get a b", "member list"].map(run).concat();
        output += &etcdctl.run_with_input(&["txn"], "val(\"a\") = \"2\"\n\nput c 4\nget b --from-key\n\n\n").unwrap();
        output += &run("del b --from-key --prev-kv");
        seen.push(output.replace(&proxy.address, "HERE"));
    }
    assert_eq!(seen[0], seen[1]);
    assert_eq!(keys(&direct).await, ["e/a", "e0", "q/a", "q0"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_tells_that_it_has_not_checked_the_members_behind_a_proxy() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let line = "grpc-proxy start --advertise-client-url HERE";
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), line);
    proxy.client().await.put("k", "v", None).await.unwrap();
    let output = quorate.output(&["status", &format!("--endpoints={}", proxy.address)]);
    let status = String::from_utf8(output.stdout).unwrap();
    assert!(status.contains("WARNING, 0 of 1 voters up, 1 not checked"), "{status}");
    assert!(status.contains("no member was checked"), "{status}");

    let restart = quorate.output(&["check", "restart", &format!("--endpoints={}", proxy.address)]);
    let error = String::from_utf8(restart.stderr).unwrap();
    assert!(!restart.status.success() && error.contains("the endpoint is a proxy"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_leases_locks_and_elections_stay_in_their_namespace() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), "grpc-proxy start --namespace n/");
    let direct = connect(&cluster.endpoints()).await;
    let client = proxy.client().await;
    let mut watch = client.watch("", WatchOptions::new().prefix()).await.unwrap();
    let session = client.session(60).await.unwrap();
    let lease = session.lease();
    direct.put("outside", "", PutOptions::new().lease(lease)).await.unwrap();
    client.put("inside", vec![7; 1 << 20], PutOptions::new().lease(lease)).await.unwrap();
    let first = watch.next().await.unwrap().unwrap().events.remove(0).kv;
    assert_eq!((&first.key[..], first.value.len()), (&b"inside"[..], 1 << 20));
    assert_eq!(client.lease_time_to_live(lease).await.unwrap().unwrap().keys, [b"inside"]);

    let locks = client.lock_service();
    let elections = client.election_service();
    let key = locks.lock(LockRequest { name: "lock".into(), lease }).await.unwrap().key;
    let leader =
        elections.campaign(CampaignRequest { name: "vote".into(), lease, value: "1".into() }).await.unwrap().leader;
    elections.proclaim(ProclaimRequest { leader: leader.clone(), value: "2".into() }).await.unwrap();
    let leader_kv = elections.leader(LeaderRequest { name: "vote".into() }).await.unwrap().kv.unwrap();
    assert_eq!((leader_kv.key, leader_kv.value), (format!("vote/{lease:x}").into(), "2".into()));
    assert_eq!(
        keys(&direct).await,
        ["n/inside", &format!("n/lock/{lease:x}"), &format!("n/vote/{lease:x}"), "outside"]
    );
    locks.unlock(UnlockRequest { key }).await.unwrap();
    elections.resign(ResignRequest { leader }).await.unwrap();
    assert_eq!(keys(&direct).await, ["n/inside", "outside"]);

    let error = client.put("large", vec![7; 2 << 20], None).await.unwrap_err().to_string();
    assert!(error.contains("larger than max"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_keeps_its_request_id_and_stays_in_the_namespace() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), "grpc-proxy start --namespace n/");
    let direct = connect(&cluster.endpoints()).await;
    proxy.client().await.db().put("k", "v").await.unwrap();
    assert_eq!(keys(&direct).await, ["n/k"]);
    assert_eq!(crate::request_ids::settle(&direct, 0).await, Some(false), "the put has enabled request IDs");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn browsing_stays_in_the_namespace() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), "grpc-proxy start --namespace n/");
    let direct = connect(&cluster.endpoints()).await;
    let client = proxy.client().await;
    for key in ["a", "n/a/1", "n0"] {
        direct.put(key, "", None).await.unwrap();
    }
    client.put_with_ttl("b", "", Duration::from_hours(1), None).await.unwrap();
    assert_eq!(keys(&direct).await, ["a", "n/a/1", "n/b", "n0"]);

    let first = client.list("", BrowseOptions::new().limit(1)).await.unwrap();
    let second = client.list("", first.next).await.unwrap();
    assert_eq!((&first.items[0].key[..], &second.items[0].key[..], second.next), (&b"a/"[..], &b"b"[..], None));
    let changes = client.diff("", 1, None).await.unwrap().items;
    assert_eq!(changes.into_iter().map(|change| change.after.unwrap().key).collect::<Vec<_>>(), ["a/1", "b"]);
    let usage = client.usage("", BrowseOptions::new().limit(1)).await.unwrap().items;
    assert_eq!(usage.into_iter().map(|usage| usage.prefix).collect::<Vec<_>>(), ["a/", ""]);
    assert_eq!(client.history("a", None).await.unwrap().items, []);
    assert_eq!(client.history("b", None).await.unwrap().items[0].kv.as_ref().unwrap().key, "b");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_never_read_do_not_block_others() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), "grpc-proxy start");
    let client = proxy.client().await;
    for number in 0..6 {
        client.put(format!("large/{number}"), vec![7; 1 << 20], None).await.unwrap();
    }
    // A client watches all these values, never reads a response and keeps sending requests. It connects through a TCP
    // gateway so that the test can cut its connection.
    let tcp_gateway =
        Proxy::start(quorate.binary(), cluster.dir(), std::slice::from_ref(&proxy.address), "gateway start");
    let greedy = quorate_tests::client::Client::new(&format!("http://{}", tcp_gateway.address), WAIT_TIMEOUT);
    let create = |key: String| {
        let create =
            WatchCreateRequest { key: key.into(), range_end: "z".into(), start_revision: 1, ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let mut unread = Vec::new();
    for _ in 0..6 {
        let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
        requests.send(create("large/".into())).unwrap();
        unread.push((requests, greedy.watch().watch(UnboundedReceiverStream::new(receiver)).await.unwrap()));
    }
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_millis(700)).await;
        assert_eq!(keys(&client).await.len(), 6);
        for (requests, _) in &unread {
            (0..25).for_each(|_| requests.send(create("x".repeat(30_000))).unwrap());
        }
    }
    tcp_gateway.process.kill();
    eventually("the streams to close", async || {
        proxy.page("/metrics").await.contains("etcd_debugging_mvcc_watch_stream_total 0\n")
    })
    .await;
    // The only open request is this scrape.
    eventually("the requests to end", async || {
        proxy.page("/proxy/metrics").await.contains("quorate_requests_open 1\n")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_do_not_inherit_the_proxys_permissions() {
    let Some(quorate) = Quorate::find() else { return };
    let cluster = SecureCluster::with_users().await;
    cluster.write(&cluster.ca.issue("root", &[]), "root");
    let line = "grpc-proxy start --cacert @ca.pem --cert @root.pem --key @root.key --trusted-ca-file @ca.pem \
                --cert-file @server.pem --key-file @server.key --advertise-client-url HERE \
                --resolver-prefix proxies --resolver-ttl 60";
    let line = line.replace('@', &format!("{}/", cluster.dir().display()));
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), &line);
    let proxy_endpoints = || vec![format!("https://{}", proxy.address)];
    let error = cluster.connect(proxy_endpoints(), None).await.put("app/a", "1", None).await.unwrap_err();
    assert_eq!(error.to_string(), "etcdserver: user name is empty");
    let app = cluster.connect(proxy_endpoints(), Some(("app", "plain"))).await;
    app.put("app/a", "1", None).await.unwrap();
    assert!(app.put("other", "1", None).await.unwrap_err().is_permission_denied());
    assert!(app.metrics().await.unwrap().contains("quorate_auth_enabled 1"));
    // The proxy uses its own permissions to register itself.
    let root = cluster.connect(proxy_endpoints(), Some(("root", "secret"))).await;
    wait_until_equal(vec!["app/a".to_owned(), format!("proxies/{}", proxy.address)], async || keys(&root).await).await;
    let without_certificate =
        ["--endpoints", &proxy_endpoints()[0], "--cacert", &cluster.file("ca.pem"), "--command-timeout=1s"];
    quorate.run_failing(&[&without_certificate[..], &["member", "list"]].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxies_discover_each_other_and_sync_their_endpoints() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(etcd) = bundled("etcd") else { return skip("etcd 3.5.1") };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
    let line = "grpc-proxy start --advertise-client-url HERE --resolver-prefix proxies --resolver-ttl 5";
    let theirs = Proxy::start(&etcd, cluster.dir(), &cluster.endpoints(), line);
    let line = format!("{line} --endpoints-auto-sync-interval 100ms");
    let ours = Proxy::start(quorate.binary(), cluster.dir(), &[cluster.endpoint(0)], &line);
    let member_count = async |proxy: &Proxy| proxy.client().await.member_list().await.unwrap().len();
    wait_until_equal([2, 2], async || [member_count(&ours).await, member_count(&theirs).await]).await;
    theirs.process.kill();
    wait_until_equal(1, async || member_count(&ours).await).await;
    cluster.kill9(0);
    ours.client().await.get("a", None).await.expect("a read through a discovered member");
}

/// A renewal stream and a watch on one connection, which never retries and sends no pings.
struct Streams {
    client: quorate_tests::client::Client,
    _renewals: UnboundedSender<LeaseKeepAliveRequest>,
    renewed: Streaming<LeaseKeepAliveResponse>,
    _watches: UnboundedSender<WatchRequest>,
    events: Streaming<WatchResponse>,
}

impl Streams {
    /// Opens them, and returns them if they have reached the member with the ID `member_id`.
    async fn open(proxy: &Proxy, member_id: u64) -> Option<Streams> {
        let client = quorate_tests::client::Client::new(&format!("http://{}", proxy.address), WAIT_TIMEOUT);
        let (renewals, receiver) = tokio::sync::mpsc::unbounded_channel();
        renewals.send(LeaseKeepAliveRequest { id: 7 }).ok()?;
        let mut renewed =
            client.lease().lease_keep_alive(UnboundedReceiverStream::new(receiver)).await.ok()?.into_inner();
        let (watches, receiver) = tokio::sync::mpsc::unbounded_channel();
        let create = WatchCreateRequest { key: "quiet".into(), ..Default::default() };
        watches.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).ok()?;
        let mut events = client.watch().watch(UnboundedReceiverStream::new(receiver)).await.ok()?.into_inner();
        let headers = [renewed.message().await.ok()??.header?, events.message().await.ok()??.header?];
        let has_reached = headers.iter().all(|header| header.member_id == member_id);
        has_reached.then_some(Streams { client, _renewals: renewals, renewed, _watches: watches, events })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_leave_a_frozen_member() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
    let follower = (cluster.wait_leader().await + 1) % 3;
    let follower_id = cluster.member_id(follower, follower).await.expect("an ID");
    let mut routes = Vec::new();
    // Pings would end the gRPC proxy's streams too.
    for line in ["gateway start", "grpc-proxy start --dial-keepalive-time 1h"] {
        let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), line);
        let streams = eventually("streams on the follower", async || Streams::open(&proxy, follower_id).await).await;
        routes.push((streams, proxy));
    }
    cluster.stop(follower);
    for (mut streams, proxy) in routes {
        let ends = async { (streams.renewed.message().await, streams.events.message().await) };
        let (renewed, event) = tokio::time::timeout(WAIT_TIMEOUT, ends).await.expect("the streams end");
        assert!(renewed.is_err() && event.is_err(), "{renewed:?}, {event:?}");
        eventually("the same client to write", async || streams.client.put("a", "1").await).await;
        for _ in 0..6 {
            proxy.client().await.put("a", "1", None).await.expect("a put on a new connection");
        }
    }
}

/// The tunnel and the proxy's connections must outlast the responses that cross a cancellation. A watch shares all of
/// them with the reads, whereas renewals have their own tunnel.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceled_calls_end_no_other_stream() {
    let Some(quorate) = Quorate::find() else { return };
    let mut spec = ClusterSpec::new(2).with_peer_delay(Duration::from_millis(50));
    spec.zones = vec!["a".into(), "b".into()];
    spec.keyspace_listeners = vec!["shop".into()];
    let Some(cluster) = Cluster::start(spec).await else { return };
    let on_second_member = KeyspaceOptions::new().zones(["b"]).replicas(1);
    connect(&cluster.endpoints()).await.keyspace_create("shop", on_second_member, None).await.expect("a keyspace");
    let forwarder = [cluster.keyspace_endpoint(0, "shop")];
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &forwarder, "grpc-proxy start");
    connect(&forwarder).await.put("probe", "v", None).await.expect("a put");

    let client = BurstClient::connect(&format!("http://{}", proxy.address)).await.expect("a connection");
    let mut stream = client.watches().await.expect("a stream");
    stream.create().await.expect("a first watch");
    for _ in 0..6 {
        client.cancel_burst(500).await.expect("a read");
        stream.create().await.expect("another watch on the same stream");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alives_avoid_a_learner() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec { has_stable_leader: true, ..ClusterSpec::new(1) }).await else {
        return;
    };
    let voter = connect(&[cluster.endpoint(0)]).await;
    voter.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("a lease");
    let learner = cluster.prepare_member();
    let add = MemberAddRequest { peer_urls: vec![cluster.peer_url(learner)], is_learner: true };
    voter.cluster().member_add(add).await.expect("a learner");
    cluster.restart(learner);
    eventually("the learner to have a leader", async || {
        cluster.client(learner).status().await.is_ok_and(|status| status.leader != 0)
    })
    .await;
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), "grpc-proxy start");
    // Each connection picks a member at random. The bare client does not retry.
    let all_are_renewed = async || {
        for _ in 0..30 {
            let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", proxy.address)).expect("a URL");
            let mut leases = LeaseClient::new(endpoint.connect_lazy());
            let renewals = leases.lease_keep_alive(tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }])).await?;
            renewals.into_inner().message().await?;
        }
        Ok::<(), tonic::Status>(())
    };
    wait_until_equal(Ok(()), async || all_are_renewed().await.map_err(|status| status.to_string())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_member_urls_fall_back_to_the_configured_endpoints() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    // The member advertises a gateway's address.
    let gateway = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), "gateway start");
    let advertised = format!("http://{}", gateway.address);
    cluster.kill9(0);
    cluster.restart_with(0, &[&format!("--advertise-client-urls={advertised}")]);
    cluster.wait_serving().await;
    let line = "grpc-proxy start --endpoints-auto-sync-interval 100ms";
    let proxy = Proxy::start(quorate.binary(), cluster.dir(), &cluster.endpoints(), line);
    let log = cluster.dir().join(format!("proxy-{}.log", proxy.address));
    eventually("the advertised URL", async || std::fs::read_to_string(&log).is_ok_and(|log| log.contains(&advertised)))
        .await;
    gateway.process.kill();
    proxy.client().await.get("a", None).await.expect("a read through the configured endpoint");
}

#[test]
fn invalid_configurations_are_rejected_at_startup() {
    let Some(quorate) = Quorate::find() else { return };
    let address = free_address();
    for (line, expected) in [
        ("gateway start --endpoints HERE", "is this proxy itself"),
        ("grpc-proxy start --endpoints http://HERE", "is this proxy itself"),
        ("gateway start --endpoints nowhere", "is not host:port"),
        ("grpc-proxy start --trusted-ca-file ca.pem", "needs TLS"),
        ("grpc-proxy start --resolver-prefix p", "--resolver-ttl"),
        ("grpc-proxy start --metrics-addr https://127.0.0.1:1", "requires --cert-file"),
        ("grpc-proxy start --experimental-leasing-prefix p", "does not cache values"),
    ] {
        let line = format!("{line} --listen-addr HERE").replace("HERE", &address);
        let (_, output) = quorate.run_failing(&line.split(' ').collect::<Vec<_>>());
        assert!(output.contains(expected), "{line}: {output}");
    }
}
