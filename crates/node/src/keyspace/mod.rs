//! A keyspace: one Raft group with its store, proposer, read index, watch hub and leases. Groups are independent.

mod apply_metrics;
mod archive_hold;
pub(crate) mod browse;
mod cluster_version;
mod condition;
mod contention;
mod events;
pub mod lease_clock;
mod lease_forwarder;
mod lease_time;
mod leases;
mod limits;
pub(crate) mod long_read;
mod maintenance;
mod options;
mod progress;
mod proposal;
mod proposal_charge;
mod proposer;
mod purge;
mod quota;
mod read_index;
mod replay;
mod resources;
pub mod serving;
mod state;
mod tokens;
pub(crate) mod validate;
mod waiters;
pub mod watch;

use condition::LatestCondition;
pub(crate) use condition::check_storage;
pub(crate) use maintenance::state_size::text_bytes as auth_text_bytes;
pub(crate) use maintenance::{Maintenance, MaintenanceOptions};
pub(crate) use options::{group_options, maintenance_options};
pub(crate) use progress::{BACKLOG_ENTRIES, Stall};
pub(crate) use quota::{LEASE_BYTES, auth_cost, inherit_alarm, keys_of_copied_values, txn_cost};
pub(crate) use resources::Resources;
pub(crate) use state::{GroupMetrics, GroupState};
pub(crate) use tokens::Tokens;

use self::watch::{History, ProgressJitter, WatchHub, WatchOptions};
use crate::common::budget::Budget;
use crate::common::error::{Error, FatalError};
use crate::common::fair_share::Share;
use crate::common::ids::KeyspaceId;
use crate::common::stages::{self, Stage};
use crate::env::{Env, disk_reads, in_real_time};
use crate::peer::Peers;
use crate::raft::{
    AppliedReply, ProposeError, RaftGroup, RaftOptions, Role, entry_body, is_client_write, is_on_user_data, last_of,
};
use crate::timeline::history;
use archive_hold::ArchiveHold;
pub(crate) use archive_hold::Backup;
use bytes::Bytes;
use lease_forwarder::LeaseForwarder;
use proposal::Proposal;
use proposal_charge::Reserved;
use proposer::{Forwarded, Proposer};
use quorate_core::{Caller, Command, MemberId, Record, Rejection, Reply, Rev, Revision, Term};
use quorate_proto::peer as pb;
use quorate_storage::Store;
use quorate_wal::GroupLog;
use quota::Space;
use read_index::ReadIndex;
use replay::ReplayWriteBack;
use serving::{Attempt, SharedQuestion, attempt};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use waiters::Resolved;

/// The most forwarded batches that may wait to be proposed.
const FORWARDED_MAX: usize = 1024;

/// The configuration of a group.
#[derive(Clone)]
pub(crate) struct GroupOptions {
    pub raft: RaftOptions,
    pub write_timeout: Duration,
    pub read_timeout: Duration,
    pub inflight_bytes_max: usize,
    /// The capacity of the proposal queue and of the read index queue.
    pub waiting_max: usize,
    /// How long an unused auth token stays valid.
    pub token_ttl: Duration,
    pub tokens_max: usize,
    pub slow_apply: Duration,
    /// The initial quota on stored rows. With `None`, only the disk limits them.
    pub quota_bytes: Option<u64>,
    /// Whether a NOSPACE alarm must be disarmed manually.
    pub alarm_sticky: bool,
    pub log_retention: purge::LogRetention,
    pub early_commit: bool,
    pub watch: WatchOptions,
    pub watch_jitter: ProgressJitter,
    /// For a named keyspace: the default keyspace's store, which has the members' names and URLs.
    pub cluster_store: Option<Arc<Store>>,
    pub share: Arc<Share>,
    pub budget: Budget,
}

/// A running group.
pub(crate) struct Group {
    pub(crate) state: Arc<GroupState>,
    pub(crate) raft: Arc<RaftGroup<GroupState>>,
    pub(crate) options: GroupOptions,
    peers: Arc<Peers>,
    role: tokio::sync::watch::Receiver<Role>,
    proposals: mpsc::Sender<Proposal>,
    forwarded: mpsc::Sender<Forwarded>,
    reads: ReadIndex,
    lease_forwarder: LeaseForwarder,
    latest_condition: Arc<LatestCondition>,
    /// Whether another replica serves.
    pub(crate) served_elsewhere: SharedQuestion,
    pub(crate) space: Space,
    pub(crate) log: GroupLog,
    pub(crate) archive_hold: ArchiveHold,
    progress: parking_lot::Mutex<progress::Progress>,
    storage_check: condition::StorageCheck,
    /// Serializes membership changes.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// In the default keyspace's group: the IDs of all members' working replicas, as of this member's last survey.
    pub(crate) working_replicas: parking_lot::Mutex<BTreeSet<u32>>,
}

/// The result of a write.
pub(crate) struct Written {
    pub reply: AppliedReply,
    /// The store's revision after the write.
    pub revision: Revision,
    /// The log index of its entry.
    pub index: u64,
}

impl Group {
    /// Starts Raft and the tasks of the group.
    pub(crate) async fn start(
        group: KeyspaceId,
        member: MemberId,
        env: Arc<dyn Env>,
        options: GroupOptions,
        store: Arc<Store>,
        log: GroupLog,
        peers: Arc<Peers>,
    ) -> Result<Arc<Self>, Error> {
        let (retry_sender, retries) = mpsc::unbounded_channel();
        let history = Arc::new(StoreHistory(store.clone()));
        let hub = WatchHub::new(store.revision(), history, options.watch.clone(), options.watch_jitter.clone());
        let applied = last_of(store.applied()).unwrap_or_default();
        let replay = env.clone();
        let tokens = Tokens::new(options.token_ttl, options.tokens_max);
        let slow_apply = options.slow_apply;
        let state = GroupState::new(
            group,
            member,
            env,
            store.clone(),
            hub,
            tokens,
            applied,
            retry_sender.clone(),
            slow_apply,
            leases::time(options.raft.election),
            options.share.clone(),
        );
        let replay = ReplayWriteBack::start(replay.as_ref(), state.clone());
        let raft =
            RaftGroup::start(member, group, &options.raft, log.clone(), store, state.clone(), peers.clone()).await?;
        drop(replay);
        let role = raft.role();
        let (proposals, local) = mpsc::channel(options.waiting_max);
        let (forwarded, forwarded_receiver) = mpsc::channel(FORWARDED_MAX);
        let latest_condition = Arc::<LatestCondition>::default();
        let proposer = Proposer {
            state: state.clone(),
            raft: raft.clone(),
            peers: peers.clone(),
            local,
            forwarded: forwarded_receiver,
            retries,
            retry_sender,
            role: role.clone(),
            condition: latest_condition.clone(),
            give_up_after: options.write_timeout * 2,
            early_commit: options.early_commit,
        };
        let supervisor = state.supervisor();
        supervisor.spawn("proposer", proposer.run());
        let reads = ReadIndex::spawn(state.clone(), raft.clone(), peers.clone(), role.clone(), &options);
        let lease_forwarder =
            LeaseForwarder::spawn(&supervisor, peers.clone(), group, raft.clone(), options.read_timeout);
        let space = Space::new(options.quota_bytes, options.alarm_sticky);
        let group = Arc::new(Self {
            state,
            raft,
            options,
            peers,
            role,
            proposals,
            forwarded,
            reads,
            lease_forwarder,
            latest_condition,
            served_elsewhere: SharedQuestion::default(),
            space,
            log,
            archive_hold: ArchiveHold::default(),
            progress: parking_lot::Mutex::default(),
            storage_check: condition::StorageCheck::default(),
            changing: tokio::sync::Mutex::default(),
            working_replicas: parking_lot::Mutex::default(),
        });
        supervisor.spawn("lease expiry", leases::Driver::new(&group).run());
        supervisor.spawn("Raft watch", fail_with_raft(group.state.clone(), group.raft.clone()));
        Ok(group)
    }

    /// This member's current view of the leadership.
    pub(crate) fn role(&self) -> Role {
        self.role.borrow().clone()
    }

    /// Whether the cluster appears to have a working leader. A leader that has had no quorum acknowledgement for an
    /// election timeout does not count, even if it has not stepped down. Nor does one that this follower has not heard
    /// from for as long, even if it has not been replaced. A replica that is held out of service has none.
    pub(crate) fn has_leader(&self) -> bool {
        !self.raft.lineage.is_held()
            && self.leader_silence().is_some_and(|silence| silence <= self.options.raft.election)
    }

    /// How long this replica has not heard from its leader or, if it leads, from a quorum. `None` if it knows no leader.
    fn leader_silence(&self) -> Option<Duration> {
        let role = self.role.borrow();
        match (role.leader, role.is_leader) {
            (None, _) => None,
            (Some(_), true) if self.raft.is_sole_voter() => Some(Duration::ZERO),
            (Some(_), true) => self.raft.since_quorum_ack().or_else(|| self.raft.since_contact()),
            (Some(_), false) => self.raft.since_contact(),
        }
    }

    /// The ID of the replica's timeline, or 0 if that is not known.
    pub(crate) fn history_id(&self) -> u64 {
        history::read(&self.state.store.membership()).map_or(0, |history| history::timeline_id(&history))
    }

    /// Why the replica is held out of service, as an error message for clients.
    pub(crate) fn hold_message(&self) -> Option<String> {
        self.raft.lineage.hold_reason().map(|reason| format!("etcdserver: the member is out of service: {reason}"))
    }

    pub(crate) fn check_not_held(&self) -> Result<(), Error> {
        self.hold_message().map_or(Ok(()), |message| Err(Error::Rebuild(message)))
    }

    /// Subscribes to role changes.
    pub(crate) fn watch_role(&self) -> tokio::sync::watch::Receiver<Role> {
        self.role.clone()
    }

    /// Executes a command as the system. See [`write_as`](Self::write_as).
    pub(crate) async fn write(&self, command: Command) -> Result<Written, Error> {
        self.write_as(&Caller::System, command).await
    }

    /// Commits an entry that changes nothing, and returns its index.
    pub(crate) async fn write_no_op(&self) -> Result<u64, Error> {
        Ok(self.write(Command::LeaseCheckpoint { remaining: Vec::new() }).await?.index)
    }

    /// Executes a command and waits until it is committed and applied locally. A state machine rejection is an error.
    pub(crate) async fn write_as(&self, caller: &Caller, command: Command) -> Result<Written, Error> {
        self.write_copying(caller, command, 0).await
    }

    /// As [`Self::write_as`], for a command that stores `copied_bytes` of values again without containing them.
    pub(crate) async fn write_copying(
        &self,
        caller: &Caller,
        command: Command,
        copied_bytes: usize,
    ) -> Result<Written, Error> {
        let deadline = attempt::deadline(self.options.write_timeout);
        if *caller == Caller::Anonymous || self.state.store.auth().enabled() {
            return self.write_once(caller, command, copied_bytes, deadline).await;
        }
        match self.write_once(caller, command.clone(), copied_bytes, deadline).await {
            // Auth was enabled after the command was proposed without its caller. This member has now applied that
            // change, and a rejected command has no effect, so it is safe to retry.
            Err(Error::Rejected(Rejection::UserEmpty)) => {
                self.write_once(caller, command, copied_bytes, deadline).await
            }
            outcome => outcome,
        }
    }

    async fn write_once(
        &self,
        caller: &Caller,
        command: Command,
        copied_bytes: usize,
        deadline: Instant,
    ) -> Result<Written, Error> {
        if let Some(error) = self.state.failure() {
            return Err(error);
        }
        self.check_not_held()?;
        let is_client_write = is_client_write(&command);
        if command.needs_cluster_version() {
            self.cluster_version().await?;
        }
        while is_client_write && let Some(end) = self.archive_hold.pause_end() {
            Box::pin(self.sleep_unless_stopped(end)).await?;
        }
        let cost = validate::proposal(caller, &command)?;
        if cost as usize > self.options.inflight_bytes_max {
            return Err(Error::TooManyProposalBytes);
        }
        // The values that a write stores again without containing them count too.
        let memory_bytes = (cost as usize).saturating_add(copied_bytes).min(self.options.inflight_bytes_max);
        let began = Instant::now();
        let _memory = match proposal_charge::try_reserve(&self.options.budget, memory_bytes) {
            Some(memory) => memory,
            None => Box::pin(self.wait_for_memory(memory_bytes, deadline)).await?,
        };
        let (reply, outcome) = oneshot::channel();
        let caller = self.caller_in_log(caller);
        let needs_data = is_on_user_data(&command) && !matches!(command, Command::LeaseCheckpoint { .. });
        let proposal = Proposal { caller, command, bytes: cost as usize, attempt: Attempt::current(), reply };
        if self.proposals.try_send(proposal).is_err() {
            return Err(Error::TooManyWaiting);
        }
        let deadline = deadline + crate::env::large_values::extra_timeout(cost as usize);
        let result = match tokio::time::timeout_at(deadline, in_real_time(self.state.env.as_ref(), outcome)).await {
            Ok(Ok(result)) => result,
            Ok(Err(_dropped)) => Err(self.state.failure().unwrap_or(Error::Stopped)),
            Err(_elapsed) => Err(self.timeout_error()),
        };
        match result {
            // This member became catalog-only meanwhile, and has applied a placeholder instead of the command.
            Ok(Resolved { command, .. })
                if needs_data && matches!(command.reply, Ok(AppliedReply::Ready(Reply::LeaseCheckpoint))) =>
            {
                Err(Error::TimeoutLeaderFailure)
            }
            Ok(Resolved { command, sent, stages }) => {
                stages::record(Stage::Queue, sent.saturating_duration_since(began));
                stages::record_all(&stages);
                if is_client_write && command.reply.is_ok() {
                    self.raft.lineage.record_acknowledged_write();
                }
                Ok(Written { reply: command.reply?, revision: command.revision, index: command.index })
            }
            Err(error) => {
                let stage = if self.role.borrow().leader.is_none() { Stage::Queue } else { Stage::Replicate };
                stages::record(stage, began.elapsed());
                self.state.metrics.proposals_failed.fetch_add(1, Ordering::Relaxed);
                Err(error)
            }
        }
    }

    async fn sleep_unless_stopped(&self, end: Instant) -> Result<(), Error> {
        let _ = tokio::time::timeout_at(end, self.state.watch_failure().wait_for(Option::is_some)).await;
        self.state.failure().map_or(Ok(()), Err)
    }

    /// Waits for room among the proposals in flight. After any error, nothing has been proposed.
    async fn wait_for_memory(&self, bytes: usize, deadline: Instant) -> Result<Reserved, Error> {
        let began = Instant::now();
        let timeout = self.options.write_timeout;
        let reserve = in_real_time(self.state.env.as_ref(), proposal_charge::reserve(&self.options.budget, bytes));
        let reserved = tokio::time::timeout_at(deadline, reserve).await;
        // The room became free because other writes have timed out. This one must not take as long again.
        if began.elapsed() > timeout / 2 && !self.has_leader() {
            return Err(Error::NoLeader);
        }
        self.check_not_held()?;
        self.state.failure().map_or(reserved.unwrap_or(Err(Error::TooManyProposalBytes)), Err)
    }

    /// Omits the caller while auth is disabled, which keeps entries short and readable by versions that predate
    /// callers. If auth is enabled before the entry is applied, the command is rejected and `write_as` retries it.
    fn caller_in_log(&self, caller: &Caller) -> Caller {
        if self.state.store.auth().enabled() { caller.clone() } else { Caller::Anonymous }
    }

    /// The error to report for a timed-out request.
    pub(crate) fn timeout_error(&self) -> Error {
        if self.role.borrow().leader.is_none() { Error::TimeoutLeaderFailure } else { Error::Timeout }
    }

    /// Waits until a local read is linearizable: every write acknowledged before the call is visible after it.
    pub(crate) async fn linearize(&self) -> Result<(), Error> {
        self.check_not_held()?;
        let began = Instant::now();
        let deadline = attempt::deadline(self.options.read_timeout);
        let index = tokio::time::timeout_at(deadline, in_real_time(self.state.env.as_ref(), self.reads.request()));
        let index = index.await.unwrap_or(Err(Error::Timeout));
        let confirmed = Instant::now();
        stages::record(Stage::ReadIndex, confirmed - began);
        let index = index?;
        let applied = self.state.wait_readable(index, deadline).await;
        stages::record(Stage::Apply, confirmed.elapsed());
        applied
    }

    /// As [`Self::linearize`], but on a sole voter the embedding program stays on its thread. Clients' reads still go
    /// through Raft, because etcd's tools take one as proof of health.
    pub(crate) async fn linearize_read(&self, caller: &Caller) -> Result<(), Error> {
        if *caller != Caller::System || !self.raft.is_current_without_quorum() {
            return self.linearize().await;
        }
        // Otherwise a loop of reads would keep its thread forever.
        tokio::task::coop::consume_budget().await;
        Ok(())
    }

    /// Proposes a batch forwarded by another member, provided that this member is the leader in `term`.
    pub(crate) async fn accept_forwarded(&self, body: Bytes, term: Term) -> Result<(), ProposeError> {
        if self.archive_hold.pause_end().is_some() {
            // The sender retries.
            return Err(ProposeError::NotLeader);
        }
        let (done, result) = oneshot::channel();
        self.forwarded.send(Forwarded { body, term, done }).await.map_err(|_| ProposeError::Stopped)?;
        result.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Proposes commands only if this member is the leader in `term`, and discards their replies. Returns whether they
    /// were applied locally.
    pub(crate) async fn propose_as_leader(&self, term: Term, commands: &[Command]) -> bool {
        let first_seq = self.state.waiters.reserve(commands.len());
        let mut encoder = quorate_core::codec::BatchEncoder::new(self.state.member, first_seq);
        // Always with the caller, because nothing retries a command that is rejected as auth is being enabled.
        for command in commands {
            encoder.push(&Caller::System, command);
        }
        let entry = entry_body(self.state.env.wall_clock_ms(), &[encoder.finish()]);
        let (done, result) = oneshot::channel();
        let report = move |outcome| {
            // The caller may have timed out.
            let _ = done.send(outcome);
        };
        self.raft.propose(entry, term, report).await;
        matches!(tokio::time::timeout(self.options.write_timeout, result).await, Ok(Ok(Ok(()))))
    }

    /// Transfers leadership to `target`. Returns whether it became the leader within `timeout`.
    pub(crate) async fn transfer_leadership(&self, target: MemberId, timeout: Duration) -> bool {
        let mut role = self.watch_role();
        let moved = async {
            if self.raft.transfer_leader(target).await {
                // An error means that Raft has stopped, and then there is no leader.
                let _ = role.wait_for(|role| role.leader == Some(target)).await;
            }
        };
        let _ = tokio::time::timeout(timeout, moved).await;
        let has_moved = self.role().leader == Some(target);
        if !has_moved {
            self.record_failed_handover(target);
        }
        has_moved
    }

    /// The connections to the other members.
    pub(crate) fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// The status of another member's replica, if that responds within an election timeout.
    pub(crate) async fn status_of(&self, member: MemberId) -> Option<pb::MemberStatus> {
        let request = pb::request::Kind::Status(pb::StatusRequest::default());
        let response =
            self.peers.call(member, self.state.keyspace_id.into(), request, self.options.raft.election).await;
        let Ok(pb::response::Kind::Status(status)) = response else { return None };
        Some(status)
    }

    /// The number of commands in flight.
    pub(crate) fn pending(&self) -> usize {
        self.state.waiters.pending()
    }
}

/// Fails the group when Raft stops, which it does on a log or state machine error.
async fn fail_with_raft(state: Arc<GroupState>, raft: Arc<RaftGroup<GroupState>>) {
    let mut role = raft.role();
    // A closed channel also means that Raft has stopped.
    let _ = role.wait_for(|role| role.stopped).await;
    let reason = raft.stop_reason().unwrap_or_else(|| "no reason given".into());
    state.fail(FatalError::RaftStopped { reason }.into());
}

/// Serves watch history from the store.
struct StoreHistory(Arc<Store>);

impl History for StoreHistory {
    fn revision(&self) -> Revision {
        self.0.revision()
    }

    fn compacted(&self) -> Revision {
        self.0.compacted()
    }

    fn jumps(&self) -> Vec<(Revision, Revision)> {
        self.0.gaps().jumps().collect()
    }

    fn scan(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut dyn FnMut(Record) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        Ok(disk_reads::run_in_place(|| self.0.scan_records(from, to, visit))?)
    }

    fn scan_ranges(
        &self,
        ranges: &[&quorate_core::KeyRange],
        from: Revision,
        to: Revision,
        visit: &mut dyn FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Revision, Error> {
        let view = self.0.view_at(from)?;
        // The index serves only the revisions after a view's oldest.
        let view = self.0.view_at(Revision::new(from.get() - 1)).unwrap_or(view);
        Ok(disk_reads::run_in_place(|| view.scan_ranges(ranges, from, to, visit))?)
    }

    fn previous(&self, rev: Rev) -> Result<Option<Record>, Error> {
        match self.0.record_in_memory(rev) {
            Some(record) => Ok(Some(record)),
            None => Ok(disk_reads::run_in_place(|| self.0.find_record(rev))?),
        }
    }

    fn needs_disk(&self, rev: Rev) -> bool {
        self.0.record_in_memory(rev).is_none()
    }
}
