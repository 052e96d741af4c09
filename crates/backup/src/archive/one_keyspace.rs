//! Takes one named keyspace out of a cluster's archive.

use super::choice::{ONLY_RETIRED, choose, is_eligible, may_be_drill, replaces};
use super::keyspaces::{Keyspaces, Known};
use super::listing::Archive;
use super::plan::{Plan, check_clock};
use super::selection::{Choice, choose_span, select};
use super::summary::{Point, Timeline, Window};
use super::target::Target;
use crate::catalog::{Catalog, Span};
use crate::error::{BackupError, Result};

/// A backup that ends this long before its keyspace's deletion may have been failing at that time.
const DELETION_SLACK_MS: u64 = 10_000;

struct Candidate<'a> {
    /// The default keyspace's objects in the same timeline.
    timeline: &'a Catalog,
    track: &'a Catalog,
    span: Span,
    ends_early: Option<Point>,
}

impl Archive {
    /// Whether the archive knows any keyspace besides the default one, or has lost the catalog that did.
    pub fn has_named_keyspaces(&self) -> bool {
        self.keyspaces.iter().any(|keyspaces| !keyspaces.known.is_empty() || keyspaces.catalog_problem.is_some())
    }

    /// Whether the archive knows a named keyspace with this name, which may have been deleted since.
    pub fn has_keyspace(&self, name: &str) -> bool {
        self.keyspaces.iter().flat_map(|keyspaces| keyspaces.known.values()).any(|known| known.listed.name == name)
    }

    /// Finds the objects that restore `target` in one keyspace, for [`Plan::snapshot`]. A revision is that keyspace's.
    /// The latest write of a deleted keyspace is its last one. See also [`Plan::ends_early`].
    ///
    /// # Errors
    /// [`BackupError::Target`] if no keyspace with this name holds the point, several do, or the leader's clock was
    /// wrong around it; [`BackupError::Missing`].
    pub fn plan_keyspace(&self, name: &str, target: Target) -> Result<Plan> {
        if name == quorate_node::DEFAULT_KEYSPACE {
            return self.plan(target);
        }
        if !self.has_keyspace(name) {
            if let Some(problem) = self.keyspaces.iter().rev().find_map(|it| it.catalog_problem.clone()) {
                return Err(BackupError::Missing(problem));
            }
            let url = self.location.url();
            return Err(BackupError::Target(format!("{url} has no keyspace {name:?}; see `quorate backup list`")));
        }
        // The default keyspace tells which timeline the cluster was in.
        let moment = if matches!(target, Target::Revision(_)) { Target::Latest } else { target };
        let preferred = choose(&self.catalogs, moment).ok().map(|(catalog, _)| catalog.home.timeline());
        let mut candidates = Vec::new();
        let mut damage = None;
        let mut reason = "is outside the restorable window";
        for (timeline, keyspaces) in self.catalogs.iter().zip(&self.keyspaces) {
            if Some(keyspaces.timeline) == preferred {
                keyspaces.check_catalog()?;
            }
            let choices = choices(keyspaces, name, target);
            if !is_eligible(&self.catalogs, timeline) {
                if choices.iter().any(|it| matches!(it, Choice::Restore { ends_early: None, .. })) {
                    reason = ONLY_RETIRED;
                }
                continue;
            }
            for choice in choices {
                match choice {
                    Choice::Restore { ends_early: Some(_), .. } if matches!(target, Target::Revision(_)) => {}
                    Choice::Restore { track, span, ends_early } => {
                        candidates.push(Candidate { timeline, track, span, ends_early });
                    }
                    // An older timeline must not stand in for the damaged one.
                    Choice::Damaged(missing) if Some(keyspaces.timeline) == preferred => {
                        return Err(BackupError::Missing(missing));
                    }
                    Choice::NotCovered if Some(keyspaces.timeline) == preferred => {
                        return Err(self.no_plan(name, target, "is not in this archive"));
                    }
                    Choice::Damaged(missing) => damage = Some(BackupError::Missing(missing)),
                    Choice::NotArchived if target == Target::Latest => reason = "is not archived yet",
                    Choice::Absent(_) | Choice::NotCovered | Choice::NotArchived => {}
                }
            }
        }
        let is_preferred = |candidate: &Candidate| Some(candidate.timeline.home.timeline()) == preferred;
        if moment == target && candidates.iter().any(is_preferred) {
            candidates.retain(is_preferred);
        } else if moment == target {
            let timelines: Vec<_> = candidates.iter().map(|candidate| candidate.timeline).collect();
            candidates
                .retain(|candidate| !timelines.iter().any(|other| replaces(&self.catalogs, other, candidate.timeline)));
        }
        match candidates.pop() {
            Some(Candidate { timeline, track, span, ends_early })
                if candidates.is_empty() && !may_be_drill(&self.catalogs, timeline) =>
            {
                check_clock(&span, target)?;
                let is_superseded =
                    target == Target::Latest && preferred.is_some_and(|it| it != timeline.home.timeline());
                let ends_early = ends_early.or(is_superseded.then(|| Window::new(&span).end));
                Ok(Plan::of_keyspace(&self.location, track, span, target, ends_early))
            }
            Some(_) => Err(self.no_plan(name, target, "is ambiguous; choose with --timeline or --to-time")),
            None => Err(damage.unwrap_or_else(|| self.no_plan(name, target, reason))),
        }
    }

    fn no_plan(&self, name: &str, target: Target, reason: &str) -> BackupError {
        let mut message = format!("{target} of keyspace {name} {reason}:");
        for (catalog, keyspaces) in self.catalogs.iter().zip(&self.keyspaces) {
            // A name has a summary for each of its uses, and only the first one gets the remarks.
            let mut remarks = Timeline::new(catalog).remarks();
            for summary in keyspaces.summaries().into_iter().filter(|summary| summary.name == name) {
                let zones = (!summary.is_covered).then(|| "limited to some zones; use its own backup URL".to_owned());
                let lines = summary.windows.iter().map(ToString::to_string).chain(summary.problems).chain(zones);
                let lines = remarks.drain(..).chain(lines);
                message.extend(lines.map(|line| format!("\n  timeline {}: {line}", keyspaces.timeline)));
            }
        }
        BackupError::Target(message)
    }
}

/// A name can be used again after a deletion. A time tells those keyspaces apart, but a revision does not.
fn choices<'a>(keyspaces: &'a Keyspaces, name: &str, target: Target) -> Vec<Choice<'a>> {
    let mut named = keyspaces.known.values().filter(|known| known.listed.name == name);
    let choose = |known: &'a Known| choose_span(known, target);
    match target {
        Target::Latest => {
            let Some(known) = named.next_back() else { return Vec::new() };
            let deleted_ms = keyspaces.deleted_ms(known);
            let choice = choose_latest(known, deleted_ms);
            vec![if deleted_ms.is_some() { choice } else { choice.compared_with(keyspaces, target) }]
        }
        Target::Time(_) => select(keyspaces, target).remove(name).map(|it| it.choice).into_iter().collect(),
        Target::Revision(_) => named.map(choose).collect(),
    }
}

fn choose_latest(known: &Known, deleted_ms: Option<u64>) -> Choice<'_> {
    if !known.listed.is_covered {
        return Choice::NotCovered;
    }
    let mut choice = choose_span(known, Target::Latest);
    if let Choice::Restore { span, ends_early, .. } = &mut choice
        && deleted_ms.is_some_and(|deleted_ms| deleted_ms > span.end_time_ms + DELETION_SLACK_MS)
    {
        *ends_early = Some(Window::new(span).end);
    }
    choice
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::catalog;
    use crate::format::Listed;
    use quorate_core::GroupId;

    #[test]
    fn a_backup_that_stopped_long_before_its_keyspace_was_deleted_ends_early() {
        let listed = Listed { id: GroupId::new(7), name: "gone".into(), is_covered: true };
        let known = Known { listed, first_version: 0, last_version: 0, tracks: vec![catalog("b0 !0-3")], origin: None };
        for (deleted_ms, expected) in [(None, false), (Some(5_000), false), (Some(25_000), true)] {
            let Choice::Restore { ends_early, .. } = choose_latest(&known, deleted_ms) else { panic!("no span") };
            assert_eq!(ends_early.is_some(), expected, "{deleted_ms:?}");
        }
    }
}
