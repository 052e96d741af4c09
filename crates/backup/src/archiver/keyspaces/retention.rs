//! Deletes the expired objects of all named keyspaces. Runs on the default keyspace's leader.
//!
//! Each keyspace keeps its last base before the cutoff and everything after it. A deleted keyspace keeps that until its
//! deletion has expired too. A pack goes once none of its parts is needed, which the log indexes decide.

use super::super::bases::{Retries, check_interval};
use super::super::clock::now_ms;
use super::super::context::Context;
use super::super::status::Task;
use crate::catalog::{list, origin, point_order};
use crate::error::{BackupError, Result};
use crate::format::{Base, CatalogVersion, Listed, Mark, Name, Origin, Part, SharedBase, TimelineId, Track};
use crate::shared::{self, Packs};
use crate::{thinning, times};
use quorate_core::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;
use tokio::time::timeout;

/// Runs periodically, and whenever `timelines` announces one.
pub(in crate::archiver) async fn run(context: &Context, mut timelines: watch::Receiver<Option<TimelineId>>) -> ! {
    let mut backoff = Retries::default();
    loop {
        let timeline = *timelines.borrow_and_update();
        let outcome = match timeline.filter(|_| context.is_cluster() && !context.options.retention.is_zero()) {
            Some(timeline) => apply(context, timeline, context.cutoff_ms()).await,
            None => Ok(()),
        };
        let is_done = outcome.is_ok() && !context.status.has_error(Task::KeyspaceThinning);
        let delay = backoff.after(is_done).unwrap_or_else(|| check_interval(context));
        context.status.report(Task::Retention, outcome);
        // The sender outlives this future, so an early return is always an announcement.
        let _ = timeout(delay, timelines.changed()).await;
    }
}

async fn apply(context: &Context, timeline: TimelineId, cutoff_ms: u64) -> Result<()> {
    let location = &context.location;
    let (versions, _) = shared::catalog_versions(location, timeline).await?;
    // Without every version, it is not known which keyspaces a restore may need.
    if let Some(problem) = versions.problems.into_iter().next() {
        return Err(BackupError::Missing(format!("{problem}; delete it, so that retention can continue")));
    }
    if versions.found.is_empty() {
        context.status.report_corrupt_bases(Task::KeyspaceThinning, &[]);
        return Ok(());
    }
    let heads = shared::heads(location, timeline).await?.found;
    let bases: Vec<SharedBase> = list(location, timeline, None).await?.into_iter().map(|(base, _)| base).collect();
    let all_packs = Packs::list(location, timeline).await?;

    // After the listings, so that it has every keyspace that they mention and that still exists.
    context.catch_up().await?;
    let catalog = context.source.catalog()?;
    let current = catalog.iter().filter(|entry| entry.is_covered).map(|entry| entry.id);
    let first_kept = times::current_at(versions.found.iter().map(|(version, _)| version.time_ms), cutoff_ms, now_ms());
    let (expired_versions, kept_versions) = versions.found.split_at(first_kept.unwrap_or(0));
    let listed = kept_versions.iter().flat_map(|(_, table)| table).filter(|it| it.is_covered).map(|it| it.id);
    let marks: Vec<_> = heads.iter().flat_map(|(_, marks)| marks).collect();
    let covered: BTreeSet<_> = listed.chain(current).collect();
    let needed = with_resumable(&covered, &catalog.iter().map(|entry| entry.id).collect(), &marks);
    let origin = origin(location, timeline).await?;
    let policy =
        Policy::new(origin, needed, &bases, &marks, cutoff_ms, now_ms()).expiring(expired_versions, kept_versions);

    // Bases go first, so that an interruption never leaves one without its segments or its name.
    location.delete(bases.iter().filter(|it| !policy.needs_base(it)).map(|it| it.path(timeline)).collect()).await?;
    location.delete(expired_versions.iter().map(|(version, _)| version.path(timeline)).collect()).await?;

    let old_packs = all_packs.packs.iter().filter(|(pack, _)| pack.time_ms <= cutoff_ms).copied().collect();
    let old_packs = Packs { packs: old_packs, indexes: all_packs.indexes.clone() };
    let tables = old_packs.tables(location, timeline).await?.found.into_iter();
    let expired: BTreeSet<_> =
        tables.filter(|(_, parts)| !parts.iter().any(|part| policy.needs_part(part))).map(|(pack, _)| pack).collect();
    location.delete(expired.iter().map(|pack| pack.path(timeline)).collect()).await?;
    let indexes = all_packs.indexes.iter().map(|(index, _)| *index);
    let empty = indexes.filter(|index| all_packs.in_index(*index).iter().all(|(pack, _)| expired.contains(pack)));
    // An index is younger than its packs, so a write-once bucket may still hold on to it.
    location.discard(empty.map(|index| index.path(timeline)).collect()).await;
    // Before the recent heads, or these would take their place.
    for of_member in shared::list_heads(location, timeline).await?.replaced.chunk_by(|a, b| a.0.member == b.0.member) {
        location.discard(of_member.iter().map(|(head, _)| head.path(timeline)).collect()).await;
    }

    // The head of a member that has left, or leads nothing, goes once newer ones have taken over its keyspaces.
    let (old_heads, new_heads): (Vec<_>, Vec<_>) = heads.iter().partition(|(head, _)| head.time_ms <= cutoff_ms);
    let newest = shared::newest_marks(new_heads.into_iter().flat_map(|(_, marks)| marks));
    let is_replaced = |mark: &Mark| {
        let keyspace = mark.track.keyspace;
        !covered.contains(&keyspace) || newest.get(&keyspace).is_some_and(|it| it.progress() >= mark.progress())
    };
    let replaced = old_heads.into_iter().filter(|(_, marks)| marks.iter().all(is_replaced));
    location.delete(replaced.map(|(head, _)| head.path(timeline)).collect()).await?;
    context.status.report_corrupt_bases(Task::KeyspaceThinning, &thin(context, timeline, &bases).await?);
    Ok(())
}

/// Deletes superfluous bases. The tables of the packs show whether the log between them is complete, and are read only
/// if the names of the sorted `bases` suggest that there are any. Returns an error for each corrupt base.
async fn thin(context: &Context, timeline: TimelineId, bases: &[SharedBase]) -> Result<Vec<BackupError>> {
    let Context { location, options, .. } = context;
    let has_any = |track: &[SharedBase]| {
        let bases: Vec<_> = track.iter().map(|SharedBase(_, base)| base).collect();
        !thinning::superfluous_among(&bases, options, now_ms()).is_empty()
    };
    if !bases.chunk_by(|a, b| a.0 == b.0).any(has_any) {
        return Ok(Vec::new());
    }
    let (tracks, _) = shared::load_tracks(location, timeline).await?;
    let keyspaces = context.source.catalog()?;
    let mut corrupt = Vec::new();
    let mut outcome = Ok(());
    for (track, catalog) in &tracks {
        let named = |error: BackupError| match keyspaces.iter().find(|keyspace| keyspace.id == track.keyspace) {
            Some(keyspace) => error.in_keyspace(&keyspace.name),
            None => error,
        };
        match thinning::thin(location, context.source.keyring(), catalog, options, now_ms()).await {
            Ok(errors) => corrupt.extend(errors.into_iter().map(named)),
            Err(error) => outcome = Err(named(error)),
        }
    }
    outcome.map(|()| corrupt)
}

/// Adds the keyspaces that exist and still have a mark. If the backup covers one again, its leader continues from that
/// mark, so its objects must outlive the head that has it.
fn with_resumable(covered: &BTreeSet<GroupId>, existing: &BTreeSet<GroupId>, marks: &[&Mark]) -> BTreeSet<GroupId> {
    let marked = marks.iter().map(|mark| mark.track.keyspace).filter(|keyspace| existing.contains(keyspace));
    marked.chain(covered.iter().copied()).collect()
}

/// Which bases and segments some point at or after the cutoff needs.
struct Policy<'a> {
    /// The keyspaces that were covered at the cutoff or later, or whose backup could be resumed.
    keyspaces: BTreeSet<GroupId>,
    /// The keyspaces that only expired versions of the catalog list.
    expired: BTreeSet<GroupId>,
    /// The last base before the cutoff, for each track that has one.
    first_kept: BTreeMap<Track, &'a Base>,
    /// The tracks that another one had replaced by the cutoff.
    replaced: BTreeSet<Track>,
    /// The tracks that have a base, or were written to after the cutoff.
    in_use: BTreeSet<Track>,
    cutoff_ms: u64,
}

impl<'a> Policy<'a> {
    /// `bases` are sorted.
    fn new(
        origin: Option<Origin>,
        keyspaces: BTreeSet<GroupId>,
        bases: &'a [SharedBase],
        marks: &[&Mark],
        cutoff_ms: u64,
        now_ms: u64,
    ) -> Self {
        let order = |SharedBase(_, base): &SharedBase| point_order(origin, base.next, base.revision);
        let mut first_kept = BTreeMap::new();
        let mut replaced = BTreeSet::new();
        let recent: BTreeSet<_> =
            marks.iter().filter(|mark| mark.part().head().time_ms > cutoff_ms).map(|mark| mark.track).collect();
        for keyspace in bases.chunk_by(|a, b| a.0.keyspace == b.0.keyspace) {
            let tracks = || keyspace.chunk_by(|a, b| a.0 == b.0);
            let last_old = |bases: &'a [SharedBase]| {
                times::current_at(bases.iter().map(|it| it.1.time_ms), cutoff_ms, now_ms)
                    .map(|position| &bases[position])
            };
            first_kept.extend(tracks().filter_map(last_old).map(|SharedBase(track, base)| (*track, base)));
            let reached = tracks().filter_map(last_old).map(order).max();
            let newest = tracks().filter_map(<[_]>::last);
            let behind = newest.filter(|it| Some(order(it)) < reached && it.1.time_ms <= cutoff_ms);
            replaced.extend(behind.map(|it| it.0).filter(|track| !recent.contains(track)));
        }
        let in_use = bases.iter().map(|base| base.0).chain(recent).collect();
        Self { keyspaces, expired: BTreeSet::new(), first_kept, replaced, in_use, cutoff_ms }
    }

    /// Makes the bases of a deleted keyspace expire with the last version that lists it. Their own times may come from
    /// a clock that was ahead, and a base that no version lists looks like damage.
    fn expiring(self, expired: &[(CatalogVersion, Vec<Listed>)], kept: &[(CatalogVersion, Vec<Listed>)]) -> Self {
        let ids = |versions: &[(CatalogVersion, Vec<Listed>)]| -> BTreeSet<GroupId> {
            versions.iter().flat_map(|(_, table)| table).map(|listed| listed.id).collect()
        };
        Self { expired: &ids(expired) - &ids(kept), ..self }
    }

    fn needs_track(&self, track: Track) -> bool {
        self.keyspaces.contains(&track.keyspace) && !self.replaced.contains(&track)
    }

    fn needs_base(&self, SharedBase(track, base): &SharedBase) -> bool {
        if !self.needs_track(*track) {
            return base.time_ms > self.cutoff_ms && !self.expired.contains(&track.keyspace);
        }
        self.first_kept.get(track).is_none_or(|kept| base >= *kept)
    }

    fn needs_part(&self, part: &Part) -> bool {
        let track = part.track;
        match self.first_kept.get(&track) {
            _ if !self.needs_track(track) => false,
            Some(kept) => part.segment.next > kept.next,
            // Its bases are recent or still to come, unless it is an older track whose bases have expired.
            None => {
                let later = self.first_kept.range(track..).next().filter(|(it, _)| it.keyspace == track.keyspace);
                later.is_none() || self.in_use.contains(&track)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Segment;
    use quorate_core::{ClusterId, Revision};

    fn base(track: Track, next: u64, time_ms: u64, revision: i64) -> SharedBase {
        SharedBase(track, Base { next, time_ms, revision: Revision::new(revision), last_hash: 0, key: "plain".into() })
    }

    fn part(track: Track, next: u64) -> Part {
        let segment =
            Segment { first: next - 1, next, time_ms: 0, revision: Revision::ZERO, previous_hash: 1, last_hash: 1 };
        Part { track, segment, confirmed_ms: 0, bytes: 1 }
    }

    #[test]
    fn only_what_no_later_point_needs_expires() {
        let [busy, idle, deleted, lost, recovered, expired, new] =
            [(1, 1), (2, 1), (3, 1), (4, 2), (4, 3), (4, 1), (5, 1)].map(|(id, time_ms)| Track {
                keyspace: GroupId::new(id),
                timeline: TimelineId::new(ClusterId::new(1), time_ms, None),
            });
        let bases = [
            (base(busy, 0, 10, 1), false),
            (base(busy, 5, 20, 5), true),
            (base(busy, 9, 200, 9), true),
            // A clock that was behind does not make this the last base before the cutoff.
            (base(busy, 12, 30, 12), true),
            (base(idle, 3, 10, 3), true),
            (base(deleted, 3, 10, 3), false),
            (base(lost, 8, 10, 8), false),
            (base(recovered, 6, 20, 1000), true),
        ];
        let names: Vec<_> = bases.iter().map(|(base, _)| base.clone()).collect();
        let policy = Policy::new(None, [1, 2, 4, 5].map(GroupId::new).into(), &names, &[], 100, 300);
        for (base, is_needed) in &bases {
            assert_eq!(policy.needs_base(base), *is_needed, "{base}");
        }
        for (track, next, is_needed) in [
            (busy, 5, false),
            (busy, 6, true),
            (idle, 3, false),
            (deleted, 4, false),
            (lost, 9, false),
            (expired, 9, false),
            (recovered, 7, true),
            (new, 1, true),
        ] {
            assert_eq!(policy.needs_part(&part(track, next)), is_needed, "{track} {next}");
        }
    }

    #[test]
    fn a_base_from_a_clock_that_was_ahead_expires_with_the_last_version_that_lists_it() {
        let track = Track { keyspace: GroupId::new(1), timeline: TimelineId::new(ClusterId::new(1), 9000, None) };
        let bases = [base(track, 3, 9000, 3)];
        let version = |is_listed: bool| {
            let listed = Listed { id: track.keyspace, name: "scratch".into(), is_covered: false };
            [(CatalogVersion { next: 1, time_ms: 10, table_bytes: 0 }, Vec::from_iter(is_listed.then_some(listed)))]
        };
        for (in_expired, in_kept, exists, is_needed) in [
            (true, false, false, false),
            (true, true, false, true),
            (true, false, true, true),
            // It was created and deleted after the versions were read.
            (false, false, false, true),
        ] {
            let policy =
                Policy::new(None, exists.then_some(track.keyspace).into_iter().collect(), &bases, &[], 100, 300);
            let policy = policy.expiring(&version(in_expired), &version(in_kept));
            assert_eq!(policy.needs_base(&bases[0]), is_needed, "{in_expired} {in_kept} {exists}");
        }
    }

    #[test]
    fn a_keyspace_that_left_the_backup_keeps_its_base_while_a_head_mentions_it() {
        let track = Track { keyspace: GroupId::new(1), timeline: TimelineId::new(ClusterId::new(1), 1, None) };
        let bases = [base(track, 3, 10, 3)];
        let segment = part(track, 3).segment;
        let mark = Mark { track, segment, confirmed_ms: 10, run_first: 0, base: Some(bases[0].1.clone()) };
        for (exists, marks, is_needed) in [(true, &[&mark][..], true), (true, &[], false), (false, &[&mark], false)] {
            let keyspaces =
                with_resumable(&BTreeSet::new(), &exists.then_some(track.keyspace).into_iter().collect(), marks);
            assert_eq!(Policy::new(None, keyspaces, &bases, marks, 100, 300).needs_base(&bases[0]), is_needed);
        }
    }
}
