//! The rule for when a replica has caught up with its leader, and so may vote. Leader only.
//!
//! It must have received nearly the whole log, and have applied what it received. Raft tells the leader only the first.
//! The second comes from the replica: in a survey, or on request.

use super::membership;
use crate::common::config::Config;
use crate::keyspace::{BACKLOG_ENTRIES, Group};
use quorate_core::MemberId;

/// How many entries a follower may lack. Promoting it delays commits until it has them.
const LAG_ENTRIES_MAX: u64 = 256;

/// Returns a predicate for whether a member keeps up with the log.
pub(crate) fn has_log<'a>(group: &'a Group, config: &Config) -> impl Fn(MemberId) -> bool + use<'a> {
    let is_active = membership::active(group, config);
    let matching = group.raft.matching();
    // A member that has just ceased to be catalog-only gets the membership together with the data.
    let membership_index = crate::raft::membership_index(&group.state.store.membership()).unwrap_or(u64::MAX);
    let needed = group.raft.last_index().saturating_sub(LAG_ENTRIES_MAX).max(membership_index);
    move |id| is_active(id) && matching.get(&id).is_some_and(|index| *index >= needed) && !group.is_follower_stalled(id)
}

/// Whether a learner may become a voter now. Every promotion, in any keyspace, asks this just before it is proposed.
///
/// A replica that stands for its member must also have published its data directory's ID. Without that, a voter that
/// lost its directory could return undetected with an empty one, and acknowledged writes could be lost.
pub(crate) async fn may_vote(group: &Group, config: &Config, id: MemberId) -> bool {
    let lacks_identity = group.state.keyspace_id.kind().represents_member()
        && !membership::published_attributes(&group.state.store).contains_key(&id);
    if lacks_identity || !has_log(group, config)(id) {
        return false;
    }
    let Some(status) = group.status_of(id).await else { return false };
    !membership::is_stopping(&status) && status.committed_index.saturating_sub(status.applied_index) <= BACKLOG_ENTRIES
}
