//! [`Replica`]: this member's copy of one keyspace, from opening its engine to deleting its files.
//!
//! Every replica is [opened](engine), [launched](Launch), [taken into service](StartSequence) and stopped by this code.
//! [`KeyspaceKind`] states how the default keyspace's differs.

mod engine;
mod files;
pub(crate) mod founding;
mod launch;
mod maintenance_pool;
mod rate_limit;
mod restart;
mod retention;
mod start_sequence;

pub(crate) use engine::{OpenError, align_log, open_engine, open_state, suspect_all_engines};
pub(crate) use files::{ReplicaFiles, has_replicas, stored_replica_ids};
pub(crate) use launch::Launch;
pub(crate) use maintenance_pool::MaintenancePool;
pub(crate) use restart::{Restart, sync_log};
pub(crate) use start_sequence::StartSequence;

use crate::cluster::membership;
use crate::cluster::successor::find_successor;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::keyspace_kind::KeyspaceKind;
use crate::condition::Suitability;
use crate::integrity::corruption::HashRunner;
use crate::keyspace::{Group, Resources};
use crate::raft::{RaftMember, members_of};
use parking_lot::Mutex;
use quorate_core::{Alarm, AlarmKind, ClusterId};
use quorate_proto::quorate_v1::{KeyspaceSettings, LimitUsage};
use rate_limit::RateLimit;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tracing::Span;

/// How long stopping waits for Raft, and then for the last flush.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

const DIVERGED: &str = "its data differs from that of the other replicas";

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
    settings: watch::Sender<KeyspaceSettings>,
    /// Whether it has regained its state from before the start, and has applied the keyspace's setup.
    has_caught_up: AtomicBool,
    tasks: Mutex<JoinSet<()>>,
    stop_maintenance: Arc<Notify>,
    maintenance_done: watch::Receiver<bool>,
}

/// The span in which a replica is opened and runs.
pub(crate) fn keyspace_span(keyspace: &str) -> Span {
    // At this level, no filter that shows one of its events hides the span.
    tracing::error_span!("replica", keyspace)
}

impl Replica {
    /// Runs a task in the keyspace's span, until the replica stops. If it panics, the replica fails.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().spawn(self.group.state.supervisor().supervise(name, task));
    }

    pub fn settings(&self) -> KeyspaceSettings {
        self.settings.borrow().clone()
    }

    /// Returns whether they differ from the previous ones.
    pub fn replace_settings(&self, new: &KeyspaceSettings) -> bool {
        self.settings.send_if_modified(|settings| std::mem::replace(settings, new.clone()) != *new)
    }

    pub fn kind(&self) -> KeyspaceKind {
        self.group.state.keyspace_id.kind()
    }

    /// Leaves out the limits that are turned off.
    pub fn limits(&self, config: &Config) -> Vec<LimitUsage> {
        let mut usages = self.group.limits(config);
        usages.extend(self.rate_limit.usage());
        usages
    }

    /// Whether its own state lets it serve clients. The catalog may still forbid it.
    pub fn can_serve(&self) -> bool {
        let state = &self.group.state;
        self.has_caught_up.load(Ordering::Acquire)
            && !self.group.role().is_learner
            && !self.group.raft.lineage.is_held()
            && state.failure().is_none()
            && state.quarantine_reason().is_none()
    }

    /// Why it has stopped or cannot be trusted.
    pub fn failure(&self) -> Option<String> {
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
    pub fn quarantine_if_corrupt(&self) {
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
            && let Some(successor) = find_successor(&self.group, config, Suitability::Unreachable)
        {
            self.group.record_handover(successor, "it is about to stop");
            if !self.group.transfer_leadership(successor, membership::STEP_DOWN_TIMEOUT).await {
                let keyspace = &self.keyspace;
                tracing::warn!(keyspace, "leadership transfer timed out; the remaining members will elect a leader");
            }
        }
    }

    /// Stops Raft and flushes the engine. Returns false if Raft is still blocked on the log.
    pub async fn stop(&self) -> bool {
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

/// Alarms name members. Until it is in the membership, a new replica replays those of its predecessor on the member.
fn alarm_names_replica(alarm: Alarm, replica: u32, members: &[RaftMember]) -> bool {
    alarm.kind == AlarmKind::Corrupt && members.iter().any(|it| it.id == alarm.member && it.node.replica == replica)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MemberNode;
    use quorate_core::MemberId;

    #[test]
    fn a_corrupt_alarm_does_not_accuse_the_next_replica_on_the_member() {
        let alarm = Alarm { member: MemberId::new(7), kind: AlarmKind::Corrupt };
        let members = [RaftMember {
            id: MemberId::new(7),
            voter: true,
            node: MemberNode { replica: 2, ..MemberNode::default() },
        }];
        assert_eq!([2, 3].map(|replica| alarm_names_replica(alarm, replica, &members)), [true, false]);
    }
}
