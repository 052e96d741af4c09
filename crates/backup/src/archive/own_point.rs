//! Finds a point in the past of a running keyspace, to read it or to revert to it.
//!
//! Unlike a restore, it follows the keyspace's ID, so it never reaches an earlier keyspace of the same name. Nor does it
//! settle for the last point before a gap, except in a search for the newest write.

use super::listing::Archive;
use super::plan::{last_point_before_wrong_clock, trim};
use super::summary::Window;
use super::target::Target;
use crate::catalog::{Catalog, Span};
use quorate_core::{ClusterId, GroupId, Revision};
use quorate_crypto::Keyring;
use quorate_node::archive::ArchivedLog;

/// The most windows that an error lists.
const WINDOWS_SHOWN: usize = 3;

/// Why the archive lacks a point.
pub(crate) struct Missed {
    /// It names neither the store nor another keyspace.
    pub reason: String,
    /// Whether the point is after the archive's end.
    pub may_arrive: bool,
}

impl Missed {
    pub fn no_backup() -> Self {
        Self { reason: "the backup has nothing of this keyspace; see `quorate status`".into(), may_arrive: true }
    }
}

/// Where an archive has a keyspace.
pub(crate) enum Place<'a> {
    /// It owns the archive.
    Own,
    /// It is one of the cluster's named keyspaces.
    Named(GroupId, &'a str),
    /// It owned the archive until it was deleted, and had this cluster ID.
    Predecessor(ClusterId),
}

impl Archive {
    /// The histories of a keyspace, newest first. `timeline` is the one that the archive's owner writes.
    pub(crate) fn histories(&self, timeline: &str, place: Place<'_>) -> Vec<&Catalog> {
        let Ok(own) = self.position(timeline) else { return Vec::new() };
        let catalogs = |last| self.chain(last).into_iter().map(|at| &self.catalogs[at]).collect();
        match place {
            Place::Own => catalogs(own),
            Place::Named(id, name) => self.tracks(&self.chain(own), id, name),
            Place::Predecessor(cluster) => {
                let is_its = |other: &Catalog| {
                    other.home.timeline().cluster == cluster && !other.members.is_disjoint(&self.catalogs[own].members)
                };
                self.catalogs.iter().rposition(is_its).map(catalogs).unwrap_or_default()
            }
        }
    }

    pub(crate) fn log_until(
        &self,
        histories: &[&Catalog],
        target: Target,
        keyring: Option<&Keyring>,
    ) -> Result<Box<dyn ArchivedLog>, Missed> {
        let Some((track, span)) = spans(histories).find(|(_, span)| target.is_in(Window::new(span))) else {
            return Err(missed(histories, target));
        };
        if last_point_before_wrong_clock(&span, target).is_some() {
            let reason = "the leader's clock was wrong around that time; give a revision instead".into();
            return Err(Missed { reason, may_arrive: false });
        }
        Ok(self.log(track, trim(span, target), target, keyring))
    }

    /// The log that ends with the newest write at or before `revision`. If `can_wait`, it is missed while the archive has
    /// not reached that revision.
    pub(crate) fn log_of_write_until(
        &self,
        histories: &[&Catalog],
        revision: Revision,
        can_wait: bool,
        keyring: Option<&Keyring>,
    ) -> Result<Box<dyn ArchivedLog>, Missed> {
        if can_wait && spans(histories).next().is_none_or(|(_, newest)| newest.end_revision < revision) {
            return Err(Missed { may_arrive: true, ..missed(histories, Target::Revision(revision)) });
        }
        let end_of = |span: &Span| revision.min(span.end_revision);
        let Some((track, span)) = spans(histories).find(|(_, span)| span.bases[0].0.revision < end_of(span)) else {
            return Err(Missed { reason: "the backup has no earlier changes".into(), may_arrive: false });
        };
        let end = end_of(&span);
        let mut span = trim(span, Target::Revision(end));
        span.bases.retain(|(base, _)| base.revision < end);
        Ok(self.log(track, span, Target::Revision(end), keyring))
    }

    /// The histories of a named keyspace in these timelines, newest first.
    fn tracks(&self, chain: &[usize], id: GroupId, name: &str) -> Vec<&Catalog> {
        let mut tracks = Vec::new();
        for keyspaces in chain.iter().map(|at| &self.keyspaces[*at]) {
            let Some(known) = keyspaces.known.get(&id).filter(|known| known.listed.name == name) else { break };
            tracks.extend(known.tracks.iter().rev());
            // It was created in this timeline. A forced cluster may have given out the same ID in an earlier one.
            if known.first_version > 0 {
                break;
            }
        }
        tracks
    }
}

/// Newest first.
fn spans<'a>(histories: &[&'a Catalog]) -> impl Iterator<Item = (&'a Catalog, Span)> {
    histories.iter().flat_map(|track| track.spans().into_iter().rev().map(|span| (*track, span)))
}

fn missed(histories: &[&Catalog], target: Target) -> Missed {
    let windows: Vec<_> = spans(histories).take(WINDOWS_SHOWN).map(|(_, span)| Window::new(&span)).collect();
    let Some(Window { end, .. }) = windows.first() else { return Missed::no_backup() };
    let end_ms = Target::Time(end.time).time_ms().unwrap_or_default();
    let shown: Vec<_> = windows.iter().rev().map(Window::to_string).collect();
    Missed {
        reason: format!(
            "the backup does not have it either; since this keyspace was created, restored or undeleted, it covers \
             {}. Points before an undelete can be read too. Any other history in `quorate backup list` needs \
             `quorate keyspace restore`",
            shown.join(" and ")
        ),
        may_arrive: !target.precedes(end_ms, end.revision),
    }
}
