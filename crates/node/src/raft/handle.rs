//! [`RaftGroup`]: the handle to one Raft group, which hides openraft's types from the rest of the crate.
//!
//! It starts the group's jobs and passes calls on to them. No job depends on it.

use super::append_stream::AppendStream;
use super::catalog_only::Gate;
use super::codec;
use super::deferral::defer_to_newer_voters;
use super::durable_marks::DurableMarks;
use super::early_commit::{EarlyCommit, EarlyCommitter};
use super::elections::{ElectionPermits, Elections};
use super::error::ProposeError;
use super::follower_acks::{FollowerAcks, is_majority};
use super::fork::NewTimeline;
use super::leader_contact::LeaderContact;
use super::lineage::Lineage;
use super::liveness::Liveness;
use super::log_store::LogStore;
use super::network::{NetworkFactory, SnapshotSource};
use super::options::{RaftOptions, raft_config};
use super::pulses::Pulses;
use super::purge::{PurgeTarget, purge_after_snapshot};
use super::read_quorum::ReadQuorum;
use super::replay::replay;
use super::role::Role;
use super::role_watcher::watch_role;
use super::sole_voter::SoleVoter;
use super::standing::snapshot_standing;
use super::state_machine::{ApplyHooks, SnapshotHandle, StateMachine};
use super::takeover::{self, Takeover};
use super::types::{Callback, CommittedLeaderId, EntryData, LogId, MemberNode, SnapshotMeta, Types};
use super::view::RaftView;
use crate::common::error::{Context, Error, FatalError};
use crate::common::ids::KeyspaceId;
use crate::common::rare_path;
use crate::common::supervisor::Supervisor;
use crate::data_dir::storage::wal_completion;
use crate::peer::Peers;
use crate::peer::error::AppendFailure;
use bytes::Bytes;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::raft::TransferLeaderRequest;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use openraft::{Instant, Raft, Snapshot};
use parking_lot::Mutex;
use prost::Message;
use quorate_core::{MemberId, Term};
use quorate_proto::fleet_v1::{LedGroup, PulseAnswer, Standing};
use quorate_proto::peer as pb;
use quorate_storage::{Installer, SnapshotMeta as StoredSnapshotMeta, Store};
use quorate_wal::GroupLog;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// One Raft group of this member.
pub(crate) struct RaftGroup<H: ApplyHooks> {
    pub(super) raft: Raft<Types, StateMachine<H>>,
    pub(super) view: Arc<RaftView>,
    pub(super) pulses: Pulses<H>,
    pub(crate) lineage: Arc<Lineage>,
    reads: Arc<ReadQuorum<H>>,
    purge_target: Arc<PurgeTarget>,
    followers: Arc<FollowerAcks>,
    sole_voter: Arc<SoleVoter>,
    early_commit: Arc<EarlyCommit>,
    group: KeyspaceId,
    store: Arc<Store>,
    election: Duration,
    /// The end of the local log when Raft started.
    last_index_at_start: Option<u64>,
}

impl<H: ApplyHooks> RaftGroup<H> {
    /// Starts Raft over the group's log and store.
    pub(crate) async fn start(
        id: MemberId,
        group: KeyspaceId,
        options: &RaftOptions,
        log: GroupLog,
        store: Arc<Store>,
        hooks: Arc<H>,
        peers: Arc<Peers>,
    ) -> Result<Arc<Self>, FatalError> {
        // A replica that uses pulses campaigns only through `run_elections`.
        let replica = log.id();
        let config = openraft::Config { enable_elect: !options.uses_pulses, ..raft_config(options) };
        let config = Arc::new(config.validate().map_err(io::Error::other)?);
        let purge_target = Arc::<PurgeTarget>::default();
        let followers = Arc::<FollowerAcks>::default();
        let election = options.election;
        let holder = hooks.clone();
        let owner = Arc::downgrade(&hooks);
        let source = SnapshotSource { store: store.clone(), hold_log: Arc::new(move |index| holder.hold_log(index)) };
        let lineage = Lineage::new(id, store.clone(), log.clone(), peers.clone())?;
        let mut network = NetworkFactory::new(peers.clone(), source, options, purge_target.clone(), followers.clone());
        network.lineage = Some(lineage.clone());
        let matches = network.matches.clone();
        let leadership_ended = network.leadership_ended.clone();
        let liveness = lineage.liveness.clone();
        network.liveness = liveness.clone();
        let durable = DurableMarks::default();
        let mut state_machine = StateMachine::new(store.clone(), hooks, durable.clone());
        state_machine.lineage = Some(lineage.clone());
        state_machine.log = Some(log.clone());
        let last_index_at_start = log.state().last.map(|(_term, index)| index);
        let sole_voter = network.sole_voter.clone();
        // An earlier run may have sent or acknowledged any of them.
        sole_voter.record_sent(last_index_at_start.unwrap_or(0));
        let mut log_store = LogStore::new(log.clone(), durable.clone());
        log_store.lineage = Some(lineage.clone());
        log_store.syncs = peers.conditions.syncs.clone();
        let early_commit = log_store.early_commit.clone();
        let replayed = replay(&mut log_store, &mut state_machine).await;
        replayed.context(format_args!("cannot start Raft for group {group}"))?;
        let raft = Raft::new(id, config, network, log_store, state_machine);
        let raft = raft.await.context(format_args!("cannot start Raft for group {group}"))?;
        let contact = LeaderContact::new();
        let role =
            watch_role(raft.server_metrics(), group, replica, contact.clone(), liveness.clone(), leadership_ended);
        let metrics = raft.metrics();
        let view = Arc::new(RaftView { id, role, metrics, log, lineage: lineage.clone(), liveness, contact, peers });
        let reads = Arc::new(ReadQuorum {
            raft: raft.clone(),
            view: view.clone(),
            followers: followers.clone(),
            matches: matches.clone(),
            early_commit: early_commit.clone(),
            election,
            last_majority: Mutex::default(),
        });
        let is_enabled = options.uses_pulses;
        let pulses = Pulses { raft: raft.clone(), view: view.clone(), reads: reads.clone(), election, is_enabled };
        let early_committer = EarlyCommitter {
            raft: raft.clone(),
            view: view.clone(),
            early_commit: early_commit.clone(),
            matches,
            durable,
        };
        let supervisor = Supervisor::new(tracing::Span::current(), move |error| {
            if let Some(owner) = owner.upgrade() {
                owner.fatal(&error.to_string());
            }
        });
        supervisor.spawn("early commits", early_committer.run());
        Ok(Arc::new(Self {
            raft,
            view,
            pulses,
            lineage,
            reads,
            purge_target,
            followers,
            sole_voter,
            early_commit,
            group,
            store,
            election,
            last_index_at_start,
        }))
    }

    /// Subscribes to leadership changes.
    pub(crate) fn role(&self) -> watch::Receiver<Role> {
        self.view.role.clone()
    }

    /// Bootstraps a new cluster. Every member must pass the same `members`.
    pub(crate) async fn initialize(&self, members: BTreeMap<MemberId, MemberNode>) -> Result<(), FatalError> {
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(e) => Err(io::Error::other(e).into()),
        }
    }

    /// Proposes an entry (see [`codec::entry_body`]), but only in `term`. Calls `done` once the entry is applied locally or
    /// abandoned. The replies to its commands go to the apply hooks.
    pub(crate) async fn propose(
        &self,
        body: Bytes,
        term: Term,
        done: impl FnOnce(Result<(), ProposeError>) + Send + 'static,
    ) {
        self.pulses.prepare_write().await;
        if self.lineage.is_held() {
            return done(Err(ProposeError::NotLeader));
        }
        let responder = Callback::new(move |result: openraft::raft::ClientWriteResult<Types>| {
            done(match result {
                Ok(_) => Ok(()),
                Err(ClientWriteError::ForwardToLeader(_)) => Err(ProposeError::NotLeader),
                Err(_) => Err(ProposeError::Unknown),
            });
        });
        // If Raft has stopped, the responder is dropped, and the batch's waiters time out or observe the shutdown.
        let leader = CommittedLeaderId::new(term.get());
        let _ = self.raft.write(EntryData(body)).with_leader(leader).responder(responder).await;
    }

    /// Makes this leader announce its next entries if its quorum is distant, because a follower is waiting for them.
    pub(crate) fn expect_early_commits(&self) {
        self.early_commit.record_forwarded_write(self.view.quorum_round_trip());
    }

    /// Handles a leader's announcement.
    pub(crate) fn handle_leader_durable(&self, announcement: pb::LeaderDurable) {
        if let Some(entry) = announcement.log_id {
            self.early_commit.record_received(entry.into(), MemberId::new(announcement.leader_id));
        }
    }

    /// See [`ReadQuorum::read_index`].
    pub(crate) fn read_index(
        &self,
        reader: Option<pb::ReplicaTerm>,
    ) -> impl Future<Output = Result<LogId, ProposeError>> {
        self.reads.read_index(reader)
    }

    /// Whether `counts` holds for a majority of the voters.
    pub(crate) fn is_majority(&self, counts: impl Fn(MemberId) -> bool) -> bool {
        is_majority(self.view.membership().membership().get_joint_config(), counts)
    }

    /// See [`RaftView::replica_term`].
    pub(crate) fn replica_term(&self) -> Option<pb::ReplicaTerm> {
        self.view.replica_term()
    }

    /// See [`SoleVoter::is_current`].
    pub(crate) fn is_current_without_quorum(&self) -> bool {
        self.sole_voter.is_current(&self.view, &self.store)
    }

    pub(crate) fn liveness(&self) -> Arc<Liveness> {
        self.view.liveness.clone()
    }

    /// See [`Liveness::is_quiescent`].
    pub(crate) fn is_quiescent(&self) -> bool {
        self.view.liveness.is_quiescent()
    }

    /// See [`Pulses::prepare_tick`].
    pub(crate) fn prepare_tick(&self, renewals: &mut usize) {
        self.pulses.prepare_tick(renewals);
    }

    /// See [`Pulses::answer`].
    pub(crate) fn answer_pulse(&self, leader: MemberId, group: &LedGroup) -> PulseAnswer {
        self.pulses.answer(leader, group)
    }

    /// See [`Elections::run`].
    pub(crate) fn run_elections(&self, replica: u32, permits: ElectionPermits) -> impl Future<Output = ()> + use<H> {
        Elections { raft: self.raft.clone(), view: self.view.clone(), election: self.election }.run(replica, permits)
    }

    /// Keeps a restarted replica from campaigning, from this call until [`defer_to_newer_voters`] returns.
    pub(crate) fn defer_elections(&self) -> impl Future<Output = ()> + use<H> {
        let raft = self.raft.clone();
        let view = self.view.clone();
        let election = self.election;
        // With pulses, only `run_elections` turns elections on.
        let uses_own_timer = !self.pulses.is_enabled;
        raft.runtime_config().elect(false);
        async move {
            // Raft has published its membership once it answers. An error means that it has stopped.
            if raft.is_initialized().await.is_ok() {
                defer_to_newer_voters(&view, election).await;
                raft.runtime_config().elect(uses_own_timer);
            }
        }
    }

    /// See [`Takeover::run`].
    pub(crate) fn run_takeovers(&self, permits: &ElectionPermits) -> impl Future<Output = ()> + use<H> {
        let permits = self.pulses.is_enabled.then(|| permits.clone());
        Takeover { raft: self.raft.clone(), view: self.view.clone(), election: self.election, permits }.run()
    }

    /// See [`takeover::answer`].
    pub(crate) fn check_leader(&self, check: pb::LeaderCheck) -> pb::LeaderCheckReply {
        takeover::answer(&self.view, check)
    }

    /// While it `yields`, the replica asks for votes only after a transfer of the leadership. It still votes.
    pub(crate) fn yield_elections(&self, yields: bool, refuses_transfers: bool) {
        self.view.liveness.yields_elections.store(yields, Ordering::Relaxed);
        self.view.liveness.refuses_leadership.store(refuses_transfers, Ordering::Relaxed);
    }

    /// A silent leader sends neither entries nor heartbeats, and its pulses do not vouch for it. Returns whether this is
    /// a change.
    pub(crate) fn set_silent(&self, is_silent: bool) -> bool {
        if is_silent {
            self.view.liveness.wake();
        }
        self.view.liveness.is_silent.swap(is_silent, Ordering::Relaxed) != is_silent
    }

    /// Asks for pre-votes now, unless the group has had an election. Its only membership is then the founders'.
    pub(crate) async fn campaign_as_founder(&self) {
        if self.view.role.borrow().term.get() == 0 {
            // An error means that Raft has stopped.
            let _ = self.raft.trigger().elect(true).await;
        }
    }

    /// About how long a request of this member spends on the network if it needs the leader and a quorum. A follower
    /// assumes that the quorum is as far from the leader as it is itself.
    pub(crate) fn transit_time(&self) -> Duration {
        let leader = self.view.role.borrow().leader;
        match leader {
            Some(leader) if leader == self.view.id => self.view.quorum_round_trip(),
            Some(leader) => self.view.peers.round_trip(leader).unwrap_or_default() * 2,
            None => Duration::ZERO,
        }
    }

    /// Opens a stream for appends from a leader. Raft's replies are delivered in request order.
    pub(crate) fn append_stream(
        &self,
        reply: impl Fn(u64, Result<pb::AppendReply, AppendFailure>) + Send + 'static,
    ) -> mpsc::Sender<(u64, pb::Append)> {
        let gate = Gate::new(self.store.clone(), self.view.log.clone(), self.view.id);
        let early_commit = self.early_commit.clone();
        AppendStream { raft: self.raft.clone(), view: self.view.clone(), early_commit, gate }.spawn(reply)
    }

    /// Fails unless this replica may answer a vote or pre-vote request.
    pub(crate) fn admit_candidate(&self, request: &pb::VoteRequest) -> Result<(), FatalError> {
        let candidate = request.standing.clone().map(Standing::decode).transpose().map_err(codec::invalid)?;
        let last_index = request.last_log_id.map_or(0, |last| last.index);
        Ok(self.lineage.admit(candidate.as_ref(), last_index).map_err(io::Error::other)?)
    }

    /// Handles a vote or pre-vote request that was [admitted](Self::admit_candidate).
    pub(crate) async fn vote(&self, request: pb::VoteRequest, pre_vote: bool) -> Result<pb::VoteReply, FatalError> {
        let own_vote = self.raft.server_metrics().borrow_watched().vote;
        if pre_vote && self.pulses.show_a_leader() {
            return Ok(pb::VoteReply { vote: Some(codec::vote_to_pb(&own_vote)), granted: false, last_log_id: None });
        }
        let request = codec::vote_request_from_pb(request, own_vote)?;
        let response = if pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        Ok(codec::vote_response_to_pb(&response.map_err(io::Error::other)?))
    }

    /// The leader before the current one, and its term.
    pub(crate) fn former_leader(&self) -> Option<(Term, MemberId)> {
        self.view.contact.former_leader()
    }

    /// Whether the leader of `term` has begun to transfer its leadership.
    pub(crate) fn was_handed_over(&self, term: Term) -> bool {
        self.view.contact.is_transferring(term)
    }

    /// Handles a leadership transfer request. Returns the reason if Raft rejects it, or an empty string.
    pub(crate) async fn handle_transfer(&self, request: pb::TransferLeader) -> Result<String, FatalError> {
        let from = codec::vote_from_pb(
            request.from_leader.ok_or_else(|| codec::invalid("leadership transfer request has no vote"))?,
        );
        self.view.contact.record_transfer(Term::new(from.leader_id().term));
        if request.to_node_id == self.view.id.get() && self.view.liveness.refuses_leadership.load(Ordering::Relaxed) {
            return Ok("this replica does not apply its entries".into());
        }
        let request = TransferLeaderRequest::new(
            from,
            MemberId::new(request.to_node_id),
            request.last_log_id.map(codec::log_id_from_pb),
        );
        match self.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => Ok(String::new()),
            Ok(Err(e)) => Ok(e.to_string()),
            Err(e) => Err(io::Error::other(e).into()),
        }
    }

    /// Fails unless this replica may take a snapshot with this header.
    pub(crate) fn admit_snapshot(&self, meta: &StoredSnapshotMeta) -> Result<(), FatalError> {
        let sender = snapshot_standing(self.view.peers.cluster_id(), meta)?;
        Ok(self.lineage.admit(Some(&sender), meta.applied.index).map_err(io::Error::other)?)
    }

    /// Installs a fully received snapshot.
    pub(crate) async fn install_snapshot(
        &self,
        begin: pb::SnapshotBegin,
        stored: StoredSnapshotMeta,
        installer: Installer,
    ) -> Result<pb::Vote, FatalError> {
        let vote = codec::vote_from_pb(begin.vote.ok_or_else(|| codec::invalid("snapshot has no vote"))?);
        self.admit_snapshot(&stored)?;
        let last_index = begin.last_log_id.map(|last| last.index);
        let membership = begin.membership.unwrap_or_default();
        let meta = SnapshotMeta {
            last_log_id: begin.last_log_id.map(codec::log_id_from_pb),
            last_membership: codec::stored_membership_from_pb(&membership)?,
        };
        let snapshot = SnapshotHandle::Received { installer: Box::new(installer), meta: Box::new(stored) };
        let snapshot = Snapshot { meta, snapshot };
        let response = self.raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)?;
        self.view.contact.record();
        if response.vote == vote {
            self.wait_until_durable(last_index).await?;
        }
        Ok(codec::vote_to_pb(&response.vote))
    }

    /// Waits until the committed entries up to `index` would survive a crash.
    ///
    /// openraft acknowledges at once a snapshot that the local commit index covers, even if those entries or an earlier
    /// snapshot are still on their way to the disk. The leader then counts them towards a quorum.
    async fn wait_until_durable(&self, index: Option<u64>) -> io::Result<()> {
        // An applied entry is either in an installed snapshot, which is durable, or queued in the WAL.
        self.raft.wait(None).applied_index_at_least(index, "snapshot is applied").await.map_err(io::Error::other)?;
        // The WAL completes its operations in order.
        let (completion, durable) = wal_completion();
        self.view.log.append(Vec::new(), completion).await.map_err(io::Error::other)?;
        durable.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// Begins the timeline on this running replica, which must be held.
    pub(crate) async fn begin_timeline(&self, timeline: NewTimeline) -> Result<(), Error> {
        assert!(self.lineage.has_left_group(), "INVARIANT(timeline): a replica forks only outside its group");
        let (vote, snapshot) = timeline.into_snapshot(self.view.log.clone())?;
        let response = self.raft.install_full_snapshot(vote, snapshot).await.map_err(Error::fatal)?;
        if response.vote == vote { Ok(()) } else { Err(Error::LeaderChanged) }
    }

    /// Lets Raft purge the log up to `upto`, which must be durable in storage. The purge waits for followers that are
    /// still receiving those entries, unless `force` is set, in which case they get a snapshot.
    pub(crate) async fn purge(&self, upto: u64, force: bool) {
        // An error means that Raft has stopped, so there is nothing to purge.
        let _ = self.raft.trigger().snapshot().await;
        // The snapshot may wait for an entry that waits for the caller's write-back.
        tokio::spawn(purge_after_snapshot(self.raft.clone(), self.purge_target.clone(), upto, force));
    }

    /// Starts a leadership transfer to `to`, once it has responded to a new request. Returns false, and changes
    /// nothing, if it does not do so within the election timeout.
    ///
    /// During a transfer, openraft rejects writes and stops its heartbeats. If that fails, it takes an election.
    pub(crate) async fn transfer_leader(&self, to: MemberId) -> bool {
        let role = self.view.role.borrow().clone();
        let asked = tokio::time::Instant::now();
        if !role.is_leader {
            return false;
        }
        self.pulses.prepare_transfer().await;
        // An error means that Raft has stopped, so no response arrives.
        let _ = self.raft.trigger().heartbeat().await;
        let transferee = [BTreeSet::from([to])];
        let responded = self.followers.majority(self.view.id, role.term, asked, &transferee);
        if tokio::time::timeout(self.election, responded).await.is_err() {
            return false;
        }
        self.view.contact.record_transfer(role.term);
        rare_path::reached("leadership transfer");
        self.raft.trigger().transfer_leader(to).await.is_ok()
    }

    /// The match index of each member. Leader only.
    pub(crate) fn matching(&self) -> BTreeMap<MemberId, u64> {
        let metrics = self.view.metrics.borrow_watched();
        metrics
            .replication
            .iter()
            .flatten()
            .map(|(id, log_id)| (*id, log_id.as_ref().map_or(0, |l| l.index())))
            .collect()
    }

    /// See [`RaftView::last_index`].
    pub(crate) fn last_index(&self) -> u64 {
        self.view.last_index()
    }

    /// See [`RaftView::commit_index`].
    pub(crate) fn commit_index(&self) -> u64 {
        self.view.commit_index()
    }

    /// The highest commit index that a leader has sent to this member since it started.
    pub(crate) fn leader_commit_index(&self) -> u64 {
        self.view.contact.commit_index()
    }

    /// Why Raft has stopped, if it has.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.view.metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    /// See [`RaftView::since_contact`].
    pub(crate) fn since_contact(&self) -> Option<Duration> {
        self.view.since_contact()
    }

    /// See [`RaftView::is_sole_voter`].
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.view.is_sole_voter()
    }

    /// The time since a quorum last acknowledged this leader. `None` if none has, or if this member is not the leader.
    pub(crate) fn since_quorum_ack(&self) -> Option<Duration> {
        let acked = self.view.quorum_acknowledged()?;
        Some(acked.elapsed().min(self.view.liveness.since_quorum_ack().unwrap_or(Duration::MAX)))
    }

    /// See [`RaftView::since_response`].
    pub(crate) fn since_response(&self) -> BTreeMap<MemberId, Duration> {
        self.view.since_response()
    }

    /// Waits until the state is at least what it was before the restart. Returns false if Raft stops first.
    ///
    /// The target index is fixed. openraft's `wait_for_recovery` waits for the commit index to reach the current end of
    /// the log, which may never happen under steady writes.
    pub(crate) async fn wait_for_recovery(&self) -> bool {
        let committed = |metrics: &RaftMetrics<Types>| metrics.cluster_committed.as_ref().map(|id| id.index());
        let covers_old_log = |metrics: &RaftMetrics<Types>| {
            // A new leader may have truncated uncommitted entries.
            let old_end = self.last_index_at_start.min(metrics.last_log_index);
            committed(metrics).is_some() && committed(metrics) >= old_end
        };
        let wait = self.raft.wait(None);
        let Ok(metrics) = wait.metrics(covers_old_log, "recovered log is committed").await else { return false };
        wait.applied_index_at_least(committed(&metrics), "recovered log is applied").await.is_ok()
    }

    /// Stops Raft.
    pub(crate) async fn shutdown(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(group = self.group.get(), %error, "raft did not stop cleanly");
        }
    }
}
