//! Chooses the timeline, base and segments that restore a point.

use super::keyspaces::Keyspaces;
use super::replay::Replayer;
use super::summary::{Point, Timeline, Window, rfc3339, system_time};
use crate::Location;
use crate::catalog::{Catalog, Span, Stored};
use crate::error::{BackupError, Result};
use crate::format::{Base, TimelineId};
use crate::times;
use quorate_core::Revision;
use quorate_crypto::Keyring;
use quorate_node::env::Env;
use quorate_node::{Config, Restored};
use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The point to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// Everything that is archived.
    Latest,
    /// Every write that was acknowledged by this time, and none that was sent after it.
    Time(SystemTime),
    /// The last moment at which the cluster was at this revision.
    Revision(Revision),
}

impl Target {
    /// Parses an RFC 3339 time, such as `2026-03-01T14:30:00Z`.
    ///
    /// # Errors
    /// [`BackupError::Config`] for any other text, including a time without a zone.
    pub fn parse_time(text: &str) -> Result<Self> {
        let expected = "expected an RFC 3339 time with a zone, such as 2026-03-01T14:30:00Z or ...T15:30:00+01:00";
        let time = OffsetDateTime::parse(text.trim(), &Rfc3339).ok().filter(|time| (1970..9999).contains(&time.year()));
        time.map(|time| Self::Time(time.into())).ok_or_else(|| BackupError::Config(expected.into()))
    }

    /// Whether something at this time and revision comes after the target.
    pub(super) fn precedes(self, time_ms: u64, revision: Revision) -> bool {
        match self {
            Self::Latest => false,
            Self::Time(time) => time.duration_since(UNIX_EPOCH).map_or(true, |at| at.as_millis() < time_ms.into()),
            Self::Revision(target) => target < revision,
        }
    }

    pub(super) fn time_ms(self) -> Option<u64> {
        let Self::Time(time) = self else { return None };
        Some(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
    }

    pub(super) fn is_in(self, Window { start, end, .. }: Window) -> bool {
        match self {
            Self::Latest => true,
            Self::Time(time) => (start.time..=end.time).contains(&time),
            Self::Revision(revision) => (start.revision..=end.revision).contains(&revision),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("the latest write"),
            Self::Time(time) => f.write_str(&rfc3339(*time)),
            Self::Revision(revision) => write!(f, "revision {revision}"),
        }
    }
}

/// The objects that restore one point. Get one from [`Archive::plan`](super::Archive::plan).
pub struct Plan {
    timeline: TimelineId,
    pub(super) replayer: Replayer,
    /// The named keyspaces of the timeline. `None` in the plan for one of them.
    pub(super) keyspaces: Option<Arc<Keyspaces>>,
    /// Those of the same cluster's earlier timelines, newest first.
    pub(super) earlier: Vec<Arc<Keyspaces>>,
    pub(super) skipped: Vec<String>,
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
        if let Some(point) = last_point_before_wrong_clock(&span, target) {
            return Err(BackupError::Target(format!(
                "the leader's clock was wrong around {target}, so it is not known which writes after {} (revision {}) \
                 came before it; choose another time, or use --to-revision",
                point.rfc3339(),
                point.revision
            )));
        }
        let is_last = span.end_index >= catalog.end_index();
        let end = if is_last { Target::Latest } else { Target::Time(Window::new(&span).end.time) };
        let earlier = catalogs.iter().zip(keyspaces).rev().filter(|(other, _)| catalog.succeeds(other));
        // Uploads that continue briefly after an archive was deleted leave a timeline with nothing to restore.
        let earlier = earlier.filter(|(other, keyspaces)| !other.bases.is_empty() || !keyspaces.known.is_empty());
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
    /// The named keyspaces are restored too. [`Plan::restore_cluster`] also tells which were left out.
    ///
    /// If it fails or is canceled, it leaves files without an identity, which the caller should remove.
    ///
    /// # Errors
    /// An object is missing or corrupt, a key is missing, the configuration is invalid, or the store or disk fails.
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

/// The windows and problems of each timeline, as indented lines that each start with a newline.
fn describe_timelines(catalogs: &[Catalog]) -> String {
    let mut text = String::new();
    for Timeline { id, windows, problems, .. } in catalogs.iter().map(Timeline::new) {
        for line in windows.iter().map(Window::to_string).chain(problems) {
            text += &format!("\n  timeline {id}: {line}");
        }
    }
    text
}

/// Chooses the timeline to restore. Several clusters can share a URL, so if more than one timeline covers the target
/// and they do not continue each other, this fails. It also fails if the latest write is wanted and cannot be restored.
pub(super) fn choose(catalogs: &[Catalog], target: Target) -> std::result::Result<(&Catalog, Span), &'static str> {
    let mut candidates: Vec<(&Catalog, Span)> = Vec::new();
    for catalog in catalogs {
        let span = catalog.spans().into_iter().rfind(|span| target.is_in(Window::new(span)));
        candidates.extend(span.map(|span| (catalog, span)));
    }
    let has_successor = |catalog: &Catalog| candidates.iter().any(|(other, _)| other.succeeds(catalog));
    let newest = candidates.iter().filter(|(catalog, _)| !has_successor(catalog)).max_by_key(|(_, it)| it.end_time_ms);
    let (catalog, span) = newest.cloned().ok_or("is outside the restorable window")?;

    // A cluster that was restored or recovered takes over from its predecessors, in time and in revisions.
    let start = &catalog.bases[0].0;
    let is_rival = |(other, other_span): &(&Catalog, Span)| {
        // The same cluster may have archived its old entries again, so only a revision can be ambiguous.
        let is_overtaken = catalog.succeeds(other)
            && !matches!(target, Target::Revision(_))
            && other_span.end_revision <= span.end_revision;
        let has_ended = other_span.end_time_ms <= start.time_ms && other_span.end_revision <= start.revision;
        other.home != catalog.home && !is_overtaken && !has_ended
    };
    // Without a base, nothing shows how far a timeline has come.
    let may_be_newer = |other: &Catalog| other.bases.is_empty() && !catalog.succeeds(other);
    let latest_is_unknown = target == Target::Latest && catalogs.iter().any(may_be_newer);
    if latest_is_unknown || candidates.iter().any(is_rival) {
        return Err("could be in more than one timeline; choose one with --timeline");
    }
    let ends_at_gap = span.end_index < catalog.end_index();
    if target == Target::Latest && ends_at_gap {
        return Err("cannot be restored; choose an earlier point with --to-time or --to-revision");
    }
    Ok((catalog, span))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::catalog;
    use crate::format::Home;
    use quorate_core::ClusterId;

    #[test]
    fn a_later_timeline_of_the_same_members_is_chosen_once_it_has_overtaken_the_earlier() {
        let timeline = |created_ms, member, objects| Catalog {
            home: Home::Own(TimelineId::new(ClusterId::new(1), created_ms, None)),
            members: [member].into(),
            ..catalog(objects)
        };
        for (member, objects, target, is_chosen) in [
            (7, "b0 !0-9", Target::Latest, true),
            (7, "b0 !0-3", Target::Latest, false),
            (7, "b0 !0-9", Target::Revision(Revision::new(4)), false),
            // Another cluster with the same configuration.
            (8, "b0 !0-9", Target::Latest, false),
            (8, "b6 !5-9", Target::Latest, true),
        ] {
            let catalogs = [timeline(1, 7, "b0 !0-5"), timeline(2, member, objects)];
            let chosen = choose(&catalogs, target).ok().map(|(chosen, _)| chosen.home == catalogs[1].home);
            assert_eq!(chosen, is_chosen.then_some(true), "{member} {objects} {target}");
        }
    }

    #[test]
    fn a_timeline_succeeds_one_whose_members_were_all_replaced_and_whose_clock_was_ahead() {
        let timelines = [(1, [1, 2], "b0 !0-3 h3"), (2, [2, 3], "b3 !3-5"), (3, [3, 4], "b5 !5-9")];
        let mut catalogs = timelines.map(|(created_ms, members, objects)| Catalog {
            home: Home::Own(TimelineId::new(ClusterId::new(1), created_ms, None)),
            members: members.into(),
            ..catalog(objects)
        });
        assert!(choose(&catalogs, Target::Latest).is_err());
        crate::catalog::inherit_members(&mut catalogs);
        assert_eq!(choose(&catalogs, Target::Latest).unwrap().1.end_index, 9);
    }
}
