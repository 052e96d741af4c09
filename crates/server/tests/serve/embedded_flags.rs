//! `Server::start(ServerConfig::parse(..)?)`, which the harness calls, takes every flag.

use crate::harness::{http, start};
use quorate_node::{Error, KeyspaceSettings, MasterKey};
use quorate_proto::etcdserverpb::{RangeRequest, kv_client::KvClient};
use quorate_server::ServerConfig;
use quorate_testkit::wait::eventually;
use std::time::Duration;
use tonic::transport::Channel;

#[tokio::test]
async fn the_node_gets_its_optional_features() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    std::fs::write(&key, "07".repeat(32)).unwrap();
    let server = start(&[
        "--early-commit=false",
        "--force-new-cluster-without-keys",
        "--compression=false",
        "--allow-plaintext",
        "--backup-revert-without-auth",
        "--zone=a",
        "--trash-retention=1h",
        &format!("--encryption-key-file={}", key.display()),
        &format!("--backup-url=file://{}/backup", dir.path().display()),
    ])
    .await;
    let options = &server.server.node().config().options;
    assert!(options.disable_early_commit && options.force_new_cluster_without_keys, "{options:?}");
    assert!(options.disable_compression && options.allow_plaintext && options.backup_revert_without_auth);
    assert_eq!((options.zone.as_deref(), options.trash_retention), (Some("a"), Some(Duration::from_secs(3600))));
    assert_eq!(options.encryption.as_ref().unwrap().current_id(), MasterKey::new([7; 32]).id());
    let has_backup =
        async || std::fs::read_dir(dir.path().join("backup")).is_ok_and(|mut files| files.next().is_some());
    eventually("the backup to begin", has_backup).await;
    server.server.shutdown().await;
}

#[tokio::test]
async fn the_server_gets_its_optional_features() {
    let url = format!("http://{}", quorate_testkit::free_address());
    let server = start(&["--enable-ui", &format!("--listen-keyspace-urls=shop={url}")]).await;
    assert!(server.http("GET", "/ui/").await.starts_with("HTTP/1.1 200"));
    let node = server.server.node();
    node.create_keyspace("shop", KeyspaceSettings::default(), None).await.unwrap();
    node.db().put("k", "default").await.unwrap();
    let mut shop = KvClient::new(Channel::from_shared(url).unwrap().connect().await.unwrap());
    let response = shop.range(RangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    assert_eq!(response.into_inner().kvs, []);
    server.server.shutdown().await;
}

#[tokio::test]
async fn shutdown_drains_for_the_configured_delay() {
    let server = start(&["--drain-delay=1h"]).await;
    let node = server.server.node().clone();
    let shutdown = tokio::spawn(server.server.shutdown());
    let is_unready = async || http(&server.address, "GET", "/readyz").await.starts_with("HTTP/1.1 503");
    eventually("the readiness check to fail", is_unready).await;
    node.db().put("k", "v").await.unwrap();
    // A node that stops ends the delay.
    node.shutdown().await;
    shutdown.await.unwrap();
    assert_eq!(node.stopped().await, Error::Stopped);
}

#[test]
fn flags_that_need_a_network_or_certificates_are_kept() {
    let flags = [
        "--join=http://127.0.0.1:1",
        "--keyspace-domain=ks.test",
        "--enable-auth",
        "--listen-client-urls=https://127.0.0.1:2",
        "--advertise-client-urls=https://127.0.0.1:2",
        "--cert-file=cert",
        "--key-file=key",
        "--trusted-ca-file=ca",
        "--client-cert-auth",
    ];
    let config = ServerConfig::parse(flags.map(Into::into), []).unwrap();
    assert_eq!(config.node.options.autopilot.unwrap().join, ["http://127.0.0.1:1"]);
    assert_eq!((config.options.keyspace_domain.as_deref(), config.options.enable_auth), (Some("ks.test"), true));
}
