//! The continuous backup, against a store that fails.

use super::cluster::Cluster;
use super::{SETTLE, config};
use crate::bucket::Bucket;
use crate::machine::paused_runtime;
use crate::plan::StoreOutage;
use crate::random::Random;
use quorate_backup::{Archive, BackupOptions};
use quorate_node::{Config, KeyspaceSettings, Node};
use std::sync::Arc;
use std::time::Duration;

fn start(config: Config, archive_log_bytes: u64, base_interval: Duration) -> (Cluster, Arc<Bucket>) {
    let mut cluster = Cluster::new(1, config, 1);
    let bucket = Bucket::new(Random::new(1));
    let location = bucket.connect(0);
    let mut options = BackupOptions::new(location.url().clone());
    options.base_interval = base_interval;
    cluster.machines[0].backup = Some((location, options));
    cluster.machines[0].options.archive_log_bytes = archive_log_bytes;
    cluster.boot(0);
    cluster.wait_ready(0);
    cluster.run_for(SETTLE);
    (cluster, bucket)
}

async fn create_keyspace(node: &Node, name: &str) {
    let mut settings = KeyspaceSettings::default();
    settings.replicas = Some(1);
    node.create_keyspace(name, settings, None).await.unwrap();
}

#[test]
fn the_unfinished_base_of_a_deleted_keyspace_delays_no_other() {
    let (mut cluster, bucket) = start(config(), 1 << 20, Duration::from_secs(1));
    cluster.call(0, |node| async move { create_keyspace(&node, "old").await });
    cluster.run_for(SETTLE);
    // The next base waits for this write to be archived, which it never is.
    bucket.begin_outage(0, StoreOutage::Refused);
    cluster.call(0, |node| async move { node.in_keyspace("old").unwrap().keyspace().put("k", "v").await.unwrap() });
    cluster.run_for(Duration::from_secs(2));
    cluster.call(0, |node| async move {
        node.delete_keyspace("old").await.unwrap();
        create_keyspace(&node, "new").await;
    });
    cluster.run_for(Duration::from_secs(1));

    bucket.end_outages();
    cluster.run_for(Duration::from_secs(8));
    let timeline = paused_runtime().block_on(Archive::open_at(bucket.copy(), None)).unwrap().timelines().remove(0);
    assert_eq!(timeline.keyspaces.iter().find(|it| it.name == "new").unwrap().windows.len(), 1);
}

#[test]
fn an_idle_keyspace_gets_a_base_after_its_whole_log_was_purged() {
    let (mut cluster, bucket) = start(Config { wal_keep_bytes: 0, ..config() }, 1, Duration::from_hours(1));
    bucket.begin_outage(0, StoreOutage::Refused);
    cluster.fill(0, 8, 1 << 10);
    // A neighbour's writes make the WAL move on, so that the idle keyspace gives up even its last entry.
    let source = cluster.handles[0].node().unwrap().archive_source().unwrap();
    let written = cluster.call(0, |node| async move {
        create_keyspace(&node, "neighbour").await;
        let written = node.archive_source().unwrap().next_index();
        for _ in 0..8 {
            node.in_keyspace("neighbour").unwrap().keyspace().put("k", vec![7; 128 << 10]).await.unwrap();
        }
        written
    });
    cluster.run_until("the purge", |_| source.first_index() >= written);

    bucket.end_outages();
    cluster.run_for(SETTLE);
    let timeline = paused_runtime().block_on(Archive::open_at(bucket.copy(), None)).unwrap().timelines().remove(0);
    assert_eq!(timeline.windows.last().unwrap().end.revision.get(), cluster.revision(0));
    assert_eq!(timeline.problems, [""; 0]);
}
