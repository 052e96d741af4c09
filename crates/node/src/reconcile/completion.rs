//! Completes the membership changes that need no plan: those that a previous leader started, the promotion of members
//! that were added as voters, and the removal of what a removed member has left behind.

use crate::cluster::catch_up::may_vote;
use crate::cluster::membership::{is_joint, proposed, raft_members};
use crate::common::config::Config;
use crate::common::error::Error;
use crate::fleet::alarms;
use crate::keyspace::Group;
use quorate_core::{Command, MemberId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How often the leader looks for such work between its rounds. It needs no survey.
pub(crate) const INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(group: Arc<Group>, config: &Config) {
    if !group.role().is_leader {
        return;
    }
    if let Err(error) = complete_change(&group, config).await {
        tracing::debug!(%error, "cannot complete a membership change or promotion yet");
    }
    if let Err(error) = forget_removed(&group).await {
        tracing::debug!(%error, "cannot forget a removed member yet");
    }
    if let Err(error) = alarms::clear_no_space_of_silent(&group).await {
        tracing::debug!(%error, "cannot clear an alarm yet");
    }
}

async fn complete_change(group: &Group, config: &Config) -> Result<(), Error> {
    // The lock holder may be between the two steps of a change, which a promotion would abort.
    let Ok(_guard) = group.changing.try_lock() else { return Ok(()) };
    end_joint(group).await?;
    promote_ready(group, config).await
}

/// Leaves joint consensus. If a leader fails between the two steps of a voter change, the cluster stays in the joint
/// configuration, which tolerates fewer failures because it needs a quorum of both voter sets. The caller must hold
/// `Group::changing`.
async fn end_joint(group: &Group) -> Result<(), Error> {
    if is_joint(group)? && proposed(group.raft.end_joint().await)?.is_some() {
        tracing::info!("completed a membership change started by a previous leader");
    }
    Ok(())
}

async fn promote_ready(group: &Group, config: &Config) -> Result<(), Error> {
    let waiting = raft_members(group)?.into_iter().filter(|m| !m.voter && m.node.promote);
    for member in waiting {
        if !may_vote(group, config, member.id).await {
            continue;
        }
        tracing::info!(member = format!("{:x}", member.id), "new member has caught up; promoting it to voter");
        group.raft.add_voters(BTreeSet::from([member.id])).await.map_err(|_| Error::LeaderChanged)?;
    }
    Ok(())
}

/// Forgets members that have left the membership but are not yet marked as removed, because their removal was
/// interrupted or `--force-new-cluster` dropped them. Also clears the alarms of removed members, which would otherwise
/// block writes forever.
async fn forget_removed(group: &Arc<Group>) -> Result<(), Error> {
    let store = &group.state.store;
    // Read before the membership, so that a member added in between is not taken for removed.
    let known = store.members();
    let current: BTreeSet<MemberId> = raft_members(group)?.into_iter().map(|member| member.id).collect();
    for (member, _) in known {
        if !current.contains(&member) {
            tracing::info!(
                member = format!("{:x}", member.get()),
                "member permanently removed; its id will not be reused"
            );
            group.write(Command::MemberForget { member }).await?;
        }
    }
    for alarm in store.alarms().into_iter().filter(|alarm| store.is_member_removed(alarm.member)) {
        tracing::info!(?alarm, "clearing the alarm of a removed member");
        group.write(Command::AlarmDeactivate(alarm)).await?;
    }
    Ok(())
}
