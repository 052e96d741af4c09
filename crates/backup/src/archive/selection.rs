//! Decides which named keyspaces existed at a point, and which of their objects restore it. Pure.
//!
//! Keyspaces share no log, so a point in the cluster is a time, or the end of the archive.

use super::keyspaces::{Keyspaces, Known};
use super::plan::last_point_before_wrong_clock;
use super::summary::{Point, Window, rfc3339, system_time};
use super::target::Target;
use crate::catalog::{Catalog, Span, point_order};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a restore can do about one keyspace.
pub(super) enum Choice<'a> {
    Restore {
        track: &'a Catalog,
        span: Span,
        /// Where the span ends, if writes between there and the target may be missing.
        ends_early: Option<Point>,
    },
    /// The keyspace did not exist at the target, for this reason.
    Absent(String),
    /// It was limited to some zones.
    NotCovered,
    /// It existed, but nothing from before the target was archived.
    NotArchived,
    /// An object that the target needs is missing.
    Damaged(String),
}

impl Choice<'_> {
    /// Notes whether the backup of a keyspace that still exists stopped before those of the others.
    pub(super) fn compared_with(mut self, keyspaces: &Keyspaces, target: Target) -> Self {
        if let Choice::Restore { span, ends_early, .. } = &mut self {
            *ends_early = ends_early.or(keyspaces.early_end(span, target));
        }
        self
    }
}

pub(super) struct Selected<'a> {
    pub known: &'a Known,
    /// The position of the catalog version that has its settings.
    pub version: usize,
    pub choice: Choice<'a>,
}

/// One choice for each name. A name that was used again stands for the keyspace that had it at the target.
pub(super) fn select(keyspaces: &Keyspaces, target: Target) -> BTreeMap<&str, Selected<'_>> {
    let versions = &keyspaces.versions;
    let current = keyspaces.version_at(target);
    let listed: BTreeMap<_, _> = current.iter().flat_map(|at| &versions[*at].1).map(|it| (it.id, it)).collect();
    let mut selected = BTreeMap::new();
    for (id, known) in &keyspaces.known {
        let is_later = current.is_none_or(|current| known.first_version > current);
        let choice = match listed.get(id) {
            Some(listed) if listed.is_covered => choose_span(known, target).compared_with(keyspaces, target),
            Some(_) => Choice::NotCovered,
            // The catalog is archived a moment after it changes, or after an outage. The keyspace's own log is exact.
            None if is_later => match choose_span(known, target) {
                restore @ Choice::Restore { .. } => restore,
                _ => Choice::Absent("it was created, or first backed up, after this point".into()),
            },
            None => {
                let time = rfc3339(system_time(keyspaces.deleted_ms(known).unwrap_or_default()));
                Choice::Absent(format!("it was deleted at {time}"))
            }
        };
        let version = current.filter(|_| !is_later).unwrap_or(known.first_version);
        let name = known.listed.name.as_str();
        if !matches!(choice, Choice::Absent(_)) || !selected.contains_key(name) {
            selected.insert(name, Selected { known, version, choice });
        }
    }
    selected
}

/// The same keyspace in another timeline. A forced cluster may have lost the end of its catalog, and then gives out an
/// ID again.
fn same_in<'a>(timeline: &'a Keyspaces, keyspace: &Known) -> Option<&'a Known> {
    timeline.known.get(&keyspace.listed.id).filter(|known| known.listed.name == keyspace.listed.name)
}

/// Whether one of the `earlier` timelines, newest first, deleted a keyspace that has had no base since. A later one
/// lists it again only if it began from a survivor that had missed the deletion.
pub(super) fn was_deleted_earlier(earlier: &[Arc<Keyspaces>], keyspace: &Known) -> bool {
    for timeline in earlier {
        let Some(known) = same_in(timeline, keyspace) else { continue };
        if timeline.deleted_ms(known).is_some() {
            return true;
        }
        if known.tracks.iter().any(|track| !track.bases.is_empty()) {
            return false;
        }
    }
    false
}

/// Chooses for a keyspace that has no base in the target's timeline, as when it has had no leader since that began.
/// `earlier` are the same cluster's timelines before it, newest first.
pub(super) fn choose_from_earlier<'a>(earlier: &'a [Arc<Keyspaces>], keyspace: &Known, target: Target) -> Choice<'a> {
    for known in earlier.iter().filter_map(|timeline| same_in(timeline, keyspace)) {
        match choose_span(known, target) {
            Choice::Restore { track, span, .. } => {
                return Choice::Restore { track, ends_early: Some(Window::new(&span).end), span };
            }
            damaged @ Choice::Damaged(_) => return damaged,
            Choice::Absent(_) | Choice::NotCovered | Choice::NotArchived => {}
        }
    }
    Choice::NotArchived
}

/// Chooses the span that holds the target, or else the last one before it.
pub(super) fn choose_span(known: &Known, target: Target) -> Choice<'_> {
    let spans = known.tracks.iter().flat_map(|track| track.spans().into_iter().map(move |span| (track, span)));
    let begun = spans.filter(|(_, span)| !target.precedes(span.start_time_ms, span.bases[0].0.revision));
    let best = begun.max_by_key(|(_, span)| {
        (target.is_in(Window::new(span)), point_order(known.origin, span.end_index, span.end_revision), span.end_index)
    });
    let is_complete = best.as_ref().is_some_and(|(track, span)| match target {
        Target::Latest => {
            span.end_index >= track.end_index() && known.tracks.last().is_some_and(|last| !last.bases.is_empty())
        }
        Target::Time(_) | Target::Revision(_) => target.is_in(Window::new(span)),
    });
    if !is_complete && let Some(missing) = known.tracks.iter().flat_map(Catalog::missing).next() {
        return Choice::Damaged(missing);
    }
    let Some((track, span)) = best else { return Choice::NotArchived };
    let ends_early = last_point_before_wrong_clock(&span, target).or((!is_complete).then(|| Window::new(&span).end));
    Choice::Restore { track, span, ends_early }
}
