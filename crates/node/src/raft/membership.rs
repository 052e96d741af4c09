//! The methods of [`RaftGroup`] that read and change its membership. A change returns its log index once it is applied.

use super::codec;
use super::error::ProposeError;
use super::handle::RaftGroup;
use super::state_machine::ApplyHooks;
use super::types::{MemberNode, Membership, Types};
use crate::common::error::Error;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EntryPayload};
use quorate_core::MemberId;
use std::collections::{BTreeMap, BTreeSet};

impl<H: ApplyHooks> RaftGroup<H> {
    /// All members of the latest membership in the log, committed or not.
    pub(crate) fn members_in_log(&self) -> BTreeSet<MemberId> {
        self.view.membership().nodes().map(|(id, _)| *id).collect()
    }

    /// The voters of that membership. Of a joint one, those that remain after it.
    pub(crate) fn voters_in_log(&self) -> BTreeSet<MemberId> {
        self.view.membership().membership().get_joint_config().last().cloned().unwrap_or_default()
    }

    /// The latest membership in the log, committed or not.
    pub(crate) fn latest_members(&self) -> Result<Vec<codec::RaftMember>, Error> {
        Ok(codec::members_of(&codec::encode_membership(&self.view.membership()))?)
    }

    /// Adds or updates learners.
    pub(crate) async fn set_nodes(
        &self,
        nodes: BTreeMap<MemberId, MemberNode>,
        new: bool,
    ) -> Result<u64, ProposeError> {
        self.change(if new { ChangeMembers::AddNodes(nodes) } else { ChangeMembers::SetNodes(nodes) }).await
    }

    /// Promotes learners to voters.
    pub(crate) async fn add_voters(&self, ids: BTreeSet<MemberId>) -> Result<u64, ProposeError> {
        self.change(ChangeMembers::AddVoterIds(ids)).await
    }

    /// Removes a member, voter or learner.
    pub(crate) async fn remove(&self, id: MemberId, voter: bool) -> Result<u64, ProposeError> {
        if voter {
            self.begin_removal(id).await?;
            self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id]))).await
        } else {
            self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await
        }
    }

    /// Replaces `voter` with `learner` in one joint change. The old voter stays as the learner `demoted`, or is
    /// removed.
    pub(crate) async fn swap_voter(
        &self,
        voter: MemberId,
        learner: MemberId,
        demoted: Option<MemberNode>,
    ) -> Result<u64, ProposeError> {
        let retain = demoted.is_some();
        let mut changes =
            vec![ChangeMembers::AddVoterIds([learner].into()), ChangeMembers::RemoveVoters([voter].into())];
        changes.extend(demoted.map(|node| ChangeMembers::SetNodes([(voter, node)].into())));
        self.change_retaining(ChangeMembers::Batch(changes), retain).await
    }

    /// Makes a voter the learner `demoted`.
    pub(crate) async fn demote(&self, voter: MemberId, demoted: MemberNode) -> Result<u64, ProposeError> {
        let changes = [ChangeMembers::RemoveVoters([voter].into()), ChangeMembers::SetNodes([(voter, demoted)].into())];
        self.change_retaining(ChangeMembers::Batch(changes.into()), true).await
    }

    /// Leaves a joint configuration, keeping only the new voters.
    pub(crate) async fn end_joint(&self) -> Result<u64, ProposeError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    async fn change(&self, change: ChangeMembers<MemberId, MemberNode>) -> Result<u64, ProposeError> {
        // Do not retain former voters as learners. Any change also completes a pending joint configuration, which may
        // be a removal that an earlier leader started. openraft does that only for a change of the voters.
        self.change_retaining(ChangeMembers::Batch(vec![ChangeMembers::AddVoterIds(BTreeSet::new()), change]), false)
            .await
    }

    async fn change_retaining(
        &self,
        change: ChangeMembers<MemberId, MemberNode>,
        retain: bool,
    ) -> Result<u64, ProposeError> {
        self.pulses.prepare_write().await;
        Ok(self.raft.change_membership(change, retain).await.map_err(change_error)?.log_id.index())
    }

    /// Commits a joint configuration of the voters with and without `leaving`, unless there is one already.
    ///
    /// openraft skips that step for a single voter. The removal would then need no majority of the old voters, so a
    /// leader could remove its only follower without that ever hearing of it.
    async fn begin_removal(&self, leaving: MemberId) -> Result<(), ProposeError> {
        self.pulses.prepare_write().await;
        let current = self.view.membership();
        let [voters] = current.membership().get_joint_config().as_slice() else { return Ok(()) };
        let remaining = voters - &BTreeSet::from([leaving]);
        if remaining == *voters {
            return Ok(());
        }
        let nodes: BTreeMap<_, _> = current.membership().nodes().map(|(id, node)| (*id, node.clone())).collect();
        let joint = Membership::new(vec![voters.clone(), remaining], nodes);
        let joint = joint.map_err(|error| ProposeError::BadChange(error.to_string()))?;
        let is_unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() };
        self.raft.append_membership(joint, EntryPayload::Blank, [is_unchanged]).await.map(drop).map_err(change_error)
    }
}

fn change_error(error: RaftError<Types, ClientWriteError<Types>>) -> ProposeError {
    let RaftError::APIError(error) = error else { return ProposeError::Stopped };
    match error {
        ClientWriteError::ForwardToLeader(_) => ProposeError::NotLeader,
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown,
        ClientWriteError::PreconditionFailed(_)
        // A new leader must first commit an entry of its own.
        | ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => ProposeError::ChangeInProgress,
        error => ProposeError::BadChange(error.to_string()),
    }
}
