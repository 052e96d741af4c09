//! The plain HTTP endpoints on the client port.

use crate::harness::start;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::wait::eventually;
use std::collections::BTreeSet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn parts(response: &str) -> (&str, &str) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap(), body)
}

#[tokio::test]
async fn paths_have_etcds_bodies() {
    let server = start(&[]).await;
    for (method, path, line, body) in [
        ("GET", "/version", "200 OK", r#"{"etcdserver":"3.6.10","etcdcluster":"3.6.0","storage":"3.6.0"}"#),
        ("GET", "/health", "200 OK", r#"{"health":"true","reason":""}"#),
        ("GET", "/health?serializable=true&exclude=NOSPACE", "200 OK", r#"{"health":"true","reason":""}"#),
        ("GET", "/livez", "200 OK", "ok\n"),
        ("GET", "/livez?verbose", "200 OK", "[+]serializable_read ok\nok\n"),
        ("GET", "/readyz", "200 OK", "ok\n"),
        ("GET", "/readyz/non_learner?verbose", "200 OK", "[+]non_learner ok\nok\n"),
        ("GET", "/readyz/nonsense", "404 Not Found", "404 page not found\n"),
        ("GET", "/", "404 Not Found", "404 page not found\n"),
        ("OPTIONS", "/health", "200 OK", ""),
        ("OPTIONS", "/nonsense", "200 OK", ""),
        ("OPTIONS", "*", "200 OK", ""),
        ("OPTIONS", "/leader", "200 OK", "leader\n"),
        ("POST", "/health", "405 Method Not Allowed", "Method Not Allowed\n"),
        ("POST", "/metrics", "405 Method Not Allowed", "Method Not Allowed\n"),
        ("HEAD", "/health", "405 Method Not Allowed", ""),
        ("HEAD", "/metrics", "200 OK", ""),
        ("GET", "//readyz?verbose", "301 Moved Permanently", "Moved Permanently\n"),
        ("GET", "///other.example", "404 Not Found", "404 page not found\n"),
    ] {
        let response = server.http(method, path).await;
        assert_eq!(parts(&response), (format!("HTTP/1.1 {line}").as_str(), body), "{method} {path}");
    }
    server.server.shutdown().await;
}

#[tokio::test]
async fn responses_have_etcds_headers() {
    let server = start(&["--cors=*"]).await;
    let cors = [
        "access-control-allow-origin: *",
        "access-control-allow-headers: accept, content-type, authorization",
        "access-control-allow-methods: POST, GET, OPTIONS, PUT, DELETE",
    ];
    let text = "content-type: text/plain; charset=utf-8";
    let no_sniff = "x-content-type-options: nosniff";
    for (method, path, specific) in [
        ("GET", "/version", &["content-type: application/json", "content-length: 63"][..]),
        ("GET", "/health", &[text, "content-length: 29"]),
        ("GET", "/livez", &[text, no_sniff, "content-length: 3"]),
        ("HEAD", "/leader", &[text, "content-length: 7"]),
        ("OPTIONS", "/health", &["content-length: 0"]),
        ("POST", "/health", &[text, no_sniff, "allow: GET", "content-length: 19"]),
        ("GET", "/nonsense", &[text, no_sniff, "content-length: 19"]),
        ("GET", "//livez?verbose", &[text, no_sniff, "location: /livez?verbose", "content-length: 18"]),
    ] {
        let response = server.http(method, path).await;
        let head = response.lines().skip(1).take_while(|line| !line.is_empty());
        let headers: BTreeSet<_> = head.filter(|line| !line.starts_with("date:")).collect();
        let expected = [&cors, specific, &["connection: close"]].concat();
        assert_eq!(headers, BTreeSet::from_iter(expected), "{method} {path}");
    }
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_compressed_metrics_page_has_a_content_length() {
    let server = start(&[]).await;
    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\nAccept-Encoding: br, GZIP; q=0.5\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    let (head, body) = response.split_at(response.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap() + 4);
    let head = String::from_utf8_lossy(head);
    for header in ["content-encoding: gzip", &format!("content-length: {}", body.len())] {
        assert!(head.lines().any(|line| line == header), "{header} is not in\n{head}");
    }
    let page = std::io::read_to_string(flate2::read::GzDecoder::new(body)).unwrap();
    assert!(page.contains("etcd_server_has_leader 1"));
    server.server.shutdown().await;
}

#[tokio::test]
async fn an_alarm_makes_the_member_unhealthy_unless_it_is_excluded() {
    let server = start(&[]).await;
    let node = server.server.node();
    let alarm = quorate_core::Alarm { member: node.local().header().member_id, kind: quorate_core::AlarmKind::NoSpace };
    node.alarm_set(alarm, true).await.unwrap();
    let response = server.http("GET", "/health").await;
    assert_eq!(
        parts(&response),
        ("HTTP/1.1 503 Service Unavailable", "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n")
    );
    assert_eq!(parts(&server.http("GET", "/health?exclude=NOSPACE").await).0, "HTTP/1.1 200 OK");
    assert_eq!(parts(&server.http("GET", "/readyz").await).0, "HTTP/1.1 200 OK");
    server.server.shutdown().await;
}

#[tokio::test]
async fn engine_flushes_are_timed() {
    let server = start(&[]).await;
    let put = pb::PutRequest { key: "a".into(), value: "1".into(), ..Default::default() };
    server.kv().await.put(put).await.unwrap();
    eventually("a flush", async || {
        let response = server.http("GET", "/metrics").await;
        let name = "etcd_disk_backend_commit_duration_seconds_count ";
        response.lines().find_map(|line| line.strip_prefix(name)).expect("the metric").trim() != "0"
    })
    .await;
    server.server.shutdown().await;
}

/// The names and types of the metrics used by etcd's Grafana dashboard and alert rules (`contrib/mixin`), its
/// monitoring guide, and the Prometheus operator's older rules.
const ETCD_METRICS: &[(&str, &str)] = &[
    ("etcd_server_has_leader", "gauge"),
    ("etcd_server_is_leader", "gauge"),
    ("etcd_server_id", "gauge"),
    ("etcd_server_leader_changes_seen_total", "counter"),
    ("etcd_server_proposals_committed_total", "gauge"),
    ("etcd_server_proposals_applied_total", "gauge"),
    ("etcd_server_proposals_pending", "gauge"),
    ("etcd_server_proposals_failed_total", "counter"),
    ("etcd_server_quota_backend_bytes", "gauge"),
    ("etcd_server_apply_duration_seconds", "histogram"),
    ("etcd_server_range_duration_seconds", "histogram"),
    ("etcd_server_heartbeat_send_failures_total", "counter"),
    ("etcd_disk_wal_write_duration_seconds", "histogram"),
    ("etcd_network_known_peers", "gauge"),
    ("etcd_server_slow_apply_total", "counter"),
    ("etcd_server_slow_read_indexes_total", "counter"),
    ("etcd_server_read_indexes_failed_total", "counter"),
    ("etcd_server_health_success", "counter"),
    ("etcd_server_health_failures", "counter"),
    ("etcd_server_snapshot_apply_in_progress_total", "gauge"),
    ("etcd_server_version", "gauge"),
    ("etcd_cluster_version", "gauge"),
    ("etcd_disk_wal_fsync_duration_seconds", "histogram"),
    ("etcd_disk_wal_write_bytes_total", "gauge"),
    ("etcd_disk_backend_commit_duration_seconds", "histogram"),
    ("etcd_disk_backend_defrag_duration_seconds", "histogram"),
    ("etcd_disk_backend_snapshot_duration_seconds", "histogram"),
    ("etcd_disk_defrag_inflight", "gauge"),
    ("etcd_mvcc_db_total_size_in_bytes", "gauge"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge"),
    ("etcd_mvcc_put_total", "counter"),
    ("etcd_mvcc_delete_total", "counter"),
    ("etcd_mvcc_range_total", "counter"),
    ("etcd_mvcc_txn_total", "counter"),
    ("etcd_mvcc_hash_duration_seconds", "histogram"),
    ("etcd_mvcc_hash_rev_duration_seconds", "histogram"),
    ("etcd_network_peer_sent_bytes_total", "counter"),
    ("etcd_network_peer_received_bytes_total", "counter"),
    ("etcd_network_peer_sent_failures_total", "counter"),
    ("etcd_network_peer_received_failures_total", "counter"),
    ("etcd_network_peer_round_trip_time_seconds", "histogram"),
    ("etcd_network_active_peers", "gauge"),
    ("etcd_network_disconnected_peers_total", "counter"),
    ("etcd_network_client_grpc_received_bytes_total", "counter"),
    ("etcd_network_client_grpc_sent_bytes_total", "counter"),
    ("etcd_debugging_mvcc_keys_total", "gauge"),
    ("etcd_debugging_mvcc_current_revision", "gauge"),
    ("etcd_debugging_mvcc_compact_revision", "gauge"),
    ("etcd_debugging_mvcc_watcher_total", "gauge"),
    ("etcd_debugging_mvcc_watch_stream_total", "gauge"),
    ("etcd_debugging_mvcc_slow_watcher_total", "gauge"),
    ("etcd_debugging_mvcc_pending_events_total", "gauge"),
    ("etcd_debugging_mvcc_events_total", "counter"),
    ("etcd_debugging_lease_granted_total", "counter"),
    ("etcd_debugging_lease_revoked_total", "counter"),
    ("etcd_debugging_lease_renewed_total", "counter"),
    ("etcd_debugging_server_lease_expired_total", "counter"),
    ("grpc_server_started_total", "counter"),
    ("grpc_server_handled_total", "counter"),
    ("grpc_server_handling_seconds", "histogram"),
    ("grpc_server_msg_received_total", "counter"),
    ("grpc_server_msg_sent_total", "counter"),
    ("process_resident_memory_bytes", "gauge"),
    ("process_cpu_seconds_total", "counter"),
    ("process_open_fds", "gauge"),
    ("process_max_fds", "gauge"),
    ("process_start_time_seconds", "gauge"),
    ("process_virtual_memory_bytes", "gauge"),
    ("process_virtual_memory_max_bytes", "gauge"),
    ("os_fd_used", "gauge"),
    ("os_fd_limit", "gauge"),
];

#[tokio::test]
async fn etcds_dashboards_and_alerts_find_their_metrics() {
    let server = start(&["--metrics=extensive"]).await;
    let response = server.http("GET", "/metrics").await;
    let missing: Vec<_> = ETCD_METRICS
        .iter()
        .map(|(name, kind)| format!("# TYPE {name} {kind}"))
        .filter(|family| !response.lines().any(|line| line == family))
        .collect();
    assert_eq!(missing, <[String; 0]>::default());
    server.server.shutdown().await;
}

#[tokio::test]
async fn metrics_have_each_family_once() {
    let server = start(&["--metrics=extensive"]).await;
    let response = server.http("GET", "/metrics").await;
    let (line, body) = parts(&response);
    assert_eq!(line, "HTTP/1.1 200 OK");
    let families: Vec<_> = body.lines().filter(|line| line.starts_with("# TYPE ")).collect();
    let mut unique = families.clone();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!(unique.len(), families.len());
    for name in [
        "etcd_server_has_leader 1",
        "etcd_server_is_leader 1",
        "etcd_mvcc_db_total_size_in_bytes ",
        "etcd_debugging_mvcc_current_revision ",
        "grpc_server_started_total{grpc_type=\"unary\",grpc_service=\"etcdserverpb.KV\",grpc_method=\"Range\"} 0",
        "grpc_server_handling_seconds_bucket{",
        "process_resident_memory_bytes ",
        "etcd_server_version{server_version=\"3.6.10\"} 1",
    ] {
        assert!(body.lines().any(|line| line.starts_with(name)), "{name} is not in\n{body}");
    }
    server.server.shutdown().await;
}

#[tokio::test]
async fn only_whitelisted_hosts_are_served_without_tls() {
    let server = start(&["--host-whitelist=x,localhost", "--cors=http://ok:80"]).await;
    assert_eq!(parts(&server.http("GET", "/version").await).0, "HTTP/1.1 200 OK");
    server.server.shutdown().await;
    let server = start(&["--host-whitelist=localhost"]).await;
    let response = server.http("GET", "/version").await;
    let (line, body) = parts(&response);
    assert_eq!(line, "HTTP/1.1 421 Misdirected Request");
    assert!(body.contains("\n  - e.g. etcd --host-whitelist \"x\"\n"), "{body}");
    // As in etcd, gRPC requests skip the host check.
    server.kv().await.range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    server.server.shutdown().await;
}

#[tokio::test]
async fn debug_endpoints_describe_the_process() {
    let server = start(&[]).await;
    let response = server.http("GET", "/debug/vars").await;
    let vars: serde_json::Value = serde_json::from_str(parts(&response).1).unwrap();
    assert!(vars["cmdline"].is_array() && vars["raft.status"]["term"].as_u64().unwrap() > 0, "{vars}");
    assert_eq!(parts(&server.http("GET", "/debug/pprof/heap").await).0, "HTTP/1.1 404 Not Found");
    server.server.shutdown().await;
    let server = start(&["--enable-pprof"]).await;
    for (path, word) in
        [("/debug/pprof/", "profile"), ("/debug/pprof/heap", "VmRSS"), ("/debug/pprof/tasks", "tasks alive")]
    {
        let response = server.http("GET", path).await;
        assert!(parts(&response).1.contains(word), "{path}: {response}");
    }
    assert_eq!(parts(&server.http("GET", "/debug/pprof/profile?seconds=0").await).0, "HTTP/1.1 400 Bad Request");
    assert_eq!(parts(&server.http("GET", "/debug/pprof/profile?seconds=1").await).0, "HTTP/1.1 200 OK");
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_members_corruption_fails_only_etcds_readiness_probe() {
    let server = start(&["--self-rebuild=false"]).await;
    let node = server.server.node();
    for (member, is_ready) in [(quorate_core::MemberId::new(7), true), (node.member_id(), false)] {
        node.alarm_set(quorate_core::Alarm { member, kind: quorate_core::AlarmKind::Corrupt }, true).await.unwrap();
        assert_eq!(parts(&server.http("GET", "/readyz").await).0, "HTTP/1.1 503 Service Unavailable");
        assert_eq!(parts(&server.http("GET", "/readyz?scope=member").await).0 == "HTTP/1.1 200 OK", is_ready);
    }
    server.server.shutdown().await;
}
