//! What a node does without a server, and what it leaves behind when a start or a shutdown does not complete.

use std::assert_matches;
use std::time::Duration;

use super::*;
use futures::FutureExt;
use quorate_node::store::Store;
use quorate_node::{KeyspaceSettings, Retention};
use quorate_testkit::wait::eventually;
use std::net::TcpListener;
use std::sync::Arc;

/// Writes a key twice, and returns a check of whether the first version has been compacted.
async fn overwrite(db: Keyspace) -> impl AsyncFn() -> bool {
    let first = db.put("k", "1").await.unwrap().revision;
    db.put("k", "2").await.unwrap();
    async move || {
        assert_eq!(db.get("k").await.unwrap().unwrap().value, "2");
        db.get_with("k", GetOptions::new().revision(first)).await == Err(Rejection::Compacted.into())
    }
}

fn retaining(seconds: u64) -> KeyspaceSettings {
    let mut settings = KeyspaceSettings::default();
    settings.retention_seconds = Some(seconds);
    settings
}

#[tokio::test]
async fn a_keyspaces_retention_overrides_the_builders() {
    let dir = tempfile::tempdir().unwrap();
    let open = |period| Node::builder(dir.path()).retention(Retention::Period(period)).open();
    assert!(open(Duration::ZERO).await.err().unwrap().to_string().contains("must not be zero"));
    let node = open(Duration::from_millis(500)).await.unwrap();
    node.create_keyspace("long", retaining(3600), None).await.unwrap();
    node.create_keyspace("plain", KeyspaceSettings::default(), None).await.unwrap();
    let long = overwrite(node.open_keyspace("long").await.unwrap()).await;
    eventually("default to be compacted", overwrite(node.keyspace()).await).await;
    eventually("plain to be compacted", overwrite(node.open_keyspace("plain").await.unwrap()).await).await;
    assert!(!long().await);
    node.update_keyspace("long", retaining(1)).await.unwrap();
    eventually("the new retention", long).await;
    node.shutdown().await;
}

#[tokio::test]
async fn history_stays_unless_a_retention_was_asked_for() {
    let (_dir, node, db) = open().await;
    let default = overwrite(db).await;
    node.create_keyspace("short", retaining(1), None).await.unwrap();
    eventually("short to be compacted", overwrite(node.open_keyspace("short").await.unwrap()).await).await;
    assert!(!default().await);
    assert!(node.config().index_bytes_max < u64::MAX);
    node.shutdown().await;
}

#[tokio::test]
async fn the_directory_opens_after_a_canceled_shutdown_and_after_a_failed_start() {
    let (dir, node, db) = open().await;
    db.put("k", "v").await.unwrap();
    node.shutdown().now_or_never();
    drop((node, db));
    let lock = std::fs::File::open(dir.path().join("LOCK")).unwrap();
    eventually("the shutdown", async || lock.try_lock().is_ok()).await;
    drop(lock);

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let failed = Node::builder(dir.path()).peer_url(format!("http://{}", taken.local_addr().unwrap())).open().await;
    let error = failed.err().unwrap().to_string();
    assert!(error.contains("Address already in use"), "{error}");
    let node = Node::open(dir.path()).await.unwrap();
    assert_eq!(node.keyspace().get("k").await.unwrap().unwrap().value, "v");
    node.shutdown().await;
}

#[tokio::test]
async fn a_session_ends_with_its_node() {
    let (_dir, node, db) = open().await;
    let session = db.session(3600).await.unwrap();
    let lock = session.lock("jobs").await.unwrap();
    assert!(session.is_alive());
    node.shutdown().await;
    assert!(!session.is_alive());
    assert!(lock.lost().await.to_string().contains("the node has stopped"));
}

#[tokio::test]
async fn a_panic_in_the_wal_writer_stops_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let (arm, is_armed) = tokio::sync::watch::channel(false);
    let observer = quorate_node::FsyncObserver(Arc::new(move |_| assert!(!*is_armed.borrow())));
    let node =
        Node::builder(dir.path()).configure(|config| config.fsync_observer = Some(observer)).open().await.unwrap();
    arm.send_replace(true);
    let _ = node.db().put("k", "v").await;
    assert_matches!(node.stopped().await, Error::Fatal(_));
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn an_open_can_be_canceled_at_any_moment_and_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let members = ["a", "b"].map(|name| (name, free_url()));
        let open = |(name, url): &(&str, String)| {
            Node::builder(dir.path().join(name)).name(*name).peer_url(url).initial_cluster(members.clone()).open()
        };
        for millis in [0, 1, 2, 4, 8, 15, 30, 60, 90, 120, 180, 250, 500, 2000] {
            let outcome = tokio::time::timeout(Duration::from_millis(millis), open(&members[0])).await;
            assert!(outcome.is_err(), "after {millis} ms: {:?}", outcome.unwrap().err());
        }
        eventually("the port to be free", async || TcpListener::bind(&members[0].1["http://".len()..]).is_ok()).await;
        let (a, b) = tokio::try_join!(open(&members[0]), open(&members[1])).unwrap();
        a.keyspace().put("k", "v").await.unwrap();
        tokio::join!(a.shutdown(), b.shutdown());
    }
}
