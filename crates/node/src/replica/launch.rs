//! Starts Raft and the tasks of a replica whose files are open, and lets it serve once it has caught up.

use super::Replica;
use super::rate_limit::RateLimit;
use super::retention::AutoCompactor;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::options::Retention;
use crate::env::{BoxFuture, Env};
use crate::integrity::corruption::{CorruptionChecks, HashRunner, Schedule};
use crate::keyspace::{Group, GroupOptions, Maintenance, Resources, inherit_alarm, maintenance_options};
use crate::peer::Peers;
use parking_lot::Mutex;
use quorate_core::{ClusterId, MemberId};
use quorate_wal::{GroupLog, Wal};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, watch};

/// A replica whose files are open and consistent.
pub(crate) struct Launch<'a> {
    pub keyspace: &'a str,
    pub keyspace_id: KeyspaceId,
    pub cluster_id: ClusterId,
    pub member: MemberId,
    /// With this replica's directory and its share of the caches.
    pub config: &'a Config,
    pub options: GroupOptions,
    /// The member's, which the keyspace's own overrides.
    pub retention: Option<Retention>,
    pub env: &'a Arc<dyn Env>,
    pub peers: Arc<Peers>,
    pub wal: &'a Wal,
    pub log: GroupLog,
    /// Whether the log was written before this start.
    pub has_run: bool,
    /// Holds the store.
    pub hashing: HashRunner,
    pub resources: Resources,
}

impl Launch<'_> {
    /// Starts Raft and the tasks that every replica has. Call it in the [`keyspace_span`](super::keyspace_span).
    ///
    /// Also returns its maintenance, which the caller must run on a thread that may block.
    pub async fn start(self) -> Result<(Arc<Replica>, BoxFuture<()>), Error> {
        let id = self.log.id();
        let store = self.hashing.store().clone();
        let group =
            Group::start(self.keyspace_id, self.member, self.env.clone(), self.options, store, self.log, self.peers)
                .await?;
        let stop_maintenance = Arc::new(Notify::new());
        let (done, maintenance_done) = watch::channel(false);
        let options = maintenance_options(self.config, &self.resources);
        let maintenance =
            Maintenance::new(&group, self.wal.clone(), &self.resources.index_memory, options, stop_maintenance.clone());
        let maintenance = async move {
            maintenance.run().await;
            done.send_replace(true);
        };
        let replica = Arc::new(Replica {
            id,
            keyspace: self.keyspace.to_owned(),
            cluster_id: self.cluster_id,
            group,
            hashing: self.hashing,
            resources: self.resources,
            defragmentation: Arc::default(),
            rate_limit: RateLimit::default(),
            settings: watch::Sender::default(),
            has_caught_up: AtomicBool::new(self.keyspace_id == KeyspaceId::DEFAULT),
            tasks: Mutex::default(),
            stop_maintenance,
            maintenance_done,
        });
        let group = || Arc::downgrade(&replica.group);
        replica.spawn(
            "corruption checks",
            CorruptionChecks::new(group(), replica.hashing.clone(), Schedule::of(self.config)).run(),
        );
        if self.has_run {
            replica.spawn("inherited alarm", inherit_alarm(group()));
        }
        let member_retention = self.retention.unwrap_or(Retention::Forever);
        let compactor = AutoCompactor { group: group(), settings: replica.settings.subscribe(), member_retention };
        replica.spawn("auto-compaction", compactor.run());
        let maintenance = replica.group.state.supervisor().supervise("maintenance", maintenance);
        Ok((replica, maintenance))
    }
}

impl Replica {
    /// Waits until the replica has regained its state, and has no backlog. Returns false if it stops first.
    ///
    /// A named keyspace must also have applied its setup, which ends by setting the cluster version. Before that,
    /// authentication may not be on yet.
    pub async fn catch_up(replica: Weak<Replica>) -> bool {
        let Some((raft, state)) =
            replica.upgrade().map(|replica| (replica.group.raft.clone(), replica.group.state.clone()))
        else {
            return false;
        };
        if !raft.wait_for_recovery().await {
            return false;
        }
        let mut applied = state.watch_applied();
        while let Some(replica) = replica.upgrade() {
            let is_set_up = replica.is_default() || state.store.versions().current.is_some();
            if is_set_up && !replica.group.has_backlog() {
                replica.has_caught_up.store(true, Ordering::Release);
                return true;
            }
            drop(replica);
            if applied.changed().await.is_err() {
                break;
            }
        }
        false
    }
}
