//! Keeps peer connections in step with the membership, and notices when this member has been removed.

use crate::cluster::expulsion::{Expulsion, removed_message, wiped_message};
use crate::cluster::membership;
use crate::keyspace::Group;
use crate::peer::{self, Peers};
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use quorate_storage::Store;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often to look for links to members whose addition was never committed.
const STRAY_LINKS_INTERVAL: Duration = Duration::from_secs(2);

/// Looks up the data directory id that a member has published.
pub(crate) fn known_directory(store: Arc<Store>) -> peer::KnownDirectory {
    Arc::new(move |member| {
        membership::published_attributes(&store).get(&member).map(|attributes| attributes.data_dir_id)
    })
}

/// Reports that a peer rejects this member permanently.
pub(crate) fn on_rejection(member: MemberId, expulsion: Expulsion) -> peer::OnRejection {
    Arc::new(move |reason, _message| {
        let text = match reason {
            pb::Refusal::Removed => removed_message(member),
            pb::Refusal::Wiped => wiped_message(member),
            pb::Refusal::None | pb::Refusal::Cluster | pb::Refusal::NotMe | pb::Refusal::Version => return,
        };
        expulsion.report(text);
    })
}

/// Keeps the peer URLs current, and notices when this member is no longer in the membership.
pub(crate) async fn watch_membership(group: Weak<Group>, peers: Arc<Peers>, me: MemberId, expulsion: Expulsion) {
    let Some(mut changes) = group.upgrade().map(|g| g.state.watch_membership()) else { return };
    // A joining member replays memberships from before it was added. Those do not mean that it was removed.
    let mut was_member = false;
    let mut known = BTreeSet::new();
    loop {
        let Some(strong) = group.upgrade() else { return };
        let members = membership::members(&strong).unwrap_or_default();
        drop(strong);
        let is_member = members.iter().any(|m| m.id == me);
        if was_member && !is_member {
            await_step_down(&group).await;
            expulsion.report(removed_message(me));
        }
        was_member |= is_member;
        let current: BTreeSet<MemberId> = members.iter().map(|m| m.id).filter(|id| *id != me).collect();
        for gone in known.difference(&current) {
            peers.remove(*gone);
        }
        for member in members.into_iter().filter(|m| m.id != me) {
            peers.set_urls(member.id, member.peer_urls);
        }
        known = current;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Lets a leader that has committed its own removal send the commit index and transfer leadership, which openraft does
/// after a short delay. If it stopped at once, a restart would find the removal uncommitted and win the election again,
/// and a supervisor that restarts it faster than the election timeout would keep the cluster without a leader.
async fn await_step_down(group: &Weak<Group>) {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let Some(mut role) = group.upgrade().map(|group| group.watch_role()) else { return };
    let _ = tokio::time::timeout(TIMEOUT, role.wait_for(|role| !role.is_leader)).await;
}

/// Raft opens links to a member when it starts adding it. If the change is never committed, only this task closes them.
pub(crate) async fn close_stray_links(group: Weak<Group>, peers: Arc<Peers>) {
    let mut stray = BTreeSet::new();
    loop {
        tokio::time::sleep(STRAY_LINKS_INTERVAL).await;
        let Some(group) = group.upgrade() else { return };
        let mut known = group.raft.members_in_log();
        known.extend(membership::members(&group).unwrap_or_default().iter().map(|member| member.id));
        drop(group);
        let unknown: BTreeSet<MemberId> = peers.linked().difference(&known).copied().collect();
        // Wait for a second sighting, because Raft reports a membership slightly after it opens the links.
        for member in unknown.intersection(&stray) {
            peers.remove(*member);
        }
        stray = unknown;
    }
}
