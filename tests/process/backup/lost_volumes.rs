//! Members that start without their volumes, beside the backup of the cluster that they were.

use quorate_backup::{Archiver, BackupOptions};
use quorate_node::Node;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{AuthUserAddRequest, LeaseGrantRequest, WatchCreateRequest, WatchRequest};
use quorate_proto::quorate_v1::KeyspaceCreateRequest;
use quorate_testkit::wait::eventually;

use super::faults::Outage;
use super::keyspaces::read;
use super::recover::lose_all_volumes;
use super::*;

impl Archive {
    /// A cluster of one that had the key `k`, and has started again without its volume.
    async fn emptied_cluster(&self) -> Cluster {
        let mut cluster = Cluster::start(self.spec(1)).await.unwrap();
        self.wait_for(put(&cluster, "k", "archived").await).await;
        lose_all_volumes(&mut cluster).await;
        cluster
    }
}

async fn is_ok(cluster: &Cluster, path: &str) -> bool {
    let address = cluster.endpoint(0).replace("http://", "");
    http::request(&address, &format!("GET {path}")).await.unwrap().status.contains("200")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_cluster_refuses_every_use_of_its_data() {
    let Some(archive) = Archive::new() else { return };
    let cluster = archive.emptied_cluster().await;
    let client = cluster.client(0);
    let create = WatchCreateRequest { key: bytes("k"), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let watch = async { client.watch().watch(futures::stream::iter([create])).await?.into_inner().message().await };
    let mut keyspace = KeyspaceCreateRequest::default();
    keyspace.name = "a".into();
    let user = AuthUserAddRequest { name: "app".into(), password: "pw".into(), ..AuthUserAddRequest::default() };
    for status in [
        client.keyspaces().keyspace_create(keyspace).await.unwrap_err(),
        client.auth().user_add(user).await.unwrap_err(),
        client.get("k", true).await.unwrap_err(),
        client.put("k", "new").await.unwrap_err(),
        client.lease().lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 }).await.unwrap_err(),
        watch.await.unwrap_err(),
    ] {
        assert!(status.code() == tonic::Code::Unavailable && status.message().contains(LOST), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_cluster_is_not_ready_but_stays_reachable() {
    let Some(archive) = Archive::new() else { return };
    let cluster = archive.emptied_cluster().await;
    for path in ["/readyz", "/health", "/leader"] {
        assert!(!is_ok(&cluster, path).await, "{path}");
    }
    for path in ["/readyz?scope=member", "/livez"] {
        eventually(path, async || is_ok(&cluster, path).await).await;
    }
    let status = archive.cli(&cluster).partly_fails("status --wait 2m", "");
    assert!(status.contains("CRITICAL, 1 of 1 voters up; reads and writes fail"), "{status}");
    assert!(status.contains("quorate recover --from") && !status.contains("no quorum"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn root_logs_in_to_an_emptied_cluster_and_recovers_it() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = archive.emptied_cluster().await;
    let cli = archive.cli(&cluster);
    for command in ["user add root:pw", "user grant-role root root", "auth enable"] {
        cli.run(command);
    }
    cluster.terminate(0).await;
    cluster.restart(0);
    let is_refused = async || cluster.client(0).status().await.is_err_and(|status| status.message().contains("user"));
    eventually("the restart", is_refused).await;
    eventually("readiness", async || is_ok(&cluster, "/readyz?scope=member").await).await;
    assert!(!is_ok(&cluster, "/readyz").await, "setting up root is no write of a client");
    assert_eq!(cli.run("--user root:pw user list"), "root\n");

    let recover = ["--user=root:pw", "--command-timeout=2m", "recover", "--yes", "--from", &archive.url()];
    cli.quorate.run(&[&recover[..], &["--endpoints", &cli.endpoint]].concat()).unwrap();
    assert_eq!(read(&cluster, "default").await, "archived");
    cluster.wait_member_ready(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_cluster_serves_once_the_one_with_data_is_retired() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = archive.emptied_cluster().await;
    // This leaves the timeline of an empty cluster, which need not be retired.
    archive.wait_for(1).await;
    lose_all_volumes(&mut cluster).await;
    archive.retire_first();
    assert_eq!(put(&cluster, "k", "new").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_with_other_members_serves() {
    let Some(archive) = Archive::new() else { return };
    let mut earlier = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&earlier, "k", "archived").await).await;
    earlier.terminate(0).await;
    let cluster = Cluster::start(archive.spec(1)).await.unwrap();
    assert_eq!(put(&cluster, "k", "new").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_joins_a_cluster_with_data_serves() {
    let Some(archive) = Archive::new() else { return };
    let join = |peers: &[String], _: &[String]| vec![format!("--join={}", peers[0]), "--cluster-size=1".to_owned()];
    let mut cluster = Cluster::start_with_discovery(archive.spec(1), join).await.unwrap();
    archive.wait_for(put(&cluster, "k", "archived").await).await;
    lose_all_volumes(&mut cluster).await;
    archive.write_despite_earlier_clusters(&cluster, "new").await;
    let joiner = cluster.prepare_member();
    cluster.restart(joiner);
    let (_, found) = eventually("a read", async || cluster.client(joiner).get("k", false).await).await;
    assert_eq!(found.unwrap().value, "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_store_holds_nothing_back_and_neither_does_it_later_if_there_is_data() {
    let Some(archive) = Archive::new() else { return };
    Outage::prepare(&archive);
    let mut cluster = archive.emptied_cluster().await;
    cluster.terminate(0).await;
    let outage = Outage::begin(&archive);
    cluster.restart(0);
    put(&cluster, "k", "new").await;
    cluster.terminate(0).await;
    drop(outage);
    cluster.restart(0);
    wait_for_health(&cluster, 0, "holds an earlier cluster").await;
    assert_eq!(read(&cluster, "default").await, "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_node_refuses_calls_in_place_of_a_lost_one() {
    let Some(archive) = Archive::new() else { return };
    let start = async |name: &str| {
        let node = Node::open(archive.dir.path().join(name)).await.unwrap();
        let archiver = Archiver::start(&node, BackupOptions::new(archive.url().parse().unwrap())).unwrap();
        (node, archiver)
    };
    let (node, archiver) = start("lost").await;
    eventually("a write", async || node.keyspace().put("k", "archived").await).await;
    archive.wait_for(2).await;
    archiver.shutdown().await;
    node.shutdown().await;

    let (node, archiver) = start("empty").await;
    let is_refused = async || node.keyspace().get("k").await.is_err_and(|error| error.to_string().contains(LOST));
    eventually("the refusal", is_refused).await;
    assert!(node.keyspace().put("k", "new").await.unwrap_err().to_string().contains(LOST));
    archiver.shutdown().await;
    node.shutdown().await;
}
