//! Takes a replica of any keyspace into service: compares it with its peers, lets it campaign, and lets it serve once it
//! has caught up.
//!
//! A replica that has diverged must not lead: its snapshots would turn the correct replicas into the minority.

use super::{DIVERGED, Replica, founding};
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::settings::Settings;
use crate::integrity::corruption::{HashMismatch, HashRunner, check_at_start};
use crate::keyspace::Group;
use crate::peer::Peers;
use crate::raft::ElectionPermits;
use futures::future::OptionFuture;
use quorate_core::MemberId;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Each check takes one of the few permits for full scans, here and on the peers.
const CHECKS_MAX: usize = 2;

/// A replica that has waited this long starts unchecked, which leaves it to the leader's periodic check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts one member's replicas. Clones share the permits.
#[derive(Clone)]
pub(crate) struct StartSequence {
    config: Arc<Settings>,
    checks: Arc<Semaphore>,
    elections: ElectionPermits,
}

impl StartSequence {
    pub fn new(config: Arc<Settings>) -> Self {
        Self { config, checks: Arc::new(Semaphore::new(CHECKS_MAX)), elections: ElectionPermits::default() }
    }

    /// Compares a replica with its peers. Returns the mismatch that keeps it out of service, if there is one.
    ///
    /// The member's start calls this for an essential replica, before Raft runs. [`Self::begin`] checks the others.
    pub async fn check(
        &self,
        keyspace: KeyspaceId,
        member: MemberId,
        hashing: &HashRunner,
        peers: &Peers,
    ) -> Result<Option<HashMismatch>, Error> {
        let compared = async {
            let _permit = self.checks.acquire().await;
            check_at_start(&self.config, keyspace, member, hashing, peers).await
        };
        let kind = keyspace.kind();
        let mismatch = if kind.is_essential() {
            compared.await?
        } else {
            tokio::time::timeout(CHECK_TIMEOUT, compared).await.unwrap_or(Ok(None))?
        };
        // A replacement deletes the replica, so only a majority may call for it.
        Ok(mismatch.filter(|mismatch| mismatch.by_majority || !kind.is_replaceable()))
    }

    /// Lets a launched replica campaign and serve as soon as each is safe. It votes in any case.
    ///
    /// `has_run` is as in [`Launch`](super::Launch), and `founder_rank` comes from [`founding::write_first_entry`].
    pub fn begin(&self, replica: &Arc<Replica>, has_run: bool, founder_rank: Option<u32>) {
        let is_essential = replica.kind().is_essential();
        let needs_check = has_run && !is_essential;
        let deferral = OptionFuture::from(has_run.then(|| replica.group.raft.defer_elections()));
        replica.spawn("elections", self.clone().run(Arc::downgrade(replica), needs_check, deferral, founder_rank));
        if !is_essential {
            let group = Arc::downgrade(&replica.group);
            replica.spawn("failure watch", stop_raft_on_failure(group, replica.keyspace.clone()));
        }
    }

    async fn run(self, replica: Weak<Replica>, needs_check: bool, deferral: impl Future, founder_rank: Option<u32>) {
        if needs_check && !self.passes_check(&replica).await {
            return;
        }
        let Some((group, id)) = replica.upgrade().map(|it| (it.group.clone(), it.id)) else { return };
        if let Some(rank) = founder_rank {
            founding::wait_for_turn(&group, rank).await;
        }
        // Without pulses, Raft's own timer starts the elections.
        let raft = group.options.raft.uses_pulses.then(|| group.raft.clone());
        let takeovers = group.raft.run_takeovers(&self.elections);
        drop(group);
        let elections = OptionFuture::from(raft.map(|raft| raft.run_elections(id, self.elections)));
        let elections = async {
            deferral.await;
            tokio::join!(elections, takeovers)
        };
        tokio::join!(elections, Replica::catch_up(replica));
    }

    /// Quarantines the replica if it does not pass.
    async fn passes_check(&self, replica: &Weak<Replica>) -> bool {
        let Some(replica) = replica.upgrade() else { return false };
        let state = &replica.group.state;
        let checked = self.check(state.keyspace_id, state.member, &replica.hashing, replica.group.peers()).await;
        // The store itself records a corrupt row that the hash has read.
        let has_diverged = matches!(checked, Ok(Some(_)));
        if has_diverged {
            state.quarantine(format!("keyspace {}: {DIVERGED}", replica.keyspace));
        }
        !has_diverged
    }
}

impl Replica {
    /// Waits until the replica has regained its state, and has no backlog. Returns false if it stops first.
    ///
    /// A keyspace in the catalog must also have applied its setup, which ends by setting the cluster version. Before
    /// that, authentication may not be on yet.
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
            let is_set_up = !replica.kind().is_in_catalog() || state.store.versions().current.is_some();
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

/// A replica that cannot apply entries must not stay the leader. The other keyspaces keep running.
async fn stop_raft_on_failure(group: Weak<Group>, keyspace: String) {
    let Some(mut failure) = group.upgrade().map(|group| group.state.watch_failure()) else { return };
    let Ok(Some(error)) = failure.wait_for(Option::is_some).await.map(|error| error.clone()) else { return };
    tracing::error!(keyspace, %error, "replica failed; it will be restarted or replaced");
    if let Some(group) = group.upgrade() {
        group.raft.shutdown().await;
    }
}
