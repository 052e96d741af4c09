//! The continuous backup, against a store that fails.

use super::{SETTLE, config, incompressible};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, replica_files};
use crate::determinism::simulate_thread_clock;
use crate::machine::paused_runtime;
use crate::plan::StoreOutage;
use crate::random::Random;
use quorate_backup::{Archive, BackupOptions};
use quorate_node::{Config, KeyspaceSettings, Node, RecoverRequest};
use std::sync::Arc;
use std::time::Duration;

fn start(config: Config, archive_log_bytes: u64, base_interval: Duration) -> (Cluster, Arc<Bucket>) {
    let (mut cluster, bucket) = start_members(1, config, archive_log_bytes, |it| it.base_interval = base_interval);
    cluster.run_for(SETTLE);
    (cluster, bucket)
}

fn start_members(
    size: usize,
    config: Config,
    archive_log_bytes: u64,
    configure: impl Fn(&mut BackupOptions),
) -> (Cluster, Arc<Bucket>) {
    let bucket = Bucket::new(Random::new(1));
    (start_with(&bucket, size, config, archive_log_bytes, configure), bucket)
}

pub(super) fn start_with(
    bucket: &Arc<Bucket>,
    size: usize,
    config: Config,
    archive_log_bytes: u64,
    configure: impl Fn(&mut BackupOptions),
) -> Cluster {
    let mut cluster = Cluster::new(size, config, 1);
    for member in 0..size {
        let location = bucket.connect(member);
        let mut options = BackupOptions::new(location.url().clone());
        configure(&mut options);
        cluster.machines[member].backup = Some((location, options));
        cluster.machines[member].options.archive_log_bytes = archive_log_bytes;
        cluster.boot(member);
    }
    (0..size).for_each(|member| cluster.wait_ready(member));
    cluster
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
            node.in_keyspace("neighbour").unwrap().keyspace().put("k", incompressible(128 << 10)).await.unwrap();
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

#[test]
fn a_member_that_starts_without_the_archive_reports_a_failing_backup() {
    let (mut cluster, _bucket) = start_members(3, config(), 1 << 20, |_| {});
    cluster.run_for(SETTLE);
    // Each member gets the only replica of one.
    for name in ["a", "b", "c"] {
        cluster.call(0, move |node| async move { create_keyspace(&node, name).await });
    }
    cluster.run_for(SETTLE);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.machines[follower].kill();
    cluster.machines[follower].backup.as_mut().unwrap().0 = Bucket::new(Random::new(2)).connect(follower);
    cluster.boot(follower);
    cluster.run_for(Duration::from_secs(20));

    let keyspaces = cluster.call(leader, |node| async move { node.keyspaces().await.unwrap() });
    let backups = keyspaces.iter().flat_map(|keyspace| &keyspace.backups);
    assert_eq!(backups.filter(|it| it.error.contains("has no backup of this cluster")).count(), 1, "{keyspaces:?}");
}

#[test]
fn a_member_that_missed_a_deletion_neither_damages_the_archive_nor_revives_the_keyspace() {
    let (mut cluster, bucket) = start_members(3, config(), 1 << 20, |_| {});
    // Each member gets the only replica of one.
    let names = ["a", "b", "c"];
    cluster.run_for(SETTLE);
    (0..3).for_each(|member| bucket.begin_outage(member, StoreOutage::Refused));
    for name in names {
        cluster.call(0, move |node| async move { create_keyspace(&node, name).await });
    }
    cluster.run_for(SETTLE);
    let leader = cluster.leader();
    let stale = (leader + 1) % 3;
    cluster.set_isolated(stale, true);
    for name in names {
        cluster.call(leader, move |node| async move { node.delete_keyspace(name).await }).unwrap();
    }

    bucket.end_outages();
    bucket.begin_outage(stale, StoreOutage::Refused);
    cluster.run_for(Duration::from_secs(8));
    bucket.end_outages();
    cluster.run_for(Duration::from_secs(8));
    assert!(cluster.handles[stale].node().unwrap().local_replicas()[0].1.leads());
    let timeline = paused_runtime().block_on(Archive::open_at(bucket.copy(), None)).unwrap().timelines().remove(0);
    assert_eq!(timeline.problems, [""; 0]);
    assert!(timeline.keyspaces.iter().all(|it| it.deleted.is_some()), "{:?}", timeline.keyspaces);
}

#[test]
fn a_recovery_that_is_no_longer_needed_deletes_what_it_has_replayed() {
    // One of the two replays the backup, so the command runs once there and once on the other.
    for coordinator in [0, 1] {
        let (mut cluster, _bucket) = start_members(5, config(), 1 << 20, |_| {});
        cluster.partition(&[0, 1]);
        cluster.run_for(SETTLE);
        cluster.call(2, |node| async move { node.keyspace().put("k", "only in the backup").await.unwrap() });
        cluster.run_for(SETTLE);
        let has_copy =
            |cluster: &mut Cluster| cluster.machines.iter().any(|machine| !replica_files(machine).is_empty());
        let mut outcome = cluster.spawn(coordinator, async |node| node.recover(RecoverRequest::default()).await);
        cluster.run_until("a replayed copy", has_copy);

        cluster.partition(&[]);
        cluster.run_until("the end of the command", |_| !outcome.is_empty());
        let error = outcome.try_recv().unwrap().unwrap_err().to_string();
        assert!(error.contains("run the command again"), "{error}");
        cluster.run_until("the deletion of the copy", |cluster| !has_copy(cluster));
    }
}

fn backup_errors(cluster: &mut Cluster) -> String {
    let keyspaces = cluster.call(0, |node| async move { node.keyspaces().await.unwrap() });
    keyspaces.into_iter().flat_map(|keyspace| keyspace.backups).map(|backup| backup.error).collect()
}

fn write_for_a_second(cluster: &mut Cluster) {
    cluster.call(0, |node| async move { node.keyspace().put("k", "v").await.unwrap() });
    cluster.run_for(Duration::from_secs(1));
}

#[test]
fn a_write_once_bucket_causes_no_error_and_is_tidied_when_its_locks_end() {
    simulate_thread_clock();
    let (mut cluster, bucket) = start(config(), 1 << 20, Duration::from_secs(4));
    bucket.set_write_once(true);
    for name in ["a", "b", "c", "d", "e", "f"] {
        cluster.call(0, move |node| async move { create_keyspace(&node, name).await });
        (0..2).for_each(|_| write_for_a_second(&mut cluster));
    }
    let versions_and_bases = || (bucket.count("/catalog/"), bucket.count("/base/"));
    let (versions, bases) = versions_and_bases();
    (0..7).for_each(|_| write_for_a_second(&mut cluster));
    assert_eq!(backup_errors(&mut cluster), "");
    // Each base renews the catalog, perhaps also the last one before the count.
    let (new_versions, new_bases) = versions_and_bases();
    assert!(new_versions - versions <= new_bases - bases + 1, "{versions} versions became {new_versions}");
    let timelines = paused_runtime().block_on(Archive::open_at(bucket.copy(), None)).unwrap().timelines();
    assert_eq!((timelines.len(), &timelines[0].problems), (1, &Vec::new()));
    assert!(timelines[0].keyspaces.iter().all(|it| it.windows.len() == 1), "{:?}", timelines[0].keyspaces);

    // The default keyspace needs one head, and readers take four of a member's.
    assert!(bucket.count("/head/") > 6);
    bucket.set_write_once(false);
    cluster.run_until("the deletion of the old heads", |_| bucket.count("/head/") <= 5);
}

#[test]
fn a_write_once_bucket_that_outlasts_the_retention_is_reported() {
    let (mut cluster, bucket) = start_members(1, config(), 1 << 20, |options| {
        options.retention = Duration::from_secs(1);
        options.base_interval = Duration::from_secs(1);
    });
    bucket.set_write_once(true);
    let is_reported = (0..60).any(|_| {
        write_for_a_second(&mut cluster);
        // Scripts run with the real wall clock.
        std::thread::sleep(Duration::from_millis(200));
        backup_errors(&mut cluster).contains("set --backup-retention above its period")
    });
    assert!(is_reported, "{}", backup_errors(&mut cluster));
}

mod slow {
    use super::*;

    #[test]
    fn a_quiescent_keyspace_gets_its_periodic_base() {
        let base_interval = Duration::from_secs(4);
        let (mut cluster, bucket) = start(config(), 1 << 20, base_interval);
        cluster.call(0, |node| async move { create_keyspace(&node, "a").await });
        cluster.run_for(SETTLE);
        cluster.call(0, |node| async move { node.in_keyspace("a").unwrap().keyspace().put("k", "v").await.unwrap() });
        let source = cluster.handles[0].replica("a").unwrap().archive_source().unwrap();
        cluster.run_until("the quiescence", |_| source.is_quiescent());

        // Scripts run with the real wall clock.
        std::thread::sleep(base_interval);
        cluster.run_for(SETTLE * 2);
        let timeline = paused_runtime().block_on(Archive::open_at(bucket.copy(), None)).unwrap().timelines().remove(0);
        assert!(timeline.keyspaces[0].windows[0].bases >= 2, "{:?}", timeline.keyspaces);
    }

    #[test]
    fn a_deposed_leader_does_not_publish_a_base_whose_log_has_expired() {
        let (mut cluster, bucket) = start_members(3, config(), 1 << 20, |options| {
            options.base_interval = Duration::from_secs(1);
            options.retention = Duration::from_millis(1);
        });
        cluster
            .call(0, |node| async move { node.create_keyspace("a", KeyspaceSettings::default(), None).await })
            .unwrap();
        cluster.run_for(SETTLE);
        let write_with_base_due = |cluster: &mut Cluster, member| {
            // Scripts run with the real wall clock.
            std::thread::sleep(Duration::from_secs(1));
            cluster
                .call(member, |node| async move { node.in_keyspace("a").unwrap().keyspace().put("k", "v").await })
                .unwrap();
            cluster.run_for(Duration::from_secs(4));
        };
        let old = (0..3).find(|member| cluster.handles[*member].replica("a").unwrap().leads()).unwrap();
        // Its base waits for this write to be archived.
        bucket.begin_outage(old, StoreOutage::Refused);
        write_with_base_due(&mut cluster, old);
        cluster.set_isolated(old, true);
        cluster.run_for(SETTLE);
        (0..3).for_each(|_| write_with_base_due(&mut cluster, (old + 1) % 3));

        bucket.end_outages();
        for _ in 0..200 {
            cluster.run_for(Duration::from_millis(50));
            let timeline =
                paused_runtime().block_on(Archive::open_at(bucket.copy(), None)).unwrap().timelines().remove(0);
            assert_eq!(timeline.keyspaces[0].problems, [""; 0]);
        }
    }
}
