//! Data directories with named keyspaces, written by earlier builds, open with this one.

use std::time::Duration;

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::Cluster;
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

use crate::old_data::{KEY_FLAG, PACKED_BYTES_MAX, file, key_flag, spec, tar};

const FIXTURES: &[(&str, Engines)] = &[
    ("keyspaces-1", Engines::Redb),
    ("keyspaces-sled-3ad9611", Engines::Sled),
    ("keyspaces-redb-3ad9611-encrypted", Engines::Redb),
    ("keyspaces-sled-3ad9611-encrypted", Engines::Sled),
    ("keyspaces-redb-dbd96eca", Engines::Redb),
    ("keyspaces-sled-dbd96eca-encrypted", Engines::Sled),
    ("keyspaces-sled-bde5180b", Engines::Sled),
    ("keyspaces-redb-bde5180b-encrypted", Engines::Redb),
];

async fn connect(cluster: &Cluster, keyspace: &str) -> Client {
    let options = ConnectOptions::new().keyspace(keyspace).direct(false).timeout(WAIT_TIMEOUT);
    let options = if keyspace == "flushed" { options.user("root", "secret") } else { options };
    Client::connect(cluster.endpoints(), options).await.expect("a client")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_catalogs_and_the_replicas_of_earlier_builds_open() {
    let Some(quorate) = Quorate::find() else { return };
    for (fixture, engines) in FIXTURES {
        let unpack = |cluster: &Cluster, member: usize| {
            let dir = cluster.data_dir(member).display().to_string();
            std::fs::create_dir_all(&dir).expect("a directory");
            tar(&["-xzf", &file(fixture, "tar.gz").to_string_lossy(), "-C", &dir]);
            let offline = |args: &[&str]| {
                let args = [args, &["--data-dir", &dir], key_flag(fixture).as_slice()].concat();
                quorate.run(&args).expect("an offline command")
            };
            assert!(offline(&["debug", "verify"]).contains("keyspace flushed: engine ok"), "{fixture}");
            let snapshot = cluster.dir().join("logged.db").display().to_string();
            assert!(
                offline(&["--keyspace=logged", "snapshot", "save", &snapshot]).contains("revision 2,"),
                "{fixture}"
            );
        };
        let Some(mut cluster) = Cluster::start_on(spec(fixture, *engines), unpack).await else { return };
        assert_contents(&cluster).await;
        if key_flag(fixture).is_none() {
            cluster.kill9(0);
            cluster.restart_with(0, &[KEY_FLAG]);
            cluster.wait_serving().await;
            assert_contents(&cluster).await;
        }
    }
}

async fn assert_contents(cluster: &Cluster) {
    for name in ["flushed", "logged"] {
        let found = connect(cluster, name).await.get("k", None).await.expect("a get");
        assert_eq!((found.revision, &found.kvs[0].value[..]), (2, name.as_bytes()));
    }
    let identity = std::fs::read_to_string(cluster.data_dir(0).join("IDENTITY")).expect("the identity");
    let has_catalog = identity.starts_with("quorate-data-3\n")
        || identity.starts_with("quorate-data-4\n") && identity.contains("\ncatalog\n");
    assert!(has_catalog, "a build without keyspaces must reject the directory");
    let keyspaces = connect(cluster, "default").await.keyspace_list().await.expect("the keyspaces");
    let quotas = keyspaces.iter().map(|it| (it.name.as_str(), it.settings.as_ref().and_then(|it| it.quota_bytes)));
    assert_eq!(quotas.collect::<Vec<_>>(), [("default", None), ("flushed", Some(1 << 30)), ("logged", None)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes the fixtures that are missing"]
async fn write_the_fixtures() {
    for (fixture, engines) in FIXTURES.iter().filter(|(fixture, _)| !file(fixture, "tar.gz").exists()) {
        write_fixture(fixture, *engines).await;
    }
}

/// One keyspace is in the engines, one has changes only in the WAL, and one was deleted.
async fn write_fixture(fixture: &str, engines: Engines) {
    let archive = file(fixture, "tar.gz");
    let Some(mut cluster) = Cluster::start(spec(fixture, engines)).await else { return };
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
    assert!(archive.metadata().expect("the fixture").len() <= PACKED_BYTES_MAX);
}
