//! Confirms, for a linearizable read, that this member was still the leader when the read arrived.
//!
//! INVARIANT(read-majority): each member of a majority was in the leader's term at some moment after the read arrived.
//! Terms never decrease, and a later leader needs the vote of one of those members. It was therefore not elected before
//! the read arrived, and the leader's read index covers every write that was acknowledged by then.
//!
//! The leader gets that evidence with term checks, which unlike openraft's heartbeats can overlap and do not wait for
//! the follower's disk. A follower sends its own term along with its reads. With three voters, that completes the
//! majority, so its read takes one round trip instead of two.

use super::early_commit::EarlyCommit;
use super::error::ProposeError;
use super::follower_acks::{FollowerAcks, is_majority};
use super::follower_matches::{FollowerMatches, Replication};
use super::state_machine::{ApplyHooks, StateMachine};
use super::types::{LogId, StoredMembership, Types};
use super::view::RaftView;
use crate::common::ids::ReplicaId;
use crate::peer::{PeerError, ResponseReceiver};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{Raft, ReadPolicy};
use parking_lot::Mutex;
use quorate_core::{MemberId, Term};
use quorate_proto::peer as pb;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How much longer than a round trip the leader waits for the usual followers before it asks all.
const HEDGE_DELAY: Duration = Duration::from_millis(2);

/// The members that are known to have been in `term` after a read arrived.
struct Evidence {
    term: Term,
    membership: Arc<StoredMembership>,
    members: BTreeSet<MemberId>,
}

impl Evidence {
    /// An earlier or later replica on the same member knows nothing of the listed one's votes.
    fn add(&mut self, stated: pb::ReplicaTerm) {
        let listed = self.membership.membership().get_node(&MemberId::new(stated.member_id));
        if stated.term == self.term.get() && listed.is_some_and(|node| node.replica == stated.replica_id) {
            self.members.insert(MemberId::new(stated.member_id));
        }
    }

    fn is_sufficient(&self) -> bool {
        is_majority(self.membership.membership().get_joint_config(), |id| self.members.contains(&id))
    }

    fn blocks_elections(&self) -> bool {
        let mut configs = self.membership.membership().get_joint_config().iter();
        configs.all(|voters| voters.difference(&self.members).count() <= voters.len() / 2)
    }
}

pub(super) struct ReadQuorum<H: ApplyHooks> {
    pub raft: Raft<Types, StateMachine<H>>,
    pub view: Arc<RaftView>,
    pub followers: Arc<FollowerAcks>,
    pub matches: Arc<FollowerMatches>,
    pub early_commit: Arc<EarlyCommit>,
    pub election: Duration,
    /// The members that confirmed the latest read.
    pub last_majority: Mutex<BTreeSet<MemberId>>,
}

impl<H: ApplyHooks> ReadQuorum<H> {
    /// Confirms leadership with a quorum and returns an entry. A read is linearizable once that entry, or any of a
    /// later term, is applied. Leader only.
    ///
    /// If the read arrived at another member, `reader` is the term that it had afterwards.
    pub async fn read_index(&self, reader: Option<pb::ReplicaTerm>) -> Result<LogId, ProposeError> {
        if self.view.lineage.is_held() {
            return Err(ProposeError::NotLeader);
        }
        let id = match self.quiescent_log_end() {
            Some(id) => id,
            // openraft responds at once within its lease. That only supplies the index, and confirms nothing.
            None => self.read_log_id(LinearizerOption::new(None, true)).await?,
        };
        let mut evidence =
            Evidence { term: id.term, membership: self.view.membership(), members: [self.view.id].into() };
        reader.into_iter().for_each(|reader| self.add_evidence(&mut evidence, reader));
        if evidence.is_sufficient() {
            assert!(evidence.blocks_elections(), "INVARIANT(read-majority): the other voters cannot elect a leader");
            return Ok(id);
        }
        // Boxed, so that the future of a follower's read, which usually ends above, stays small.
        match Box::pin(tokio::time::timeout(self.election, self.check_terms(evidence))).await {
            Ok(true) => Ok(id),
            Ok(false) => Box::pin(self.read_index_by_heartbeat()).await,
            Err(_elapsed) => Err(ProposeError::Unknown),
        }
    }

    /// The index for a linearizable read that leaves the group quiescent. The caller must still confirm the term.
    ///
    /// The entry was committed in this leader's term when the group quiesced. A leader replicates only what is in its
    /// log, so while that ends there, it has committed nothing later.
    fn quiescent_log_end(&self) -> Option<LogId> {
        let end = self.view.liveness.as_leader(|leading| {
            leading.is_quiescent.then_some(LogId { term: leading.term, index: leading.index })
        })??;
        let is_log_end = self.view.log.state().last == Some((end.term.get(), end.index));
        (is_log_end && self.view.replica_term()?.term == end.term.get()).then_some(end)
    }

    /// A follower that has lost entries may have lost a vote too.
    fn add_evidence(&self, evidence: &mut Evidence, stated: pb::ReplicaTerm) {
        let replication = Replication { term: evidence.term, replica: ReplicaId::new(stated.replica_id) };
        if !self.matches.has_lost_entries(MemberId::new(stated.member_id), replication) {
            evidence.add(stated);
        }
    }

    /// Asks voters for their terms, and returns whether the evidence then suffices.
    ///
    /// Those that completed the previous majority are asked first, so a slow or distant follower gets no checks.
    async fn check_terms(&self, mut evidence: Evidence) -> bool {
        let membership = evidence.membership.clone();
        let ask = |member: MemberId| -> Option<ResponseReceiver> {
            let replica = ReplicaId::new(membership.membership().get_node(&member)?.replica);
            Some(self.view.peers.send_heartbeat(member, replica.into(), pb::request::Kind::TermCheck(pb::TermCheck {})))
        };
        let missing = membership.membership().voter_ids().filter(|id| !evidence.members.contains(id));
        let (usual, mut others): (Vec<_>, Vec<_>) = missing.partition(|id| self.last_majority.lock().contains(id));
        let mut responses: FuturesUnordered<_> = usual.into_iter().filter_map(ask).collect();
        let hedge_at = Instant::now() + self.view.quorum_round_trip() + HEDGE_DELAY;
        while !evidence.is_sufficient() {
            let response = if others.is_empty() {
                responses.next().await
            } else {
                tokio::time::timeout_at(hedge_at, responses.next()).await.unwrap_or(None)
            };
            match response {
                Some(Ok(Ok(pb::response::Kind::Term(stated)))) => self.add_evidence(&mut evidence, stated),
                // An older version can confirm only through heartbeats, and the remaining voters may be down.
                Some(Ok(Err(PeerError::Failed(_)))) => return false,
                Some(_) => {}
                None if others.is_empty() => return false,
                None => responses.extend(others.drain(..).filter_map(ask)),
            }
        }
        assert!(evidence.blocks_elections(), "INVARIANT(read-majority): the other voters cannot elect a leader");
        *self.last_majority.lock() = evidence.members;
        true
    }

    /// Gets the evidence from acknowledged heartbeats. This also makes Raft step down if a follower has a later term.
    async fn read_index_by_heartbeat(&self) -> Result<LogId, ProposeError> {
        let arrived = Instant::now();
        let id = self.read_log_id(ReadPolicy::ReadIndex.into()).await?;
        let membership = self.view.membership();
        let majority =
            self.followers.majority(self.view.id, id.term, arrived, membership.membership().get_joint_config());
        tokio::time::timeout(self.election, majority).await.map_err(|_elapsed| ProposeError::Unknown)?;
        Ok(id)
    }

    /// The latest of the commit index, this leader's first entry, and the last entry that it has announced.
    pub async fn read_log_id(&self, option: LinearizerOption) -> Result<LogId, ProposeError> {
        let announced = self.early_commit.announced();
        match self.raft.get_read_log_id(option).await {
            Ok((read, _applied)) => {
                let id = self.early_commit.raise_read_index(LogId::from(*read.log_id()));
                assert!(id >= announced, "INVARIANT(early-commit): the read index covers every announced entry");
                Ok(id)
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => Err(ProposeError::NotLeader),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ProposeError::Unknown),
            Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::MemberNode;
    use std::collections::BTreeMap;

    /// Whether member 2's statement completes the majority of member 1, which leads in term 7.
    fn suffices(voters: &[&[u64]], replica_id: u32, term: u64) -> bool {
        let nodes: BTreeMap<_, _> = (1..=5).map(|id| (MemberId::new(id), MemberNode::default())).collect();
        let voters = voters.iter().map(|ids| ids.iter().copied().map(MemberId::new).collect()).collect();
        let membership = Arc::new(StoredMembership::new(None, openraft::Membership::new(voters, nodes).unwrap()));
        let mut evidence = Evidence { term: Term::new(7), membership, members: [MemberId::new(1)].into() };
        evidence.add(pb::ReplicaTerm { member_id: 2, replica_id, term });
        evidence.is_sufficient()
    }

    #[test]
    fn only_a_listed_voter_in_the_same_term_counts() {
        assert!(suffices(&[&[1, 2, 3]], 0, 7));
        assert!(!suffices(&[&[1, 2, 3]], 0, 8), "it has voted for another leader");
        assert!(!suffices(&[&[1, 2, 3]], 0, 6), "it may have forgotten its votes");
        assert!(!suffices(&[&[1, 2, 3]], 9, 7), "another replica");
        assert!(!suffices(&[&[1, 3, 4]], 0, 7), "a learner");
        assert!(!suffices(&[&[1, 2, 3, 4]], 0, 7), "half of the voters");
        assert!(!suffices(&[&[1, 2, 3], &[1, 3, 4]], 0, 7), "a joint configuration");
        assert!(!suffices(&[&[2, 3, 4]], 0, 7), "a leader that is being removed");
    }
}
