//! [`Replica`]: this member's copy of one keyspace.
//!
//! Every replica is launched and stopped here. The default keyspace's differs in what it passes to [`Launch`], and in
//! that its failure stops the node.

use super::maintenance_pool::MaintenancePool;
use super::rate_limit::RateLimit;
use super::start_check::{DIVERGED, StartCheck};
use super::{Fleet, founding, recovery};
use crate::cluster::membership;
use crate::common::error::Context;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::data_dir::storage::open_store_with_retry;
use crate::env::{BoxFuture, Env, blocking};
use crate::integrity::corruption::{CorruptionChecks, HashRunner, Schedule};
use crate::integrity::rebuild;
use crate::keyspace::{Group, GroupOptions, Maintenance, Resources, group_options, inherit_alarm, maintenance_options};
use crate::peer::Peers;
use crate::raft::{RaftMember, members_of};
use crate::{Config, Error};
use parking_lot::Mutex;
use quorate_core::{Alarm, AlarmKind, ClusterId, GroupId, MemberId};
use quorate_proto::fleet_v1::{KeyspaceRecord, ReplicaState};
use quorate_proto::quorate_v1::KeyspaceSettings;
use quorate_storage::Store;
use quorate_wal::{GroupLog, LogState, Wal};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tracing::{Instrument, Span};

/// How long stopping waits for Raft, and then for the last flush.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How much log a backup retains if the node's options give no size.
const ARCHIVE_LOG_BYTES: u64 = 1 << 30;

/// Progress of a long-running operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work {
    /// The amount completed.
    pub done: u64,
    /// The total amount. May grow during the operation.
    pub total: u64,
}

pub(crate) struct Replica {
    /// 0 in the default keyspace.
    pub id: u32,
    pub keyspace: String,
    pub cluster_id: ClusterId,
    pub group: Arc<Group>,
    pub hashing: HashRunner,
    pub resources: Resources,
    /// Progress of the running defragmentation, if any.
    pub defragmentation: Arc<Mutex<Option<Work>>>,
    pub rate_limit: RateLimit,
    settings: Mutex<KeyspaceSettings>,
    /// Whether it has regained its state from before the start, and has applied the keyspace's setup.
    has_caught_up: AtomicBool,
    tasks: Mutex<JoinSet<()>>,
    stop_maintenance: Arc<Notify>,
    maintenance_done: watch::Receiver<bool>,
}

/// The ID in the response headers of a keyspace.
pub(crate) fn cluster_id(fleet: &Fleet, record: &KeyspaceRecord) -> ClusterId {
    keyspace_cluster_id(fleet.default.cluster_id, record.id)
}

/// The span in which a replica is opened and runs.
pub(crate) fn keyspace_span(keyspace: &str) -> Span {
    // At this level, no filter that shows one of its events hides the span.
    tracing::error_span!("replica", keyspace)
}

/// A replica whose files are open and consistent.
pub(crate) struct Launch<'a> {
    pub keyspace: &'a str,
    pub keyspace_id: GroupId,
    pub cluster_id: ClusterId,
    pub member: MemberId,
    /// With this replica's directory and its share of the caches.
    pub config: &'a Config,
    pub options: GroupOptions,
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
    /// Starts Raft and the tasks that every replica has. Call it in the [`keyspace_span`].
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
        let options = maintenance_options(self.config);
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
            settings: Mutex::default(),
            has_caught_up: AtomicBool::new(self.keyspace_id == GroupId::DEFAULT),
            tasks: Mutex::default(),
            stop_maintenance,
            maintenance_done,
        });
        let group = || Arc::downgrade(&replica.group);
        replica.spawn(CorruptionChecks::new(group(), replica.hashing.clone(), Schedule::of(self.config)).run());
        if self.has_run {
            replica.spawn(inherit_alarm(group()));
        }
        Ok((replica, Box::pin(maintenance.in_current_span())))
    }
}

impl Replica {
    /// Opens the files of replica `id` of a named keyspace, and launches it. Call it in the [`keyspace_span`].
    pub(super) async fn start(
        fleet: &Fleet,
        record: &KeyspaceRecord,
        id: u32,
        pool: &mut MaintenancePool,
    ) -> Result<Arc<Self>, Error> {
        let env = fleet.env();
        let config = fleet.replica_config(id);
        let log = fleet.wal.group(id);
        let store = open(fleet, record, &config, &log).await?;
        let has_run = log.state() != LogState::default();
        let rank = founding::write_first_entry(&log, &record.founders).await?;
        let resources = fleet.default.resources.share();
        let mut options = group_options(&config, env);
        options.cluster_store = Some(fleet.cluster().state.store.clone());
        options.raft.ticks = Some(fleet.tick_grid());
        let launch = Launch {
            keyspace: &record.name,
            keyspace_id: GroupId::new(record.id),
            cluster_id: cluster_id(fleet, record),
            member: fleet.cluster().state.member,
            config: &config,
            options,
            env,
            peers: fleet.cluster().peers().clone(),
            wal: &fleet.wal,
            log,
            has_run,
            hashing: HashRunner::new(env.clone(), store, resources.full_scans.clone()),
            resources,
        };
        let (replica, maintenance) = launch.start().await?;
        // Maintenance purges the log, so it must first know whether a backup holds that.
        replica.configure(fleet, record);
        pool.spawn(env.as_ref(), maintenance);
        let check = has_run.then(|| StartCheck::new(fleet));
        replica.spawn(enable_elections_and_serving(Arc::downgrade(&replica), check, rank));
        replica.spawn(stop_raft_on_failure(Arc::downgrade(&replica.group), record.name.clone()));
        Ok(replica)
    }

    /// Runs a task in the keyspace's span, until the replica stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().spawn(task.instrument(self.group.state.span.clone()));
    }

    /// Applies the keyspace's settings. Returns whether they have changed.
    pub(super) fn configure(&self, fleet: &Fleet, record: &KeyspaceRecord) -> bool {
        self.group.state.are_leases_paused.store(record.restore.is_some(), Ordering::Relaxed);
        let mut settings = self.settings.lock();
        let Some(new) = record.settings.as_ref().filter(|new| **new != *settings) else { return false };
        settings.clone_from(new);
        self.group.space.set_quota_bytes(new.quota_bytes.or(self.group.options.quota_bytes));
        self.rate_limit.set(new.requests_per_second());
        let archive_bytes = Some(fleet.options.archive_log_bytes).filter(|bytes| *bytes > 0);
        let archive_bytes = new.backup_url.as_ref().map(|_| archive_bytes.unwrap_or(ARCHIVE_LOG_BYTES));
        self.group.archive_hold.enable(archive_bytes.unwrap_or(0));
        let cluster_bytes = if super::is_in_cluster_backup(record) { fleet.options.archive_log_bytes } else { 0 };
        self.group.archive_hold.enable_for_cluster(cluster_bytes);
        true
    }

    pub fn settings(&self) -> KeyspaceSettings {
        self.settings.lock().clone()
    }

    pub fn is_default(&self) -> bool {
        self.id == 0
    }

    /// Whether its own state lets it serve clients. The catalog may still forbid it.
    pub fn can_serve(&self) -> bool {
        let state = &self.group.state;
        self.has_caught_up.load(Ordering::Acquire)
            && !self.group.role().is_learner
            && state.failure().is_none()
            && state.quarantine_reason().is_none()
    }

    /// Why it has stopped or cannot be trusted.
    pub(super) fn failure(&self) -> Option<String> {
        let state = &self.group.state;
        let is_suspect = || {
            let members = || members_of(&state.store.membership()).unwrap_or_default();
            state.store.alarms().into_iter().any(|alarm| alarm_names_replica(alarm, self.id, &members()))
        };
        (state.failure().map(|error| error.to_string()))
            .or_else(|| state.store.corruption())
            // A snapshot clears the corruption, but a quarantined replica never serves again.
            .or_else(|| state.quarantine_reason().map(str::to_owned))
            .or_else(|| is_suspect().then(|| DIVERGED.to_owned()))
    }

    /// Stops serving clients once a corrupt row has been found, unless this is the only copy. It keeps voting.
    pub(super) fn quarantine_if_corrupt(&self) {
        let state = &self.group.state;
        if state.quarantine_reason().is_none()
            && let Some(corruption) = state.store.corruption()
            && !self.group.raft.is_sole_voter()
        {
            state.quarantine(format!("keyspace {}: {corruption}", self.keyspace));
        }
    }

    /// Transfers leadership if this replica has it.
    pub async fn step_down(&self, config: &Config) {
        if self.group.role().is_leader
            && let Some(transferee) = membership::transferee(&self.group, config)
            && !self.group.transfer_leadership(transferee, membership::STEP_DOWN_TIMEOUT).await
        {
            let keyspace = &self.keyspace;
            tracing::warn!(keyspace, "leadership transfer timed out; the remaining members will elect a leader");
        }
    }

    /// Stops Raft and flushes the engine. Returns false if Raft is still blocked on the log.
    pub(super) async fn stop(&self) -> bool {
        let has_stopped = self.stop_raft().await;
        self.stop_maintenance(STOP_TIMEOUT).await;
        has_stopped
    }

    /// Ends its tasks, fails its requests and stops its group. Returns false if Raft is still blocked on the log.
    pub async fn stop_raft(&self) -> bool {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        self.group.state.fail(Error::Stopped);
        tokio::time::timeout(STOP_TIMEOUT, self.group.raft.shutdown()).await.is_ok()
    }

    /// Waits up to `timeout` for the engine's last flush. The log has whatever is not flushed.
    pub async fn stop_maintenance(&self, timeout: Duration) {
        self.stop_maintenance.notify_one();
        // An error means that the task is gone, so there is nothing to wait for.
        let _ = tokio::time::timeout(timeout, self.maintenance_done.clone().wait_for(|done| *done)).await;
    }
}

/// Opens the engine of a named keyspace's replica, and makes it consistent with its log.
async fn open(fleet: &Fleet, record: &KeyspaceRecord, config: &Config, log: &GroupLog) -> Result<Arc<Store>, Error> {
    let env = fleet.env();
    let (disk, dir) = (env.disk(), &config.data_dir);
    blocking(|| disk.create_dir_all(dir)).context(dir.display())?;
    // One corrupt page must not make the rest of the only copy inaccessible.
    let copies = record.replicas.iter().filter(|replica| replica.state() != ReplicaState::Retired).count();
    let check_bytes_max = if copies > 1 { config.initial_corrupt_check_bytes_max } else { 0 };
    let store = open_store_with_retry(config, env.as_ref(), fleet.ciphers.as_ref(), check_bytes_max);
    let store = store.await.map_err(Error::fatal)?;
    blocking(|| disk.sync_dir(dir)).context(dir.display())?;
    if let Some(gap) = rebuild::gap_before_log(log, &store) {
        return Err(Error::Fatal(gap));
    }
    rebuild::align_log(log, store.applied(), || blocking(|| store.flush()).map(drop).map_err(Error::fatal)).await?;
    if let Some(recovery) = recovery::due_recovery(record, log.id(), &store) {
        recovery::start_new_group(recovery, fleet.me(), log, &store).await?;
    }
    Ok(store)
}

/// Alarms name members. Until it is in the membership, a new replica replays those of its predecessor on the member.
fn alarm_names_replica(alarm: Alarm, replica: u32, members: &[RaftMember]) -> bool {
    alarm.kind == AlarmKind::Corrupt
        && members.iter().any(|it| it.id == alarm.member.get() && it.node.replica == replica)
}

/// Lets the replica campaign and serve as soon as each is safe. It votes in any case.
async fn enable_elections_and_serving(replica: Weak<Replica>, check: Option<StartCheck>, founder_rank: Option<u32>) {
    if let Some(check) = check
        && !check.passes(&replica).await
    {
        return;
    }
    let Some((group, id)) = replica.upgrade().map(|it| (it.group.clone(), it.id)) else { return };
    if let Some(rank) = founder_rank {
        founding::wait_for_turn(&group, rank).await;
    }
    let raft = group.raft.clone();
    drop(group);
    tokio::join!(raft.enable_elections(id), catch_up(replica));
}

/// The setup ends by setting the cluster version. Before that, authentication may not be on yet.
async fn catch_up(replica: Weak<Replica>) {
    let Some((raft, state)) = replica.upgrade().map(|it| (it.group.raft.clone(), it.group.state.clone())) else {
        return;
    };
    if raft.wait_for_recovery().await
        && state.watch_applied().wait_for(|_| state.store.versions().current.is_some()).await.is_ok()
        && let Some(replica) = replica.upgrade()
    {
        replica.has_caught_up.store(true, Ordering::Release);
    }
}

/// A replica that cannot apply entries must not stay the leader. The other keyspaces keep running.
async fn stop_raft_on_failure(group: Weak<Group>, keyspace: String) {
    let Some(mut failure) = group.upgrade().map(|group| group.state.watch_failure()) else { return };
    let Ok(Some(error)) = failure.wait_for(Option::is_some).await.map(|error| error.clone()) else { return };
    tracing::error!(keyspace, %error, "replica failed; it will be restarted or replaced");
    if let Some(group) = group.upgrade() {
        group.raft.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MemberNode;

    #[test]
    fn a_corrupt_alarm_does_not_accuse_the_next_replica_on_the_member() {
        let alarm = Alarm { member: MemberId::new(7), kind: AlarmKind::Corrupt };
        let members = [RaftMember { id: 7, voter: true, node: MemberNode { replica: 2, ..MemberNode::default() } }];
        assert_eq!([2, 3].map(|replica| alarm_names_replica(alarm, replica, &members)), [true, false]);
    }
}
