//! Records where a new timeline comes from, and recognizes the timelines that a copy of this cluster began.

use super::clock::now_ms;
use super::context::Context;
use crate::catalog::branch;
use crate::error::Result;
use crate::format::{Cause, CopyFork, Fork, Founder, Name, Origin, Segment, TimelineId, seal};
use bytes::Bytes;
use quorate_core::Revision;
use quorate_node::archive::Beginning;

/// The timeline that a leader leaves.
#[derive(Clone, Copy)]
pub(super) struct Parent {
    pub timeline: TimelineId,
    pub origin: Option<Origin>,
    /// Its newest segment.
    pub segment: Option<Segment>,
}

/// The cause of a cluster's first timeline.
pub(super) fn first_cause(context: &Context) -> Result<Cause> {
    Ok(match context.source.ancestry()?.beginning {
        Beginning::Created => Cause::Created,
        Beginning::Restored => Cause::Restored,
        Beginning::Copied => Cause::Copied,
        // A restored keyspace's log does not reach back to the empty state.
        _ if context.source.first_index() == 0 => Cause::Created,
        _ => Cause::Enabled,
    })
}

/// Uploads the origin. It must precede the list of members, by which other leaders find the timeline.
pub(super) async fn record(
    context: &Context,
    timeline: TimelineId,
    cause: Cause,
    parent: Option<Parent>,
) -> Result<Origin> {
    let ancestry = context.source.ancestry()?;
    for id in ancestry.forks {
        context.location.put(&Fork(id).path(timeline), Bytes::new()).await?;
    }
    let mut copies: Vec<_> = context.source.copies()?.into_iter().map(CopyFork).collect();
    if copies.is_empty() && cause == Cause::Restored {
        copies.push(CopyFork::NONE);
    }
    for copy in copies {
        context.location.put(&copy.path(timeline), Bytes::new()).await?;
    }
    let mut origin = Origin {
        cause,
        time_ms: now_ms(),
        fork: ancestry.fork,
        parent: parent.map_or(0, |parent| parent.timeline.stamp()),
        parent_revision: parent.and_then(|parent| parent.segment).map_or(Revision::ZERO, |segment| segment.revision),
        branch: if cause == Cause::Diverged {
            timeline.stamp()
        } else {
            branch(parent.and_then(|parent| parent.origin))
        },
        anchor_next: 0,
        anchor_hash: 0,
    };
    if origin.branch != 0 {
        // An idle cluster shares even its last entry with a copy.
        context.source.write_no_op().await?;
        origin.anchor_next = context.source.next_index();
        origin.anchor_hash = context.hash_before(origin.anchor_next).await?.unwrap_or(0);
    }
    let members = context.node.members(false).await?.body;
    // A recovery keeps the lost members as learners, so only the voters tell two recoveries apart.
    let voters = members.iter().filter(|member| !member.is_learner);
    let founders: Vec<_> = voters.map(|member| Founder::new(&member.name, &member.peer_urls).to_string()).collect();
    let name = origin.path(timeline);
    context.location.put(&name, seal(&name, None, founders)?.into()).await?;
    Ok(origin)
}

/// Whether this member's log leads to the timeline. False if a copy of the cluster or a rival recovery began it, and
/// while this member has not applied that far. A member that no longer has the anchor's entry assumes that it does.
pub(super) async fn is_on_own_branch(context: &Context, timeline: TimelineId, origin: Option<Origin>) -> Result<bool> {
    let Some(origin) = origin else { return Ok(true) };
    if !origin.is_known_to(&context.source.ancestry()?.forks) {
        return Ok(false);
    }
    if origin.anchor_hash == 0 {
        return Ok(true);
    }
    if origin.anchor_next > context.source.next_index() && context.node.leads() {
        context.catch_up().await?;
    }
    if origin.anchor_next > context.source.next_index() {
        return Ok(false);
    }
    if context.contradicts(origin.anchor_next, origin.anchor_hash).await? {
        context.timelines_of_copies.lock().insert(timeline);
    }
    Ok(!context.timelines_of_copies.lock().contains(&timeline))
}
