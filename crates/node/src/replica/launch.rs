//! Starts Raft and the tasks of a replica whose files are open.

use super::Replica;
use super::rate_limit::RateLimit;
use super::retention::AutoCompactor;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::options::Retention;
use crate::env::{BoxFuture, Env};
use crate::integrity::corruption::{CorruptionChecks, HashRunner, Schedule};
use crate::keyspace::{
    Group, Maintenance, Resources, check_storage, group_options, inherit_alarm, maintenance_options,
};
use crate::peer::Peers;
use parking_lot::Mutex;
use quorate_core::{ClusterId, MemberId};
use quorate_storage::Store;
use quorate_wal::{GroupLog, Wal};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Notify, watch};

/// A replica whose files are open and consistent.
pub(crate) struct Launch<'a> {
    pub keyspace: &'a str,
    pub keyspace_id: KeyspaceId,
    pub cluster_id: ClusterId,
    pub member: MemberId,
    /// With this replica's directory and its share of the engines' caches.
    pub config: &'a Config,
    /// The store of the default keyspace, unless this is its replica.
    pub cluster_store: Option<Arc<Store>>,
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
        store.share_cache(self.resources.record_cache.clone());
        let mut options = group_options(self.config, self.env, &self.resources);
        options.cluster_store = self.cluster_store;
        options.raft.uses_pulses = self.keyspace_id.kind().uses_pulses();
        let group =
            Group::start(self.keyspace_id, self.member, self.env.clone(), options, store, self.log, self.peers).await?;
        let stop_maintenance = Arc::new(Notify::new());
        let (done, maintenance_done) = watch::channel(false);
        let options = maintenance_options(self.config, &self.resources);
        let maintenance = Maintenance::new(&group, self.wal.clone(), options, stop_maintenance.clone());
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
            has_caught_up: AtomicBool::new(false),
            tasks: Mutex::default(),
            stop_maintenance,
            maintenance_done,
        });
        let group = || Arc::downgrade(&replica.group);
        replica.spawn(
            "corruption checks",
            CorruptionChecks::new(group(), replica.hashing.clone(), Schedule::of(self.config)).run(),
        );
        replica.spawn("storage check", check_storage(group()));
        if self.has_run {
            replica.spawn("inherited alarm", inherit_alarm(group()));
        }
        let member_retention = self.config.options.retention.unwrap_or(Retention::Forever);
        let compactor = AutoCompactor { group: group(), settings: replica.settings.subscribe(), member_retention };
        replica.spawn("auto-compaction", compactor.run());
        let maintenance = replica.group.state.supervisor().supervise("maintenance", maintenance);
        Ok((replica, maintenance))
    }
}
