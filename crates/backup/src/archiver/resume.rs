//! Finds where this cluster's archive ends.
//!
//! A cluster id is not enough to recognize it, because two clusters with the same configuration have the same id. A
//! timeline belongs to this cluster only if it lists the data directory of a current member.

use super::context::{Context, now_ms};
use super::encryption;
use crate::catalog::{list, members, timelines};
use crate::error::Result;
use crate::format::{Head, Segment, TimelineId};
use crate::history;
use quorate_node::archive::ArchiveSource;
use std::collections::BTreeSet;

/// The end of a timeline, from which a leader continues.
pub(super) struct Tail {
    pub timeline: TimelineId,
    /// The data directories that the timeline lists.
    pub members: BTreeSet<u64>,
    pub segment: Option<Segment>,
    pub head: Option<Head>,
}

impl Tail {
    /// The start of a new timeline, which sorts after `previous`.
    pub(super) fn new(context: &Context, previous: Option<TimelineId>) -> Self {
        let timeline = TimelineId::new(context.node.cluster_id(), now_ms(), previous);
        Self { timeline, members: BTreeSet::new(), segment: None, head: None }
    }
}

pub(super) async fn own_timeline(context: &Context) -> Result<Option<Tail>> {
    let location = &context.location;
    let own = context.source.data_dir_ids();
    for timeline in timelines(location).await?.into_iter().rev().filter(|id| id.cluster == context.node.cluster_id()) {
        let members = members(location, timeline).await?;
        if !own.is_disjoint(&members) {
            let head = list(location, timeline, None).await?.pop().map(|(head, _)| head);
            return Ok(Some(Tail { timeline, members, segment: None, head }));
        }
    }
    Ok(None)
}

/// The index of an entry that is archived, along with everything before it. 0 if there is none.
pub(super) async fn archived_index(context: &Context) -> Result<u64> {
    Ok(own_timeline(context).await?.and_then(|tail| tail.head).map_or(0, |head| head.first))
}

/// Returns the tail of this cluster's timeline, or a new timeline if there is none that agrees with the log.
pub(super) async fn find_tail(context: &Context) -> Result<Tail> {
    context.location.create_private_directory().await?;
    let Some(mut tail) = own_timeline(context).await? else { return Ok(Tail::new(context, None)) };
    let after = tail.head.map(|head| format!("{:020}", head.first));
    let mut segments = list::<Segment>(&context.location, tail.timeline, after.as_deref()).await?;
    if segments.is_empty() && after.is_some() {
        segments = list(&context.location, tail.timeline, None).await?;
    }
    let newest = segments.into_iter().max_by_key(|(segment, _)| segment.next);
    encryption::check_tail(context, tail.timeline, newest).await?;
    tail.segment = newest.map(|(segment, _)| segment);
    let Some(segment) = tail.segment else { return Ok(tail) };
    if !continues(context, &segment).await? {
        let timeline = tail.timeline.to_string();
        tracing::warn!(timeline, "the archive holds log entries that this cluster lacks; starting a new timeline");
        return Ok(Tail::new(context, Some(tail.timeline)));
    }
    Ok(tail)
}

/// Whether the keyspace's log is the one that `segment`, the newest in the archive, was taken from.
///
/// A recovery from a lost quorum resets the log, so there may be no entry left to compare. A large jump of the index or
/// the revision gives it away then, and so does the compaction that comes with a small one. A compaction during a gap
/// looks the same and also starts a new history, which costs nothing, because a gap needs a new base anyway.
pub(super) async fn continues(context: &Context, segment: &Segment) -> Result<bool> {
    let source = &context.source;
    // Everything in the archive is committed, so after this the member has applied all of it.
    context.node.catch_up().await?;
    if segment.next > source.next_index() {
        return Ok(false);
    }
    if let Some(hash) = context.hash_before(segment.next).await? {
        return Ok(hash == segment.last_hash);
    }
    if was_recovered(source, segment) {
        return Ok(false);
    }
    let is_compacted = *source.revisions().start() > segment.revision;
    if is_compacted {
        record_gap(context, &mut Some(*segment));
    }
    Ok(!is_compacted)
}

pub(super) fn was_recovered(source: &ArchiveSource, segment: &Segment) -> bool {
    // The revision is read first, so that the index accounts for all of it.
    let revision = *source.revisions().end();
    history::was_recovered(segment, source.next_index(), revision)
}

/// Gives up on the tail if the entries after it have been purged.
pub(super) fn record_gap(context: &Context, tail: &mut Option<Segment>) {
    if let Some(segment) = tail.take_if(|segment| segment.next < context.source.first_index()) {
        tracing::error!(
            keyspace = context.node.keyspace_name(),
            last_archived_index = segment.next - 1,
            "the backup has a gap: the log was purged before it could be archived; continuing from a new base"
        );
        context.status.gap();
    }
}
