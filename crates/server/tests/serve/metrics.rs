//! The collectors for embedders, and the metric reference in `docs/reference/METRICS.md`.

use crate::harness::start;
use quorate_proto::etcdserverpb as pb;
use quorate_server::prometheus::core::Collector;
use quorate_server::prometheus::{Error, IntGauge, Registry, TextEncoder};
use std::assert_matches;
use std::collections::BTreeMap;

fn gather(registry: &Registry) -> String {
    TextEncoder::new().encode_to_string(&registry.gather()).unwrap()
}

#[tokio::test]
async fn the_server_reports_to_the_embedders_registry() {
    let server = start(&[]).await;
    let registry = Registry::new();
    // The embedding program reports on the process itself.
    registry.register(Box::new(IntGauge::new("process_open_fds", "The embedder's own.").unwrap())).unwrap();
    let collector = server.server.metrics_collector();
    registry.register(Box::new(collector.clone())).unwrap();
    // The server's metrics include the node's.
    assert_matches!(registry.register(Box::new(server.server.node().metrics_collector())), Err(Error::AlreadyReg));

    server.kv().await.put(pb::PutRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    let text = gather(&registry);
    for line in [
        "process_open_fds 0",
        "etcd_debugging_mvcc_keys_total 1",
        "grpc_server_started_total{grpc_type=\"unary\",grpc_service=\"etcdserverpb.KV\",grpc_method=\"Put\"} 1",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }
    registry.unregister(Box::new(collector)).unwrap();
    assert_eq!(registry.gather().len(), 1);
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_registered_node_releases_its_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let node = quorate_node::Node::open(dir.path()).await.unwrap();
    let registry = Registry::new();
    registry.register(Box::new(node.metrics_collector())).unwrap();
    node.keyspace().put("a", "1").await.unwrap();
    assert!(gather(&registry).contains("\netcd_debugging_mvcc_keys_total 1\n"));
    node.shutdown().await;
    drop(node);
    quorate_node::Node::open(dir.path()).await.unwrap().shutdown().await;
    assert_eq!(gather(&registry), "");
}

/// The generated part of the metric reference. Types and help texts come from `/metrics`. Label names come from the
/// collector, which also knows those of families without samples.
async fn reference_tables() -> String {
    let dir = tempfile::tempdir().unwrap();
    let audit = format!("--audit-log-path={}", dir.path().join("audit.log").display());
    let wal = format!("--wal-dir={}", dir.path().join("wal").display());
    let backup = format!("--backup-url=file://{}", dir.path().join("backup").display());
    let server = start(&["--metrics=extensive", "--storage-engine=redb", &audit, &wal, &backup]).await;
    let page = server.http("GET", "/metrics").await;
    let collector = server.server.metrics_collector();
    server.server.shutdown().await;

    let metadata = |prefix: &str| -> BTreeMap<&str, &str> {
        page.lines().filter_map(|line| line.strip_prefix(prefix)?.split_once(' ')).collect()
    };
    let types = metadata("# TYPE ");
    let descriptors = collector.desc();
    let mut tables = ["etcd", "Quorate", "gRPC and process"]
        .map(|title| format!("\n## {title} metrics\n\n| Name | Type | Labels | Description |\n|---|---|---|---|\n"));
    for (name, help) in metadata("# HELP ") {
        let labels = descriptors.iter().filter(|desc| desc.fq_name == name).flat_map(|desc| &desc.variable_labels);
        let labels = labels.map(|label| format!("`{label}`")).collect::<Vec<_>>().join(", ");
        let table = ["etcd_", "quorate_"].iter().position(|prefix| name.starts_with(prefix)).unwrap_or(2);
        tables[table] += &format!("| `{name}` | {} | {labels} | {} |\n", types[name], help.trim_end_matches('.'));
    }
    tables.concat()
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the process metrics need /proc")]
async fn metric_reference_is_up_to_date() {
    const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/METRICS.md");
    const COMMAND: &str = "UPDATE_DOCS=1 cargo test -p quorate-server --test serve metric_reference";
    let marker = format!("<!-- Generated below this line by: {COMMAND} -->\n");
    let page = std::fs::read_to_string(PATH).unwrap();
    let (introduction, tables) = page.split_once(&marker).expect("docs/reference/METRICS.md has the marker");
    let expected = reference_tables().await;
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(PATH, format!("{introduction}{marker}{expected}")).unwrap();
    } else {
        assert!(tables == expected, "docs/reference/METRICS.md is out of date; run `{COMMAND}`");
    }
}
