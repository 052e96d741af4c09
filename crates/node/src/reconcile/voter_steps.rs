//! Executes the steps that [`voters`](super::voters) chooses.

use super::voters::Change;
use crate::cluster::autopilot::Agent;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::fleet::Fleet;
use crate::keyspace::Group;
use crate::raft::MemberNode;
use quorate_core::MemberId;
use quorate_proto::peer::member_change;

/// Returns false if another change is in progress. The caller must hold [`Group::changing`].
pub(super) async fn execute(group: &Group, change: Change) -> Result<bool, Error> {
    let hex = |id: MemberId| format!("{id:x}");
    let demoted = |voter| Ok::<_, Error>(MemberNode { promote: false, ..membership::find(group, voter)?.node });
    let index = match change {
        Change::Promote(learner) => {
            tracing::info!(member = hex(learner), "autopilot: promoting a learner");
            membership::proposed(group.raft.add_voters([learner].into()).await)
        }
        Change::Remove(id) => {
            tracing::warn!(member = hex(id), "autopilot: removing a dead member");
            membership::remove_from_raft(group, &membership::find(group, id)?).await
        }
        Change::Demote(voter) => {
            tracing::warn!(member = hex(voter), "autopilot: making a dead voter a learner, because it has replicas");
            membership::proposed(group.raft.demote(voter, demoted(voter)?).await)
        }
        Change::Replace { voter, learner } => {
            tracing::warn!(member = hex(voter), replacement = hex(learner), "autopilot: replacing a dead voter");
            membership::write_tombstone(group, voter).await?;
            membership::proposed(group.raft.swap_voter(voter, learner, None).await)
        }
        Change::Swap { voter, learner } => {
            tracing::info!(member = hex(voter), replacement = hex(learner), "autopilot: moving a vote to a learner");
            membership::proposed(group.raft.swap_voter(voter, learner, Some(demoted(voter)?)).await)
        }
        Change::CopyData(learner) => {
            tracing::info!(
                member = hex(learner),
                "autopilot: copying the default keyspace to a learner, to promote it"
            );
            set_catalog_only(group, &[learner], false).await
        }
        Change::DropData(learners) => {
            let members = learners.iter().map(|id| hex(*id)).collect::<Vec<_>>().join(",");
            tracing::info!(members, "autopilot: making learners catalog-only");
            set_catalog_only(group, &learners, true).await
        }
    };
    Ok(index?.is_some())
}

async fn set_catalog_only(group: &Group, ids: &[MemberId], catalog_only: bool) -> Result<Option<u64>, Error> {
    let members = membership::raft_members(group)?.into_iter().filter(|member| ids.contains(&member.id));
    let nodes = members.map(|member| (member.id, MemberNode { catalog_only, ..member.node })).collect();
    membership::proposed(group.raft.set_nodes(nodes, false).await)
}

/// Removes a member as `member remove` does, with the same checks, so that it exits and does not rejoin.
pub(super) async fn retire(fleet: &Fleet, autopilot: Option<&Agent>, member: MemberId) -> Result<(), Error> {
    tracing::info!(member = format!("{member:x}"), "scale-down: removing a member");
    if let Some(agent) = autopilot {
        agent.retire(fleet.cluster(), member).await;
    }
    match fleet.members.change_membership(member_change::Change::Remove(member.get())).await {
        // A leader that is to be removed hands over to another, which continues the scale-down.
        Ok(_) | Err(Error::NotLeader) => Ok(()),
        Err(error) => Err(error),
    }
}
