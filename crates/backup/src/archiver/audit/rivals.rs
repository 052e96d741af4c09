//! Finds other timelines that list this cluster's data directories, and that a copy of one of them writes.

use super::super::context::Context;
use super::super::expected::Expected;
use crate::catalog::{is_retired, members, newest_head};
use crate::error::Result;
use crate::format::{Head, TimelineId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How many of the newest other timelines are watched. A copy starts a new one, or stays in the one before.
const WATCHED_MAX: usize = 2;
/// A timeline whose head has not changed for this long has no writer. An idle one replaces it every 30 seconds.
const STOPPED_AFTER: Duration = Duration::from_secs(75);

pub(super) enum Rival {
    /// Its writer is running. Moving to a later timeline would only make that writer do the same.
    Active(TimelineId),
    /// Its writer has stopped, but it looks like the successor of this cluster's timeline.
    Newer(TimelineId),
}

/// The head of each watched timeline, and when it last changed.
#[derive(Default)]
pub(super) struct Rivals(BTreeMap<TimelineId, (Head, Option<Instant>)>);

impl Rivals {
    /// `all` are the timelines with this cluster's ID, oldest first.
    pub(super) async fn find(
        &mut self,
        context: &Context,
        expected: &Expected,
        all: &[TimelineId],
    ) -> Result<Option<Rival>> {
        let watched: Vec<_> =
            all.iter().rev().copied().filter(|it| *it != expected.timeline).take(WATCHED_MAX).collect();
        self.0.retain(|other, _| watched.contains(other));
        let mut newer = None;
        for other in watched {
            if members(&context.location, other).await?.is_disjoint(&expected.members) {
                continue;
            }
            let Some(head) = newest_head(&context.location, other).await? else { continue };
            let is_newer = other > expected.timeline;
            let (last_head, changed) = self.0.entry(other).or_insert((head, is_newer.then(Instant::now)));
            if std::mem::replace(last_head, head) != head {
                *changed = Some(Instant::now());
            }
            let has_changed = changed.is_some_and(|changed| changed.elapsed() < STOPPED_AFTER);
            if has_changed && !is_retired(&context.location, other, Some(head)).await? {
                return Ok(Some(Rival::Active(other)));
            }
            newer = newer.or(is_newer.then_some(Rival::Newer(other)));
        }
        Ok(newer)
    }
}
