//! Request observability: stage metrics, the audit log and tracing.

use crate::harness::{TestServer, start};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

async fn metric_value(server: &TestServer, sample: &str) -> u64 {
    let response = server.http("GET", "/metrics").await;
    let line = response.lines().find_map(|line| line.strip_prefix(sample)).unwrap_or_else(|| panic!("no {sample}"));
    line.trim().parse().unwrap()
}

#[tokio::test]
async fn stages_of_reads_and_writes_are_measured() {
    // A busy machine can exceed the default threshold for slow requests.
    let server = start(&["--warning-unary-request-duration=1m", "--warning-apply-duration=1m"]).await;
    let mut kv = server.kv().await;
    for round in 0..5 {
        kv.put(put("a", &round.to_string())).await.unwrap();
        kv.range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    }
    for (stage, at_least) in
        [("queue", 5), ("wal", 1), ("replicate", 5), ("apply", 10), ("read_index", 5), ("engine", 10)]
    {
        let count = metric_value(&server, &format!("quorate_request_stage_seconds_count{{stage=\"{stage}\"}}")).await;
        assert!(count >= at_least, "{stage}: {count}");
    }
    assert_eq!(metric_value(&server, "etcd_server_slow_apply_total").await, 0);
    server.server.shutdown().await;
}

#[tokio::test]
async fn the_audit_log_has_every_request_and_no_value() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let server = start(&[&format!("--audit-log-path={}", path.display())]).await;
    let mut kv = server.kv().await;
    kv.put(put("a", "s3cret")).await.unwrap();
    kv.put(put("", "s3cret")).await.unwrap_err();
    kv.range(pb::RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() }).await.unwrap();
    let create = pb::WatchCreateRequest { key: "w".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::iter([request]);
    let mut watch = server.watch().await.watch(requests).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    assert_eq!(metric_value(&server, "quorate_audit_failing").await, 0);
    server.server.shutdown().await;
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(!text.contains("s3cret"), "{text}");
    let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let find = |method: &str, code: &str, ranges: serde_json::Value| {
        lines.iter().find(|line| line["method"] == method && line["code"] == code && line["ranges"] == ranges)
    };
    let json = |text: &str| serde_json::from_str(text).unwrap();
    let written = find("/etcdserverpb.KV/Put", "OK", json(r#"[{"op": "put", "key": "a"}]"#)).expect("the put");
    assert_eq!(written["revision"], 2);
    assert!(written["remote"].as_str().unwrap().starts_with("127.0.0.1:"), "{written}");
    let rejected = find("/etcdserverpb.KV/Put", "InvalidArgument", json(r#"[{"op": "put", "key": ""}]"#));
    assert_eq!(rejected.expect("the rejected put")["error"], "etcdserver: key is not provided");
    let read = r#"[{"op": "range", "key": "a", "range_end": "b"}]"#;
    assert!(find("/etcdserverpb.KV/Range", "OK", json(read)).is_some(), "{text}");
    assert!(find("/etcdserverpb.Watch/Watch", "OK", json(r#"[{"op": "watch", "key": "w"}]"#)).is_some(), "{text}");
}

#[tokio::test]
async fn the_audit_log_has_the_calls_that_expire_while_they_wait() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let server = start(&[&format!("--audit-log-path={}", path.display())]).await;
    let mut settings = quorate_node::KeyspaceSettings::default();
    settings.requests_per_second = Some(1);
    server.server.node().create_keyspace("a", settings, None).await.unwrap();
    let channel = server.channel().await;
    let send = async |number: usize| {
        let mut kv = pb::kv_client::KvClient::new(channel.clone());
        let key = format!("probe/{number}");
        if number.is_multiple_of(2) {
            kv.put(expiring(put(&key, ""))).await.map(drop)
        } else {
            kv.range_stream(expiring(pb::RangeRequest { key: key.into(), ..Default::default() })).await.map(drop)
        }
    };
    let outcomes = futures::future::join_all((0..8).map(send)).await;
    assert!(outcomes.iter().any(Result::is_err), "no call has expired");
    server.server.shutdown().await;
    let text = std::fs::read_to_string(&path).unwrap();
    for (number, outcome) in outcomes.iter().enumerate() {
        // On a starved machine, the queue may count as an overload.
        let is_rejected = outcome.as_ref().is_err_and(|status| status.code() == tonic::Code::ResourceExhausted);
        assert_eq!(
            text.matches(&format!("probe/{number}")).count(),
            usize::from(!is_rejected),
            "{outcome:?} in {text}"
        );
    }
}

/// A request to the keyspace `a`, with a deadline that allows only a few at one request a second.
fn expiring<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("quorate-keyspace", "a".parse().unwrap());
    request.set_timeout(std::time::Duration::from_secs(2));
    request
}

#[tokio::test]
async fn responses_wait_until_the_audit_log_is_writable() {
    let dir = tempfile::tempdir().unwrap();
    let logs = dir.path().join("logs");
    std::fs::create_dir(&logs).unwrap();
    let flags = [
        format!("--audit-log-path={}", logs.join("audit.log").display()),
        "--audit-log-queue-bytes=1".to_owned(),
        // Every line rotates the file, which fails while the directory is missing.
        "--audit-log-max-bytes=1".to_owned(),
        "--audit-log-reads=false".to_owned(),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let server = start(&flags).await;
    let mut kv = server.kv().await;
    kv.put(put("a", "1")).await.unwrap();
    let moved = dir.path().join("away");
    std::fs::rename(&logs, &moved).unwrap();
    // This one fills the queue, and the next one waits.
    kv.put(put("b", "1")).await.unwrap();
    let blocked = kv.put(put("c", "1"));
    assert!(tokio::time::timeout(std::time::Duration::from_millis(300), blocked).await.is_err());
    assert_eq!(metric_value(&server, "quorate_audit_failing").await, 1);
    // Reads are not audited here, so they do not wait.
    kv.range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    std::fs::rename(&moved, &logs).unwrap();
    kv.put(put("d", "1")).await.unwrap();
    server.server.shutdown().await;
    let files = std::fs::read_dir(&logs).unwrap().map(|entry| std::fs::read_to_string(entry.unwrap().path()).unwrap());
    let text: String = files.collect();
    for key in ["a", "b", "c", "d"] {
        assert!(text.contains(&format!("\"key\":\"{key}\"")), "{key} in {text}");
    }
}

/// A minimal OpenTelemetry collector that forwards exports to `spans`.
async fn collect(listener: TcpListener, spans: mpsc::UnboundedSender<ExportTraceServiceRequest>) {
    while let Ok((socket, _)) = listener.accept().await {
        let mut connection = h2::server::handshake(socket).await.unwrap();
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            let spans = spans.clone();
            tokio::spawn(async move {
                assert_eq!(request.uri().path(), "/opentelemetry.proto.collector.trace.v1.TraceService/Export");
                let mut body = request.into_body();
                let mut message = Vec::new();
                while let Some(data) = body.data().await {
                    message.extend_from_slice(&data.unwrap());
                }
                spans.send(ExportTraceServiceRequest::decode(&message[5..]).unwrap()).unwrap();
                let head = http::Response::builder().header("content-type", "application/grpc").body(()).unwrap();
                let mut response = respond.send_response(head, false).unwrap();
                response.send_data(vec![0; 5].into(), false).unwrap();
                let trailers =
                    [("grpc-status", "0")].map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
                response.send_trailers(trailers.into_iter().collect()).unwrap();
            });
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_whose_caller_is_traced_has_a_span() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("--distributed-tracing-address={}", listener.local_addr().unwrap());
    let (sender, mut exports) = mpsc::unbounded_channel();
    tokio::spawn(collect(listener, sender));
    let flags = ["--enable-distributed-tracing", &address, "--distributed-tracing-service-name=orders"];
    let server = start(&[&flags[..], &["--distributed-tracing-instance-id=m1"]].concat()).await;
    let mut kv = server.kv().await;
    // This call has no trace context, and the sampling rate is zero.
    kv.put(put("a", "1")).await.unwrap();
    let mut traced = tonic::Request::new(put("", "1"));
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    traced.metadata_mut().insert("traceparent", parent.parse().unwrap());
    kv.put(traced).await.unwrap_err();
    // Shutdown flushes the remaining spans.
    server.server.shutdown().await;

    let export = exports.recv().await.unwrap();
    let [service_spans] = &export.resource_spans[..] else { panic!("{export:?}") };
    let resource = format!("{:?}", service_spans.resource);
    assert!(resource.contains("orders") && resource.contains("service.instance.id"), "{resource}");
    let [span] = &service_spans.scope_spans[0].spans[..] else { panic!("{export:?}") };
    assert_eq!(span.name, "etcdserverpb.KV/Put");
    assert_eq!(span.trace_id[..3], [0x0a, 0xf7, 0x65]);
    assert_eq!(span.parent_span_id[..3], [0xb7, 0xad, 0x6b]);
    let code = span.attributes.iter().find(|attribute| attribute.key == "rpc.grpc.status_code");
    assert!(format!("{code:?}").contains("IntValue(3)"), "{code:?}");
    assert!(exports.try_recv().is_err(), "expected only one export");
}
