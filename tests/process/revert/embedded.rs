//! A program reverts its embedded node from the backup.

use quorate_admin::revert::{Error, Point, Revert};
use quorate_backup::{Archiver, BackupOptions};
use quorate_client::store::{DeleteOptions, Store as _};
use quorate_node::{Node, NodeOptions};
use quorate_tests::tools::scratch_dir;
use std::assert_matches;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_embedded_node_reads_its_own_backup() {
    let dir = scratch_dir().unwrap();
    let mut options = NodeOptions::default();
    options.archive_log_bytes = 1 << 30;
    let node = Node::builder(dir.path().join("data")).options(options).open().await.unwrap();
    let url = format!("file://{}/backup", dir.path().display());
    let archiver = Archiver::start(&node, BackupOptions::new(url.parse().unwrap())).unwrap();
    let db = node.db();
    db.put("k", "v").await.unwrap();
    let point = Point::Time(super::now());
    db.compact(db.delete("k").await.unwrap().revision).await.unwrap();

    let handle = db.clone();
    // The futures can move between threads.
    let revert = tokio::spawn(async move {
        let plan = Revert::prefixes(["k"], point).preview(&handle).await.unwrap();
        assert!(plan.is_from_backup);
        plan.apply().await.unwrap()
    });
    assert_eq!(revert.await.unwrap().counts.created, 1);
    assert_eq!(db.get("k").await.unwrap().unwrap().value, "v");
    archiver.shutdown().await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_embedded_node_checks_its_quota_first() {
    let dir = scratch_dir().unwrap();
    let node = Node::builder(dir.path()).configure(|config| config.quota_bytes = 4_000_000).open().await.unwrap();
    let db = node.db();
    let revision = super::fill(&db, 4, &[7; 55_000]).await;
    db.delete_with("k/", DeleteOptions::new().prefix()).await.unwrap();
    let plan = Revert::prefixes(["k/"], Point::Revision(revision)).preview(&db).await.unwrap();
    assert_matches!(plan.apply().await, Err(Error::NoRoom { .. }));
    assert_eq!(db.get("k/0000").await.unwrap(), None);
    node.shutdown().await;
}
