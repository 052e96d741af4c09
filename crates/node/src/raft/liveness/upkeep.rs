//! What a leader still asks of openraft: heartbeats for followers that need one, and the lease that writes need.

use super::leading::RaftSample;
use super::{Liveness, TICKS_PER_ELECTION};
use crate::common::rare_path;
use crate::raft::handle::{RaftGroup, leader_lease};
use crate::raft::state_machine::ApplyHooks;
use crate::raft::types::LogId;
use futures::FutureExt as _;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ReadPolicy};
use openraft_rt_tokio::TokioInstant;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::coop::unconstrained;

impl<H: ApplyHooks> RaftGroup<H> {
    pub(crate) fn liveness(&self) -> Arc<Liveness> {
        self.liveness.clone()
    }

    /// See [`Liveness::is_quiescent`].
    pub(crate) fn is_quiescent(&self) -> bool {
        self.liveness.is_quiescent()
    }

    /// Call it before each tick of a replica that is not quiescent. Renewing its lease takes one of `renewals`.
    pub(crate) fn prepare_tick(&self, renewals: &mut usize) {
        let Some(term) = self.liveness.as_leader(|leading| leading.term) else { return };
        let is_transferring = self.contact.is_transferring(term);
        if is_transferring {
            // Only an election ends a transfer that has failed.
            self.liveness.count_tick_without_leading();
        }
        let membership = self.membership();
        let others = membership.nodes().filter(|(member, _)| **member != self.id).map(|(id, node)| (*id, node.replica));
        let index = self.last_index();
        let sample = RaftSample {
            index,
            is_committed: self.commit_index() == index,
            acknowledged: self.quorum_acknowledged(),
            is_leaving: is_transferring || self.lineage.has_left_group(),
        };
        let since_response = self.since_response();
        let is_silent = |member| since_response.get(&member).is_none_or(|age| *age > self.election / 3);
        let work = self.liveness.as_leader(|leading| {
            if leading.term != term {
                return None;
            }
            leading.set_members(membership.membership().get_joint_config(), others);
            leading.observe(sample);
            if leading.is_quiescent {
                rare_path::reached("quiescence");
            }
            let may_send = !leading.is_quiescent && !leading.is_muted;
            may_send.then(|| (leading.needs_heartbeat(is_silent), leading.take_returned()))
        });
        let Some((needs_heartbeat, returned)) = work.flatten() else { return };
        // One group whose Raft is blocked or has stopped must not hold up the others' ticks.
        if !returned.is_empty() {
            unconstrained(self.raft.trigger().reset_backoff(returned)).now_or_never();
        }
        let next_renewal = self.election / TICKS_PER_ELECTION + self.quorum_round_trip();
        if needs_heartbeat || (*renewals > 0 && !self.has_lease_after(next_renewal)) {
            *renewals = renewals.saturating_sub(1);
            unconstrained(self.raft.trigger().heartbeat()).now_or_never();
        }
    }

    fn quorum_acknowledged(&self) -> Option<TokioInstant> {
        self.raft.metrics().borrow_watched().last_quorum_acked.map(|time| *time)
    }

    /// Whether openraft would take a write that begins after `delay`. Only acknowledged appends and heartbeats extend
    /// its lease.
    fn has_lease_after(&self, delay: Duration) -> bool {
        let time_to_reach_raft = self.election / 10;
        let lasts = |time: TokioInstant| time.elapsed() + delay + time_to_reach_raft < leader_lease(self.election);
        self.quorum_acknowledged().is_some_and(lasts) || self.is_sole_voter()
    }

    /// Prepares a leader for a write. If its lease has run out, this waits for one round of heartbeats.
    pub(in crate::raft) async fn wake(&self) {
        if self.uses_pulses {
            self.liveness.as_leader(|leading| leading.record_write(TokioInstant::now()));
            if !self.has_lease_after(Duration::ZERO) {
                self.renew_lease().await;
            }
        }
    }

    pub(in crate::raft) async fn renew_lease(&self) {
        // If no quorum responds, the request itself fails.
        let _ = Box::pin(self.read_log_id(ReadPolicy::ReadIndex.into())).await;
    }

    /// The index for a linearizable read that leaves the group quiescent. The caller must still confirm the term.
    ///
    /// The entry was committed in this leader's term when the group quiesced. A leader replicates only what is in its
    /// log, so while that ends there, it has committed nothing later.
    pub(in crate::raft) fn quiescent_log_end(&self) -> Option<LogId> {
        let end = {
            let leading = self.liveness.leading.lock();
            let leading = leading.as_ref()?;
            leading.is_quiescent.then_some(LogId { term: leading.term, index: leading.index })?
        };
        let is_log_end = self.log.state().last == Some((end.term.get(), end.index));
        (is_log_end && self.replica_term()?.term == end.term.get()).then_some(end)
    }
}
