//! [`Replica`]: this member's copy of one keyspace.

use super::maintenance_pool::MaintenancePool;
use super::rate_limit::RateLimit;
use super::settings::DEFAULT_KEYSPACE;
use super::start_check::{DIVERGED, StartCheck};
use super::{Fleet, founding};
use crate::cluster::membership;
use crate::common::error::Context;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::data_dir::storage::open_store_with_retry;
use crate::env::blocking;
use crate::integrity::corruption::{CorruptionChecks, HashRunner, Schedule};
use crate::integrity::rebuild;
use crate::keyspace::{Group, Maintenance, Resources, group_options, inherit_alarm, maintenance_options};
use crate::raft::{RaftMember, members_of};
use crate::{Config, Error};
use parking_lot::Mutex;
use quorate_core::{Alarm, AlarmKind, ClusterId, GroupId};
use quorate_proto::fleet_v1::KeyspaceRecord;
use quorate_proto::quorate_v1::KeyspaceSettings;
use quorate_wal::LogState;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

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
    /// `None` once it has stopped. The node runs the default keyspace's tasks.
    tasks: Mutex<Option<Tasks>>,
}

struct Tasks {
    running: JoinSet<()>,
    stop_maintenance: Arc<Notify>,
    maintenance_done: oneshot::Receiver<()>,
}

/// The ID in the response headers of a keyspace.
pub(crate) fn cluster_id(fleet: &Fleet, record: &KeyspaceRecord) -> ClusterId {
    keyspace_cluster_id(fleet.default.cluster_id, record.id)
}

impl Replica {
    pub fn of_default(
        cluster_id: ClusterId,
        group: Arc<Group>,
        hashing: HashRunner,
        resources: Resources,
    ) -> Arc<Self> {
        Arc::new(Self::new(0, DEFAULT_KEYSPACE, cluster_id, group, hashing, resources))
    }

    fn new(
        id: u32,
        keyspace: &str,
        cluster_id: ClusterId,
        group: Arc<Group>,
        hashing: HashRunner,
        resources: Resources,
    ) -> Self {
        Self {
            id,
            keyspace: keyspace.to_owned(),
            cluster_id,
            group,
            hashing,
            resources,
            defragmentation: Arc::default(),
            rate_limit: RateLimit::default(),
            settings: Mutex::default(),
            has_caught_up: AtomicBool::new(id == 0),
            tasks: Mutex::default(),
        }
    }

    /// Opens the files of replica `id` and starts its group.
    pub(super) async fn start(
        fleet: &Fleet,
        record: &KeyspaceRecord,
        id: u32,
        pool: &mut MaintenancePool,
    ) -> Result<Arc<Self>, Error> {
        let (env, cluster) = (fleet.env(), fleet.cluster());
        let config = fleet.replica_config(id);
        let (disk, dir) = (env.disk(), &config.data_dir);
        blocking(|| disk.create_dir_all(dir)).context(dir.display())?;
        // One corrupt page must not make the rest of the only copy inaccessible.
        let check_bytes_max = if record.replicas.len() > 1 { config.initial_corrupt_check_bytes_max } else { 0 };
        let store = open_store_with_retry(&config, env.as_ref(), fleet.ciphers.as_ref(), check_bytes_max);
        let store = store.await.map_err(Error::fatal)?;
        blocking(|| disk.sync_dir(dir)).context(dir.display())?;
        let log = fleet.wal.group(id);
        if let Some(gap) = rebuild::gap_before_log(&log, &store) {
            return Err(Error::Fatal(gap));
        }
        rebuild::align_log(&log, store.applied(), || blocking(|| store.flush()).map(drop).map_err(Error::fatal))
            .await?;
        let has_run = log.state() != LogState::default();
        let rank = founding::write_first_entry(&log, &record.founders).await?;
        let resources = fleet.default.resources.share();
        let hashing = HashRunner::new(env.clone(), store.clone(), resources.full_scans.clone());
        let mut options = group_options(&config, env);
        (options.cluster_store, options.raft.ticks) = (Some(cluster.state.store.clone()), Some(fleet.tick_grid()));
        let (keyspace, me, peers) = (GroupId::new(record.id), cluster.state.member, cluster.peers().clone());
        let group = Group::start(keyspace, me, env.clone(), options, store, log, peers).await?;
        let replica =
            Arc::new(Self::new(id, &record.name, cluster_id(fleet, record), group.clone(), hashing.clone(), resources));
        replica.configure(fleet, record);

        let (stop_maintenance, (done, maintenance_done)) = (Arc::new(Notify::new()), oneshot::channel());
        let (index_memory, options) = (&replica.resources.index_memory, maintenance_options(&config));
        let maintenance = Maintenance::new(&group, fleet.wal.clone(), index_memory, options, stop_maintenance.clone());
        pool.spawn(
            env.as_ref(),
            Box::pin(async move {
                maintenance.run().await;
                // The replica may have been dropped.
                let _ = done.send(());
            }),
        );
        let (mut running, weak) = (JoinSet::new(), || Arc::downgrade(&group));
        running.spawn(take_part(Arc::downgrade(&replica), has_run.then(|| StartCheck::new(fleet)), rank));
        running.spawn(stop_raft_on_failure(weak(), record.name.clone()));
        running.spawn(CorruptionChecks::new(weak(), hashing, Schedule::of(&config)).run());
        if has_run {
            running.spawn(inherit_alarm(weak()));
        }
        *replica.tasks.lock() = Some(Tasks { running, stop_maintenance, maintenance_done });
        Ok(replica)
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
            state.store.alarms().into_iter().any(|alarm| accuses(alarm, self.id, &members()))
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
            let keyspace = (!self.is_default()).then_some(&self.keyspace);
            tracing::warn!(keyspace, "leadership transfer timed out; the remaining members will elect a leader");
        }
    }

    /// Fails its requests, stops its group and flushes its engine. Returns false if Raft is still blocked on the log.
    pub(super) async fn stop(&self) -> bool {
        let tasks = self.tasks.lock().take();
        let maintenance = match tasks {
            Some(Tasks { mut running, stop_maintenance, maintenance_done }) => {
                running.shutdown().await;
                Some((stop_maintenance, maintenance_done))
            }
            None => None,
        };
        self.group.state.fail(Error::Stopped);
        let has_stopped = tokio::time::timeout(STOP_TIMEOUT, self.group.raft.shutdown()).await.is_ok();
        if let Some((stop, done)) = maintenance {
            stop.notify_one();
            // The log has whatever is not flushed.
            let _ = tokio::time::timeout(STOP_TIMEOUT, done).await;
        }
        has_stopped
    }
}

/// Alarms name members. Until it is in the membership, a new replica replays those of its predecessor on the member.
fn accuses(alarm: Alarm, replica: u32, members: &[RaftMember]) -> bool {
    alarm.kind == AlarmKind::Corrupt
        && members.iter().any(|it| it.id == alarm.member.get() && it.node.replica == replica)
}

/// Lets the replica campaign and serve as soon as each is safe. It votes in any case.
async fn take_part(replica: Weak<Replica>, check: Option<StartCheck>, founder_rank: Option<u32>) {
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
    use quorate_core::MemberId;

    #[test]
    fn a_corrupt_alarm_does_not_accuse_the_next_replica_on_the_member() {
        let alarm = Alarm { member: MemberId::new(7), kind: AlarmKind::Corrupt };
        let members = [RaftMember { id: 7, voter: true, node: MemberNode { replica: 2, ..MemberNode::default() } }];
        assert_eq!([2, 3].map(|replica| accuses(alarm, replica, &members)), [true, false]);
    }
}
