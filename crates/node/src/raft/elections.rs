//! Lets a named keyspace's replica campaign when its leader is overdue, and limits how many of a member's do so at once.
//!
//! This only turns openraft's elections on and off. While they are on, its own timers and rules apply.

use super::liveness::TICKS_PER_ELECTION;
use super::role::is_listed;
use super::state_machine::{ApplyHooks, StateMachine};
use super::types::Types;
use super::view::RaftView;
use crate::env::thread_random_u64;
use openraft::Raft;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

/// Few enough to finish well within the election timeout, and enough to share the syncs of their votes.
const CONCURRENT_MAX: usize = 64;

/// A follower campaigns up to this much later than the election timeout, so that two rarely do so together.
const SPREAD_PERCENT: u32 = 30;

/// The longest pause between two attempts, in election timeouts.
const BACKOFF_MAX: u32 = 4;

/// Shared by all named keyspaces on a member. The default keyspace needs none.
#[derive(Clone)]
pub(crate) struct ElectionPermits(Arc<Semaphore>);

impl Default for ElectionPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(CONCURRENT_MAX)))
    }
}

impl ElectionPermits {
    /// Always `Some`, because nothing closes the semaphore.
    pub(super) async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        self.0.acquire().await.ok()
    }
}

fn random_up_to(limit: Duration) -> Duration {
    Duration::from_micros(thread_random_u64() % (limit.as_micros() as u64 + 1))
}

/// A random delay that keeps two replicas from campaigning together.
pub(super) fn spread(election: Duration) -> Duration {
    random_up_to(election * SPREAD_PERCENT / 100)
}

/// One replica's task.
pub(super) struct Elections<H: ApplyHooks> {
    pub raft: Raft<Types, StateMachine<H>>,
    pub view: Arc<RaftView>,
    pub election: Duration,
}

impl<H: ApplyHooks> Elections<H> {
    /// Campaigns whenever the group needs a leader. Returns when Raft stops.
    pub async fn run(self, replica: u32, permits: ElectionPermits) {
        let elections = async {
            self.wait_until_listed(replica).await;
            self.skip_first_timeout();
            loop {
                self.campaign(&permits).await;
                self.view.liveness.leader_is_overdue.notified().await;
                let silence = self.view.since_contact().unwrap_or(self.election);
                let rest = self.election.saturating_sub(silence).min(self.election / TICKS_PER_ELECTION);
                sleep(rest + spread(self.election)).await;
            }
        };
        let mut role = self.view.role.clone();
        tokio::select! {
            biased;
            _ = role.wait_for(|role| role.stopped) => {}
            () = elections => {}
        }
    }

    /// A new group and a sole voter have no leader to wait for.
    fn skip_first_timeout(&self) {
        let role = self.view.role.borrow();
        if role.leader.is_none() && (role.term.get() == 0 || self.view.is_sole_voter()) {
            self.view.liveness.set_leader_overdue();
        }
    }

    /// Waits until the membership lists this replica. No truncation can bring an earlier replica on this member back,
    /// because its removal was committed before this one was added.
    ///
    /// It also campaigns while its removal is not committed, because it may be the only one that has that entry.
    async fn wait_until_listed(&self, replica: u32) {
        let may_campaign = |metrics: &RaftServerMetrics<Types>| {
            let committed = metrics.committed_membership_config.membership().get_node(&metrics.id);
            is_listed(metrics, replica).unwrap_or(committed.is_some_and(|node| node.replica == replica))
        };
        let mut metrics = self.raft.server_metrics();
        while !may_campaign(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Keeps openraft's elections on for as long as the leader is overdue, except to let other groups take their turn.
    async fn campaign(&self, ElectionPermits(permits): &ElectionPermits) {
        let needs_leader = || self.view.liveness.is_leader_overdue();
        let turn = self.election / 2;
        let mut backoff = turn;
        let mut role = self.view.role.clone();
        while needs_leader() {
            let permit = permits.acquire().await;
            let before = role.borrow_and_update().clone();
            if !needs_leader() {
                break;
            }
            self.raft.runtime_config().elect(true);
            // A timeout ends this group's turn.
            let _ = timeout(turn, role.wait_for(|role| role.leader.is_some() && *role != before)).await;
            drop(permit);
            if needs_leader() && permits.available_permits() == 0 {
                self.raft.runtime_config().elect(false);
                sleep(random_up_to(backoff)).await;
                backoff = (backoff * 2).min(self.election * BACKOFF_MAX);
            }
        }
        self.raft.runtime_config().elect(false);
    }
}
