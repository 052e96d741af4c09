//! Batches writes and proposes them to Raft.
//!
//! Queued commands form one batch, and the leader combines the batches of all members into one log entry. Commands that
//! arrive while the pipeline has no room, or while the keyspace waits for its turn, form the next entry.
//!
//! While the replica is out of touch with a leader, the writes of clients stay in the queue, from where they can still be
//! [withdrawn](super::serving::Attempt).

use super::condition::LatestCondition;
use super::proposal::{Proposal, let_small_commands_overtake};
use super::state::GroupState;
use super::waiters::{Mark, Ready};
use crate::common::fair_share::{Bulk, SMALL_BYTES_MAX, STEP_BYTES, Turn};
use crate::condition::Contact;
use crate::env::large_values;
use crate::peer::{PeerError, Peers, Pipeline, ResponseReceiver, Slot};
use crate::raft::{ProposeError, RaftGroup, Role, entry_body};
use bytes::Bytes;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::codec::BatchEncoder;
use quorate_core::{MemberId, Term};
use quorate_endpoint::Backoff;
use quorate_proto::peer as pb;
use quorate_sabotage::rarely;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// The most unapplied proposals or forwarded requests on a local network. More would make batches smaller.
const LOCAL_SLOTS: usize = 3;

/// The size at which an entry stops accepting more commands.
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// The most commands in one batch.
const BATCH_COMMANDS_MAX: usize = 4096;

/// A batch forwarded by another member.
pub(super) struct Forwarded {
    pub body: Bytes,
    /// The term in which the sender believes this member to be the leader.
    pub term: Term,
    /// Reports whether the batch was appended to the log.
    pub done: oneshot::Sender<Result<(), ProposeError>>,
}

/// The proposer task of one group. Ends when the group drops its queues.
pub(super) struct Proposer {
    pub state: Arc<GroupState>,
    pub raft: Arc<RaftGroup<GroupState>>,
    pub peers: Arc<Peers>,
    pub local: mpsc::Receiver<Proposal>,
    pub forwarded: mpsc::Receiver<Forwarded>,
    pub retries: mpsc::UnboundedReceiver<Ready>,
    pub retry_sender: mpsc::UnboundedSender<Ready>,
    pub role: watch::Receiver<Role>,
    pub condition: Arc<LatestCondition>,
    /// The longest that any caller waits for a command.
    pub give_up_after: Duration,
    /// Whether this member, as a leader, lets followers commit their writes before it does.
    pub early_commit: bool,
}

/// The batches collected for the next entry.
#[derive(Default)]
struct NextEntry {
    own: Vec<Ready>,
    forwarded: Vec<Forwarded>,
    bytes: usize,
    /// The size at which it stops accepting more.
    bytes_max: usize,
}

/// What an entry holds until it is applied or abandoned.
struct InFlight {
    _slot: Slot,
    _turn: Option<Turn>,
}

impl Proposer {
    pub(super) async fn run(mut self) {
        let mut pipeline = Pipeline::new(LOCAL_SLOTS);
        let mut dequeued: VecDeque<Proposal> = VecDeque::new();
        let mut own_first = false;
        loop {
            let mut next = NextEntry::default();
            let has_work = dequeued.iter().any(|proposal| proposal.attempt.is_none())
                || !dequeued.is_empty() && !self.holds_back_clients();
            if !has_work && !self.wait(&mut dequeued, &mut next).await {
                return;
            }
            // Commands accumulate while all slots are taken, which is what forms batches.
            let slot = pipeline.acquire(|| self.raft.transit_time()).await;
            next.bytes_max = if self.state.share.needs_small_steps() { STEP_BYTES } else { ENTRY_BYTES_MAX };
            self.collect(&mut dequeued, &mut next, own_first);
            own_first = !own_first;
            let turn = self.wait_for_turn(&next).await;
            self.send(next, InFlight { _slot: slot, _turn: turn }).await;
        }
    }

    /// Paces large entries for the sake of other keyspaces. The leader does that for the batches of all members.
    async fn wait_for_turn(&self, next: &NextEntry) -> Option<Turn> {
        if next.bytes <= SMALL_BYTES_MAX || !self.role.borrow().is_leader {
            return None;
        }
        let turn = self.state.share.turn(Bulk::Write).await?;
        Some(turn.excluding(self.raft.transit_time()))
    }

    /// Whether a write that is encoded now would only be left in doubt.
    fn holds_back_clients(&self) -> bool {
        let has_no_leader = self.role.borrow().leader.is_none();
        has_no_leader || self.condition.get(&self.role).contact != Contact::InTouch
    }

    /// Waits for work, or until the `dequeued` commands may no longer be held back. Returns false if the group has been dropped.
    async fn wait(&mut self, dequeued: &mut VecDeque<Proposal>, next: &mut NextEntry) -> bool {
        let pause = async { tokio::time::sleep(Backoff::URGENT.delay()).await };
        tokio::select! {
            proposal = self.local.recv(), if dequeued.len() < BATCH_COMMANDS_MAX => match proposal {
                Some(proposal) => dequeued.push_back(proposal),
                None => return false,
            },
            Some(forwarded) = self.forwarded.recv() => next.push_forwarded(forwarded),
            Some(ready) = self.retries.recv() => next.push_own(ready),
            Ok(()) = self.role.changed(), if !dequeued.is_empty() => {}
            () = pause, if !dequeued.is_empty() => {}
        }
        true
    }

    /// Collects queued work up to the size of an entry. The first source may fill the entry, so local and forwarded
    /// batches alternate in going first. Giving each a share would not work, because the log may not fit two
    /// maximum-size commands in one entry.
    fn collect(&mut self, dequeued: &mut VecDeque<Proposal>, next: &mut NextEntry, own_first: bool) {
        if own_first {
            self.collect_own(dequeued, next);
        }
        while next.bytes < next.bytes_max
            && let Ok(forwarded) = self.forwarded.try_recv()
        {
            next.push_forwarded(forwarded);
        }
        if !own_first {
            self.collect_own(dequeued, next);
        }
    }

    fn collect_own(&mut self, dequeued: &mut VecDeque<Proposal>, next: &mut NextEntry) {
        while next.bytes < next.bytes_max
            && let Ok(ready) = self.retries.try_recv()
        {
            next.push_own(ready);
        }
        while dequeued.len() < BATCH_COMMANDS_MAX
            && let Ok(proposal) = self.local.try_recv()
        {
            dequeued.push_back(proposal);
        }
        // A command whose client has gone can be dropped, because it was never sent.
        dequeued.retain(|proposal| !proposal.reply.is_closed());
        let mut held_back = VecDeque::new();
        if !dequeued.is_empty() && self.holds_back_clients() {
            (held_back, *dequeued) = dequeued.drain(..).partition(|proposal| proposal.attempt.is_some());
        }
        if let Some(ready) = self.encode(dequeued, next.bytes_max.saturating_sub(next.bytes)) {
            next.push_own(ready);
        }
        // Otherwise they are dropped, and their callers report the failure.
        if !held_back.is_empty() && self.state.failure().is_none() {
            dequeued.append(&mut held_back);
        }
    }

    /// Encodes the dequeued commands as one batch and registers their waiters.
    fn encode(&self, dequeued: &mut VecDeque<Proposal>, bytes_max: usize) -> Option<Ready> {
        if dequeued.is_empty() || bytes_max == 0 {
            return None;
        }
        let_small_commands_overtake(dequeued, bytes_max);
        let first_seq = self.state.waiters.reserve(dequeued.len());
        let mut encoder = BatchEncoder::new(self.state.member, first_seq);
        let mut waiters = Vec::with_capacity(dequeued.len());
        while let Some(proposal) = dequeued.pop_front() {
            // INVARIANT(withdrawn-unsent): the batch outlives its callers, so the command cannot be taken back from here on.
            if proposal.attempt.is_some_and(|attempt| !attempt.claim()) {
                continue;
            }
            large_values::run(proposal.bytes, || encoder.push(&proposal.caller, &proposal.command));
            waiters.push(proposal.reply);
            if encoder.len_bytes() >= bytes_max || rarely!(SmallBatch) {
                break;
            }
        }
        if waiters.is_empty() {
            return None;
        }
        let ready = Ready { first_seq, body: encoder.finish() };
        self.state.waiters.register(&ready, waiters, Instant::now() + self.give_up_after);
        Some(ready)
    }

    /// Proposes the batches to Raft, or forwards them to the leader.
    async fn send(&mut self, mut next: NextEntry, slot: InFlight) {
        let role = self.role.borrow_and_update().clone();
        if role.is_leader {
            self.propose(next, role.term, slot).await;
            return;
        }
        for forwarded in next.forwarded {
            let _ = forwarded.done.send(Err(ProposeError::NotLeader));
        }
        if next.own.is_empty() {
            return;
        }
        match role.leader {
            Some(leader) => self.forward(next.own, leader, role.term, slot),
            // Raft has stopped, so the role will not change again. The group fails the waiters.
            None if role.stopped => {}
            // Keep the commands until a leader is elected or their clients give up.
            None => {
                self.state.waiters.retain_awaited(&mut next.own);
                self.send_later(next.own, slot);
            }
        }
    }

    /// Requeues the batches after a role change or a backoff.
    fn send_later(&self, batches: Vec<Ready>, slot: InFlight) {
        let retries = Retry { sender: self.retry_sender.clone(), batches, slot };
        tokio::spawn(retries.send_on_role_change(self.role.clone()));
    }

    async fn propose(&self, next: NextEntry, term: Term, slot: InFlight) {
        let mut bodies = Vec::with_capacity(next.own.len() + next.forwarded.len());
        let mut own = Vec::with_capacity(next.own.len());
        let mut later = Vec::new();
        for ready in next.own {
            match self.state.waiters.mark_sent(ready.first_seq, term) {
                Mark::Send => {
                    bodies.push(ready.body);
                    own.push(ready.first_seq);
                }
                Mark::Later => later.push(ready),
                Mark::Gone => {}
            }
        }
        let mut done = Vec::with_capacity(next.forwarded.len());
        for forwarded in next.forwarded {
            if forwarded.term == term {
                bodies.push(forwarded.body);
                done.push(forwarded.done);
            } else {
                let _ = forwarded.done.send(Err(ProposeError::NotLeader));
            }
        }
        if bodies.is_empty() {
            self.send_later(later, slot);
            return;
        }
        for ready in later {
            let _ = self.retry_sender.send(ready);
        }
        if self.early_commit && !done.is_empty() {
            self.raft.expect_early_commits();
        }
        let time_ms = self.state.env.wall_clock_ms();
        let entry = large_values::run(next.bytes, || entry_body(time_ms, &bodies));
        let retries = Retry { sender: self.retry_sender.clone(), batches: Vec::new(), slot };
        let state = self.state.clone();
        self.raft
            .propose(entry, term, move |result| {
                if result == Err(ProposeError::NotLeader) {
                    // A leader without a quorum keeps rejecting proposals, so back off before retrying.
                    tokio::spawn(reclaim_unsent(state, own, term, retries));
                } else {
                    drop(retries);
                }
                for done in done {
                    let _ = done.send(result.clone());
                }
            })
            .await;
    }

    /// Forwards batches to the leader, which reports only whether they were appended to the log. Results come from
    /// applying them locally, so a client that then reads from this member sees its write.
    fn forward(&self, own: Vec<Ready>, leader: MemberId, term: Term, slot: InFlight) {
        let mut responses = Vec::with_capacity(own.len());
        let mut later = Vec::new();
        for ready in own {
            match self.state.waiters.mark_sent(ready.first_seq, term) {
                Mark::Send => {
                    let request = PeerRequest::Forward(pb::Forward { batch: ready.body, term: term.get() });
                    responses.push((ready.first_seq, self.peers.send(leader, self.state.keyspace_id.into(), request)));
                }
                Mark::Later => later.push(ready),
                Mark::Gone => {}
            }
        }
        let retries = Retry { sender: self.retry_sender.clone(), batches: later, slot };
        tokio::spawn(collect_responses(self.state.clone(), term, responses, retries, self.role.clone()));
    }
}

/// Batches to requeue, and the in-flight slot that they hold until then.
struct Retry {
    sender: mpsc::UnboundedSender<Ready>,
    batches: Vec<Ready>,
    slot: InFlight,
}

impl Retry {
    fn send(self) {
        for ready in self.batches {
            // The proposer may have stopped.
            let _ = self.sender.send(ready);
        }
        drop(self.slot);
    }

    /// Requeues the batches after a role change or a backoff.
    async fn send_on_role_change(self, mut role: watch::Receiver<Role>) {
        let _ = tokio::time::timeout(Backoff::URGENT.delay(), role.changed()).await;
        self.send();
    }
}

/// Requeues batches that Raft did not accept, after a backoff.
async fn reclaim_unsent(state: Arc<GroupState>, own: Vec<u64>, term: Term, mut retries: Retry) {
    tokio::time::sleep(Backoff::URGENT.delay()).await;
    retries.batches.extend(own.into_iter().filter_map(|seq| state.waiters.unsent(seq, term)));
    retries.send();
}

/// Waits for the leader's response to each batch, identified by its first sequence number, and requeues those that were
/// not proposed. If the leader is out of space, fails the commands that need space.
async fn collect_responses(
    state: Arc<GroupState>,
    term: Term,
    responses: Vec<(u64, ResponseReceiver)>,
    mut retries: Retry,
    mut role: watch::Receiver<Role>,
) {
    let mut unsent = !retries.batches.is_empty();
    for (first_seq, response) in responses {
        let not_proposed = match response_in_term(term, response, &mut role).await {
            Ok(PeerResponse::Forward(reply)) if reply.no_space => {
                state.leader_space.record_full(term);
                if let Some(rest) = state.waiters.reject_for_space(state.member, first_seq, term) {
                    unsent = true;
                    retries.batches.push(rest);
                }
                continue;
            }
            Ok(PeerResponse::Forward(reply)) => reply.not_leader,
            Err(PeerError::NotConnected(_) | PeerError::Refused(_) | PeerError::Overloaded) => true,
            // The outcome is unknown, so the batch may be in the log. It is resent only once that has been ruled out.
            // See `Waiters::term_applied`.
            Ok(_) | Err(PeerError::Lost | PeerError::Timeout | PeerError::Failed(_)) => false,
        };
        if not_proposed && let Some(ready) = state.waiters.unsent(first_seq, term) {
            unsent = true;
            retries.batches.push(ready);
        }
    }
    if unsent {
        tokio::time::sleep(Backoff::URGENT.delay()).await;
    }
    retries.send();
}

/// Waits for a response from the leader of `term`, treating it as lost if a new term begins first.
///
/// This prevents a deadlock: the old leader needs a slot to respond, and all its slots may be waiting for the new
/// leader, whose own slots may be waiting for the old one.
async fn response_in_term(
    term: Term,
    response: ResponseReceiver,
    role: &mut watch::Receiver<Role>,
) -> Result<PeerResponse, PeerError> {
    tokio::select! {
        biased;
        response = response => response.unwrap_or(Err(PeerError::Lost)),
        _ = role.wait_for(|role| role.term != term) => Err(PeerError::Lost),
    }
}

impl NextEntry {
    fn push_own(&mut self, ready: Ready) {
        self.bytes += ready.body.len();
        self.own.push(ready);
    }

    fn push_forwarded(&mut self, forwarded: Forwarded) {
        self.bytes += forwarded.body.len();
        self.forwarded.push(forwarded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Node;
    use crate::common::config::Config;
    use futures::FutureExt;
    use futures::future::{join, join_all};
    use quorate_core::{Caller, Command, MemberId, Op, Put, Txn};
    use std::assert_matches;

    fn put(value: Vec<u8>) -> Put {
        Put { key: "key".into(), value: value.into(), ..Put::default() }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn forwarded_batches_do_not_starve_local_commands() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { data_dir: dir.path().to_owned(), listen_peer_urls: Vec::new(), ..Config::default() };
        let node = Node::start(config).await.unwrap();
        node.wait_ready().await.unwrap();
        let group = node.group();
        let term = node.group().role().term;
        let mut encoder = BatchEncoder::new(MemberId::new(2), 1);
        encoder.push(&Caller::Anonymous, &Command::Txn(Txn::of(Op::Put(put(vec![0; ENTRY_BYTES_MAX])))));
        let batch = encoder.finish();
        // Each batch fills an entry.
        let others = join_all((0..20).map(|_| group.accept_forwarded(batch.clone(), term)));
        let (others, own) = join(others, node.local().execute(Txn::of(Op::Put(put(Vec::new()))))).await;
        assert!(others.iter().all(Result::is_ok));
        assert!(
            own.unwrap().header.revision < group.state.store.revision(),
            "the local write must not be applied last"
        );
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leaderless_batch_is_retried_only_while_raft_runs() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { data_dir: dir.path().to_owned(), listen_peer_urls: Vec::new(), ..Config::default() };
        let node = Node::start(config).await.unwrap();
        node.wait_ready().await.unwrap();
        let group = node.group();
        for stopped in [false, true] {
            let (retry_sender, retries) = mpsc::unbounded_channel();
            let mut proposer = Proposer {
                state: group.state.clone(),
                raft: group.raft.clone(),
                peers: group.peers().clone(),
                local: mpsc::channel(1).1,
                forwarded: mpsc::channel(1).1,
                retries,
                retry_sender,
                role: watch::channel(Role { leader: None, is_leader: false, stopped, ..group.role() }).1,
                condition: group.latest_condition.clone(),
                give_up_after: Duration::from_secs(60),
                early_commit: true,
            };
            let (reply, _caller) = oneshot::channel();
            let ready = Ready { first_seq: group.state.waiters.reserve(1), body: Bytes::new() };
            group.state.waiters.register(&ready, vec![reply], Instant::now() + proposer.give_up_after);
            let mut pipeline = Pipeline::new(1);
            let slot = InFlight { _slot: pipeline.acquire(Duration::default).await, _turn: None };
            proposer.send(NextEntry { own: vec![ready], ..NextEntry::default() }, slot).await;
            // A pending retry holds the slot until it is queued.
            let _slot = pipeline.acquire(Duration::default).await;
            assert_eq!(proposer.retries.is_empty(), stopped);
        }
        node.shutdown().await;
    }

    #[test]
    fn a_new_term_ends_the_wait_for_the_old_leader() {
        let role = Role {
            leader: Some(MemberId::new(2)),
            term: Term::new(1),
            is_leader: false,
            is_learner: false,
            stopped: false,
        };
        let (roles, mut role) = watch::channel(role);
        let (_silent, response) = oneshot::channel();
        roles.send_modify(|role| role.term = Term::new(2));
        assert_matches!(response_in_term(Term::new(1), response, &mut role).now_or_never(), Some(Err(PeerError::Lost)));
        let (sender, response) = oneshot::channel();
        assert!(sender.send(Err(PeerError::Overloaded)).is_ok());
        let outcome = response_in_term(Term::new(1), response, &mut role).now_or_never();
        assert_matches!(outcome, Some(Err(PeerError::Overloaded)), "a response that has already arrived is used");
    }
}
