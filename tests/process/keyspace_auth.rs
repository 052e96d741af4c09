//! Clusters in which only some keyspaces have authentication on.

use quorate_client::{Client, ConnectOptions, KeyspaceOptions, RestoreOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::http;
use quorate_tests::quorate::Quorate;
use tokio::net::TcpStream;

use crate::keyspace_cli::Cli;
use crate::old_data;

const LOCKED: &str = "has authentication on, and the default keyspace does not";

/// Starts a cluster with the keyspace `shop`. It and the default keyspace are open, and each has a user root.
async fn start(spec: ClusterSpec, options: &str) -> Option<(Cluster, Cli)> {
    let quorate = Quorate::find()?;
    let cluster = Cluster::start(spec).await?;
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    cli.run(&format!("keyspace create shop{options}"));
    cli.run("user add root:admin");
    cli.run("--keyspace shop user add root:tenant");
    Some((cluster, cli))
}

/// Three members, of which only the last stores `shop`.
async fn start_with_remote_shop() -> Option<(Cluster, Cli)> {
    let spec = ClusterSpec { zones: ["a", "a", "b"].map(String::from).into(), ..ClusterSpec::new(3) };
    start(spec, " --replicas 1 --zones b").await
}

/// The response to a call that a proxy has relayed, so that it does not count as one from the member's machine.
async fn from_afar(cli: &Cli, path: &str, body: &str) -> String {
    let line = format!("POST /v3/quorate/{path} @Via=proxy {body}");
    http::request(cli.endpoint.trim_start_matches("http://"), &line).await.unwrap().body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_default_keyspace_is_locked_only_after_the_others() {
    let Some((_cluster, cli)) = start(ClusterSpec::new(1), "").await else { return };
    cli.fails("auth enable", "authentication would stay off in keyspace shop");
    assert!(cli.run("auth status").contains("false"));

    cli.run("--keyspace shop auth enable");
    assert!(cli.run("check health").contains("keyspace shop has authentication on, but the default keyspace does not"));
    cli.run("auth enable");
    assert!(!cli.run("--user root:admin check health").contains("authentication"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_names_an_open_keyspace_unless_it_is_declared_so() {
    let Some((_cluster, cli)) = start(ClusterSpec::new(1), " --open").await else { return };
    cli.run("auth enable");
    cli.run("--keyspace shop put key value");
    assert!(cli.run("--user root:admin status").contains("authentication on except in 1 keyspace"));
    assert!(!cli.run("--user root:admin check health").contains("authentication"));

    cli.run("--user root:admin keyspace update shop --open=false");
    assert!(cli.run("--user root:admin check health").contains("keyspace shop has authentication off"));
    // A repeated call changes nothing, so it is not refused.
    cli.run("--user root:admin auth enable");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_starts_or_returns_open_beside_a_locked_default_only_on_request() {
    let Some((_cluster, cli)) = start(ClusterSpec::new(1), "").await else { return };
    cli.run("keyspace delete shop --yes");
    cli.run("auth enable");
    cli.fails("--user root:admin keyspace undelete shop", "add --open");
    cli.run("--user root:admin keyspace undelete shop --open");
    assert_eq!(cli.json("--user root:admin keyspace create other --open")["auth_enabled"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_keyspace_is_managed_by_its_own_root_while_the_default_is_open() {
    let Some((cluster, cli)) = start_with_remote_shop().await else { return };
    cli.run("--keyspace shop auth enable");
    let redirect = format!("keyspace update shop --backup-url file://{}/elsewhere", cluster.dir().display());
    cli.fails(&redirect, LOCKED);
    cli.fails("keyspace delete shop --purge --yes", LOCKED);
    cli.fails("keyspace delete shop --purge --yes --user root:admin", "authentication failed");
    assert!(from_afar(&cli, "keyspace/delete", r#"{"name":"shop"}"#).await.contains(LOCKED));
    cli.run("keyspace update shop --quota 1GiB");

    cli.run("keyspace update shop --weight 2 --user root:tenant");
    cli.run("keyspace delete shop --purge --yes --user root:tenant");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspaces_root_manages_no_other_and_none_once_the_default_is_locked() {
    let Some((cluster, cli)) = start(ClusterSpec::new(1), "").await else { return };
    cli.run("keyspace create other --open");
    cli.run("--keyspace shop auth enable");
    let options = ConnectOptions::new().keyspace("shop").user("root", "tenant").timeout(WAIT_TIMEOUT);
    let tenant = Client::connect(cluster.endpoints(), options).await.unwrap();
    assert!(tenant.keyspace_delete("other").await.unwrap_err().is_permission_denied());
    tenant.keyspace_update("shop", KeyspaceOptions::new().weight(2)).await.unwrap();

    cli.run("auth enable");
    assert!(tenant.keyspace_delete("shop").await.unwrap_err().is_permission_denied());
    let unlimited = KeyspaceOptions::new().quota_bytes(0);
    assert!(tenant.keyspace_update("shop", unlimited).await.unwrap_err().is_permission_denied());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_whose_replicas_are_down_counts_as_neither_open_nor_locked() {
    let Some((mut cluster, cli)) = start_with_remote_shop().await else { return };
    cluster.kill9(2);
    // The member may have led the default keyspace.
    eventually("a leader", async || from_afar(&cli, "overview", "{}").await.contains(r#""has_quorum":true"#)).await;
    cli.fails("auth enable", "cannot tell whether authentication is on in keyspace shop");
    assert!(from_afar(&cli, "keyspace/delete", r#"{"name":"shop"}"#).await.contains("may have authentication on"));
    cli.run("keyspace delete shop --yes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_stranger_reaches_only_open_keyspaces_in_the_trash() {
    let Some((_cluster, cli)) = start(ClusterSpec::new(1), "").await else { return };
    cli.run("keyspace create other");
    cli.run("--keyspace shop auth enable");
    cli.run("keyspace delete shop --yes --user root:tenant");
    let ids = format!(r#"{{"ids":[{}]}}"#, cli.json("trash list")["deleted_keyspaces"][0]["id"]);
    for (path, body) in [
        ("keyspace/undelete", r#"{"name":"shop"}"#),
        ("keyspace/delete", r#"{"name":"shop","purge":true}"#),
        ("trash/purge", &ids),
    ] {
        let response = from_afar(&cli, path, body).await;
        assert!(response.contains(LOCKED), "{path}: {response}");
    }
    for path in ["keyspace/delete", "keyspace/undelete"] {
        let response = from_afar(&cli, path, r#"{"name":"other"}"#).await;
        assert!(!response.contains("message"), "{path}: {response}");
    }
    cli.run("keyspace undelete shop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_stranger_cannot_migrate_over_a_locked_keyspace() {
    let Some((cluster, cli)) = start(ClusterSpec::new(1), "").await else { return };
    cli.run("--keyspace shop auth enable");
    let options = || ConnectOptions::new().timeout(WAIT_TIMEOUT);
    let local = Client::connect(cluster.endpoints(), options()).await.unwrap();
    // As through a TCP proxy, it reaches the member under another name.
    let address = cli.endpoint.trim_start_matches("http://").to_owned();
    let proxied = options().dialer(move |_| TcpStream::connect(address.clone()));
    let remote = Client::connect(["http://db.example:2379"], proxied).await.unwrap();

    let shop = local.keyspace_status("shop").await.unwrap();
    let replacement = || RestoreOptions::new().migration(Some((shop.cluster_id, shop.revision)));
    let refusal = remote.begin_keyspace_restore("shop", replacement()).await.map(drop).unwrap_err();
    assert!(refusal.to_string().contains(LOCKED), "{refusal}");
    local.begin_keyspace_restore("shop", replacement()).await.map(drop).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stored_declaration_and_switch_are_read() {
    const FIXTURE: &str = "deleted-2";
    let Some(quorate) = Quorate::find() else { return };
    let prepare = |cluster: &Cluster, member: usize| old_data::unpack(FIXTURE, &cluster.data_dir(member));
    let Some(cluster) = Cluster::start_on(old_data::spec(FIXTURE, Engines::Redb), prepare).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    assert_eq!(cli.json("keyspace status declared")["settings"]["open"], true);
    assert!(from_afar(&cli, "keyspace/undelete", r#"{"name":"locked"}"#).await.contains(LOCKED));
}
