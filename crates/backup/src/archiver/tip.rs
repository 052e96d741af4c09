//! Checks before an upload that the timeline still ends in this cluster's history.
//!
//! Every writer announces itself with a head. Listing the few heads is cheap in every store, so the segments are listed
//! only when there is a head from another writer: a deposed leader, or a copy of this cluster.

use super::context::Context;
use super::resume::Tail;
use crate::catalog::list;
use crate::error::Result;
use crate::format::{ForkRequest, Head, Name, Segment};

/// The most segments of other writers that one check compares with the log.
const COMPARISONS_MAX: usize = 64;

/// Returns why the timeline must not be continued, if another writer has added entries that this cluster lacks.
pub(super) async fn find_mismatch(context: &Context, tail: &mut Tail) -> Result<Option<String>> {
    let after = tail.head.map(|head| format!("{:020}", head.first));
    // This member's earlier heads have left delete markers. A writer whose head sorts before its own sees that one.
    let own = tail.head.map(|head| head.to_string());
    let heads = list::<Head>(&context.location, tail.timeline, own.as_deref()).await?;
    let others: Vec<_> = heads.into_iter().map(|(head, _)| head).filter(|head| Some(*head) != tail.head).collect();
    // A head that only confirms the same segment adds no entries.
    let is_news = |head: &Head| {
        tail.head.is_none_or(|own| (own.first, own.next) != (head.first, head.next))
            && !tail.checked_heads.contains(head)
    };
    if others.iter().any(is_news) {
        let segments = list::<Segment>(&context.location, tail.timeline, after.as_deref()).await?;
        let segments = segments.into_iter().map(|(segment, _)| segment).collect();
        if let Some(segment) = find_foreign(context, segments).await? {
            return Ok(Some(format!("{} was written by a copy of a data directory", segment.path(tail.timeline))));
        }
    }
    tail.checked_heads = others;
    Ok(None)
}

/// Returns why the timeline must not be continued, if the leader of a named keyspace has found a mismatch.
pub(super) async fn find_fork_request(context: &Context, tail: &Tail) -> Result<Option<String>> {
    if !context.is_cluster() || context.source.catalog()?.is_empty() {
        return Ok(None);
    }
    let request = list::<ForkRequest>(&context.location, tail.timeline, None).await?.pop();
    Ok(request.map(|(keyspace, _)| format!("it holds log entries that the keyspace with ID {keyspace} lacks")))
}

/// Looks among the last of `segments` for one with entries that this cluster never committed.
pub(super) async fn find_foreign(context: &Context, segments: Vec<Segment>) -> Result<Option<Segment>> {
    for segment in segments.into_iter().rev().take(COMPARISONS_MAX) {
        if is_foreign(context, &segment).await? {
            return Ok(Some(segment));
        }
    }
    Ok(None)
}

/// Whether the segment holds entries that this cluster never committed.
pub(super) async fn is_foreign(context: &Context, segment: &Segment) -> Result<bool> {
    if segment.next > context.source.next_index() {
        // This member may have been deposed without knowing it.
        context.catch_up().await?;
    }
    let is_ahead = segment.next > context.source.next_index();
    Ok(is_ahead || context.contradicts(segment.next, segment.last_hash).await?)
}
