//! Creates, starts and configures the [`Replica`] of a named keyspace according to its record in the catalog.

use crate::common::config::Config;
use crate::common::error::{Context, Error, FatalError};
use crate::common::ids::KeyspaceId;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::env::blocking;
use crate::fleet::recovered::{bump_for, due_recovery, new_fork};
use crate::fleet::restore::error::RestoreError;
use crate::fleet::restore::{self, ArchiveAccess, Uploads};
use crate::fleet::settings::{self, is_in_cluster_backup};
use crate::fleet::storage::ReplicaStorage;
use crate::integrity::corruption::HashRunner;
use crate::raft::{MemberNode, NewTimeline, Stored};
use crate::replica::{Launch, MaintenancePool, Replica, StartSequence, align_log, founding, open_state};
use quorate_proto::fleet_v1::{ForkCause, KeyspaceRecord, Recovery, ReplicaState};
use quorate_storage::Store;
use quorate_wal::{GroupLog, LogState};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How much log a backup retains if the node's options give no size.
const ARCHIVE_LOG_BYTES: u64 = 1 << 30;

pub(in crate::fleet) struct Starter {
    pub default: Arc<Replica>,
    pub storage: Arc<ReplicaStorage>,
    pub uploads: Arc<Uploads>,
    pub archive: Arc<ArchiveAccess>,
    pub sequence: StartSequence,
}

/// A replica whose engine is open and consistent with its log.
pub(in crate::fleet) struct Opened {
    config: Config,
    log: GroupLog,
    store: Arc<Store>,
    has_run: bool,
    founder_rank: Option<u32>,
}

impl Starter {
    pub async fn create(&self, record: &KeyspaceRecord, id: u32) -> Result<(), Error> {
        // The member may have restarted in another zone since the leader chose it.
        if !settings::allows_zone(record, self.storage.config.options.zone.as_deref().unwrap_or_default()) {
            return Err(FatalError::OutsideZones.into());
        }
        if let Some(restore) = record.restore {
            let neighbour = &self.default.group.state.store;
            return restore::create_replica(&self.storage, &self.uploads, neighbour, record, restore, id).await;
        }
        blocking(|| self.storage.files().create(id, &record.name))
    }

    /// Opens the files of replica `id`, which mostly waits for the disk. Call it in the keyspace's span.
    pub async fn open(&self, record: &KeyspaceRecord, id: u32) -> Result<Opened, Error> {
        let config = self.storage.replica_config(id);
        let log = self.storage.wal.group(id);
        let store = self.open_store(record, &config, &log).await?;
        let has_run = log.state() != LogState::default();
        let founder_rank = founding::write_first_entry(&log, &record.founders).await?;
        Ok(Opened { config, log, store, has_run, founder_rank })
    }

    /// Starts Raft and the replica's tasks. Call it in the keyspace's span.
    pub async fn launch(
        &self,
        record: &KeyspaceRecord,
        Opened { config, log, store, has_run, founder_rank }: Opened,
        pool: &mut MaintenancePool,
    ) -> Result<Arc<Replica>, Error> {
        let env = &self.storage.env;
        let resources = self.default.resources.share(&record.name);
        let launch = Launch {
            keyspace: &record.name,
            keyspace_id: KeyspaceId::new(record.id),
            cluster_id: keyspace_cluster_id(self.default.cluster_id, record.id),
            member: self.storage.member,
            config: &config,
            cluster_store: Some(self.default.group.state.store.clone()),
            env,
            peers: self.default.group.peers().clone(),
            wal: &self.storage.wal,
            log,
            has_run,
            hashing: HashRunner::new(env.clone(), store, resources.budget.clone()),
            resources,
        };
        let (replica, maintenance) = launch.start().await?;
        // Maintenance purges the log, so it must first know whether a backup holds that.
        self.configure(&replica, record);
        pool.spawn(env.as_ref(), maintenance);
        self.sequence.begin(&replica, has_run, founder_rank);
        Ok(replica)
    }

    /// Applies the keyspace's settings. Returns whether they have changed.
    pub fn configure(&self, replica: &Replica, record: &KeyspaceRecord) -> bool {
        let group = &replica.group;
        group.state.are_leases_paused.store(record.restore.is_some(), Ordering::Relaxed);
        let Some(new) = &record.settings else { return false };
        if !replica.replace_settings(new) {
            return false;
        }
        group.space.set_quota_bytes(new.quota_bytes.or(group.options.quota_bytes));
        group.state.share.set_weight(new.weight());
        replica.rate_limit.set(new.requests_per_second());
        let archive_bytes = Some(self.storage.config.options.archive_log_bytes).filter(|bytes| *bytes > 0);
        let archive_bytes = new.backup_url.as_ref().map(|_| archive_bytes.unwrap_or(ARCHIVE_LOG_BYTES));
        group.archive_hold.enable(archive_bytes.unwrap_or(0));
        let cluster_bytes =
            if is_in_cluster_backup(record) { self.storage.config.options.archive_log_bytes } else { 0 };
        group.archive_hold.enable_for_cluster(cluster_bytes);
        true
    }

    /// Opens the engine, and makes it consistent with the log.
    async fn open_store(&self, record: &KeyspaceRecord, config: &Config, log: &GroupLog) -> Result<Arc<Store>, Error> {
        let env = &self.storage.env;
        let dir = &config.data_dir;
        blocking(|| env.disk().create_dir_all(dir)).context(dir.display())?;
        let copies = record.replicas.iter().filter(|replica| replica.state() != ReplicaState::Retired).count();
        let store = open_state(config, env.as_ref(), self.storage.ciphers.as_ref(), log, copies > 1)
            .await
            .map_err(Error::fatal)?;
        align_log(config, env.as_ref(), log, &store).await?;
        if let Some(recovery) = due_recovery(record, log.id(), &store) {
            self.begin_timeline(&record.name, recovery, log, &store).await?;
        }
        Ok(store)
    }

    /// Makes the survivor, which is not running, the only voter.
    async fn begin_timeline(
        &self,
        keyspace: &str,
        recovery: Recovery,
        log: &GroupLog,
        store: &Arc<Store>,
    ) -> Result<(), Error> {
        let me = self.storage.member;
        let replica = Stored { store, log, ..self.default.group.raft.lineage.stored() };
        let archived = self.archive.take_fetched(recovery.fetch_id, keyspace, replica)?;
        // The keyspace must not serve with less than the operator was promised.
        if archived.is_none() && recovery.fetch_id != 0 {
            return Err(RestoreError::RecoveryInterrupted.into());
        }
        let revision = archived.as_ref().map_or(store, |archived| &archived.store).metrics().revision;
        let timeline = NewTimeline {
            fork: new_fork(self.storage.env.as_ref(), ForkCause::Recovered, recovery.start.unwrap_or_default()),
            me,
            nodes: [(me, MemberNode { replica: recovery.replica_id, ..MemberNode::default() })].into(),
            catalog: None,
            revision_bump: bump_for(recovery, revision),
            keeps_history: false,
            archived,
        };
        timeline.begin_offline(log, store).await
    }
}
