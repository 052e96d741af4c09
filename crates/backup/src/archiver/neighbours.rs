//! Finds the timelines whose data this cluster lacks although an operator would expect it there, for the health check.
//!
//! Everything is read from the archive, so a finding survives restarts and elections until its timeline is retired.

use super::context::Context;
use super::status::Task;
use crate::catalog::{branch, is_retired, members, newest_head, origin, timelines};
use crate::error::Result;
use crate::format::{Cause, TimelineId};
use crate::shared::newest_catalog_version;
use crate::times::SKEW_MS;
use quorate_core::GroupId;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How often to look whether the timelines that were found are retired. Without any, that needs no request.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Relation {
    /// Written by a copy of this cluster, or by this cluster before its machines were reverted or a recovery left
    /// writes out.
    Rival,
    /// Lists this keyspace, which a recovery left out. The cluster lists it again if its replicas return.
    WithKeyspace(GroupId),
    /// Written by another cluster, before this one started empty at `created_ms`.
    Earlier { created_ms: u64 },
}

/// Searches the archive whenever `runs` announces a timeline. Runs on the leader.
pub(super) async fn run(context: &Context, mut runs: watch::Receiver<Option<TimelineId>>) -> ! {
    let mut searched = None;
    let mut found = Vec::new();
    loop {
        let own = *runs.borrow_and_update();
        let update = async {
            if let Some(own) = own.filter(|own| searched != Some(*own)) {
                found = search(context, own).await?;
                searched = Some(own);
            }
            found = unresolved(context, &found).await?;
            let (earlier, rivals) =
                found.iter().partition(|(_, relation)| matches!(relation, Relation::Earlier { .. }));
            let ids = |mut found: Vec<&(TimelineId, Relation)>| {
                found.dedup_by_key(|(id, _)| *id);
                found.iter().map(|(id, _)| id.to_string()).collect()
            };
            context.status.set_neighbours(ids(rivals), ids(earlier));
            Ok(())
        };
        context.status.report(Task::Neighbours, update.await);
        context.status.set_searching(own.is_none());
        // The sender outlives this future, so an early return is always an announcement.
        let _ = timeout(INTERVAL, runs.changed()).await;
    }
}

async fn search(context: &Context, own: TimelineId) -> Result<Vec<(TimelineId, Relation)>> {
    let location = &context.location;
    let kept_revisions = context.source.ancestry()?.kept_revisions;
    let own_origin = origin(location, own).await?;
    let mut own_members = members(location, own).await?;
    let mut own_origins = Vec::from_iter(own_origin);
    let mut oldest_ancestor = own_origin;
    let mut found = Vec::new();
    let mut strangers = Vec::new();
    // Newest first, so that the members of each predecessor lead to the one before it.
    for other in timelines(location).await?.into_iter().rev() {
        if other == own {
            continue;
        }
        let other_members = members(location, other).await?;
        if other.cluster != own.cluster || other_members.is_disjoint(&own_members) {
            strangers.push(other);
            continue;
        }
        own_members.extend(other_members);
        let other_origin = origin(location, other).await?;
        own_origins.extend(other_origin);
        let recovery =
            own_origins.iter().find(|origin| origin.cause == Cause::Recovered && origin.parent == other.stamp());
        let recovery = recovery.zip(kept_revisions.get(&other_origin.map_or(0, |origin| origin.fork)));
        let has_more = recovery.is_some_and(|(origin, kept)| origin.parent_revision > *kept);
        let child = oldest_ancestor.filter(|origin| origin.parent == other.stamp());
        if child.is_some() {
            oldest_ancestor = other_origin;
        }
        // Two branches share the timelines before the one in which they parted.
        let is_shared = child.is_some_and(|origin| origin.cause != Cause::Diverged);
        if has_more || branch(other_origin) != branch(own_origin) && !is_shared {
            found.push((other, Relation::Rival));
        } else if recovery.is_some()
            && let Some((_, listed)) = newest_catalog_version(location, other).await?
        {
            let covered = listed.iter().filter(|keyspace| keyspace.is_covered);
            found.extend(covered.map(|keyspace| (other, Relation::WithKeyspace(keyspace.id))));
        }
    }
    if let Some(first) = own_origins.iter().rfind(|origin| origin.cause == Cause::Created) {
        found.extend(strangers.into_iter().map(|other| (other, Relation::Earlier { created_ms: first.time_ms })));
    }
    Ok(found)
}

/// Drops the timelines that are retired or deleted, and those of a cluster that runs beside this one.
async fn unresolved(context: &Context, found: &[(TimelineId, Relation)]) -> Result<Vec<(TimelineId, Relation)>> {
    let location = &context.location;
    let mut remaining: Vec<(TimelineId, Relation)> = Vec::new();
    for &(timeline, relation) in found {
        if let Relation::WithKeyspace(id) = relation
            && !context.source.has_left_out(id)?
        {
            continue;
        }
        // Many keyspaces cost no more requests than one.
        if remaining.last().is_some_and(|(checked, _)| *checked == timeline) {
            remaining.push((timeline, relation));
            continue;
        }
        let Some(head) = newest_head(location, timeline).await? else { continue };
        let shares_url = matches!(relation, Relation::Earlier { created_ms } if head.time_ms > created_ms + SKEW_MS);
        if !shares_url && !is_retired(location, timeline, Some(head)).await? {
            remaining.push((timeline, relation));
        }
    }
    Ok(remaining)
}
