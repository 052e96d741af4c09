//! The continuous backup after a long time, in a bucket with versions, locks and a lifecycle rule.

use super::backup::start_with;
use super::{SETTLE, config, heap, incompressible};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::determinism::simulate_thread_clock;
use crate::machine::paused_runtime;
use crate::random::Random;
use crate::versions::Versions;
use crate::world::backup::listing;
use quorate_backup::{Archive, BackupOptions, KeyspaceOutcome, Location, Target};
use quorate_core::Revision;
use quorate_node::{Config, DEFAULT_KEYSPACE, KeyspaceSettings};
use std::sync::Arc;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn start(size: usize, lock: Duration, configure: impl Fn(&mut BackupOptions)) -> (Cluster, Arc<Bucket>) {
    simulate_thread_clock();
    let bucket = Bucket::new(Random::new(1));
    bucket.set_versions(Versions::new(lock));
    // Small enough to fill up within one lock period.
    let config = Config {
        wal_segment_bytes: 64 << 10,
        wal_keep_bytes: 0,
        engine_cache_bytes: 64 << 10,
        record_cache_bytes: 16 << 10,
        ..config()
    };
    let mut cluster = start_with(&bucket, size, config, 1 << 20, configure);
    create(&mut cluster, "shop");
    cluster.run_for(SETTLE);
    (cluster, bucket)
}

fn create(cluster: &mut Cluster, name: &'static str) {
    let create =
        async move |node: quorate_node::Node| node.create_keyspace(name, KeyspaceSettings::default(), None).await;
    cluster.call(0, create).unwrap();
}

/// Replaces one key and compacts its history, so that the data does not grow. Returns the revision.
fn write(cluster: &mut Cluster, keyspace: &'static str) -> i64 {
    cluster.call(0, move |node| async move {
        let handle = node.in_keyspace(keyspace).unwrap().keyspace();
        let revision = handle.db().put("k", incompressible(1 << 10)).await.unwrap().revision;
        handle.compact(Revision::new(revision), false).await.unwrap();
        revision
    })
}

fn open(location: Location) -> Archive {
    paused_runtime().block_on(Archive::open_at(location, None)).unwrap()
}

/// Restores the whole cluster, and returns the revisions of the default keyspace and of the others, by name.
fn restore(archive: &Archive) -> Vec<i64> {
    let spare = Cluster::new(1, config(), 1);
    let restored = spare.machines[0].restore_cluster(&archive.plan(Target::Latest).unwrap()).unwrap();
    assert_eq!(restored.problems, [""; 0]);
    let named = restored.keyspaces.values().map(|outcome| match outcome {
        KeyspaceOutcome::Restored { revision, ends_early: None, .. } => revision.get(),
        other => panic!("{other:?}"),
    });
    [restored.replayed_revision.get()].into_iter().chain(named).collect()
}

fn archived_revision(bucket: &Bucket, name: &str) -> Option<i64> {
    let timeline = open(bucket.copy()).timelines().remove(0);
    Some(listing(&timeline, name).0.last()?.end.revision.get())
}

#[test]
fn a_member_overwrites_its_head_instead_of_leaving_delete_markers() {
    let (mut cluster, bucket) = start(1, Duration::from_hours(1), |_| {});
    let markers = || bucket.with_versions(|versions| versions.markers("/keyspaces/head/"));
    // The head changes its size when the revision gains a digit.
    (0..10).for_each(|_| _ = write(&mut cluster, "shop"));
    cluster.run_for(SETTLE);
    let before = markers();
    for _ in 0..6 {
        write(&mut cluster, "shop");
        cluster.run_for(SETTLE);
    }
    assert_eq!(markers(), before);
}

#[test]
fn a_slow_listing_of_the_heads_delays_no_running_upload() {
    let (mut cluster, bucket) = start(1, Duration::from_hours(1), |_| {});
    let timeline = open(bucket.copy()).timelines().remove(0).id;
    bucket.with_versions(|versions| {
        versions.set_marker_cost(20 * SECOND);
        let marker = format!("{timeline}/keyspaces/head/ffffffffffffffff").into();
        versions.put(&marker);
        versions.delete(&marker);
    });
    // Its first upload needs the heads.
    create(&mut cluster, "new");
    for _ in 0..12 {
        let revision = write(&mut cluster, "shop");
        cluster.run_for(3 * SECOND);
        assert_eq!(archived_revision(&bucket, "shop"), Some(revision));
    }
}

#[test]
fn a_new_leader_does_not_list_the_heads_that_an_idle_keyspace_has_deleted() {
    let (mut cluster, bucket) = start(1, Duration::from_hours(1), |_| {});
    write(&mut cluster, DEFAULT_KEYSPACE);
    cluster.run_for(Duration::from_secs(160));
    // The older markers stand for weeks of them.
    bucket.with_versions(|versions| {
        versions.forget_markers_within(Duration::from_secs(130));
        versions.set_marker_cost(20 * SECOND);
    });
    cluster.machines[0].kill();
    cluster.boot(0);
    cluster.wait_ready(0);
    let revision = write(&mut cluster, DEFAULT_KEYSPACE);
    cluster.run_for(3 * SECOND);
    assert_eq!(archived_revision(&bucket, DEFAULT_KEYSPACE), Some(revision));
}

mod nightly {
    use super::*;

    /// As with the defaults and the manual's 14 days: the retention is half of the lock, and seven base intervals.
    const LOCK: Duration = Duration::from_secs(140);

    /// What one lock period has cost, and the most that was stored during it.
    #[derive(Debug, Default)]
    struct Usage {
        requests: usize,
        listed: usize,
        objects: usize,
        heap_bytes: usize,
        files: usize,
        disk_bytes: usize,
    }

    impl Usage {
        fn observe(&mut self, cluster: &Cluster, bucket: &Bucket) {
            let disks = || cluster.machines.iter().map(|machine| &machine.disk);
            self.objects = self.objects.max(bucket.count("") + bucket.with_versions(|versions| versions.markers("")));
            self.heap_bytes = self.heap_bytes.max(heap::used_bytes());
            self.files = self.files.max(disks().map(|disk| disk.files().len()).sum());
            self.disk_bytes = self.disk_bytes.max(disks().map(|disk| disk.used_bytes() as usize).sum());
        }

        fn figures(&self) -> [usize; 6] {
            [self.requests, self.listed, self.objects, self.heap_bytes, self.files, self.disk_bytes]
        }
    }

    #[test]
    fn an_archive_levels_off_and_restores_from_its_locked_objects_for_five_lock_periods() {
        let (mut cluster, bucket) = start(3, LOCK, |options| {
            options.retention = LOCK / 2;
            options.base_interval = LOCK / 14;
        });
        create(&mut cluster, "idle");
        let idle = write(&mut cluster, "idle");
        let origin = open(bucket.copy()).timelines().remove(0).origin;
        let totals = || (bucket.requests(), bucket.with_versions(|versions| versions.listed()));
        let mut periods = Vec::new();
        for _ in 0..5 {
            let mut usage = Usage::default();
            let before = totals();
            for _ in 0..4 {
                let end = cluster.now + LOCK / 4;
                let mut written = Vec::new();
                while cluster.now + 3 * SECOND < end {
                    written = vec![write(&mut cluster, DEFAULT_KEYSPACE), idle, write(&mut cluster, "shop")];
                    cluster.run_for(SECOND);
                    usage.observe(&cluster, &bucket);
                }
                cluster.run_for(end.saturating_sub(cluster.now).max(2 * SECOND));
                // An attacker has deleted every object whose lock has ended.
                let archive = open(bucket.copy_locked());
                assert_eq!(restore(&archive), written, "after {:?}", cluster.now);
                let [timeline] = &archive.timelines()[..] else { panic!("{:?}", archive.timelines()) };
                assert_eq!(timeline.origin, origin);
            }
            usage.requests = totals().0 - before.0;
            usage.listed = totals().1 - before.1;
            periods.push(usage);
        }
        // The first delete markers expire in the second period. Steady growth would add two thirds after the third.
        for (third, fifth) in periods[2].figures().into_iter().zip(periods[4].figures()) {
            assert!(fifth <= third + third / 5, "{periods:#?}");
        }
    }
}
