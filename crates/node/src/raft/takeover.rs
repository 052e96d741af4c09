//! Replaces a leader whose process has ended, without waiting for the election timeout.
//!
//! The leader's kernel closes its connections and refuses new ones. A proxy or a firewall can fake that for one voter, so
//! a majority must have seen it. The voter with the longest log then campaigns as if the leader had handed over to it,
//! which makes the others vote although the leader's lease has not run out.
//!
//! This changes only when an election starts. Reads rely on no lease, so a mistake costs an election and nothing else.

use super::elections::ElectionPermits;
use super::follower_acks::is_majority;
use super::state_machine::{ApplyHooks, StateMachine};
use super::types::Types;
use super::view::RaftView;
use crate::common::ids::ReplicaId;
use crate::common::rare_path;
use futures::future::{OptionFuture, join_all};
use openraft::Raft;
use openraft::raft::TransferLeaderRequest;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// For this many polls, a replica waits for every voter that responds to agree. Otherwise two could campaign.
const PATIENT_POLLS: u32 = 3;

/// One replica's task.
pub(super) struct Takeover<H: ApplyHooks> {
    pub raft: Raft<Types, StateMachine<H>>,
    pub view: Arc<RaftView>,
    pub election: Duration,
    /// `None` for the default keyspace.
    pub permits: Option<ElectionPermits>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    AskAgain,
    LeaveToAnother,
    Campaign,
}

impl<H: ApplyHooks> Takeover<H> {
    /// Returns when Raft stops.
    pub async fn run(self) {
        let mut gone = self.view.peers.conditions.watch_gone();
        let takeovers = async {
            while gone.changed().await.is_ok() {
                // After the timeout, an ordinary election is due.
                let _ = timeout(self.election, Box::pin(self.replace_leader())).await;
            }
        };
        let mut role = self.view.role.clone();
        tokio::select! {
            biased;
            _ = role.wait_for(|role| role.stopped) => {}
            () = takeovers => {}
        }
    }

    async fn replace_leader(&self) {
        let mut role = self.view.role.clone();
        let before = role.borrow_and_update().clone();
        let vote = self.raft.server_metrics().borrow_watched().vote;
        let Some(leader) = before.leader.filter(|_| vote.leader_id().term == before.term.get()) else { return };
        let check = pb::LeaderCheck { leader_id: leader.get(), term: before.term.get() };
        for poll in 0.. {
            let own = answer(&self.view, check);
            if !own.is_gone || own.yields || before.is_learner {
                return;
            }
            let permit = OptionFuture::from(self.permits.as_ref().map(ElectionPermits::acquire)).await;
            let mut replies = self.ask_voters(check).await;
            replies.insert(self.view.id, answer(&self.view, check));
            let membership = self.view.membership();
            let voters = membership.membership().get_joint_config();
            match decide(self.view.id, voters, &replies, poll < PATIENT_POLLS) {
                Decision::AskAgain => drop(permit),
                Decision::LeaveToAnother => return,
                Decision::Campaign => {
                    tracing::info!(leader = format!("{leader:x}"), "the leader's process has ended; campaigning");
                    rare_path::reached("takeover from a leader that is gone");
                    // Raft ignores this if its vote has changed meanwhile.
                    let request = TransferLeaderRequest::new(vote, self.view.id, None);
                    if matches!(self.raft.handle_transfer_leader(request).await, Ok(Ok(()))) {
                        let elected = role.wait_for(|role| role.leader.is_some() && role.term != before.term);
                        // A timeout ends this group's turn.
                        let _ = timeout(self.election / 2, elected).await;
                    }
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn ask_voters(&self, check: pb::LeaderCheck) -> BTreeMap<MemberId, pb::LeaderCheckReply> {
        let RaftView { id: me, peers, .. } = &*self.view;
        let membership = self.view.membership();
        let others = membership.voter_ids().filter(|voter| voter != me && voter.get() != check.leader_id);
        let others = others.filter_map(|voter| Some((voter, membership.membership().get_node(&voter)?.replica)));
        let others: Vec<_> = others.collect();
        let patience = self.election / 10 + self.view.quorum_round_trip() * 2;
        let questions = others.into_iter().map(|(voter, replica)| async move {
            let request = PeerRequest::LeaderCheck(check);
            let response = peers.call(voter, ReplicaId::new(replica).into(), request, patience).await;
            if let Ok(PeerResponse::LeaderCheck(reply)) = response { Some((voter, reply)) } else { None }
        });
        join_all(questions).await.into_iter().flatten().collect()
    }
}

/// What this replica knows of the leader that `check` names.
pub(super) fn answer(view: &RaftView, check: pb::LeaderCheck) -> pb::LeaderCheckReply {
    let leader = MemberId::new(check.leader_id);
    let role = view.role.borrow().clone();
    let follows = role.leader == Some(leader) && role.term.get() == check.term && !view.lineage.is_held();
    let log = view.log.state();
    pb::LeaderCheckReply {
        is_gone: follows && view.peers.conditions.is_gone(leader),
        last_log_id: log.last.or(log.purged).map(|(term, index)| pb::LogId { term, index }),
        yields: view.liveness.yields_elections.load(Ordering::Relaxed),
    }
}

/// `replies` include this member's own.
fn decide(
    me: MemberId,
    voters: &[BTreeSet<MemberId>],
    replies: &BTreeMap<MemberId, pb::LeaderCheckReply>,
    is_patient: bool,
) -> Decision {
    let witness = |voter: MemberId| replies.get(&voter).filter(|reply| reply.is_gone);
    let log_of = |reply: &pb::LeaderCheckReply| reply.last_log_id.map(|last| (last.term, last.index));
    let is_unanimous = replies.values().all(|reply| reply.is_gone);
    if !is_majority(voters, |voter| witness(voter).is_some()) || is_patient && !is_unanimous {
        return Decision::AskAgain;
    }
    let willing = replies.iter().filter(|(_, reply)| reply.is_gone && !reply.yields);
    let Some((best, reply)) = willing.max_by_key(|(voter, reply)| (log_of(reply), **voter)) else {
        return Decision::LeaveToAnother;
    };
    let would_vote = |voter| witness(voter).is_some_and(|other| log_of(other) <= log_of(reply));
    let is_voter = voters.iter().any(|voters| voters.contains(&me));
    if *best == me && is_voter && is_majority(voters, would_vote) {
        Decision::Campaign
    } else {
        Decision::LeaveToAnother
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{AskAgain, Campaign, LeaveToAnother};
    use super::*;

    fn gone(index: u64) -> pb::LeaderCheckReply {
        pb::LeaderCheckReply { is_gone: true, last_log_id: Some(pb::LogId { term: 1, index }), yields: false }
    }

    #[test]
    fn only_the_longest_log_of_a_majority_that_has_seen_the_leader_go_campaigns() {
        let doubts = pb::LeaderCheckReply { is_gone: false, ..gone(7) };
        let yields = |index| pb::LeaderCheckReply { yields: true, ..gone(index) };
        // Member 1 decides, and has the first reply.
        for (voters, replies, is_patient, expected) in [
            (3, vec![gone(8), gone(7)], true, Campaign),
            (3, vec![gone(7), gone(8)], true, LeaveToAnother),
            (3, vec![gone(7), gone(7)], true, LeaveToAnother),
            (3, vec![gone(7), yields(7)], true, Campaign),
            (3, vec![gone(7), yields(8)], true, LeaveToAnother),
            (3, vec![gone(8), doubts], false, AskAgain),
            (3, vec![gone(8)], false, AskAgain),
            (5, vec![gone(8), gone(7)], false, AskAgain),
            (5, vec![gone(8), gone(7), gone(7), doubts], true, AskAgain),
            (5, vec![gone(8), gone(7), gone(7), doubts], false, Campaign),
        ] {
            let voters = [(1..=voters).map(MemberId::new).collect()];
            let replies = (1..).map(MemberId::new).zip(replies).collect();
            assert_eq!(decide(MemberId::new(1), &voters, &replies, is_patient), expected, "{replies:?}");
        }
    }
}
