//! Finds where this cluster's archive ends.
//!
//! A cluster id is not enough to recognize it, because two clusters with the same configuration have the same id. A
//! timeline belongs to this cluster only if it lists the data directory of a current member.

use super::clock::now_ms;
use super::context::Context;
use super::encryption;
use super::expected::Expected;
use super::origin::{self, Parent};
use crate::catalog::{self, list, list_back, members, offsets_before, timelines};
use crate::error::Result;
use crate::format::{Cause, Head, Origin, Segment, TimelineId, unrecorded_recovery};
use quorate_node::archive::ArchiveSource;
use std::collections::BTreeSet;

/// How far back to look for the head of an idle keyspace, in turn. Its leader replaces it every 30 seconds.
const HEAD_AGES_MS: [u64; 3] = [120_000, 3_600_000, 86_400_000];

/// The end of a timeline, from which a leader continues.
pub(super) struct Tail {
    pub timeline: TimelineId,
    /// The data directories that the timeline lists.
    pub members: BTreeSet<u64>,
    pub segment: Option<Segment>,
    pub head: Option<Head>,
    /// `None` if an earlier version began the timeline.
    pub origin: Option<Origin>,
    /// The heads of other writers whose segments agree with the log.
    pub checked_heads: Vec<Head>,
}

impl Tail {
    fn new(timeline: TimelineId, origin: Option<Origin>) -> Self {
        Self { timeline, members: BTreeSet::new(), segment: None, head: None, origin, checked_heads: Vec::new() }
    }

    /// What the audit may expect before any further upload.
    pub(super) fn expected(&self) -> Expected {
        let Self { timeline, segment, .. } = *self;
        Expected { timeline, members: self.members.clone(), segment, base_next: None, verdict: None }
    }

    /// Begins a timeline that sorts after all others with this cluster's ID.
    pub(super) async fn begin(context: &Context, cause: Cause, parent: Option<&Self>) -> Result<Self> {
        let cluster = context.node.cluster_id();
        let newest = timelines(&context.location).await?.into_iter().rfind(|other| other.cluster == cluster);
        let timeline = TimelineId::new(cluster, now_ms(), newest.max(parent.map(|parent| parent.timeline)));
        let parent = parent.map(|&Self { timeline, origin, segment, .. }| Parent { timeline, origin, segment });
        Ok(Self::new(timeline, Some(origin::record(context, timeline, cause, parent).await?)))
    }
}

pub(super) async fn own_timeline(context: &Context) -> Result<Option<Tail>> {
    let Some(tail) = own_timeline_without_head(context).await? else { return Ok(None) };
    Ok(Some(Tail { head: newest_head(context, tail.timeline).await?, ..tail }))
}

/// Searches backwards from where this member's log suggests, and so passes over few of the heads that were deleted.
async fn newest_head(context: &Context, timeline: TimelineId) -> Result<Option<Head>> {
    let location = &context.location;
    let mut offsets = Vec::new();
    if location.may_keep_versions() {
        let near_end = offsets_before(context.source.next_index());
        if let Some((segment, _)) = list_back(location, timeline, near_end, |_: &Segment| true).await?.pop() {
            let Segment { first, next, .. } = segment;
            let idle_times = HEAD_AGES_MS.iter().map(|age_ms| now_ms().saturating_sub(*age_ms));
            let idle_times = idle_times.filter(|time_ms| *time_ms > segment.time_ms);
            offsets.extend(idle_times.map(|time_ms| Head { first, next, time_ms }.to_string()));
            offsets.push(format!("{first:020}"));
            offsets.extend(offsets_before(first));
        }
    }
    Ok(list_back(location, timeline, offsets, |_: &Head| true).await?.pop().map(|(head, _)| head))
}

async fn own_timeline_without_head(context: &Context) -> Result<Option<Tail>> {
    let location = &context.location;
    let own = context.source.data_dir_ids();
    for timeline in timelines(location).await?.into_iter().rev().filter(|id| id.cluster == context.node.cluster_id()) {
        let members = members(location, timeline).await?;
        if own.is_disjoint(&members) {
            continue;
        }
        let origin = catalog::origin(location, timeline).await?;
        if origin::is_on_own_branch(context, timeline, origin).await? {
            return Ok(Some(Tail { members, ..Tail::new(timeline, origin) }));
        }
    }
    Ok(None)
}

/// The index of an entry that is archived, along with everything before it. 0 if this member's log has none.
pub(super) async fn archived_index(context: &Context) -> Result<u64> {
    let Some(tail) = own_timeline_without_head(context).await? else { return Ok(0) };
    let after = format!("{:020}", context.source.first_index());
    Ok(list::<Head>(&context.location, tail.timeline, Some(&after)).await?.pop().map_or(0, |(head, _)| head.first))
}

/// Returns the tail of this cluster's timeline, or a new timeline if there is none that agrees with the log.
pub(super) async fn find_tail(context: &Context) -> Result<Tail> {
    context.location.create_private_directory().await?;
    let Some(mut tail) = own_timeline(context).await? else {
        let is_lost = context.location.was_seen_before() && timelines(&context.location).await?.is_empty();
        let tail = Tail::begin(context, origin::first_cause(context)?, None).await?;
        if is_lost {
            tracing::error!("the backup's directory has lost its contents; starting a new timeline");
            context.status.gap();
        }
        return Ok(tail);
    };
    let after = tail.head.map(|head| format!("{:020}", head.first));
    let mut segments = list::<Segment>(&context.location, tail.timeline, after.as_deref()).await?;
    if segments.is_empty() && after.is_some() {
        segments = list(&context.location, tail.timeline, None).await?;
    }
    let newest = segments.into_iter().max_by_key(|(segment, _)| segment.next);
    encryption::check_tail(context, tail.timeline, newest).await?;
    tail.segment = newest.map(|(segment, _)| segment);
    let Some(segment) = tail.segment else { return Ok(tail) };
    if let Some(cause) = find_break(context, &segment).await? {
        let timeline = tail.timeline.to_string();
        tracing::warn!(
            timeline,
            cause = cause.name(),
            "the archive holds log entries that this cluster lacks; starting a new timeline"
        );
        return Tail::begin(context, cause, Some(&tail)).await;
    }
    Ok(tail)
}

/// Why the keyspace's log does not continue `segment`, the newest in the archive. `None` if it does.
///
/// A recovery from a lost quorum resets the log, so there may be no entry left to compare. The replica's history tells
/// then. An earlier version's small bump shows only as a compaction. A compaction during a gap looks the same and also
/// starts a new history, which costs nothing, because a gap needs a new base anyway.
pub(super) async fn find_break(context: &Context, segment: &Segment) -> Result<Option<Cause>> {
    let source = &context.source;
    // Everything in the archive is committed, so after this the member has applied all of it.
    context.catch_up().await?;
    let hash = context.hash_before(segment.next).await?;
    if hash == Some(segment.last_hash) && !has_forked_after(source, segment) {
        return Ok(None);
    }
    if was_recovered(source, segment) {
        return Ok(Some(Cause::Recovered));
    }
    let is_ahead = segment.next > source.next_index() || segment.revision > *source.revisions().end();
    if is_ahead || hash.is_some() {
        return Ok(Some(Cause::Diverged));
    }
    let is_compacted = *source.revisions().start() > segment.revision;
    if is_compacted {
        record_gap(context, &mut Some(*segment));
    }
    Ok(is_compacted.then_some(Cause::Repaired))
}

/// Whether the replica has been recovered while it ran, after this member archived `segment`.
pub(super) fn was_recovered_since(source: &ArchiveSource, segment: Option<Segment>) -> bool {
    segment.is_some_and(|segment| segment.next < source.next_index() && has_forked_after(source, &segment))
}

fn has_forked_after(source: &ArchiveSource, segment: &Segment) -> bool {
    source.ancestry().is_ok_and(|ancestry| ancestry.fork_index >= segment.next)
}

/// Earlier versions did not record their recoveries, so a jump of the index or the revision counts too.
pub(super) fn was_recovered(source: &ArchiveSource, segment: &Segment) -> bool {
    // The revision is read first, so that the index accounts for all of it.
    let revision = *source.revisions().end();
    has_forked_after(source, segment) || unrecorded_recovery::was_recovered(segment, source.next_index(), revision)
}

/// Gives up on the tail if the entries after it have been purged.
pub(super) fn record_gap(context: &Context, tail: &mut Option<Segment>) {
    // A recovery is no gap: the writer needs the tail to notice that it must begin a new history.
    if was_recovered_since(&context.source, *tail) {
        return;
    }
    if let Some(segment) = tail.take_if(|segment| segment.next < context.source.first_index()) {
        tracing::error!(
            keyspace = context.node.keyspace_name(),
            last_archived_index = segment.next - 1,
            "the backup has a gap: the log was purged before it could be archived; continuing from a new base"
        );
        context.status.gap();
    }
}
