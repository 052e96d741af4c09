//! [`Role`]: who leads a group, as published from openraft's metrics.

use super::leader_contact::LeaderContact;
use super::liveness::Liveness;
use super::state_machine::{ApplyHooks, StateMachine};
use super::types::Types;
use crate::common::ids::KeyspaceId;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use openraft::{Raft, ServerState};
use quorate_core::{MemberId, Term};
use std::sync::Arc;
use tokio::sync::watch;
use tracing::Instrument;

/// This member's view of the group's leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Role {
    /// The leader, if known.
    pub leader: Option<MemberId>,
    /// The current term.
    pub term: Term,
    /// Whether this member believes it is the leader. It may have been deposed, so reads confirm with a quorum.
    pub is_leader: bool,
    /// Whether this member is a learner (or in no membership at all).
    pub is_learner: bool,
    /// Whether Raft has stopped.
    pub stopped: bool,
}

/// Whether the effective membership has this replica, or `None` if it does not have this member at all.
///
/// Raft identifies nodes by member. While a new replica receives the log, it passes through memberships that list an
/// earlier replica on its member. Campaigning in one of those would split the group.
pub(super) fn is_listed(metrics: &RaftServerMetrics<Types>, replica: u32) -> Option<bool> {
    metrics.membership_config.membership().get_node(&metrics.id).map(|node| node.replica == replica)
}

fn read_role(metrics: &RaftServerMetrics<Types>, replica: u32) -> Role {
    Role {
        leader: metrics.current_leader,
        term: Term::new(metrics.vote.leader_id().term),
        is_leader: metrics.state == ServerState::Leader && metrics.current_leader == Some(metrics.id),
        is_learner: metrics.state == ServerState::Learner || is_listed(metrics, replica) == Some(false),
        stopped: metrics.state == ServerState::Shutdown,
    }
}

pub(super) fn watch_role<H: ApplyHooks>(
    raft: &Raft<Types, StateMachine<H>>,
    group: KeyspaceId,
    replica: u32,
    contact: LeaderContact,
    liveness: Arc<Liveness>,
    leadership_ended: watch::Sender<()>,
) -> watch::Receiver<Role> {
    let metrics = raft.server_metrics();
    let role = read_role(&metrics.borrow_watched(), replica);
    liveness.record_role_change(&role);
    let (sender, receiver) = watch::channel(role);
    let watcher = RoleWatcher { metrics, sender, group, replica, contact, liveness, leadership_ended };
    tokio::spawn(watcher.run().in_current_span());
    receiver
}

/// Publishes role changes while Raft runs, and a final `stopped` role when it ends.
struct RoleWatcher {
    metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    sender: watch::Sender<Role>,
    group: KeyspaceId,
    replica: u32,
    contact: LeaderContact,
    liveness: Arc<Liveness>,
    leadership_ended: watch::Sender<()>,
}

impl RoleWatcher {
    async fn run(mut self) {
        loop {
            let role = read_role(&self.metrics.borrow_watched(), self.replica);
            self.sender.send_if_modified(|current| {
                let changed = *current != role;
                if changed && role.leader.is_some() {
                    self.contact.record();
                }
                if current.is_leader && (!role.is_leader || role.term != current.term) {
                    self.leadership_ended.send_replace(());
                }
                if changed {
                    self.liveness.record_role_change(&role);
                }
                log_role_change(self.group, current, &role, self.contact.is_transferring(current.term));
                *current = role;
                changed
            });
            if self.metrics.changed().await.is_err() {
                self.leadership_ended.send_replace(());
                self.sender.send_modify(|role| {
                    role.is_leader = false;
                    role.leader = None;
                    role.stopped = true;
                    self.liveness.record_role_change(role);
                });
                return;
            }
        }
    }
}

/// Logs leader changes, which operators check first when investigating an outage. The first leader logged after a
/// restart may be the one from before it.
fn log_role_change(group: KeyspaceId, before: &Role, now: &Role, is_transfer: bool) {
    let keyspace_id = group.in_logs();
    match (before.leader, now.leader) {
        (None, None) => {}
        (Some(_), None) if is_transfer => {
            tracing::info!(term = now.term.get(), keyspace_id, "the leader is handing over to another member");
        }
        (Some(lost), None) => {
            tracing::warn!(
                lost = format!("{lost:x}"),
                term = now.term.get(),
                keyspace_id,
                "lost the leader; waiting for an election"
            );
        }
        (_, Some(leader)) => {
            if (before.leader, before.term) != (now.leader, now.term) {
                let me = now.is_leader;
                tracing::info!(
                    leader = format!("{leader:x}"),
                    term = now.term.get(),
                    me,
                    keyspace_id,
                    "there is a leader"
                );
            }
        }
    }
}
