//! Decides which timeline a restore means. Pure.
//!
//! A timeline is chosen only if it has replaced every other one that could be meant. Otherwise a person must choose.

use super::summary::{Timeline, Window};
use super::target::Target;
use crate::catalog::{Catalog, Span, branch};
use crate::format::{Cause, CopyFork};
use quorate_core::Revision;

pub(super) const ONLY_RETIRED: &str =
    "is only in a retired timeline or in that of a copy; choose that one with --timeline";

/// The origin, windows and problems of each timeline, as indented lines that each start with a newline.
pub(super) fn describe_timelines(catalogs: &[Catalog]) -> String {
    let mut text = String::new();
    for timeline in catalogs.iter().map(Timeline::new) {
        let windows = timeline.windows.iter().map(Window::to_string);
        for line in timeline.remarks().into_iter().chain(windows).chain(timeline.problems) {
            text += &format!("\n  timeline {}: {line}", timeline.id);
        }
    }
    text
}

/// A retired timeline is restored only if it is the only one, as when the caller has named it. One that a declared copy
/// wrote is restored only if no other cluster has a timeline here.
pub(super) fn is_eligible(catalogs: &[Catalog], catalog: &Catalog) -> bool {
    let began_as_copy = |catalog: &Catalog| catalog.origin.is_some_and(|origin| origin.cause == Cause::Copied);
    let is_of_copy = |catalog| with_predecessors(catalogs, catalog).any(began_as_copy);
    let is_set_aside = catalog.is_retired || (is_of_copy(catalog) && !catalogs.iter().all(is_of_copy));
    !is_set_aside || catalogs.len() == 1
}

/// Chooses the timeline to restore. Fails if several could be meant, or if the latest write is wanted and cannot be
/// restored.
pub(super) fn choose(catalogs: &[Catalog], target: Target) -> Result<(&Catalog, Span), &'static str> {
    let eligible = || catalogs.iter().filter(|catalog| is_eligible(catalogs, catalog));
    let candidates: Vec<_> = eligible().filter_map(|catalog| Some((catalog, span_with(catalog, target)?))).collect();
    let has_successor = |catalog: &Catalog| candidates.iter().any(|(other, _)| other.succeeds(catalog));
    let newest =
        candidates.iter().filter(|(catalog, _)| !has_successor(catalog)).max_by_key(|(_, span)| span.end_time_ms);
    let Some((catalog, span)) = newest.cloned() else {
        let is_set_aside =
            catalogs.iter().any(|catalog| !is_eligible(catalogs, catalog) && span_with(catalog, target).is_some());
        return Err(if is_set_aside { ONLY_RETIRED } else { "is outside the restorable window" });
    };
    let has_rival =
        eligible().any(|other| other.home != catalog.home && is_rival(catalogs, (catalog, &span), other, target));
    if has_rival || may_be_drill(catalogs, catalog) {
        return Err("could be in more than one timeline; choose one with --timeline");
    }
    let ends_at_gap = span.end_index < catalog.end_index();
    if target == Target::Latest && ends_at_gap {
        return Err("cannot be restored; choose an earlier point with --to-time or --to-revision");
    }
    Ok((catalog, span))
}

/// Whether a timeline's cluster was restored as a copy, while the archive has another that could be the original. A
/// drill and a real restore on new hosts look alike, so only the operator knows which of the two is production.
pub(super) fn may_be_drill(catalogs: &[Catalog], catalog: &Catalog) -> bool {
    let is_other = |other: &&Catalog| other.home != catalog.home && !other.is_of_same_cluster(catalog);
    let mut others = catalogs.iter().filter(is_other).filter(|other| is_eligible(catalogs, other));
    others.any(|other| with_predecessors(catalogs, catalog).any(|own| is_copy_beside(catalogs, own, other)))
}

/// Whether `own` went through a restore as a copy that `other` did not.
fn is_copy_beside(catalogs: &[Catalog], own: &Catalog, other: &Catalog) -> bool {
    if !own.copies.is_empty() {
        let is_shared = |copy: &CopyFork| other.copies.contains(copy) || other.forks.contains(&copy.0);
        return own.copies.iter().any(|copy| *copy != CopyFork::NONE && !is_shared(copy));
    }
    // Version 0.4.0 did not record it, so the addresses decide, as they did at the restore.
    let Some(origin) = own.origin.filter(|origin| origin.cause == Cause::Restored) else { return false };
    let is_descendant = other.forks.contains(&origin.fork);
    let mut earlier_founders = catalogs
        .iter()
        .filter(|earlier| earlier.home == other.home || earlier.is_of_same_cluster(other))
        .flat_map(|earlier| &earlier.founders);
    !is_descendant && !earlier_founders.any(|earlier| own.founders.iter().any(|own| own.shares_url_with(earlier)))
}

fn span_with(catalog: &Catalog, target: Target) -> Option<Span> {
    catalog.spans().into_iter().rfind(|span| target.is_in(Window::new(span)))
}

/// Whether `other` could be meant instead of the chosen timeline.
fn is_rival(catalogs: &[Catalog], (chosen, span): (&Catalog, &Span), other: &Catalog, target: Target) -> bool {
    if other.bases.is_empty() {
        // Nothing shows how far it has come.
        return target == Target::Latest && !with_branch_points(catalogs, chosen).any(|later| later.succeeds(other));
    }
    let is_replaced = with_branch_points(catalogs, chosen).any(|later| replaces(catalogs, later, other));
    let started_empty = with_predecessors(catalogs, chosen)
        .any(|catalog| catalog.origin.is_some_and(|origin| origin.cause == Cause::Created));
    let may_descend = if chosen.is_of_same_cluster(other) { is_replaced } else { !started_empty };
    let start = &chosen.bases[0].0;
    let took_over_from = |other: &Span| may_descend && other.end_time_ms <= start.time_ms;

    if let Some(other_span) = span_with(other, target) {
        // The same cluster may have archived its old entries again, so only a revision can be ambiguous.
        let is_overtaken =
            is_replaced && !matches!(target, Target::Revision(_)) && other_span.end_revision <= span.end_revision;
        let has_ended = took_over_from(&other_span) && other_span.end_revision <= start.revision;
        return !is_overtaken && !has_ended;
    }
    // A cluster that was lost just before the target does not hold it, while a drill that ran beside it does.
    let Some(target_ms) = target.time_ms() else { return false };
    let last_before = other.spans().into_iter().rfind(|span| span.start_time_ms <= target_ms);
    let is_same_chain = is_replaced || replaces(catalogs, other, chosen);
    !is_same_chain && last_before.is_some_and(|span| !took_over_from(&span))
}

/// Whether `later` succeeds `earlier`, and the members that a recovery left behind have not gone on writing there. If
/// they have, a further recovery after their last write has ended that split brain.
pub(super) fn replaces(catalogs: &[Catalog], later: &Catalog, earlier: &Catalog) -> bool {
    let origins = with_predecessors(catalogs, later).filter_map(|catalog| catalog.origin);
    let recoveries: Vec<_> = origins.filter(|origin| origin.cause == Cause::Recovered).collect();
    let left = recoveries.iter().filter(|origin| origin.parent == earlier.home.timeline().stamp());
    let left_at = left.map(|origin| origin.parent_revision).max().filter(|left_at| *left_at != Revision::ZERO);
    let later_writes = earlier.segments.iter().filter(|(segment, _)| left_at.is_some_and(|at| segment.revision > at));
    let last_write_ms = later_writes.map(|(segment, _)| segment.time_ms).max();
    let is_settled = last_write_ms.is_none_or(|time_ms| recoveries.iter().any(|origin| origin.time_ms > time_ms));
    later.succeeds(earlier) && is_settled
}

/// A timeline, and those from which its history [diverged](Cause::Diverged). It shares the predecessors of each.
fn with_branch_points<'a>(catalogs: &'a [Catalog], last: &'a Catalog) -> impl Iterator<Item = &'a Catalog> {
    std::iter::successors(Some(last), |later| {
        let own = || catalogs.iter().filter(|catalog| catalog.is_of_same_cluster(later));
        let find = |stamp| own().find(|catalog| catalog.home.timeline().stamp() == stamp);
        let parent = find(find(branch(later.origin))?.origin?.parent)?;
        (parent.home.timeline() < later.home.timeline()).then_some(parent)
    })
}

fn with_predecessors<'a>(catalogs: &'a [Catalog], last: &'a Catalog) -> impl Iterator<Item = &'a Catalog> {
    catalogs.iter().filter(|catalog| last.succeeds(catalog)).chain([last])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::summary::system_time;
    use crate::catalog::tests::catalog;
    use crate::format::{Founder, Home, Origin, TimelineId};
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

    /// A timeline that ends at 5, and a later one whose writer found the first at `parent_revision`.
    fn pair(cause: Cause, parent_revision: i64, objects: &str) -> [Catalog; 2] {
        let first = Catalog { members: [7].into(), ..catalog("b0 !0-5") };
        let origin = Origin {
            cause,
            time_ms: 2,
            fork: 0,
            parent: first.home.timeline().stamp(),
            parent_revision: Revision::new(parent_revision),
            branch: u64::from(cause == Cause::Diverged),
            anchor_next: 0,
            anchor_hash: 0,
        };
        let second = Catalog {
            home: Home::Own(TimelineId::new(ClusterId::new(1), 2, None)),
            members: [if matches!(cause, Cause::Created | Cause::Restored | Cause::Copied) { 8 } else { 7 }].into(),
            origin: Some(origin),
            copies: [CopyFork::NONE].into(),
            ..catalog(objects)
        };
        [first, second]
    }

    #[test]
    fn a_recovery_replaces_another_only_if_its_replicas_know_that_one() {
        for (forks, is_chosen) in [(vec![2], false), (vec![1, 2], true)] {
            let mut catalogs = pair(Cause::Recovered, 5, "b6 !5-9");
            catalogs[0].origin = catalogs[1].origin.map(|origin| Origin { fork: 1, parent: 0, ..origin });
            catalogs[1].forks.extend(forks);
            assert_eq!(choose(&catalogs, Target::Latest).is_ok(), is_chosen);
        }
    }

    #[test]
    fn the_side_that_an_operator_kept_replaces_the_one_that_went_on_writing() {
        for (kept_ms, is_chosen) in [(4, false), (6, true)] {
            let [original, recovered] = pair(Cause::Recovered, 3, "b6 !5-9");
            let parent = recovered.home.timeline().stamp();
            let kept = Catalog {
                home: Home::Own(TimelineId::new(ClusterId::new(1), kept_ms, None)),
                members: [7].into(),
                origin: recovered.origin.map(|origin| Origin {
                    time_ms: kept_ms,
                    parent,
                    parent_revision: Revision::new(9),
                    ..origin
                }),
                ..catalog("b10 !9-12")
            };
            let end = choose(&[original, recovered, kept], Target::Latest).ok().map(|(_, span)| span.end_index);
            assert_eq!(end, is_chosen.then_some(12));
        }
    }

    #[test]
    fn a_declared_copy_is_restored_only_on_request() {
        let catalogs = pair(Cause::Copied, 0, "b6 !5-9");
        let end = |catalogs, target| choose(catalogs, target).map(|(_, span)| span.end_index);
        assert_eq!(end(&catalogs, Target::Latest), Ok(5));
        assert_eq!(end(&catalogs, Target::Time(system_time(8))), Err(ONLY_RETIRED));
        assert_eq!(end(&catalogs[1..], Target::Latest), Ok(9));
    }

    #[test]
    fn a_cluster_that_was_restored_as_a_copy_does_not_take_over_until_the_original_is_retired() {
        let mut catalogs = pair(Cause::Restored, 0, "b6 !5-9");
        catalogs[1].copies = [CopyFork(3)].into();
        for target in [Target::Latest, Target::Time(system_time(8)), Target::Revision(Revision::new(8))] {
            assert!(choose(&catalogs, target).is_err(), "{target}");
        }
        assert!(choose(&catalogs, Target::Time(system_time(3))).is_ok(), "only the original existed");
        catalogs[0].is_retired = true;
        assert!(choose(&catalogs, Target::Latest).is_ok());
    }

    #[test]
    fn a_replacement_takes_over_from_the_copy_that_it_was_restored_from() {
        let mut catalogs = pair(Cause::Restored, 0, "b6 !5-9");
        catalogs.iter_mut().for_each(|catalog| catalog.copies = [CopyFork(3)].into());
        assert!(choose(&catalogs, Target::Latest).is_ok());
    }

    #[test]
    fn a_restore_by_an_earlier_version_takes_over_only_at_the_same_address() {
        for (founder, is_chosen) in [("b (http://a:2380)", true), ("a (http://spare:2380)", false)] {
            let mut catalogs = pair(Cause::Restored, 0, "b6 !5-9");
            catalogs[0].founders.extend(Founder::parse("a (http://a:2380)"));
            catalogs[1].founders.extend(Founder::parse(founder));
            catalogs[1].copies.clear();
            assert_eq!(choose(&catalogs, Target::Latest).is_ok(), is_chosen, "{founder}");
        }
    }

    #[test]
    fn a_point_in_a_retired_timeline_is_not_called_lost() {
        let mut catalogs = pair(Cause::Restored, 0, "b6 !5-9");
        catalogs[0].is_retired = true;
        assert_eq!(choose(&catalogs, Target::Time(system_time(3))).err(), Some(ONLY_RETIRED));
    }

    #[test]
    fn a_later_timeline_is_chosen_only_if_the_earlier_is_replaced_or_retired() {
        for (incident, mut catalogs, is_chosen) in [
            ("a restore", pair(Cause::Restored, 0, "b6 !5-9"), true),
            ("a drill", pair(Cause::Restored, 0, "b3 !2-9"), false),
            ("lost volumes", pair(Cause::Created, 0, "b6 !5-9"), false),
            ("reverted machines", pair(Cause::Diverged, 5, "b6 !5-9"), false),
            ("a recovery", pair(Cause::Recovered, 5, "b6 !5-9"), true),
            ("a recovery beside the majority", pair(Cause::Recovered, 3, "b6 !5-9"), false),
            ("lost objects", pair(Cause::Repaired, 3, "b0 !0-9"), true),
        ] {
            for target in [Target::Latest, Target::Time(system_time(8))] {
                for is_retired in [false, true] {
                    catalogs[0].is_retired = is_retired;
                    let end = choose(&catalogs, target).ok().map(|(_, span)| span.end_index);
                    assert_eq!(end, (is_chosen || is_retired).then_some(9), "{incident}, {target}");
                }
            }
        }
    }
}
