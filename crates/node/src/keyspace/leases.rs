//! Lease renewal and expiry. TTLs and attached keys are replicated; deadlines exist only on the leader.
//!
//! INVARIANT(lease-early): a lease never expires early. The leader renews only after a quorum confirms its leadership,
//! and proposes a revocation only for its own term. A new leader restarts every deadline. So does a leader that lacked
//! a quorum for longer than an election timeout, because clients could not renew in that time. Leases do not age while
//! the process is suspended, or while renewals are stuck at the leader.

use super::{Group, GroupState};
use crate::common::error::Error;
use crate::common::migration;
use crate::keyspace::lease_clock::LeaseClock;
use crate::keyspace::lease_time::LeaseTime;
use crate::raft::{LogId, Role};
use futures::FutureExt as _;
use parking_lot::MutexGuard;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::{Command, LeaseId, MemberId, Term};
use quorate_proto::peer as pb;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The size of a revocation batch and the delay after a full one: at most 1000 leases a second, as in etcd.
const REVOKES_MAX: usize = 500;
const REVOKE_BATCH_DELAY: Duration = Duration::from_millis(500);

/// How often the remaining TTL of long leases is replicated, so that a new leader does not restart them in full.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// The most leases in one checkpoint command, and the delay before the next command if more are due.
const CHECKPOINTS_MAX: usize = 1000;
const CHECKPOINT_BATCH_DELAY: Duration = Duration::from_millis(500);

/// Creates the lease clock's time source. Every wait in the driver is shorter than the gap allowed here.
///
/// The shortest lease has an election timeout left when it is renewed, so the time stops sooner than that.
pub(super) fn time(election: Duration) -> LeaseTime {
    LeaseTime::new(election * 2 + REVOKE_BATCH_DELAY, election * 3 / 4)
}

/// A quorum has confirmed that this member leads in `term`, and it has applied the read index.
struct Confirmed {
    term: Term,
    index: LogId,
}

impl Group {
    /// Renews leases at the leader. Returns TTLs in seconds for a non-empty prefix of `ids`, with 0 for an unknown
    /// lease.
    ///
    /// Every attempt renews all of `ids`, so a lease awaiting revocation does not starve those behind it, and no TTL is
    /// reported long after its renewal.
    pub(crate) async fn lease_renew(&self, ids: &[LeaseId]) -> Result<Vec<i64>, Error> {
        self.retry_at_leader(|_, is_local| async move {
            let ttls = if is_local { self.renew_as_leader(ids).await? } else { self.lease_forwarder.renew(ids).await };
            (!ttls.is_empty()).then_some(ttls)
        })
        .await
    }

    /// Renews `ids` after one quorum round. The TTLs stop before the first lease that has expired but is not yet
    /// revoked. As in etcd, that lease exists until its keys are deleted, and the next leader may still renew it.
    async fn renew_as_leader(&self, ids: &[LeaseId]) -> Option<Vec<i64>> {
        let term = self.confirm_for_renewal().await?;
        let mut ttls = Vec::with_capacity(ids.len());
        let mut cleared = Vec::new();
        {
            let now = self.state.lease_now();
            let mut clock = self.leading_clock()?;
            for &id in ids {
                let renewal = clock.renew(now, id);
                if renewal.is_some_and(|renewal| renewal.clear_checkpoint) {
                    cleared.push((id, 0));
                }
                let is_expiring = renewal.is_none() && clock.remaining(now, id).is_some();
                ttls.push((!is_expiring).then(|| renewal.map_or(0, |renewal| renewal.ttl_seconds)));
            }
        }
        // The next leader must not resume from an old checkpoint, so respond only once it is cleared.
        let commands: Vec<_> = cleared
            .chunks(CHECKPOINTS_MAX)
            .map(|chunk| Command::LeaseCheckpoint { remaining: chunk.to_vec() })
            .collect();
        if !commands.is_empty() && !self.propose_as_leader(term, &commands).await {
            return None;
        }
        let ttls: Vec<i64> = ttls.into_iter().map_while(|ttl| ttl).collect();
        if ids.iter().zip(&ttls).any(|(id, ttl)| *ttl > 0 && !migration::is_reserved(*id)) {
            self.state.are_leases_in_use.store(true, Ordering::Relaxed);
        }
        self.state.metrics.lease_renewed.fetch_add(ttls.len() as u64, Ordering::Relaxed);
        Some(ttls)
    }

    /// Returns a lease's remaining TTL in whole seconds, or -1 if it does not exist. A local read is then
    /// [linearizable](Self::linearize).
    pub(crate) async fn lease_remaining_seconds(&self, id: LeaseId) -> Result<i64, Error> {
        self.check_not_held()?;
        let deadline = super::attempt::deadline(self.options.read_timeout);
        let request =
            PeerRequest::LeaseRemaining(pb::LeaseRemaining { id: id.get(), reader: self.raft.replica_term() });
        let PeerResponse::LeaseRemaining(reply) = self.call_leader(request).await? else {
            return Err(Error::LeaderChanged);
        };
        match reply.log_id {
            Some(index) => self.state.wait_readable(index.into(), deadline).await?,
            None => self.linearize().await?,
        }
        Ok(reply.remaining_seconds)
    }

    /// Returns all leases, earliest deadline first.
    pub(crate) async fn lease_list(&self) -> Result<Vec<LeaseId>, Error> {
        let PeerResponse::LeaseList(reply) = self.call_leader(PeerRequest::LeaseList(pb::LeaseList {})).await? else {
            return Err(Error::LeaderChanged);
        };
        Ok(reply.ids.into_iter().map(LeaseId::new).collect())
    }

    /// As [`Self::confirm_leadership`]. Leases stop ageing if this takes long.
    async fn confirm_for_renewal(&self) -> Option<Term> {
        let wait = self.state.lease_time.lock().begin_wait(self.state.now());
        let term = self.confirm_leadership(None).await?.term;
        self.state.lease_time.lock().end_wait(self.state.now(), wait);
        Some(term)
    }

    /// Has a quorum confirm this member's leadership. `reader` is the term of the member that the request arrived at.
    async fn confirm_leadership(&self, reader: Option<pb::ReplicaTerm>) -> Option<Confirmed> {
        let role = self.role();
        if !role.is_leader {
            return None;
        }
        let completes_majority = |reader: &pb::ReplicaTerm| {
            self.raft.is_majority(|voter| voter == self.state.member || voter == MemberId::new(reader.member_id))
        };
        // A leader that is unaware of being deposed must not renew leases or report their remaining TTL.
        let index = match reader.filter(completes_majority) {
            Some(reader) => {
                let index = Box::pin(self.raft.read_index(Some(reader))).await.ok()?;
                self.state.wait_readable(index, super::attempt::deadline(self.options.read_timeout)).await.ok()?;
                index
            }
            // Other voters must be asked, and concurrent requests share those rounds.
            None => self.linearize().await.ok().map(|()| self.state.applied())?,
        };
        // A new leader may have served the read index before the local clock was stopped.
        if self.role() != role {
            return None;
        }
        Some(Confirmed { term: role.term, index })
    }

    fn leading_clock(&self) -> Option<MutexGuard<'_, LeaseClock>> {
        Some(self.state.leases.lock()).filter(|clock| clock.is_leading())
    }

    /// Serves a lease request as the leader. Returns `None` if this member is not the leader or is not ready yet.
    pub(crate) async fn lease_as_leader(&self, request: &PeerRequest) -> Option<PeerResponse> {
        match request {
            PeerRequest::LeaseRenew(renew) => {
                let ttl_seconds = self.renew_as_leader(&[LeaseId::new(renew.id)]).await?.pop()?;
                Some(PeerResponse::LeaseRenew(pb::LeaseRenewReply { ttl_seconds }))
            }
            PeerRequest::LeaseRemaining(remaining) => {
                let log_id = Some(self.confirm_leadership(remaining.reader).await?.index.into());
                let now = self.state.lease_now();
                let id = LeaseId::new(remaining.id);
                let is_in_use = id == migration::LEASES_IN_USE && self.state.are_leases_in_use.load(Ordering::Relaxed);
                let remaining_seconds =
                    if is_in_use { 1 } else { self.leading_clock()?.remaining(now, id).unwrap_or(-1) };
                Some(PeerResponse::LeaseRemaining(pb::LeaseRemainingReply { remaining_seconds, log_id }))
            }
            PeerRequest::LeaseList(_) => {
                self.confirm_leadership(None).await?;
                let ids = self.leading_clock()?.by_expiry().into_iter().map(LeaseId::get).collect();
                Some(PeerResponse::LeaseList(pb::LeaseListReply { ids }))
            }
            PeerRequest::Append(_)
            | PeerRequest::Vote(_)
            | PeerRequest::PreVote(_)
            | PeerRequest::TransferLeader(_)
            | PeerRequest::ReadIndex(_)
            | PeerRequest::TermCheck(_)
            | PeerRequest::LeaderDurable(_)
            | PeerRequest::Forward(_)
            | PeerRequest::MemberChange(_)
            | PeerRequest::ClusterInfo(_)
            | PeerRequest::SnapshotBegin(_)
            | PeerRequest::SnapshotChunk(_)
            | PeerRequest::SnapshotEnd(_)
            | PeerRequest::Status(_)
            | PeerRequest::Rebuild(_)
            | PeerRequest::PullBegin(_)
            | PeerRequest::PullNext(_)
            | PeerRequest::Recall(_)
            | PeerRequest::Event(_)
            | PeerRequest::Recovery(_)
            | PeerRequest::Fleet(_)
            | PeerRequest::Probe(_)
            | PeerRequest::LeaderCheck(_)
            | PeerRequest::Hash(_) => None,
        }
    }

    /// Sends a request to the leader, which may be this member, retrying until the read timeout.
    pub(crate) async fn call_leader(&self, request: PeerRequest) -> Result<PeerResponse, Error> {
        let request = &request;
        self.retry_at_leader(|leader, is_local| async move {
            if is_local {
                return self.lease_as_leader(request).await;
            }
            self.peers()
                .call(leader, self.state.keyspace_id.into(), request.clone(), self.options.read_timeout)
                .await
                .ok()
        })
        .await
    }

    /// Retries `call` until it succeeds or the read timeout passes. It receives the leader's id and whether that is
    /// this member.
    async fn retry_at_leader<T, F: Future<Output = Option<T>>>(
        &self,
        call: impl Fn(MemberId, bool) -> F,
    ) -> Result<T, Error> {
        let attempt = async {
            let mut role = self.watch_role();
            loop {
                if let Some(error) = self.state.failure() {
                    return Err(error);
                }
                let current = role.borrow_and_update().clone();
                if let Some(leader) = current.leader
                    && let Some(response) = call(leader, current.is_leader).await
                {
                    return Ok(response);
                }
                let _ = tokio::time::timeout(Duration::from_millis(50), role.changed()).await;
            }
        };
        match tokio::time::timeout_at(super::attempt::deadline(self.options.read_timeout), attempt).await {
            Ok(result) => result,
            Err(_elapsed) => Err(if self.role().leader.is_some() { Error::Timeout } else { Error::NoLeader }),
        }
    }
}

/// How long a quiescent replica sleeps if it has no lease to expire. A grant or a change of its role wakes it sooner.
const QUIESCENT_TICKS: u32 = 60;

/// Starts and stops the lease clock as leadership changes, and proposes the revocation of expired leases.
pub(super) struct Driver {
    group: Weak<Group>,
    state: Arc<GroupState>,
    role: watch::Receiver<Role>,
    /// The term in which the clock is running.
    running: Option<Term>,
    /// The term in which the clock last ran.
    last_run_term: Option<Term>,
    /// The limit on each sleep and proposal wait. It is one election timeout, so that quorum loss is noticed in time.
    tick: Duration,
}

impl Driver {
    pub(super) fn new(group: &Arc<Group>) -> Self {
        let state = group.state.clone();
        let role = group.watch_role();
        let tick = group.options.raft.election;
        Self { group: Arc::downgrade(group), state, role, running: None, last_run_term: None, tick }
    }

    /// Runs until the group stops or is dropped.
    pub(super) async fn run(mut self) {
        let mut leader_seen = None;
        let mut next_checkpoint = self.state.lease_now() + CHECKPOINT_INTERVAL;
        while self.group.strong_count() > 0 {
            let role = self.role.borrow_and_update().clone();
            if role.stopped {
                return;
            }
            let is_new_leader = role.is_leader && self.state.applied().term < role.term;
            if role.leader.is_some() && role.leader != leader_seen {
                leader_seen = role.leader;
                self.state.metrics.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            self.sync_with_role(&role).await;
            if let Some(term) = self.running {
                self.resume_time().await;
                self.revoke_expired(term).await;
                if self.state.lease_now() >= next_checkpoint {
                    let delay = if self.checkpoint(term).await { CHECKPOINT_BATCH_DELAY } else { CHECKPOINT_INTERVAL };
                    next_checkpoint = self.state.lease_now() + delay;
                }
            }
            self.sleep(&role, is_new_leader).await;
        }
    }

    /// Starts the clock once all entries committed by earlier leaders are applied. Stops it on loss of leadership or of
    /// the quorum, since an etcd leader would step down in that case.
    async fn sync_with_role(&mut self, role: &Role) {
        let Some(group) = self.group.upgrade() else { return };
        let is_paused = self.state.are_leases_paused.load(Ordering::Relaxed);
        let leads = role.is_leader && self.state.applied().term == role.term && group.has_leader() && !is_paused;
        if leads && self.running != Some(role.term) {
            // Earlier revocations from this term may still be in flight. Applying a no-op behind them ensures that they
            // have finished.
            let noop = Command::LeaseCheckpoint { remaining: Vec::new() };
            if self.last_run_term == Some(role.term) && !group.propose_as_leader(role.term, &[noop]).await {
                return;
            }
            let now = self.state.lease_now();
            let mut clock = self.state.leases.lock();
            clock.become_leader(now, self.state.store.leases());
            self.running = Some(role.term);
            self.last_run_term = self.running;
        } else if !leads && self.running.is_some() {
            self.state.leases.lock().resign();
            self.running = None;
        }
    }

    /// Finds out whether renewals work again, in case no client is left to try.
    async fn resume_time(&self) {
        let is_stopped = self.state.lease_time.lock().is_stopped(self.state.now());
        if is_stopped && let Some(group) = self.group.upgrade() {
            // The next round tries again.
            let _ = Box::pin(tokio::time::timeout(self.tick, group.confirm_for_renewal())).await;
        }
    }

    /// The leases to revoke. During a migration only the source ends a lease, so those of clients start again instead.
    fn expired(&self) -> Vec<LeaseId> {
        let now = self.state.lease_now();
        let mut clock = self.state.leases.lock();
        let mut expired = clock.expired(now, REVOKES_MAX);
        if clock.remaining(now, migration::HOLD.id).is_some() {
            expired.extract_if(.., |id| !migration::is_reserved(*id)).for_each(|id| clock.restart(now, id));
            if self.state.has_client_write.load(Ordering::Relaxed) {
                expired.push(migration::HOLD.id);
            }
        }
        expired
    }

    async fn revoke_expired(&self, term: Term) {
        let expired = self.expired();
        if expired.is_empty() {
            return;
        }
        self.state.metrics.lease_expired.fetch_add(expired.len() as u64, Ordering::Relaxed);
        let commands: Vec<Command> = expired.iter().map(|id| Command::LeaseRevoke { id: *id }).collect();
        if let Some(group) = self.group.upgrade() {
            // The result is not needed: the clock reports a lease again until it is revoked.
            let _ = tokio::time::timeout(self.tick, group.propose_as_leader(term, &commands)).await;
        }
        if expired.len() == REVOKES_MAX {
            tokio::time::sleep(REVOKE_BATCH_DELAY).await;
        }
    }

    /// Replicates the remaining TTL of one batch of leases. Returns whether more are due.
    async fn checkpoint(&self, term: Term) -> bool {
        let now = self.state.lease_now();
        let (remaining, more) = {
            let mut clock = self.state.leases.lock();
            let remaining = clock.checkpoints(now, CHECKPOINT_INTERVAL, CHECKPOINTS_MAX);
            (remaining, clock.owes_checkpoints(now, CHECKPOINT_INTERVAL))
        };
        if !remaining.is_empty()
            && let Some(group) = self.group.upgrade()
        {
            let command = [Command::LeaseCheckpoint { remaining }];
            let _ = tokio::time::timeout(self.tick, group.propose_as_leader(term, &command)).await;
        }
        more
    }

    /// A new leader wakes as soon as it has applied its first entry.
    async fn sleep(&mut self, role: &Role, is_new_leader: bool) {
        let now = self.state.lease_now();
        let is_quiescent = self.group.upgrade().is_some_and(|group| group.raft.is_quiescent());
        let mut delay = if is_quiescent { self.tick * QUIESCENT_TICKS } else { self.tick };
        if self.running.is_some() {
            if let Some(deadline) = self.state.leases.lock().next_deadline() {
                delay = self.tick.min(deadline.saturating_sub(now).max(Duration::from_millis(1)));
            }
        } else if role.is_leader {
            // Waiting for a quorum. Many groups do that at once, when their member is already overloaded.
            delay = self.tick / 10;
        }
        let mut applied = self.state.watch_applied();
        tokio::select! {
            () = applied.wait_for(|applied| applied.term >= role.term).map(drop), if is_new_leader => {}
            () = tokio::time::sleep(delay) => {}
            changed = self.role.changed() => {
                if changed.is_err() {
                    tokio::time::sleep(self.tick).await;
                }
            }
            () = self.state.leases_changed.notified() => {}
        }
    }
}
