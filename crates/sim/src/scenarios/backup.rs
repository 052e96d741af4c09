//! The continuous backup, against a store that fails.

use super::cluster::Cluster;
use super::{SETTLE, config};
use crate::bucket::Bucket;
use crate::machine::paused_runtime;
use crate::plan::StoreOutage;
use crate::random::Random;
use quorate_backup::{Archive, BackupOptions};
use quorate_node::{Config, KeyspaceSettings};

#[test]
fn an_idle_keyspace_gets_a_base_after_its_whole_log_was_purged() {
    let mut cluster = Cluster::new(1, Config { wal_keep_bytes: 0, ..config() }, 1);
    let bucket = Bucket::new(Random::new(1));
    let location = bucket.connect(0);
    cluster.machines[0].backup = Some((location.clone(), BackupOptions::new(location.url().clone())));
    cluster.machines[0].options.archive_log_bytes = 1;
    cluster.boot(0);
    cluster.wait_ready(0);
    cluster.run_for(SETTLE);
    bucket.begin_outage(0, StoreOutage::Refused);
    cluster.fill(0, 8, 1 << 10);
    // A neighbour's writes make the WAL move on, so that the idle keyspace gives up even its last entry.
    let source = cluster.handles[0].node().unwrap().archive_source().unwrap();
    let written = cluster.call(0, |node| async move {
        let mut settings = KeyspaceSettings::default();
        settings.replicas = Some(1);
        node.create_keyspace("neighbour", settings, None).await.unwrap();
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
