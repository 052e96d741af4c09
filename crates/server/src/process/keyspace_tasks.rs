//! Runs the continuous backup for each replica of a named keyspace on this member.

use super::keyspace_reports::publish_cluster_backup;
use crate::config::ServerOptions;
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
    tracker: TaskTracker,
    /// By replica. Dropping the guard stops the task.
    backups: BTreeMap<u32, (Backup, DropGuard)>,
}

/// The backup that a keyspace's metrics describe. One with a URL of its own may be in the cluster's backup as well.
#[derive(Clone, PartialEq)]
enum Backup {
    Own(String),
    Cluster,
}

impl KeyspaceTasks {
    pub fn new(shared: Arc<SharedState>, options: ServerOptions, tracker: TaskTracker) -> Self {
        Self { shared, options, tracker, backups: BTreeMap::new() }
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

    /// Stops the tasks whose replica is gone or whose backup has changed, and starts the missing ones. Returns the number
    /// of replicas.
    fn update(&mut self) -> usize {
        let replicas = self.shared.system.local_replicas();
        let mut before = std::mem::take(&mut self.backups);
        for (id, node) in &replicas {
            let Some(backup) = self.backup_for(node.keyspace_settings()) else { continue };
            let unchanged = before.remove(id).filter(|(old, _)| *old == backup);
            let task = unchanged.unwrap_or_else(|| (backup.clone(), self.start(node.clone(), backup)));
            self.backups.insert(*id, task);
        }
        replicas.len()
    }

    fn backup_for(&self, settings: KeyspaceSettings) -> Option<Backup> {
        let is_covered = self.shared.backup.get().is_some() && settings.zones.is_none();
        settings.backup_url.map(Backup::Own).or(is_covered.then_some(Backup::Cluster))
    }

    fn start(&self, node: Node, backup: Backup) -> DropGuard {
        let shared = Arc::clone(&self.shared);
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        match backup {
            Backup::Own(url) => self.tracker.spawn(back_up(shared, self.options.clone(), node, url, stop)),
            Backup::Cluster => self.tracker.spawn(publish_cluster_backup(shared, node.keyspace_name().into(), stop)),
        };
        guard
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
