//! Checks that each limit either applies backpressure or rejects with etcd's message, the flag's name and a metric.

use crate::harness::{TestServer, http, outcome, start};
use futures::future::try_join_all;
use prost::Message;
use quorate_client::health::{Cause, Finding, Scope, Thresholds, evaluate};
use quorate_client::{Client, ConnectOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::limit::Limit;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

const TOO_MANY: &str = "etcdserver: too many requests";

fn put(bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: "a".into(), value: vec![0; bytes].into(), ..Default::default() }
}

/// Asserts that the rejection has this code and message, names the flag, and shows in the metrics and the health check.
async fn assert_rejected<T>(server: &TestServer, outcome: Result<T, Status>, code: Code, text: &str, flag: &str) {
    let Err(rejection) = outcome else { panic!("--{flag}: the request succeeded") };
    assert_eq!((rejection.code(), rejection.message()), (code, text), "--{flag}");
    let named = rejection.metadata().get("quorate-limit").and_then(|name| name.to_str().ok());
    assert_eq!(named, Some(flag));
    assert_counted(server, flag).await;
}

async fn assert_counted(server: &TestServer, flag: &str) {
    let metrics = server.http("GET", "/metrics").await;
    let name = format!("quorate_requests_refused_total{{limit=\"{flag}\"}} ");
    let count = metrics.lines().find_map(|line| line.strip_prefix(&name)).expect("the metric");
    assert_ne!(count, "0", "--{flag}");
    assert!(metrics.contains(&format!("\nquorate_limit_reached{{limit=\"{flag}\"}} 1\n")), "--{flag}");

    let mut options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
    if server.server.node().auth().enabled() {
        options = options.user("root", "x");
    }
    let client = Client::connect([&server.address], options).await.unwrap();
    let findings = evaluate(&client.observe_health(Scope::Endpoints).await.unwrap(), &Thresholds::default()).findings;
    let description = Limit::parse(flag).unwrap().description();
    let names_limit = |finding: &Finding| finding.message.contains(description.resource);
    assert!(findings.iter().all(|finding| finding.cause == Cause::LimitReached), "--{flag}: {findings:?}");
    assert!(findings.iter().any(names_limit), "--{flag}: {findings:?}");
}

#[tokio::test]
async fn request_size_and_txn_ops_are_limited() {
    let server = start(&["--max-request-bytes=1000", "--max-txn-ops=2"]).await;
    let mut kv = server.kv().await;
    let large = kv.put(put(2000)).await;
    assert_rejected(&server, large, Code::InvalidArgument, "etcdserver: request is too large", "max-request-bytes")
        .await;
    let huge = kv.put(put(600_000)).await;
    let text = "grpc: received message larger than max (600007 vs. 525288)";
    assert_rejected(&server, huge, Code::ResourceExhausted, text, "max-request-bytes").await;
    let op = || pb::RequestOp { request: Some(Request::RequestRange(pb::RangeRequest::default())) };
    let txn = pb::TxnRequest { success: vec![op(), op(), op()], ..Default::default() };
    let text = "etcdserver: too many operations in txn request";
    assert_rejected(&server, kv.txn(txn).await, Code::InvalidArgument, text, "max-txn-ops").await;
    kv.put(put(100)).await.unwrap();
    server.server.shutdown().await;
}

#[tokio::test]
async fn inflight_bytes_proposal_bytes_and_leases_are_limited() {
    let server = start(&["--max-inflight-bytes=100000", "--max-proposal-bytes=20000", "--max-leases=1"]).await;
    let mut kv = server.kv().await;
    let outcome = kv.put(put(50_000)).await;
    assert_rejected(&server, outcome, Code::ResourceExhausted, TOO_MANY, "max-proposal-bytes").await;
    let outcome = kv.put(put(200_000)).await;
    assert_rejected(&server, outcome, Code::ResourceExhausted, TOO_MANY, "max-inflight-bytes").await;
    kv.put(put(1000)).await.unwrap();
    let grant = || pb::LeaseGrantRequest { ttl: 60, id: 0 };
    server.lease().await.lease_grant(grant()).await.unwrap();
    let outcome = server.lease().await.lease_grant(grant()).await;
    assert_rejected(&server, outcome, Code::ResourceExhausted, TOO_MANY, "max-leases").await;
    server.server.shutdown().await;
}

/// Requests a large response and never reads it. The connection stays open until the result is dropped.
async fn slow_reader(server: &TestServer) -> (h2::RecvStream, h2::client::SendRequest<bytes::Bytes>) {
    let stream = TcpStream::connect(&server.address).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut client = client.ready().await.unwrap();
    let request = http::Request::post("http://x/etcdserverpb.KV/Range").header("content-type", "application/grpc");
    let (response, mut body) = client.send_request(request.body(()).unwrap(), false).unwrap();
    let message = pb::RangeRequest { key: "a".into(), ..Default::default() }.encode_to_vec();
    let framed = [&[0, 0, 0, 0, message.len() as u8][..], &message].concat();
    body.send_data(framed.into(), true).unwrap();
    (timeout(WAIT_TIMEOUT, response).await.expect("a response").unwrap().into_body(), client)
}

#[tokio::test]
async fn unread_responses_are_limited() {
    let server = start(&["--max-response-buffer-bytes=500000"]).await;
    let mut kv = server.kv().await;
    kv.put(put(300_000)).await.unwrap();
    let slow = slow_reader(&server).await;
    let read = || pb::RangeRequest { key: "a".into(), ..Default::default() };
    let mut waiting = start_waiting(kv.clone(), read()).await;
    // Small responses and responses to writes are not held back.
    kv.range(pb::RangeRequest { keys_only: true, ..read() }).await.unwrap();
    let overwritten = kv.put(pb::PutRequest { prev_kv: true, ..put(800_000) }).await.unwrap().into_inner();
    assert_eq!(overwritten.prev_kv.unwrap().value.len(), 300_000);
    assert!(!waiting.is_finished() || (&mut waiting).await.unwrap().is_err(), "the read ignored the limit");
    drop((slow, waiting));
    // A response over the limit is allowed if it is the only one.
    wait_readable(&mut kv, read).await;
    server.server.shutdown().await;
}

/// Starts a read, and asserts that it gets no response for a while.
async fn start_waiting(mut kv: KvClient<Channel>, read: pb::RangeRequest) -> JoinHandle<Result<(), Status>> {
    let mut waiting = tokio::spawn(async move { kv.range(read).await.map(drop) });
    let early = timeout(Duration::from_millis(300), &mut waiting).await;
    assert!(early.is_err(), "{early:?}: the response memory is in use");
    waiting
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Retries a read until it succeeds.
async fn wait_readable(kv: &mut KvClient<Channel>, read: impl Fn() -> pb::RangeRequest) {
    eventually("the release of the unread response", async || kv.range(read()).await).await;
}

/// The JSON text counts toward the limit until it is sent. Base64 makes it a third larger than the data.
#[tokio::test]
async fn unread_json_responses_are_limited() {
    use tokio::io::AsyncWriteExt;
    const KEYS: usize = 8;
    let server = start(&["--max-response-buffer-bytes=8300000"]).await;
    let mut kv = server.kv().await;
    for number in 0..KEYS {
        kv.put(pb::PutRequest { key: format!("j{number}").into(), ..put(1_000_000) }).await.unwrap();
    }
    let read = || pb::RangeRequest { key: "j".into(), range_end: "k".into(), ..Default::default() };
    // Each stream message holds two keys.
    for (path, bytes) in [("/v3/kv/range", 10_600_000.0), ("/v3/kv/rangestream", 2_600_000.0)] {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut slow = socket.connect(server.address.parse().unwrap()).await.unwrap();
        let body = r#"{"key":"ag==","range_end":"aw=="}"#;
        let length = body.len();
        let request = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n{body}");
        slow.write_all(request.as_bytes()).await.unwrap();
        eventually("the unread response to be counted", async || {
            let metrics = server.http("GET", "/metrics").await;
            let value =
                metrics.lines().find_map(|line| line.strip_prefix("quorate_answers_bytes ")).expect("the metric");
            value.parse::<f64>().unwrap() > bytes
        })
        .await;
        start_waiting(kv.clone(), read()).await.abort();
        drop(slow);
        wait_readable(&mut kv, read).await;
    }
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_delete_whose_tombstones_do_not_fit_blames_no_other_limit() {
    let server = start(&["--memory-mib=64"]).await;
    let mut kv = server.kv().await;
    for number in 0..24 {
        let key = format!("big/{number:02}/{}", "k".repeat(1 << 20));
        kv.put(pb::PutRequest { key: key.into(), ..Default::default() }).await.unwrap();
    }
    let up_to =
        |end: &'static str| pb::DeleteRangeRequest { key: "big/".into(), range_end: end.into(), prev_kv: false };
    let rejection = kv.delete_range(up_to("big0")).await.unwrap_err();
    assert!(rejection.message().ends_with("delete the range in parts"), "{rejection}");
    assert_eq!(Limit::of(&rejection), None);
    assert_eq!(kv.delete_range(up_to("big/08")).await.unwrap().into_inner().deleted, 8);
    server.server.shutdown().await;
}

#[tokio::test]
async fn the_login_queue_is_limited() {
    let server = start(&["--max-login-queue=1"]).await;
    let channel = server.channel().await;
    let adds = (0..8).map(|number| {
        let mut auth = AuthClient::new(channel.clone());
        let request = pb::AuthUserAddRequest { name: format!("u{number}"), password: "x".into(), ..Default::default() };
        tokio::spawn(async move { auth.user_add(request).await })
    });
    let mut rejections = Vec::new();
    for add in adds.collect::<Vec<_>>() {
        rejections.extend(add.await.unwrap().err());
    }
    // Requests arrive faster than passwords can be hashed.
    let rejection = rejections.pop().expect("one of eight finds the queue full");
    assert_rejected(&server, Err::<(), _>(rejection), Code::ResourceExhausted, TOO_MANY, "max-login-queue").await;
    server.server.shutdown().await;
}

#[tokio::test]
async fn watchers_are_limited() {
    let server = start(&["--max-watchers-per-stream=1", "--max-watchers=2"]).await;
    let create = || pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "a".into(),
            ..Default::default()
        })),
    };
    let mut streams = Vec::new();
    for (creates, rejected_by) in [(2, Some("max-watchers-per-stream")), (1, None), (1, Some("max-watchers"))] {
        let requests: Vec<_> = std::iter::repeat_with(create).take(creates).collect();
        let requests = tokio_stream::iter(requests).chain(tokio_stream::pending());
        let mut responses = server.watch().await.watch(requests).await.unwrap().into_inner();
        let mut last = None;
        for _ in 0..creates {
            last = responses.next().await;
        }
        let last = last.unwrap().unwrap();
        assert_eq!(last.canceled, rejected_by.is_some());
        if let Some(flag) = rejected_by {
            assert!(last.cancel_reason.starts_with(TOO_MANY), "{}", last.cancel_reason);
            assert!(last.cancel_reason.ends_with(&format!("(--{flag})")), "{}", last.cancel_reason);
            assert_counted(&server, flag).await;
        }
        streams.push(responses);
    }
    server.server.shutdown().await;
}

/// If the member cannot verify a token yet, it must fail the stream with a retryable error. Cancelling the watcher
/// would make the client abandon it.
#[tokio::test]
async fn a_watch_with_an_unverifiable_token_gets_a_retryable_error() {
    let server = start(&["--max-waiting-requests=1"]).await;
    enable_auth(&server).await;
    let client = server.watch().await;
    let watches = || {
        let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
        let requests = [pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }];
        let mut request = tonic::Request::new(tokio_stream::iter(requests).chain(tokio_stream::pending()));
        // The token claims a log index that the member has not reached.
        request.metadata_mut().insert("token", "x.18446744073709551615".parse().unwrap());
        let mut client = client.clone();
        async move { client.watch(request).await?.into_inner().message().await }
    };
    assert_rejected(
        &server,
        Err::<(), _>(first_rejection(watches).await),
        Code::Unavailable,
        TOO_MANY,
        "max-waiting-requests",
    )
    .await;
    server.server.shutdown().await;
}

/// Runs `call` in concurrent bursts until one is rejected.
async fn first_rejection<T, F>(call: impl Fn() -> F) -> Status
where
    T: Send + 'static,
    F: Future<Output = Result<T, Status>> + Send + 'static,
{
    for _ in 0..50 {
        let tasks: Vec<_> = std::iter::repeat_with(|| tokio::spawn(call())).take(200).collect();
        let mut rejection = None;
        for task in tasks {
            rejection = task.await.unwrap().err().or(rejection);
        }
        if let Some(rejection) = rejection {
            return rejection;
        }
    }
    panic!("no request was rejected")
}

#[tokio::test]
async fn waiting_requests_and_heavy_tasks_are_limited() {
    let server = start(&["--max-waiting-requests=1", "--max-heavy-tasks=1"]).await;
    let kv = server.kv().await;
    let maintenance = server.maintenance().await;
    let reads = || {
        let mut kv = kv.clone();
        async move { kv.range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await.map(drop) }
    };
    let writes = || {
        let mut kv = kv.clone();
        async move { kv.put(put(1)).await.map(drop) }
    };
    let hashes = || {
        let mut maintenance = maintenance.clone();
        async move { maintenance.hash_kv(pb::HashKvRequest::default()).await.map(drop) }
    };
    for (rejection, flag) in [
        (first_rejection(reads).await, "max-waiting-requests"),
        (first_rejection(writes).await, "max-waiting-requests"),
        (first_rejection(hashes).await, "max-heavy-tasks"),
    ] {
        assert_rejected(&server, Err::<(), _>(rejection), Code::ResourceExhausted, TOO_MANY, flag).await;
    }
    for outcome in [reads().await, writes().await, hashes().await] {
        outcome.unwrap();
    }
    server.server.shutdown().await;
}

/// An idle watch stream that holds a request permit until both halves are dropped.
type OpenStream = (mpsc::Sender<pb::WatchRequest>, tonic::Streaming<pb::WatchResponse>);

async fn open_stream(mut client: WatchClient<Channel>) -> Result<OpenStream, Status> {
    let (requests, receiver) = mpsc::channel(1);
    Ok((requests, client.watch(ReceiverStream::new(receiver)).await?.into_inner()))
}

#[tokio::test]
async fn clients_that_leak_keep_alive_streams_leave_room_for_the_stream_of_another() {
    let server = start(&["--max-concurrent-requests=400"]).await;
    let mut innocent = server.lease().await;
    let id = innocent.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
    let renewal = || tokio_stream::once(pb::LeaseKeepAliveRequest { id }).chain(tokio_stream::pending());
    let mut leaked = Vec::new();
    // Each connection may have a quarter of the calls.
    for _ in 0..4 {
        let mut leaking = server.lease().await;
        while let Ok(stream) = leaking.lease_keep_alive(renewal()).await {
            leaked.push(stream);
        }
    }
    assert_eq!(server.kv().await.put(put(1)).await.unwrap_err().message(), TOO_MANY);

    let mut renewed = innocent.lease_keep_alive(renewal()).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 600);
    drop((leaked, renewed));
    server.server.shutdown().await;
}

#[tokio::test]
async fn concurrent_requests_are_limited_but_leave_room_for_renewals_and_probes() {
    let server = start(&["--max-concurrent-requests=2"]).await;
    let mut kv = server.kv().await;
    let lease = server.lease().await.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner();
    let mut open = Vec::new();
    let rejection = loop {
        match open_stream(server.watch().await).await {
            Ok(stream) => open.push(stream),
            Err(rejection) => break rejection,
        }
        assert!(open.len() <= 2 + 16, "the limit and the allowance for watches");
    };
    assert_rejected(&server, Err::<(), _>(rejection), Code::Unavailable, TOO_MANY, "max-concurrent-requests").await;
    assert_rejected(&server, kv.put(put(1)).await, Code::ResourceExhausted, TOO_MANY, "max-concurrent-requests").await;

    let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: lease.id });
    let mut renewed = server.lease().await.lease_keep_alive(renewal).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 600);
    server.maintenance().await.status(pb::StatusRequest {}).await.unwrap();
    assert!(server.http("POST", "/v3/maintenance/status").await.starts_with("HTTP/1.1 200"));
    drop(open);
    wait_writable(&mut kv).await;
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bursts_beyond_the_memory_for_proposals_and_responses_wait() {
    let server = start(&["--max-proposal-bytes=300000", "--max-response-buffer-bytes=300000"]).await;
    let kv = server.kv().await;
    let puts = (0..20).map(async |_| kv.clone().put(put(100_000)).await);
    try_join_all(puts).await.unwrap();
    let gets =
        (0..40).map(async |_| kv.clone().range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await);
    for response in try_join_all(gets).await.unwrap() {
        assert_eq!(response.into_inner().kvs[0].value.len(), 100_000);
    }
    server.server.shutdown().await;
}

async fn wait_writable(kv: &mut KvClient<Channel>) {
    eventually("a free permit", async || kv.put(put(1)).await).await;
}

/// Streams and connections over their limits wait instead of being rejected.
#[tokio::test]
async fn a_stream_over_the_limit_waits() {
    let server = start(&["--max-concurrent-streams=1"]).await;
    let channel = server.channel().await;
    let mut kv = KvClient::new(channel.clone());
    kv.put(put(1)).await.unwrap();
    let stream = open_stream(WatchClient::new(channel)).await.unwrap();
    let mut waiting = tokio::spawn(async move { kv.put(put(1)).await.map(drop) });
    let early = timeout(Duration::from_millis(300), &mut waiting).await;
    assert!(early.is_err(), "{early:?}: the connection is at its stream limit");
    assert_eq!(outcome(server.kv().await.put(put(1)).await), "ok", "another connection");
    drop(stream);
    assert_eq!(outcome(timeout(WAIT_TIMEOUT, waiting).await.expect("the request proceeds").unwrap()), "ok");
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_connection_over_the_limit_waits() {
    let server = start(&["--max-connections=2", "--listen-metrics-urls=http://127.0.0.1:0"]).await;
    let two = [server.kv().await, server.kv().await];
    for kv in &two {
        timeout(WAIT_TIMEOUT, kv.clone().put(put(1))).await.expect("a permit").unwrap();
    }
    // The metrics listener has its own connection limit.
    let (_, metrics_address) = &server.server.addresses()[1];
    let alive = timeout(WAIT_TIMEOUT, http(metrics_address, "GET", "/livez")).await.expect("a permit");
    assert!(alive.starts_with("HTTP/1.1 200 OK"), "{alive}");
    let address = format!("http://{}", server.address);
    let mut third = tokio::spawn(async move {
        let channel = Channel::from_shared(address).unwrap().connect().await.unwrap();
        KvClient::new(channel).put(put(1)).await.map(drop)
    });
    let early = timeout(Duration::from_millis(300), &mut third).await;
    assert!(early.is_err(), "{early:?}: the server is at its connection limit");
    drop(two);
    assert_eq!(outcome(timeout(WAIT_TIMEOUT, third).await.expect("the request proceeds").unwrap()), "ok");
    let metrics = server.http("GET", "/metrics").await;
    assert!(metrics.lines().any(|line| line.starts_with("quorate_connections_open ")), "{metrics}");
    server.server.shutdown().await;
}

/// An upgraded connection keeps its permit until the socket closes.
#[tokio::test]
async fn a_websocket_counts_as_a_connection() {
    let server = start(&["--max-connections=1"]).await;
    let stream = TcpStream::connect(&server.address).await.unwrap();
    let request = format!("ws://{}/v3/watch", server.address);
    let (socket, _) = tokio_tungstenite::client_async(request, stream).await.unwrap();
    let address = server.address.clone();
    let mut second = tokio::spawn(async move { http(&address, "GET", "/version").await });
    let early = timeout(Duration::from_millis(300), &mut second).await;
    assert!(early.is_err(), "{early:?}: the WebSocket holds the only permit");
    drop(socket);
    timeout(WAIT_TIMEOUT, second).await.expect("the request proceeds").unwrap();
    server.server.shutdown().await;
}

/// Enables authentication with the user `root` and the password `x`.
async fn enable_auth(server: &TestServer) -> AuthClient<Channel> {
    let mut auth = AuthClient::new(server.channel().await);
    let request = pb::AuthUserAddRequest { name: "root".into(), password: "x".into(), ..Default::default() };
    auth.user_add(request).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    auth
}

#[tokio::test]
async fn json_logins_of_clients_that_have_gone_leave_the_queue() {
    const LOGINS: usize = 400;
    let server = start(&[]).await;
    enable_auth(&server).await;
    let body = r#"{"name":"root","password":"x"}"#;
    let login =
        format!("POST /v3/auth/authenticate HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut clients = Vec::new();
    for _ in 0..LOGINS {
        clients.push(TcpStream::connect(&server.address).await.unwrap());
    }
    for client in &mut clients {
        client.write_all(login.as_bytes()).await.unwrap();
    }
    let metric = async |name: &str| -> usize {
        let metrics = server.http("GET", "/metrics").await;
        metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).expect(name).parse().unwrap()
    };
    eventually("a backlog", async || metric("quorate_auth_passwords_queued").await > LOGINS / 2).await;
    drop(clients);
    server.wait_for_metric("quorate_auth_passwords_queued 0").await;
    assert!(metric("quorate_auth_logins_total").await < LOGINS * 3 / 4);
    server.server.shutdown().await;
}

#[tokio::test]
async fn auth_tokens_are_limited() {
    let server = start(&["--max-auth-tokens=2"]).await;
    let mut auth = enable_auth(&server).await;
    let mut tokens = Vec::new();
    for _ in 0..3 {
        let request = pb::AuthenticateRequest { name: "root".into(), password: "x".into() };
        tokens.push(auth.authenticate(request).await.unwrap().into_inner().token);
    }
    let mut outcomes = Vec::new();
    for token in &tokens {
        let mut request = tonic::Request::new(put(1));
        request.metadata_mut().insert("token", token.parse().unwrap());
        outcomes.push(outcome(server.kv().await.put(request).await));
    }
    // The least recently used token is evicted, so its client must log in again.
    assert_eq!(outcomes, ["16 etcdserver: invalid auth token", "ok", "ok"]);
    server.server.shutdown().await;
}

mod slow {
    use super::*;

    /// A transaction may be rejected for its response size only if it has changed nothing: it is read-only, it took a
    /// read-only branch, or it has not started.
    #[tokio::test]
    async fn unread_responses_reject_only_transactions_without_effects() {
        let server = start(&["--max-response-buffer-bytes=500000"]).await;
        let mut kv = server.kv().await;
        kv.put(put(300_000)).await.unwrap();
        let read = || op(Request::RequestRange(pb::RangeRequest { key: "a".into(), ..Default::default() }));
        let write = || op(Request::RequestPut(pb::PutRequest { key: "b".into(), ..Default::default() }));
        let written = || pb::RangeRequest { key: "b".into(), ..Default::default() };
        let reads = || pb::TxnRequest { success: vec![read()], ..Default::default() };
        // Versions are not negative.
        let never = pb::Compare {
            target: pb::compare::CompareTarget::Version.into(),
            key: "b".into(),
            target_union: Some(pb::compare::TargetUnion::Version(-1)),
            ..Default::default()
        };
        let fails = || pb::TxnRequest { compare: vec![never.clone()], success: vec![write()], failure: vec![read()] };
        let both = || pb::TxnRequest { success: vec![write(), read()], ..Default::default() };

        let slow = slow_reader(&server).await;
        let nested = || pb::TxnRequest { success: vec![op(Request::RequestTxn(fails()))], ..Default::default() };
        let other = kv.clone();
        let txn = async |txn| other.clone().txn(txn).await.map(drop);
        let range =
            async { other.clone().range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await.map(drop) };
        let outcomes = tokio::join!(range, txn(reads()), txn(fails()), txn(nested()));
        for outcome in <[_; 4]>::from(outcomes) {
            assert_rejected(&server, outcome, Code::ResourceExhausted, TOO_MANY, "max-answer-bytes").await;
        }
        assert_eq!(kv.range(written()).await.unwrap().into_inner().count, 0);
        // There is capacity when it starts, so it executes and gets its response.
        assert_eq!(kv.txn(both()).await.unwrap().into_inner().responses.len(), 2);
        kv.put(put(800_000)).await.unwrap();
        drop(slow);
        wait_readable(&mut kv, || pb::RangeRequest { key: "a".into(), ..Default::default() }).await;

        let slow = slow_reader(&server).await;
        let before = kv.range(written()).await.unwrap().into_inner().kvs[0].version;
        let overwrite = async { other.clone().put(pb::PutRequest { prev_kv: true, ..put(1) }).await.map(drop) };
        let delete = pb::DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() };
        let delete = async { other.clone().delete_range(delete).await.map(drop) };
        for outcome in <[_; 3]>::from(tokio::join!(txn(both()), overwrite, delete)) {
            assert_rejected(&server, outcome, Code::ResourceExhausted, TOO_MANY, "max-answer-bytes").await;
        }
        assert_eq!(kv.range(written()).await.unwrap().into_inner().kvs[0].version, before);
        // A transaction that returns no values still succeeds.
        let writes = pb::TxnRequest { success: vec![write()], failure: vec![read()], ..Default::default() };
        kv.txn(writes).await.unwrap();
        drop(slow);
        server.server.shutdown().await;
    }

    /// A watch that exceeds the response limit ends with Unavailable, which makes clients resume it.
    #[tokio::test]
    async fn unread_responses_end_a_watch_with_a_retryable_error() {
        let server = start(&["--max-response-buffer-bytes=500000"]).await;
        let mut kv = server.kv().await;
        kv.put(put(600_000)).await.unwrap();
        let watch = async || {
            let create = pb::WatchCreateRequest { key: "a".into(), start_revision: 1, ..Default::default() };
            let requests = [pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }];
            let requests = tokio_stream::iter(requests).chain(tokio_stream::pending());
            let mut responses = server.watch().await.watch(requests).await.unwrap().into_inner();
            loop {
                match responses.message().await {
                    Ok(Some(response)) if response.events.is_empty() => {}
                    outcome => return outcome,
                }
            }
        };
        let slow = slow_reader(&server).await;
        assert_rejected(&server, watch().await, Code::Unavailable, TOO_MANY, "max-answer-bytes").await;
        drop(slow);
        eventually("free capacity", async || watch().await).await;

        // An event larger than the whole limit is sent alongside other responses, because a retry would not make it
        // fit.
        kv.put(put(100_000)).await.unwrap();
        wait_readable(&mut kv, || pb::RangeRequest { key: "a".into(), ..Default::default() }).await;
        let _slow = slow_reader(&server).await;
        assert!(watch().await.unwrap().is_some());
        server.server.shutdown().await;
    }
}
