//! Publishes a replica's [`Role`], and tells the parts that depend on it of each change.

use super::leader_contact::LeaderContact;
use super::liveness::Liveness;
use super::role::{Role, read_role};
use super::types::Types;
use crate::common::ids::KeyspaceId;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use tokio::sync::watch;
use tracing::Instrument;

pub(super) fn watch_role(
    metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    group: KeyspaceId,
    replica: u32,
    contact: LeaderContact,
    liveness: Arc<Liveness>,
    leadership_ended: watch::Sender<()>,
) -> watch::Receiver<Role> {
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
                if let Some(former) = current.leader
                    && (current.term, current.leader) != (role.term, role.leader)
                {
                    self.contact.record_end(current.term, former);
                }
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
