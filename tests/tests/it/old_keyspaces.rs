//! A data directory with named keyspaces, written by an earlier build, opens with this one.

use std::time::Duration;

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_tests::cluster::{Cluster, ClusterSpec, WAIT_TIMEOUT};
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

use crate::old_data::{file, tar};

const FIXTURE: &str = "keyspaces-1";

fn spec() -> ClusterSpec {
    ClusterSpec::new(1).on(Engines::Redb).quorate_flag("--wal-segment-bytes=1048576")
}

async fn connect(cluster: &Cluster, keyspace: &str) -> Client {
    let options = ConnectOptions::new().keyspace(keyspace).direct(false).timeout(WAIT_TIMEOUT);
    let options = if keyspace == "flushed" { options.user("root", "secret") } else { options };
    Client::connect(cluster.endpoints(), options).await.expect("a client")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_catalog_and_the_replicas_of_an_earlier_build_open() {
    let Some(_) = Quorate::find() else { return };
    let unpack = |cluster: &Cluster, member: usize| {
        let dir = cluster.data_dir(member);
        std::fs::create_dir_all(&dir).expect("a directory");
        tar(&["-xzf", &file(FIXTURE, "tar.gz").to_string_lossy(), "-C", &dir.to_string_lossy()]);
    };
    let Some(cluster) = Cluster::start_on(spec(), unpack).await else { return };
    for name in ["flushed", "logged"] {
        let found = connect(&cluster, name).await.get("k", None).await.expect("a get");
        assert_eq!((found.revision, &found.kvs[0].value[..]), (2, name.as_bytes()));
    }
    let identity = std::fs::read_to_string(cluster.data_dir(0).join("IDENTITY")).expect("the identity");
    assert!(identity.starts_with("quorate-data-3\n"), "a build without keyspaces must reject the directory");
    let keyspaces = connect(&cluster, "default").await.keyspace_list().await.expect("the keyspaces");
    let quotas = keyspaces.iter().map(|it| (it.name.as_str(), it.settings.as_ref().and_then(|it| it.quota_bytes)));
    assert_eq!(quotas.collect::<Vec<_>>(), [("default", None), ("flushed", Some(1 << 30)), ("logged", None)]);
}

/// One keyspace is in the engines, one has changes only in the WAL, and one was deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes the fixture if it is missing"]
async fn write_the_fixture() {
    let archive = file(FIXTURE, "tar.gz");
    let Some(mut cluster) = Cluster::start(spec()).await.filter(|_| !archive.exists()) else { return };
    let admin = connect(&cluster, "default").await;
    admin
        .keyspace_create("flushed", KeyspaceOptions::new().quota_bytes(1 << 30), Some("secret"))
        .await
        .expect("a keyspace");
    connect(&cluster, "flushed").await.put("k", "flushed", None).await.expect("a put");
    admin.keyspace_create("deleted", KeyspaceOptions::new(), None).await.expect("a keyspace");
    admin.keyspace_delete("deleted").await.expect("a deletion");
    tokio::time::sleep(Duration::from_secs(3)).await;
    admin.keyspace_create("logged", KeyspaceOptions::new(), None).await.expect("a keyspace");
    connect(&cluster, "logged").await.put("k", "logged", None).await.expect("a put");
    cluster.kill9(0);
    tar(&[
        "-czSf",
        &archive.to_string_lossy(),
        "--owner=0",
        "--group=0",
        "-C",
        &cluster.data_dir(0).to_string_lossy(),
        ".",
    ]);
    assert!(archive.metadata().expect("the fixture").len() < 200_000);
}
