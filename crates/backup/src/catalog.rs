//! The objects of one timeline, and what follows from their names: the restorable spans, the missing objects, and what
//! retention may delete.
//!
//! Every segment continues from the exact end of another. A deposed leader or a repeated upload can add a second
//! continuation, so the log is traced backwards from the newest segment and side branches are ignored.

use crate::Location;
use crate::error::Result;
use crate::format::{
    Base, CopyFork, Founder, Head, Home, Member, Name, Origin, Pack, Retired, Segment, TimelineId, unrecorded_recovery,
    unseal,
};
use crate::times;
use quorate_core::Revision;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How much later than its last segment and head a span can end, because of the previous leader's clock.
const END_SLACK_MS: u64 = 60_000;

/// A name and the object's size.
pub(crate) type Stored<T> = (T, u64);

pub(crate) struct Catalog {
    pub home: Home,
    /// Each list is sorted.
    pub bases: Vec<Stored<Base>>,
    pub segments: Vec<Stored<Segment>>,
    pub heads: Vec<Head>,
    /// Empty unless the home is shared.
    pub places: Places,
    /// The newest base that a member's head mentions, if the home is shared.
    pub announced_base: Option<Base>,
    /// The data directories that the timeline lists, and [those of its predecessors](inherit_members). Only a reader of
    /// the whole archive loads them.
    pub members: BTreeSet<u64>,
    /// Loaded like `members`, as are the next fields. `None` if an earlier version began the timeline.
    pub origin: Option<Origin>,
    /// The members that the origin names.
    pub founders: Vec<Founder>,
    /// Empty if version 0.4.0 or earlier began the timeline, or its cluster was never restored.
    pub copies: BTreeSet<CopyFork>,
    /// Inherited like `members`, because replicas remember only their latest forks.
    pub forks: BTreeSet<u64>,
    pub is_retired: bool,
}

/// The pack that holds each segment, and the segment's offset in it.
pub(crate) type Places = Arc<BTreeMap<Segment, (Pack, u64)>>;

/// Consecutive segments. Never empty.
struct Run(Vec<Stored<Segment>>);

impl Run {
    fn first(&self) -> &Segment {
        &self.0[0].0
    }

    fn next(&self) -> u64 {
        self.0[self.0.len() - 1].0.next
    }
}

/// A base, and the consecutive segments and later bases that reach from it to the next gap.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    /// Never empty.
    pub bases: Vec<Stored<Base>>,
    pub segments: Vec<Stored<Segment>>,
    pub start_time_ms: u64,
    pub end_index: u64,
    pub end_time_ms: u64,
    pub end_revision: Revision,
}

impl Span {
    pub(crate) fn segment_times(&self) -> Vec<u64> {
        self.segments.iter().map(|(segment, _)| segment.time_ms).collect()
    }
}

/// The timelines in an archive, oldest first within each cluster.
pub(crate) async fn timelines(location: &Location) -> Result<Vec<TimelineId>> {
    let mut ids: Vec<_> = location.directories().await?.iter().filter_map(|name| TimelineId::parse(name)).collect();
    ids.sort();
    Ok(ids)
}

/// The IDs of the data directories that have belonged to the timeline's cluster.
pub(crate) async fn members(location: &Location, timeline: TimelineId) -> Result<BTreeSet<u64>> {
    Ok(list(location, timeline, None).await?.into_iter().map(|(Member(id), _)| id).collect())
}

pub(crate) async fn origin(location: &Location, timeline: TimelineId) -> Result<Option<Origin>> {
    Ok(list(location, timeline, None).await?.pop().map(|(origin, _)| origin))
}

/// There are no founders if their record is corrupt, which must not prevent a restore.
pub(crate) async fn origin_with_founders(
    location: &Location,
    timeline: TimelineId,
) -> Result<Option<(Origin, Vec<Founder>)>> {
    let Some((origin, bytes)) = list::<Origin>(location, timeline, None).await?.pop() else { return Ok(None) };
    let name = origin.path(timeline);
    let object = location.get_start(&name, bytes).await?.unwrap_or_default();
    let frames = unseal(&name, None, &object).unwrap_or_default();
    Ok(Some((origin, frames.iter().filter_map(|frame| Founder::parse(&String::from_utf8_lossy(frame))).collect())))
}

/// The [branch](Origin::branch) of a timeline whose origin may be unknown.
pub(crate) fn branch(origin: Option<Origin>) -> u64 {
    origin.map_or(0, |origin| origin.branch)
}

/// Orders the points of one keyspace across the tracks of a timeline, without a clock.
///
/// A timeline with an origin holds one history of each keyspace, so this is the order of the log: a recovery continues
/// above every earlier index, and a leader whose log contradicts the archive moves to a new timeline.
pub(crate) fn point_order(origin: Option<Origin>, next_index: u64, revision: Revision) -> (u64, Revision) {
    if origin.is_some() { (next_index, revision) } else { unrecorded_recovery::rank(next_index, revision) }
}

pub(crate) async fn newest_head(location: &Location, timeline: TimelineId) -> Result<Option<Head>> {
    Ok(list(location, timeline, None).await?.pop().map(|(head, _)| head))
}

/// `head` is the timeline's newest.
pub(crate) async fn is_retired(location: &Location, timeline: TimelineId, head: Option<Head>) -> Result<bool> {
    Ok(list::<Retired>(location, timeline, None).await?.iter().any(|(retired, _)| *retired == Retired::at(head)))
}

/// Gives each timeline the members of its cluster's earlier ones. It then also recognizes their predecessors,
/// although all of their members may have been replaced. `catalogs` are oldest first.
pub(crate) fn inherit_members(catalogs: &mut [Catalog]) {
    for position in 1..catalogs.len() {
        let (earlier, later) = catalogs.split_at_mut(position);
        for predecessor in earlier {
            if later[0].is_of_same_cluster(predecessor) {
                later[0].members.extend(&predecessor.members);
            }
            if later[0].succeeds(predecessor) {
                later[0].forks.extend(&predecessor.forks);
            }
        }
    }
}

/// Lists the objects of one kind, in order.
pub(crate) async fn list<T: Name>(
    location: &Location,
    timeline: TimelineId,
    after: Option<&str>,
) -> Result<Vec<Stored<T>>> {
    let mut objects = location.list(&T::directory(timeline), after, T::parse).await?;
    objects.sort();
    Ok(objects)
}

/// Lists the objects after each of `offsets` in turn, and at last all of them, until one `is_enough`.
///
/// In a versioned bucket, a listing passes over a delete marker for each object in its range that was deleted in the
/// last days or weeks. Most of those sort before the objects that still exist.
pub(crate) async fn list_back<T: Name>(
    location: &Location,
    timeline: TimelineId,
    offsets: Vec<String>,
    is_enough: impl Fn(&T) -> bool,
) -> Result<Vec<Stored<T>>> {
    for offset in offsets.iter().filter(|_| location.may_keep_versions()) {
        let objects = list(location, timeline, Some(offset)).await?;
        if objects.iter().any(|(name, _)| is_enough(name)) {
            return Ok(objects);
        }
    }
    list(location, timeline, None).await
}

/// Offsets for the names of segments and heads, further and further before `index`.
pub(crate) fn offsets_before(index: u64) -> Vec<String> {
    let starts = [1 << 6, 1 << 12, 1 << 18].into_iter().filter_map(|distance| index.checked_sub(distance));
    starts.map(|start| format!("{start:020}")).collect()
}

impl Catalog {
    pub(crate) fn empty(home: Home) -> Self {
        Self {
            home,
            bases: Vec::new(),
            segments: Vec::new(),
            heads: Vec::new(),
            places: Places::default(),
            announced_base: None,
            members: BTreeSet::new(),
            origin: None,
            founders: Vec::new(),
            copies: BTreeSet::new(),
            forks: BTreeSet::new(),
            is_retired: false,
        }
    }

    pub(crate) async fn load(location: &Location, timeline: TimelineId) -> Result<Self> {
        // In this order, uploads and deletions between the listings never look like missing objects.
        let heads = list(location, timeline, None).await?.into_iter().map(|(head, _)| head).collect();
        let mut segments = list::<Segment>(location, timeline, None).await?;
        let bases = list::<Base>(location, timeline, None).await?;
        // A base that was uploaded between the two listings follows segments that the first one missed.
        let end_index = segments.iter().map(|(segment, _)| segment.next).max().unwrap_or(0);
        if bases.last().is_some_and(|(base, _)| base.next > end_index) {
            let newer = list::<Segment>(location, timeline, None).await?;
            segments.extend(newer.into_iter().filter(|(segment, _)| segment.next > end_index));
            segments.sort();
        }
        Ok(Self { bases, segments, heads, ..Self::empty(Home::Own(timeline)) })
    }

    /// Only the bases, and the segments from the newest base on.
    pub(crate) async fn load_end(location: &Location, timeline: TimelineId) -> Result<Self> {
        let bases = list::<Base>(location, timeline, None).await?;
        let next = bases.last().map_or(0, |(base, _)| base.next);
        let segments = list_back(location, timeline, offsets_before(next), |it: &Segment| it.first <= next).await?;
        Ok(Self { bases, segments, ..Self::empty(Home::Own(timeline)) })
    }

    /// Whether one cluster, or copies of it, wrote both timelines.
    pub(crate) fn is_of_same_cluster(&self, other: &Self) -> bool {
        self.home.timeline().cluster == other.home.timeline().cluster && !self.members.is_disjoint(&other.members)
    }

    /// Whether the cluster that wrote `other` began this timeline later, after a recovery or a gap. Needs no clock.
    pub(crate) fn succeeds(&self, other: &Self) -> bool {
        self.is_of_same_cluster(other)
            && self.home.timeline() > other.home.timeline()
            && branch(self.origin) == branch(other.origin)
            && (self.origin.is_none() || other.origin.is_none_or(|origin| origin.is_known_to(&self.forks)))
    }

    /// Oldest first.
    fn runs(&self) -> Vec<Run> {
        let mut newest_first = self.segments.clone();
        newest_first.sort_by_key(|(segment, _)| Reverse((segment.next, segment.previous_hash != 0, segment.time_ms)));
        let mut runs: Vec<Run> = Vec::new();
        let mut rest = &newest_first[..];
        while let Some(&(mut oldest)) = rest.first() {
            let mut run = vec![oldest];
            loop {
                rest = &rest[rest.partition_point(|(segment, _)| segment.next > oldest.0.first)..];
                let mut adjacent = rest.iter().take_while(|(segment, _)| segment.next == oldest.0.first);
                let Some(parent) = adjacent.find(|(segment, _)| segment.last_hash == oldest.0.previous_hash) else {
                    break;
                };
                oldest = *parent;
                run.push(oldest);
            }
            run.reverse();
            runs.push(Run(run));
        }
        runs.reverse();
        runs
    }

    /// Oldest first.
    pub(crate) fn spans(&self) -> Vec<Span> {
        let runs = self.runs();
        let run_of = |base: &Base| runs.iter().rposition(|run| (run.first().first..=run.next()).contains(&base.next));
        let groups = self.bases.chunk_by(|(a, _), (b, _)| run_of(a).is_some() && run_of(a) == run_of(b));
        let spans = groups.map(|bases| {
            let first = &bases[0].0;
            let last = &bases[bases.len() - 1].0;
            let run = run_of(first).map_or(&[][..], |run| &runs[run].0);
            let segments = run[run.partition_point(|(segment, _)| segment.next < first.next)..].to_vec();
            let end_index = segments.last().map_or(last.next, |(segment, _)| segment.next);
            // The time of a head or a segment is 0 if its leader had no quorum, and only Raft's own entries to archive.
            let heads = self.heads.iter().filter(|it| it.next == end_index && it.time_ms > 0).map(|it| it.time_ms);
            let times = segments.iter().map(|(segment, _)| segment.time_ms).filter(|time_ms| *time_ms > 0);
            // The last reading of the clock overrules earlier ones that were ahead of it.
            let last_ms = times.clone().next_back().into_iter().chain(heads).max().unwrap_or(last.time_ms);
            // A base does not extend the span, because later writes may have been acknowledged during its export.
            let plausible = times.clone().filter(|time_ms| *time_ms <= last_ms + END_SLACK_MS);
            let end_time_ms = plausible.fold(last_ms, u64::max);
            let start_time_ms =
                [first.time_ms].into_iter().chain(times).find(|time_ms| *time_ms <= end_time_ms).unwrap_or(end_time_ms);
            let revisions = segments.iter().map(|(segment, _)| segment.revision);
            let end_revision = revisions.fold(last.revision, Revision::max);
            Span { bases: bases.to_vec(), segments, start_time_ms, end_index, end_time_ms, end_revision }
        });
        spans.collect()
    }

    /// The index after the newest entry that was ever archived.
    pub(crate) fn end_index(&self) -> u64 {
        let segments = self.segments.iter().map(|(segment, _)| segment.next);
        segments.chain(self.heads.iter().map(|head| head.next)).max().unwrap_or(0)
    }

    /// Whether a restore from here reaches the newest entry of `other`, which is a track of the same keyspace.
    pub(crate) fn restores_all_of(&self, other: &Self) -> bool {
        let Some((last, _)) = other.segments.iter().max_by_key(|(segment, _)| segment.next) else { return false };
        self.spans().iter().any(|span| {
            // A recovery can reuse the indexes. It then bumps the revision, which not every segment records.
            let is_later = match last.revision {
                Revision::ZERO => span.end_time_ms > last.time_ms,
                revision => span.end_revision >= revision,
            };
            is_later && span.end_index >= other.end_index()
        })
    }

    /// The first index of the newest consecutive segments, if no base makes them restorable.
    pub(crate) fn run_without_base(&self) -> Option<u64> {
        let first = self.runs().last()?.first().first;
        self.bases.last().is_none_or(|(base, _)| base.next < first).then_some(first)
    }

    /// Describes the objects that were uploaded and should still exist. A recorded gap is not among them.
    pub(crate) fn missing(&self) -> Vec<String> {
        let directory = self.home.prefix::<Segment>();
        let describe = |from: u64, next: u64| format!("{directory}: log entries {from} to {} are missing", next - 1);
        let is_lost = |base: &&Base| self.bases.last().is_none_or(|(newest, _)| newest.next < base.next);
        let lost_base = self.announced_base.iter().filter(is_lost);
        let mut missing: Vec<_> = lost_base.map(|base| format!("{} is missing", self.home.path(base))).collect();
        let Some((oldest, _)) = self.bases.first() else { return missing };
        let mut reached = oldest.next;
        for run in self.runs() {
            if run.first().previous_hash != 0 && run.first().first > reached {
                missing.push(describe(reached, run.first().first));
            } else if run.first().previous_hash != 0 && run.first().first > oldest.next {
                missing.push(format!("{directory}: the predecessor of {} is missing", run.first()));
            }
            reached = reached.max(run.next());
        }
        if self.end_index() > reached {
            missing.push(describe(reached, self.end_index()));
        }
        missing
    }

    /// The bases, and then the segments, that no point at or after `cutoff_ms` needs.
    pub(crate) fn expired(&self, cutoff_ms: u64, now_ms: u64) -> [Vec<String>; 2] {
        let paths = |bases: &[Stored<Base>]| bases.iter().map(|(base, _)| self.home.path(base)).collect();
        let kept = times::current_at(self.bases.iter().map(|(base, _)| base.time_ms), cutoff_ms, now_ms);
        let Some(kept) = kept else { return [Vec::new(), Vec::new()] };
        // The next leader continues from the newest segment.
        let newest = self.segments.iter().map(|(segment, _)| segment.next).max().unwrap_or(0);
        let needed = self.bases[kept].0.next.min(newest);
        let segments = self.segments.iter().filter(|(segment, _)| segment.next < needed);
        [paths(&self.bases[..kept]), segments.map(|(segment, _)| self.home.path(segment)).collect()]
    }

    /// All heads but the newest, oldest first.
    pub(crate) fn replaced_heads(&self) -> Vec<String> {
        self.heads.iter().rev().skip(1).rev().map(|head| self.home.path(head)).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use quorate_core::ClusterId;

    /// `2-5` is a segment, `!2-5` one after a gap, `b5` a base and `h5` a head. Times and revisions equal the index.
    pub(crate) fn catalog(objects: &str) -> Catalog {
        let timeline = TimelineId::new(ClusterId::new(1), 0, None);
        let mut catalog = Catalog::empty(Home::Own(timeline));
        for object in objects.split_whitespace() {
            let numbers = object.trim_start_matches(['!', 'b', 'h']).split('-').map(|text| text.parse().unwrap());
            let (first, next): (u64, u64) = (numbers.clone().next().unwrap(), numbers.max().unwrap());
            let time_ms = next;
            let revision = Revision::new(next as i64);
            let last_hash = next;
            if object.starts_with('b') {
                catalog.bases.push((Base { next, time_ms, revision, last_hash, key: "plain".into() }, 1));
            } else if object.starts_with('h') {
                catalog.heads.push(Head { first, next, time_ms: 99 });
            } else {
                let previous_hash = if object.starts_with('!') { 0 } else { first };
                catalog.segments.push((Segment { first, next, time_ms, revision, previous_hash, last_hash }, 1));
            }
        }
        catalog
    }

    #[test]
    fn spans_end_at_gaps_and_missing_objects() {
        for (objects, times, missing, without_base) in [
            ("b0 !0-3 3-5 b4 5-8", "0..8", 0, None),
            ("b0 !0-3 h3", "0..99", 0, None),
            // A deposed leader added 3-7.
            ("b0 !0-3 3-5 3-7 5-9", "0..9", 0, None),
            ("b0 !0-3 !6-8 b7 8-9", "0..3 7..9", 0, None),
            ("b0 !0-3 !6-8", "0..3", 0, Some(6)),
            ("b0 !0-3 5-8", "0..3", 1, Some(5)),
            ("b0 3-5", "0..0", 1, Some(3)),
            ("b0 !0-3 h5", "0..3", 1, None),
            ("!0-3 3-5", "", 0, Some(0)),
            // Retention was interrupted.
            ("!0-2 4-6 b5 6-7", "5..7", 0, None),
            // The base is ahead of the log.
            ("!2-3 b5", "5..5", 0, None),
        ] {
            let catalog = catalog(objects);
            let spans =
                catalog.spans().into_iter().map(|span| format!("{}..{}", span.bases[0].0.next, span.end_time_ms));
            assert_eq!(spans.collect::<Vec<_>>().join(" "), times, "{objects}");
            assert_eq!((catalog.missing().len(), catalog.run_without_base()), (missing, without_base), "{objects}");
        }
    }

    #[test]
    fn a_span_covers_only_the_times_that_its_log_confirms() {
        for (base_ms, segment_ms, expected_ms) in [
            // A deposed leader took the base long after its last write.
            (900_000, 895_000, 895_000),
            // Neither the segment nor the head has a time.
            (900_000, 0, 900_000),
        ] {
            let mut catalog = catalog("!4-5 b5 h5");
            catalog.bases[0].0.time_ms = base_ms;
            catalog.segments[0].0.time_ms = segment_ms;
            catalog.heads[0].time_ms = segment_ms;
            let span = catalog.spans().remove(0);
            assert_eq!([span.start_time_ms, span.end_time_ms], [expected_ms; 2]);
        }
    }

    #[test]
    fn retention_keeps_every_point_after_the_cutoff() {
        let objects = "b0 !0-2 2-4 b3 4-6 6-8 b8 8-9";
        for (cutoff_ms, deleted, start) in [(2, 0, 0), (3, 2, 3), (7, 2, 3), (8, 5, 8), (50, 5, 8)] {
            let mut catalog = catalog(objects);
            let expired = catalog.expired(cutoff_ms, 99).concat();
            let timeline = catalog.home.timeline();
            catalog.bases.retain(|(base, _)| !expired.contains(&base.path(timeline)));
            catalog.segments.retain(|(segment, _)| !expired.contains(&segment.path(timeline)));
            let [span] = &catalog.spans()[..] else { panic!("one span remains") };
            assert_eq!((expired.len(), span.bases[0].0.next, span.end_index), (deleted, start, 9), "{cutoff_ms}");
            assert!(catalog.missing().is_empty());
        }
    }
}
