//! Lets a distant follower commit an entry a round trip before the leader could tell it to.
//!
//! With up to three voters, an entry is committed once it is durable on the leader and on one follower. The leader
//! therefore announces how much of its own log is durable, and a follower commits as much of that as it has stored.
//!
//! INVARIANT(early-commit): a follower can then acknowledge a write that the leader has not committed yet, so the
//! leader's read index covers every entry that it has announced.
//!
//! `docs/contributing/adr/2026-12-30-writes-between-zones.md` has the safety argument.

use super::codec;
use super::durable_marks::DurableMarks;
use super::follower_acks::is_majority;
use super::follower_matches::{FollowerMatches, Replication};
use super::state_machine::{ApplyHooks, StateMachine};
use super::types::{LogId, Membership, Types, Vote};
use super::view::RaftView;
use crate::common::ids::ReplicaId;
use crate::common::rare_path;
use openraft::Raft;
use openraft::metrics::RaftMetrics;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use quorate_core::{MemberId, Term};
use quorate_proto::peer as pb;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Between closer members, the leader announces nothing. An announcement costs a message to each follower, and makes
/// reads wait for a follower's disk.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(5);

/// How long the leader keeps announcing after a follower has forwarded a write.
const ANNOUNCE_FOR: Duration = Duration::from_secs(1);

/// A follower that is further behind gets no announcements, which limits those that queue for a silent one.
const LAG_ENTRIES_MAX: u64 = 64;

/// One replica's state, both as a leader and as a follower.
#[derive(Default)]
pub(super) struct EarlyCommit {
    state: Mutex<State>,
    changed: Notify,
}

/// No position ever moves back.
#[derive(Default)]
struct State {
    /// The latest entry that has been durable here.
    durable: LogId,
    announce_until: Option<Instant>,
    /// The latest entry that this replica has announced.
    announced: LogId,
    /// The latest announcement that it has received, and the sender.
    received: Option<(LogId, MemberId)>,
    /// The latest entry that it has acknowledged in the entry's own term.
    acknowledged: LogId,
    /// The latest entry that it has committed early.
    committed: LogId,
}

impl State {
    fn is_announcing(&self) -> bool {
        self.announce_until.is_some_and(|until| Instant::now() < until)
    }

    /// A new entry that both this follower and the returned leader have stored in its term.
    fn committable(&self) -> Option<(LogId, MemberId)> {
        let (received, leader) = self.received?;
        let shared = received.min(self.acknowledged);
        (received.term == self.acknowledged.term && shared > self.committed).then_some((shared, leader))
    }
}

impl EarlyCommit {
    /// Records that the local log is durable up to `entry`.
    pub fn record_durable(&self, entry: LogId) {
        self.update(|state| state.durable = state.durable.max(entry));
    }

    /// Records that this follower has acknowledged the log up to `entry` to the leader of `term`.
    pub fn record_acknowledged(&self, term: Term, entry: LogId) {
        // A majority does not commit an entry of an earlier term. See figure 8 of the Raft paper.
        if entry.term == term {
            self.update(|state| state.acknowledged = state.acknowledged.max(entry));
        }
    }

    /// The latest entry that this replica has announced.
    pub fn announced(&self) -> LogId {
        self.state.lock().announced
    }

    /// Raises the leader's read index to the last entry that a follower may have committed.
    pub fn raise_read_index(&self, read: LogId) -> LogId {
        let announced = self.state.lock().announced;
        if announced.term == read.term { read.max(announced) } else { read }
    }

    /// Makes this leader announce its next entries if its quorum is distant.
    pub fn record_forwarded_write(&self, quorum_round_trip: Duration) {
        if quorum_round_trip >= ROUND_TRIP_MIN {
            self.state.lock().announce_until = Some(Instant::now() + ANNOUNCE_FOR);
        }
    }

    /// Records a leader's announcement.
    pub fn record_received(&self, entry: LogId, leader: MemberId) {
        self.update(|state| state.received = state.received.max(Some((entry, leader))));
    }

    fn take_committable(&self) -> Option<(LogId, MemberId)> {
        let mut state = self.state.lock();
        state.committable().inspect(|(entry, _)| state.committed = *entry)
    }

    /// Wakes the task only if it may have work, so that it never runs on a local network.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        if state.is_announcing() || state.committable().is_some() {
            self.changed.notify_one();
        }
    }
}

/// The task that acts on a replica's [`EarlyCommit`].
pub(super) struct EarlyCommitter<H: ApplyHooks> {
    pub raft: Raft<Types, StateMachine<H>>,
    pub view: Arc<RaftView>,
    pub early_commit: Arc<EarlyCommit>,
    pub matches: Arc<FollowerMatches>,
    pub durable: DurableMarks,
}

impl<H: ApplyHooks> EarlyCommitter<H> {
    /// Sends announcements and acts on those received, until Raft stops.
    pub async fn run(self) {
        let mut role = self.view.role.clone();
        let work = async {
            loop {
                self.early_commit.changed.notified().await;
                self.announce();
                if let Some((entry, leader)) = self.early_commit.take_committable() {
                    // Boxed, because most replicas never get here.
                    Box::pin(self.commit_early(entry, leader)).await;
                }
            }
        };
        tokio::select! {
            biased;
            _ = role.wait_for(|role| role.stopped) => {}
            () = work => {}
        }
    }

    /// Gives Raft the heartbeat that the leader will send once it has this follower's acknowledgement.
    async fn commit_early(&self, entry: LogId, leader: MemberId) {
        let id = Some(codec::log_id(entry.term.get(), entry.index));
        let vote = Vote::new_committed(entry.term.get(), leader);
        let heartbeat = AppendEntriesRequest { vote, prev_log_id: id, entries: Vec::new(), leader_commit: id };
        rare_path::reached("early commit");
        // If Raft rejects it, a later term has begun, and its leader commits the entry.
        let _ = self.raft.append_entries(heartbeat).await;
    }

    fn announce(&self) {
        let (entry, membership) = {
            let metrics = self.view.metrics.borrow_watched();
            let mut state = self.early_commit.state.lock();
            let Some(entry) = announceable(&metrics, state.durable).filter(|entry| *entry > state.announced) else {
                return;
            };
            // Reads must wait for the entry before any follower can commit it.
            state.announced = entry;
            (entry, metrics.membership_config.clone())
        };
        // A later leader may have truncated the log since the metrics were taken.
        assert!(
            entry.index <= self.durable.newest()
                || self.view.replica_term().is_none_or(|own| own.term > entry.term.get()),
            "INVARIANT(early-commit): the leader announces only durable entries"
        );
        let announcement = pb::LeaderDurable { leader_id: self.view.id.get(), log_id: Some(entry.into()) };
        for (follower, replica) in quorum_partners(membership.membership(), self.view.id) {
            let replication = Replication { term: entry.term, replica };
            let matched = self.matches.index(follower, replication);
            let keeps_up = matched.is_some_and(|index| entry.index <= index + LAG_ENTRIES_MAX);
            if keeps_up && !self.matches.has_lost_entries(follower, replication) {
                // If it is lost, or the follower is too old to understand it, the commit arrives as usual.
                self.view.peers.send_one_way(follower, replica.into(), pb::request::Kind::LeaderDurable(announcement));
            }
        }
    }
}

/// The uncommitted entry that this replica may announce, if its log is durable up to `durable`.
fn announceable(metrics: &RaftMetrics<Types>, durable: LogId) -> Option<LogId> {
    let term = Term::new(metrics.vote.leader_id().term);
    if !metrics.state.is_leader() || durable.term != term {
        return None;
    }
    let committed = LogId::from(metrics.local_committed?);
    // Until both the leader's first entry and the membership are committed, a candidate could use another membership.
    let is_settled = committed.term == term && *metrics.membership_config.log_id() <= metrics.local_committed;
    let has_partner = quorum_partners(metrics.membership_config.membership(), metrics.id).next().is_some();
    if !is_settled || !has_partner {
        return None;
    }
    // The metrics may lag behind the log, and a later entry may change the membership.
    let index = durable.index.min(metrics.last_log_index?);
    (index > committed.index).then_some(LogId { term, index })
}

/// The followers that each form a majority with the leader, and the IDs of their replicas.
fn quorum_partners(membership: &Membership, leader: MemberId) -> impl Iterator<Item = (MemberId, ReplicaId)> {
    let completes_majority = move |follower: &MemberId| {
        *follower != leader && is_majority(membership.get_joint_config(), |id| id == leader || id == *follower)
    };
    let partners = membership.voter_ids().filter(completes_majority);
    partners.filter_map(|follower| Some((follower, ReplicaId::new(membership.get_node(&follower)?.replica))))
}

#[cfg(test)]
mod tests;
