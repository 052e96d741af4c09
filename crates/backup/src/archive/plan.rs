//! Chooses the timeline, base and segments that restore a point.

use super::choice::{choose, describe_timelines};
use super::keyspaces::Keyspaces;
use super::replay::Replayer;
use super::summary::{Point, Window, system_time};
use super::target::Target;
use crate::Location;
use crate::catalog::{Catalog, Span, Stored};
use crate::error::{BackupError, Result};
use crate::format::{Base, Cause, TimelineId};
use crate::times;
use quorate_core::Revision;
use quorate_crypto::Keyring;
use quorate_node::env::Env;
use quorate_node::{Config, RestorePurpose, Restored};
use std::sync::Arc;

/// The objects that restore one point. Get one from [`Archive::plan`](super::Archive::plan).
pub struct Plan {
    timeline: TimelineId,
    pub(super) replayer: Replayer,
    /// The named keyspaces of the timeline. `None` in the plan for one of them.
    pub(super) keyspaces: Option<Arc<Keyspaces>>,
    /// Those of the same cluster's earlier timelines, newest first.
    pub(super) earlier: Vec<Arc<Keyspaces>>,
    pub(super) skipped: Vec<String>,
    pub(super) declared: Option<RestorePurpose>,
    /// The end of the chosen window.
    pub(super) end: Target,
    ends_early: Option<Point>,
}

impl Plan {
    pub(super) fn new(
        location: &Location,
        catalogs: &[Catalog],
        keyspaces: &[Arc<Keyspaces>],
        target: Target,
    ) -> Result<Self> {
        let (catalog, span) = choose(catalogs, target)
            .map_err(|reason| BackupError::Target(format!("{target} {reason}:{}", describe_timelines(catalogs))))?;
        let is_stand_in = |catalog: &Catalog| is_stand_in(catalogs, keyspaces, catalog);
        if is_stand_in(catalog) {
            return Err(BackupError::Target(format!(
                "the cluster was empty at {target}, as after the loss of its volumes; choose another point, or that \
                 timeline with --timeline:{}",
                describe_timelines(catalogs)
            )));
        }
        check_clock(&span, target)?;
        let is_last = span.end_index >= catalog.end_index();
        let end = if is_last { Target::Latest } else { Target::Time(Window::new(&span).end.time) };
        let earlier = catalogs.iter().zip(keyspaces).rev().filter(|(other, _)| catalog.succeeds(other));
        // Uploads that continue briefly after an archive was deleted leave a timeline with nothing to restore.
        let earlier = earlier.filter(|(other, keyspaces)| !other.bases.is_empty() || !keyspaces.known.is_empty());
        let earlier = earlier.filter(|(other, _)| !is_stand_in(other));
        let earlier = earlier.map(|(_, keyspaces)| keyspaces.clone()).collect();
        let keyspaces = keyspaces.iter().find(|it| it.timeline == catalog.home.timeline()).cloned();
        let ends_early = keyspaces.as_ref().and_then(|keyspaces| keyspaces.early_end(&span, target));
        Ok(Self { keyspaces, earlier, end, ..Self::of_keyspace(location, catalog, span, target, ends_early) })
    }

    pub(super) fn of_keyspace(
        location: &Location,
        catalog: &Catalog,
        span: Span,
        target: Target,
        ends_early: Option<Point>,
    ) -> Self {
        Self {
            timeline: catalog.home.timeline(),
            replayer: Replayer::restoring(location, catalog, trim(span, target), target),
            keyspaces: None,
            earlier: Vec::new(),
            skipped: Vec::new(),
            declared: None,
            end: Target::Latest,
            ends_early,
        }
    }

    /// Where the backup of the plan's keyspace ends, if that is before the target or the rest of the archive. The
    /// plan restores this point instead, and any later write is missing.
    pub fn ends_early(&self) -> Option<Point> {
        self.ends_early
    }

    /// The id of the chosen timeline.
    pub fn timeline(&self) -> String {
        self.timeline.to_string()
    }

    /// The id of the timeline that the same cluster wrote before it was recovered, or before a gap. `None` in the plan
    /// for a named keyspace.
    pub fn previous_timeline(&self) -> Option<String> {
        self.earlier.first().map(|keyspaces| keyspaces.timeline.to_string())
    }

    /// Creates a member of a new cluster in a data directory that the caller has [claimed](quorate_node::claim). With a
    /// keyring, that directory is encrypted too. Calls `progress` with the completed and total bytes, and blocks on
    /// disk I/O between them. For `revision_bump`, see [`quorate_node::Restore`].
    ///
    /// The named keyspaces are restored too. [`Plan::restore_cluster`] also tells what became of each.
    ///
    /// If it fails or is canceled, it leaves files without an identity, which the caller should remove.
    ///
    /// # Errors
    /// An object is missing or corrupt, a key is missing, the configuration is invalid, or the store or disk fails.
    /// [`BackupError::Keyspace`] names a keyspace whose backup cannot be read, and [`BackupError::Incomplete`] those that
    /// the archive lacks. See [`Plan::skip_keyspace`].
    pub async fn restore(
        &self,
        config: &Config,
        keyring: Option<&Keyring>,
        revision_bump: u64,
        env: &Arc<dyn Env>,
        progress: impl FnMut(u64, u64) + Send,
    ) -> Result<Restored> {
        Ok(self.restore_cluster(config, keyring, revision_bump, env, progress).await?.member)
    }
}

/// Whether a timeline is that of members which formed an empty cluster, only to recover a retired one's data.
fn is_stand_in(catalogs: &[Catalog], keyspaces: &[Arc<Keyspaces>], catalog: &Catalog) -> bool {
    let has_keyspaces =
        keyspaces.iter().any(|named| named.timeline == catalog.home.timeline() && !named.known.is_empty());
    let has_writes = catalog.spans().iter().any(|span| span.end_revision > Revision::INITIAL);
    let began = |catalog: &Catalog, cause| catalog.origin.is_some_and(|origin| origin.cause == cause);
    began(catalog, Cause::Created)
        && !has_keyspaces
        && !has_writes
        && catalogs.iter().any(|later| began(later, Cause::Recovered) && later.succeeds(catalog))
        && catalogs.iter().any(|other| other.is_retired)
}

/// Fails if it is not known which writes came before the target.
pub(super) fn check_clock(span: &Span, target: Target) -> Result<()> {
    let Some(point) = last_point_before_wrong_clock(span, target) else { return Ok(()) };
    Err(BackupError::Target(format!(
        "the leader's clock was wrong around {target}, so it is not known which writes after {} (revision {}) came \
         before it; choose another time, or use --to-revision",
        point.rfc3339(),
        point.revision
    )))
}

/// If the writes around the target have times that cannot be trusted, returns the last point before them.
pub(super) fn last_point_before_wrong_clock(span: &Span, target: Target) -> Option<Point> {
    let times = span.segment_times();
    let late = times::first_after(&times, span.start_time_ms, target.time_ms()?)?;
    if !times::is_contradicted(&times, span.start_time_ms, late) {
        return None;
    }
    for (segment, _) in span.segments[..late].iter().rev() {
        let has_plausible_time = segment.time_ms >= span.start_time_ms;
        if has_plausible_time && segment.revision != Revision::ZERO {
            return Some(Point { time: system_time(segment.time_ms), revision: segment.revision });
        }
    }
    Some(Window::new(span).start)
}

/// Drops the bases and segments after the target.
pub(super) fn trim(mut span: Span, target: Target) -> Span {
    // The first segment that ends after the target may still begin before it, so it is the last one to keep.
    let last = match target.time_ms() {
        Some(target_ms) => times::first_after(&span.segment_times(), span.start_time_ms, target_ms),
        None => span.segments.iter().position(|(segment, _)| target.precedes(segment.time_ms, segment.revision)),
    };
    let end_index = last.map_or(u64::MAX, |last| span.segments[last].0.next);
    let is_usable = |(base, _): &Stored<Base>| {
        let is_plausible = target.time_ms().is_none() || base.time_ms >= span.start_time_ms;
        base.next <= end_index && is_plausible && !target.precedes(base.time_ms, base.revision)
    };
    let newest = span.bases.iter().rposition(is_usable).unwrap_or(0);
    span.bases.truncate(newest + 1);
    span.segments.truncate(last.map_or(usize::MAX, |last| last + 1));
    span
}
