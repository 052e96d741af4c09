//! Executes the reconciler's steps on the leader of a keyspace.

use super::alarms;
use super::replicas::Replicas;
use crate::cluster::catch_up::may_vote;
use crate::cluster::membership;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::version::API_VERSION;
use crate::keyspace::Group;
use crate::raft::{self, MemberNode};
use quorate_core::auth::{PasswordHash, ROOT_ROLE, ROOT_USER};
use quorate_core::{AuthCommand, Command, MemberId};
use quorate_proto::fleet_v1::{GroupAction, GroupChange};

/// Fails without effect unless this member leads the keyspace, and the step was planned for its current membership.
pub(super) async fn change_group(replicas: &Replicas, config: &Config, change: GroupChange) -> Result<(), Error> {
    let replica =
        replicas.of_keyspace(KeyspaceId::new(change.keyspace_id)).filter(|replica| replica.kind().is_in_catalog());
    let group = &replica.filter(|replica| replica.group.role().is_leader).ok_or(Error::NotLeader)?.group;
    let _changing = group.changing.try_lock().map_err(|_| Error::TooManyWaiting)?;
    group.linearize().await?;
    if raft::membership_index(&group.state.store.membership())? != change.membership_index {
        return Err(Error::LeaderChanged);
    }
    let subject = change.replica.unwrap_or_default();
    let id = MemberId::new(subject.member_id);
    let outcome = match change.action() {
        GroupAction::Confirm => return Ok(()),
        GroupAction::SetUp => return set_up(group, &change.root_password_hash).await,
        GroupAction::TransferLeadership => {
            let is_voter = membership::find(group, id)?.voter;
            if is_voter {
                group.record_handover(id, "the keyspace's leader or replicas are being moved");
            }
            let has_moved = is_voter && group.transfer_leadership(id, membership::STEP_DOWN_TIMEOUT).await;
            return if has_moved { Ok(()) } else { Err(Error::BadLeaderTransferee) };
        }
        GroupAction::AddLearner => {
            // It must not inherit those of an earlier replica on its member.
            alarms::clear_orphaned(group).await?;
            let node = MemberNode { replica: subject.id, ..MemberNode::default() };
            group.raft.set_nodes([(id, node)].into(), true).await
        }
        GroupAction::Promote => {
            // The reconciler repeats a promotion that the catalog has missed.
            if !membership::find(group, id)?.voter && !may_vote(group, config, id).await {
                return Err(Error::LearnerNotReady);
            }
            group.raft.add_voters([id].into()).await
        }
        GroupAction::Remove => group.raft.remove(id, membership::find(group, id)?.voter).await,
        GroupAction::EndJoint => group.raft.end_joint().await,
    };
    membership::proposed(outcome)?.map(drop).ok_or(Error::TooManyWaiting)
}

/// Resumes an interrupted setup. No client can write before the last command.
async fn set_up(group: &Group, root_password_hash: &[u8]) -> Result<(), Error> {
    let store = &group.state.store;
    if store.versions().current.is_some() {
        return Ok(());
    }
    if !root_password_hash.is_empty() {
        let user = ROOT_USER.to_owned();
        let role = ROOT_ROLE.to_owned();
        let password = Some(PasswordHash::new(&String::from_utf8_lossy(root_password_hash)));
        let auth = store.auth();
        let commands = [
            // A restored keyspace may have a root with another password, or with none.
            (!auth.enabled() && auth.users().contains_key(&user))
                .then(|| AuthCommand::UserDelete { user: user.clone() }),
            (!auth.enabled()).then(|| AuthCommand::UserAdd { user: user.clone(), password }),
            (!auth.roles().contains_key(&role)).then(|| AuthCommand::RoleAdd { role: role.clone() }),
            Some(AuthCommand::UserGrantRole { user, role }),
            (!auth.enabled()).then_some(AuthCommand::Enable),
        ];
        for command in commands.into_iter().flatten() {
            group.write(Command::Auth(command)).await?;
        }
    }
    group.write(Command::ClusterVersionSet(API_VERSION)).await.map(drop)
}
