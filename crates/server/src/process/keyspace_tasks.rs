//! Runs auto-compaction and the continuous backup for each replica of a named keyspace on this member.

use super::compactor::Compactor;
use super::keyspace_reports::publish_cluster_backup;
use crate::config::{AutoCompaction, ServerOptions};
use crate::grpc::SharedState;
use quorate_node::{KeyspaceSettings, Node};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

pub struct KeyspaceTasks {
    shared: Arc<SharedState>,
    options: ServerOptions,
    /// For keyspaces without a retention of their own.
    auto_compaction: Option<AutoCompaction>,
    tracker: TaskTracker,
    compactors: Running<AutoCompaction>,
    backups: Running<Backup>,
}

/// The backup that a keyspace's metrics describe. One with a URL of its own may be in the cluster's backup as well.
#[derive(Clone, PartialEq)]
enum Backup {
    Own(String),
    Cluster,
}

/// One kind of task, by replica, each with the setting that it was started with.
struct Running<S>(BTreeMap<u32, (S, DropGuard)>);

impl<S: PartialEq + Clone> Running<S> {
    /// Stops the tasks whose replica is gone or whose setting has changed, and starts the missing ones.
    fn update(
        &mut self,
        replicas: &[(u32, Node)],
        setting: impl Fn(KeyspaceSettings) -> Option<S>,
        start: impl Fn(Node, S, CancellationToken),
    ) {
        let mut before = std::mem::take(&mut self.0);
        for (id, node) in replicas {
            let Some(setting) = setting(node.keyspace_settings()) else { continue };
            let task = before.remove(id).filter(|(old, _)| *old == setting).unwrap_or_else(|| {
                let stop = CancellationToken::new();
                start(node.clone(), setting.clone(), stop.clone());
                (setting, stop.drop_guard())
            });
            self.0.insert(*id, task);
        }
    }
}

impl KeyspaceTasks {
    pub fn new(
        shared: Arc<SharedState>,
        options: ServerOptions,
        auto_compaction: Option<AutoCompaction>,
        tracker: TaskTracker,
    ) -> Self {
        let compactors = Running(BTreeMap::new());
        let backups = Running(BTreeMap::new());
        Self { shared, options, auto_compaction, tracker, compactors, backups }
    }

    /// Runs until `stop` is cancelled, and then cancels the tasks.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut changes = self.shared.system.watch_local_replicas();
        loop {
            let pause = pause_after_visiting(self.update());
            let change = async {
                tokio::time::sleep(pause).await;
                changes.changed().await
            };
            if !matches!(stop.run_until_cancelled(change).await, Some(Ok(()))) {
                return;
            }
        }
    }

    /// Returns the number of replicas.
    fn update(&mut self) -> usize {
        let replicas = self.shared.system.local_replicas();
        let compaction = |settings: KeyspaceSettings| {
            let periodic = settings.retention_seconds.map(|it| AutoCompaction::Periodic(Duration::from_secs(it)));
            let by_revision = settings.retention_revisions.map(|it| AutoCompaction::Revision(it.cast_signed()));
            periodic.or(by_revision).or(self.auto_compaction)
        };
        self.compactors.update(&replicas, compaction, |node, mode, stop| {
            self.tracker.spawn(Compactor::new(node, mode).run(stop));
        });
        let backup = |settings: KeyspaceSettings| {
            let is_covered = self.shared.backup.get().is_some() && settings.zones.is_none();
            settings.backup_url.map(Backup::Own).or(is_covered.then_some(Backup::Cluster))
        };
        self.backups.update(&replicas, backup, |node, backup, stop| {
            let shared = Arc::clone(&self.shared);
            match backup {
                Backup::Own(url) => self.tracker.spawn(back_up(shared, self.options.clone(), node, url, stop)),
                Backup::Cluster => {
                    self.tracker.spawn(publish_cluster_backup(shared, node.keyspace_name().into(), stop))
                }
            };
        });
        replicas.len()
    }
}

/// The time before a task that has visited all replicas reacts to the next change. They start one by one, so without it
/// the work would grow with the square of their number.
pub(super) fn pause_after_visiting(replicas: usize) -> Duration {
    Duration::from_micros(500 * replicas as u64)
}

#[cfg(feature = "backup")]
use super::backup::run_for_keyspace as back_up;

#[cfg(not(feature = "backup"))]
async fn back_up(_: Arc<SharedState>, _: ServerOptions, node: Node, _: String, _: CancellationToken) {
    tracing::error!(keyspace = node.keyspace_name(), "cannot back up a keyspace without the `backup` feature");
}
