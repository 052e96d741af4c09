//! [`RaftGroup`]: the handle to one Raft group, which hides openraft's types from the rest of the crate.

use super::catalog_only::Gate;
use super::durable_marks::DurableMarks;
use super::early_commit::EarlyCommit;
use super::follower_acks::FollowerAcks;
use super::follower_matches::FollowerMatches;
use super::leader_contact::LeaderContact;
use super::lineage::Lineage;
use super::liveness::Liveness;
use super::log_store::LogStore;
use super::network::{NetworkFactory, SnapshotSource};
use super::purge::{PurgeTarget, purge_after_snapshot};
use super::role::{Role, watch_role};
use super::sole_voter::SoleVoter;
use super::standing::snapshot_standing;
use super::state_machine::{ApplyHooks, SnapshotHandle, StateMachine};
use super::types::{Callback, CommittedLeaderId, EntryData, MemberNode, SnapshotMeta, StoredMembership, Types};
use super::{append_stream, codec};
use crate::common::error::{Context, FatalError};
use crate::common::ids::KeyspaceId;
use crate::common::rare_path;
use crate::common::supervisor::Supervisor;
use crate::data_dir::storage::wal_completion;
use crate::peer::Peers;
use bytes::Bytes;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::raft::TransferLeaderRequest;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use openraft::{Instant, Raft, Snapshot, SnapshotPolicy};
use parking_lot::Mutex;
use prost::Message;
use quorate_core::{MemberId, Term};
use quorate_proto::fleet_v1::Standing;
use quorate_proto::peer as pb;
use quorate_storage::{Installer, SnapshotMeta as StoredSnapshotMeta, Store};
use quorate_wal::GroupLog;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Raft's timing and election settings.
#[derive(Clone, Debug)]
pub(crate) struct RaftOptions {
    pub heartbeat: Duration,
    pub election: Duration,
    pub pre_vote: bool,
    /// Set for a named keyspace, which relies on its member's [pulses](super::liveness) in place of heartbeats.
    pub uses_pulses: bool,
}

/// Why a proposal or a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// This member is not the leader. Nothing was proposed.
    NotLeader,
    /// Leadership was lost while the entry was in flight. The outcome is unknown.
    Unknown,
    /// Another membership change is in progress.
    ChangeInProgress,
    /// The change is invalid for the current membership.
    BadChange(String),
    /// Raft has stopped.
    Stopped,
}

/// One Raft group of this member.
pub(crate) struct RaftGroup<H: ApplyHooks> {
    pub(super) raft: Raft<Types, StateMachine<H>>,
    pub(crate) lineage: Arc<Lineage>,
    pub(super) role: watch::Receiver<Role>,
    pub(super) peers: Arc<Peers>,
    pub(super) contact: LeaderContact,
    pub(super) liveness: Arc<Liveness>,
    pub(super) uses_pulses: bool,
    purge_target: Arc<PurgeTarget>,
    pub(super) followers: Arc<FollowerAcks>,
    pub(super) matches: Arc<FollowerMatches>,
    pub(super) sole_voter: Arc<SoleVoter>,
    /// The members that confirmed the latest read.
    pub(super) last_majority: Arc<Mutex<BTreeSet<MemberId>>>,
    durable: DurableMarks,
    pub(super) early_commit: Arc<EarlyCommit>,
    pub(super) id: MemberId,
    group: KeyspaceId,
    pub(super) log: GroupLog,
    pub(super) store: Arc<Store>,
    pub(super) election: Duration,
    /// The end of the local log when Raft started.
    last_index_at_start: Option<u64>,
}

impl<H: ApplyHooks> Clone for RaftGroup<H> {
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            lineage: self.lineage.clone(),
            role: self.role.clone(),
            contact: self.contact.clone(),
            liveness: self.liveness.clone(),
            uses_pulses: self.uses_pulses,
            purge_target: self.purge_target.clone(),
            followers: self.followers.clone(),
            matches: self.matches.clone(),
            sole_voter: self.sole_voter.clone(),
            last_majority: self.last_majority.clone(),
            peers: self.peers.clone(),
            durable: self.durable.clone(),
            early_commit: self.early_commit.clone(),
            id: self.id,
            group: self.group,
            log: self.log.clone(),
            store: self.store.clone(),
            election: self.election,
            last_index_at_start: self.last_index_at_start,
        }
    }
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
    ) -> Result<Self, FatalError> {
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
        let last_index_at_start = log.state().last.map(|(_term, index)| index);
        let sole_voter = network.sole_voter.clone();
        // An earlier run may have sent or acknowledged any of them.
        sole_voter.record_sent(last_index_at_start.unwrap_or(0));
        let mut log_store = LogStore::new(log.clone(), durable.clone());
        log_store.lineage = Some(lineage.clone());
        let early_commit = log_store.early_commit.clone();
        let raft = Raft::new(id, config, network, log_store, state_machine);
        let raft = raft.await.context(format_args!("cannot start Raft for group {group}"))?;
        let contact = LeaderContact::new();
        let role = watch_role(&raft, group, replica, contact.clone(), liveness.clone(), leadership_ended);
        let started = Self {
            raft,
            lineage,
            role,
            contact,
            liveness,
            uses_pulses: options.uses_pulses,
            purge_target,
            followers,
            matches,
            sole_voter,
            last_majority: Arc::default(),
            peers,
            durable,
            early_commit,
            id,
            group,
            log,
            store,
            election,
            last_index_at_start,
        };
        let supervisor = Supervisor::new(tracing::Span::current(), move |error| {
            if let Some(owner) = owner.upgrade() {
                owner.fatal(&error.to_string());
            }
        });
        supervisor.spawn("early commits", started.clone().run_early_commits());
        Ok(started)
    }

    /// Subscribes to leadership changes.
    pub(crate) fn role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// The index that most recently became durable on this member, or 0 if none has since startup.
    pub(crate) fn durable_index(&self) -> u64 {
        self.durable.newest()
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
        self.wake().await;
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

    /// The network's round-trip time from this member to the nearest majority of the voters.
    pub(super) fn quorum_round_trip(&self) -> Duration {
        let membership = self.membership();
        let voters = || membership.membership().voter_ids();
        let mut round_trips: Vec<_> = voters().filter_map(|id| self.peers.round_trip(id)).collect();
        round_trips.sort_unstable();
        round_trips.truncate(voters().count() / 2);
        round_trips.pop().unwrap_or_default()
    }

    /// About how long a request of this member spends on the network if it needs the leader and a quorum. A follower
    /// assumes that the quorum is as far from the leader as it is itself.
    pub(crate) fn transit_time(&self) -> Duration {
        let leader = self.role.borrow().leader;
        match leader {
            Some(leader) if leader == self.id => self.quorum_round_trip(),
            Some(leader) => self.peers.round_trip(leader).unwrap_or_default() * 2,
            None => Duration::ZERO,
        }
    }

    /// The latest membership in the log.
    pub(super) fn membership(&self) -> Arc<StoredMembership> {
        self.raft.metrics().borrow_watched().membership_config.clone()
    }

    /// All members of the latest membership in the log, committed or not.
    pub(crate) fn members_in_log(&self) -> BTreeSet<MemberId> {
        self.membership().nodes().map(|(id, _)| *id).collect()
    }

    /// The voters of that membership. Of a joint one, those that remain after it.
    pub(crate) fn voters_in_log(&self) -> BTreeSet<MemberId> {
        self.membership().membership().get_joint_config().last().cloned().unwrap_or_default()
    }

    /// Opens a stream for appends from a leader. Raft's replies are delivered in request order.
    pub(crate) fn append_stream(
        &self,
        reply: impl Fn(u64, Result<pb::AppendReply, String>) + Send + 'static,
    ) -> mpsc::Sender<(u64, pb::Append)> {
        let (sender, receiver) = mpsc::channel::<(u64, pb::Append)>(append_stream::QUEUED_MAX);
        let gate = Gate::new(self.store.clone(), self.log.clone(), self.id);
        let stream = append_stream::run(self.clone(), gate, receiver, reply);
        let mut role = self.role();
        tokio::spawn(async move {
            // The connection outlives a replica that is deleted.
            tokio::select! {
                biased;
                () = stream => {}
                _ = role.wait_for(|role| role.stopped) => {}
            }
        });
        sender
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
        if pre_vote && self.has_recent_pulse() {
            return Ok(pb::VoteReply { vote: Some(codec::vote_to_pb(&own_vote)), granted: false, last_log_id: None });
        }
        let request = codec::vote_request_from_pb(request, own_vote)?;
        let response = if pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        Ok(codec::vote_response_to_pb(&response.map_err(io::Error::other)?))
    }

    /// Handles a leadership transfer request. Returns the reason if Raft rejects it, or an empty string.
    pub(crate) async fn handle_transfer(&self, request: pb::TransferLeader) -> Result<String, FatalError> {
        let from = codec::vote_from_pb(
            request.from_leader.ok_or_else(|| codec::invalid("leadership transfer request has no vote"))?,
        );
        self.contact.record_transfer(Term::new(from.leader_id().term));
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
        let sender = snapshot_standing(self.peers.cluster_id(), meta)?;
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
        self.contact.record();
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
        self.log.append(Vec::new(), completion).await.map_err(io::Error::other)?;
        durable.await.map_err(io::Error::other)?.map_err(io::Error::other)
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
        let role = self.role.borrow().clone();
        let asked = tokio::time::Instant::now();
        if !role.is_leader {
            return false;
        }
        if self.uses_pulses {
            self.liveness.wake();
            // openraft skips an ordinary heartbeat just after an append, and no timer would send another.
            self.renew_lease().await;
        }
        // An error means that Raft has stopped, so no response arrives.
        let _ = self.raft.trigger().heartbeat().await;
        let transferee = [BTreeSet::from([to])];
        let responded = self.followers.majority(self.id, role.term, asked, &transferee);
        if tokio::time::timeout(self.election, responded).await.is_err() {
            return false;
        }
        self.contact.record_transfer(role.term);
        rare_path::reached("leadership transfer");
        self.raft.trigger().transfer_leader(to).await.is_ok()
    }

    /// The match index of each member. Leader only.
    pub(crate) fn matching(&self) -> BTreeMap<MemberId, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .replication
            .iter()
            .flatten()
            .map(|(id, log_id)| (*id, log_id.as_ref().map_or(0, |l| l.index())))
            .collect()
    }

    /// The last index in this member's log.
    pub(crate) fn last_index(&self) -> u64 {
        self.raft.metrics().borrow_watched().last_log_index.unwrap_or(0)
    }

    /// This member's commit index.
    pub(crate) fn commit_index(&self) -> u64 {
        self.raft.metrics().borrow_watched().local_committed.as_ref().map_or(0, |l| l.index())
    }

    /// The highest commit index that a leader has sent to this member since it started.
    pub(crate) fn leader_commit_index(&self) -> u64 {
        self.contact.commit_index()
    }

    /// Why Raft has stopped, if it has.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    /// How long ago this member last heard from a leader, or became one; `None` if it never did.
    pub(crate) fn since_contact(&self) -> Option<Duration> {
        self.contact.ago().into_iter().chain(self.liveness.since_pulse()).min()
    }

    /// Whether the group has at most one voter, so that a leader is a quorum by itself.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.membership().voter_ids().count() <= 1
    }

    /// The time since a quorum last acknowledged this leader. `None` if none has, or if this member is not the leader.
    pub(crate) fn since_quorum_ack(&self) -> Option<Duration> {
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked?;
        Some(acked.elapsed().min(self.liveness.since_quorum_ack().unwrap_or(Duration::MAX)))
    }

    /// The time since each peer last responded, omitting peers that never have. Leader only.
    pub(crate) fn since_response(&self) -> BTreeMap<MemberId, Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let responses = metrics.heartbeat.iter().flatten();
        let since_pulse = |id| self.liveness.since_response(id).unwrap_or(Duration::MAX);
        responses.filter_map(|(id, at)| Some((*id, at.as_ref()?.elapsed().min(since_pulse(*id))))).collect()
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

/// Before campaigning, openraft waits for the leader lease (the maximum election timeout) and then for a random time
/// between the minimum and the maximum. With these fractions of the configured election timeout, a dead leader is
/// replaced after 1 to 1.3 times that timeout, which is no slower than etcd.
const ELECTION_MIN_PERCENT: u64 = 35;
const ELECTION_MAX_PERCENT: u64 = 65;

/// A leader without a quorum sends nothing for this many leases, then tries for as long, and so on. Otherwise its
/// heartbeats could prevent a connected quorum from electing another.
const MUTED_LEASES: u32 = 3;

/// How long after hearing from a leader a member refuses to support another.
pub(super) fn leader_lease(election: Duration) -> Duration {
    election * ELECTION_MAX_PERCENT as u32 / 100
}

pub(super) fn raft_config(options: &RaftOptions) -> openraft::Config {
    let election_ms = options.election.as_millis() as u64;
    let heartbeat_ms = (options.heartbeat.as_millis() as u64).max(1);
    // openraft rejects an election timeout within its longest gap between heartbeats: the suppression after an append
    // and the interval. With timeouts of a few milliseconds, rounding would get there.
    let heartbeat_gap_ms = heartbeat_ms / 2 + heartbeat_ms;
    let election_min_ms = (election_ms * ELECTION_MIN_PERCENT / 100).max(heartbeat_gap_ms + 1);
    let election_max_ms = (election_ms * ELECTION_MAX_PERCENT / 100).max(election_min_ms + 1);
    openraft::Config {
        cluster_name: "quorate".into(),
        heartbeat_interval: heartbeat_ms,
        election_timeout_min: election_min_ms,
        election_timeout_max: election_max_ms,
        heartbeat_min_interval: Some(heartbeat_ms / 2),
        max_payload_entries: 1024,
        api_batch_linger_ms: Some(0),
        enable_tick: !options.uses_pulses,
        enable_pre_vote: Some(options.pre_vote),
        // A restarted leader would campaign at once, before its replica has been checked.
        enable_leader_restore: Some(false),
        // openraft would take the lack of heartbeats for a lost quorum, so `Liveness` mutes the groups with pulses.
        quorum_loss_probe_interval: (!options.uses_pulses).then_some(election_max_ms * u64::from(MUTED_LEASES)),
        // `purge` triggers snapshots, based on the log's size in bytes.
        snapshot_policy: SnapshotPolicy::Never,
        // A snapshot covers applied state, which is ahead of the engine's durable state. If taking one purged the log,
        // a crash would lose the entries in between. Only `purge` may drop entries.
        max_in_snapshot_log_to_keep: u64::MAX,
        install_snapshot_timeout: 600_000,
        ..openraft::Config::default()
    }
}
