//! Replays a span: installs a base, and applies the segments after it.
//!
//! A verification starts at the first base and compares the result with each later one. A restore starts at the last
//! base that is not corrupt.

use super::objects::{Extent, Objects};
use super::target::Target;
use crate::Location;
use crate::catalog::{Catalog, Places, Span, Stored};
use crate::error::{BackupError, Result};
use crate::format::{Base, Home, Name, Segment, decode_entries, decode_records, entry_hash, entry_time_ms};
use crate::times;
use bytes::Bytes;
use quorate_core::{Record, Revision, Term};
use quorate_crypto::Keyring;
use quorate_node::archive::{BaseInstall, EntryObserver, Replay};
use std::ops::Range;

pub(super) struct Replayer {
    location: Location,
    pub home: Home,
    places: Places,
    span: Span,
    target: Target,
    is_verifying: bool,
}

pub(super) struct Replayed {
    pub replay: Replay,
    /// The time of the entry at which the replay stopped, if the target is before the span's end.
    pub stopped_ms: Option<u64>,
    /// Describes the corrupt bases that an older one has replaced.
    pub damaged_bases: Vec<String>,
}

impl Replayer {
    /// `span` is one of `catalog`'s, [trimmed](super::plan::trim) to `target`.
    pub(super) fn restoring(location: &Location, catalog: &Catalog, span: Span, target: Target) -> Self {
        let places = catalog.places.clone();
        Self { location: location.clone(), home: catalog.home, places, span, target, is_verifying: false }
    }

    /// `span` is one of `catalog`'s.
    pub(super) fn verifying(location: &Location, catalog: &Catalog, span: Span) -> Self {
        Self { is_verifying: true, ..Self::restoring(location, catalog, span, Target::Latest) }
    }

    /// The positions of the bases at which the replay may start. Never empty.
    fn starts(&self) -> Range<usize> {
        0..if self.is_verifying { 1 } else { self.span.bases.len() }
    }

    /// What a replay reads that starts with the base at this position.
    fn span_from(&self, start: usize) -> Span {
        if self.is_verifying {
            return self.span.clone();
        }
        let base = self.span.bases[start].clone();
        let segments = self.span.segments.iter().filter(|(segment, _)| segment.next > base.0.next).copied().collect();
        Span { bases: vec![base], segments, ..self.span }
    }

    pub(super) fn location(&self) -> &Location {
        &self.location
    }

    pub(super) fn target(&self) -> Target {
        self.target
    }

    /// The size of the objects to read.
    pub(super) fn bytes(&self) -> u64 {
        let span = self.span_from(self.starts().end - 1);
        let later_bases: u64 = span.bases[1..].iter().map(|(_, bytes)| bytes).sum();
        later_bases + self.objects(&span).iter().map(|extent| extent.range.end - extent.range.start).sum::<u64>()
    }

    fn base_extent(&self, (base, bytes): &Stored<Base>) -> Extent {
        whole(self.home.path(base), *bytes)
    }

    /// The first base and the segments, in the order in which they are read.
    fn objects(&self, span: &Span) -> Vec<Extent> {
        let mut objects = vec![self.base_extent(&span.bases[0])];
        for (segment, bytes) in &span.segments {
            let name = self.home.path(segment);
            objects.push(match self.places.get(segment) {
                Some((pack, offset)) => Extent {
                    name,
                    object: pack.path(self.home.timeline()),
                    range: *offset..offset.saturating_add(*bytes),
                },
                None => whole(name, *bytes),
            });
        }
        objects
    }

    /// Reads with `keyring`, into the store that `begin` creates from the base's header. Calls `progress` with the
    /// bytes read so far.
    pub(super) async fn run(
        &self,
        begin: impl FnMut(&[u8]) -> std::result::Result<BaseInstall, quorate_node::Error>,
        keyring: Option<&Keyring>,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Replayed> {
        self.run_observed(&mut |_, _, _| {}, begin, keyring, progress).await
    }

    /// The term and the index of the last entry. The term is not known without a segment.
    pub(super) async fn end(
        &self,
        keyring: Option<&Keyring>,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(Option<Term>, u64)> {
        let index = self.span.end_index.saturating_sub(1);
        let Some(last) = self.span.segments.last() else { return Ok((None, index)) };
        let span = Span { bases: self.span.bases[..1].to_vec(), segments: vec![*last], ..self.span };
        let mut objects = Objects::new(&self.location, self.objects(&span).split_off(1), keyring, progress);
        let entries = self.read_segment(&mut objects, &last.0, &span.bases[0].0).await?;
        Ok((entries.last().map(|(term, _)| *term), index))
    }

    /// As [`Self::run`], and shows each entry to `observe`.
    pub(super) async fn run_observed(
        &self,
        observe: &mut EntryObserver<'_>,
        mut begin: impl FnMut(&[u8]) -> std::result::Result<BaseInstall, quorate_node::Error>,
        keyring: Option<&Keyring>,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Replayed> {
        let total = self.bytes();
        let mut progress = |bytes: u64| progress(bytes.min(total));
        let mut install = None;
        let mut damage = Vec::new();
        for start in self.starts().rev() {
            let span = self.span_from(start);
            let mut objects = Objects::new(&self.location, self.objects(&span), keyring, &mut progress);
            match load_base(&mut objects, &self.home.path(&span.bases[0].0), &mut install, &mut begin).await {
                Ok(replay) => {
                    let (replay, stopped_ms) = self.apply_segments(&span, &mut objects, replay, observe).await?;
                    let damaged_bases = damage.iter().map(BackupError::to_string).collect();
                    return Ok(Replayed { replay, stopped_ms, damaged_bases });
                }
                Err(error @ BackupError::Corrupt { .. }) => damage.push(error),
                // An older base that needs a retired key is not the cause of the failure.
                Err(BackupError::Unreadable { .. }) if !damage.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        Err(damage.swap_remove(0))
    }

    async fn apply_segments(
        &self,
        span: &Span,
        objects: &mut Objects<'_>,
        mut replay: Replay,
        observe: &mut EntryObserver<'_>,
    ) -> Result<(Replay, Option<u64>)> {
        let start = &span.bases[0].0;
        let revision_max =
            if let Target::Revision(revision) = self.target { revision } else { Revision::new(i64::MAX) };
        let mut later = span.bases[1..].iter().peekable();
        for (segment, _) in &span.segments {
            let entries = self.read_segment(objects, segment, start).await?;
            let is_last = span.segments.last().is_some_and(|(last, _)| last == segment);
            let first_late = if is_last { self.first_late_index(segment, &entries) } else { None };
            for (index, (term, commands)) in (segment.first..).zip(entries) {
                observe(term, index, &commands);
                while let Some(base) = later.next_if(|(base, _)| base.next <= index) {
                    self.compare(objects, &replay, base).await?;
                }
                let time_ms = entry_time_ms(&commands);
                let is_late = first_late.is_some_and(|first_late| index >= first_late);
                if index >= start.next && (is_late || !replay.apply(commands, revision_max)?) {
                    return Ok((replay, time_ms));
                }
            }
            while let Some(base) = later.next_if(|(base, _)| base.next <= segment.next) {
                self.compare(objects, &replay, base).await?;
            }
            if segment.revision != Revision::ZERO && segment.revision != replay.revision() {
                let reason = format!("replaying it ends at revision {}", replay.revision());
                return Err(BackupError::corrupt(&self.home.path(segment), reason));
            }
        }
        Ok((replay, None))
    }

    /// The index of the first entry after the target's time, in the segment that holds it.
    fn first_late_index(&self, segment: &Segment, entries: &[(Term, Bytes)]) -> Option<u64> {
        let target_ms = self.target.time_ms()?;
        let times: Vec<_> = entries.iter().map(|(_, commands)| entry_time_ms(commands).unwrap_or(0)).collect();
        times::first_after(&times, self.span.start_time_ms, target_ms).map(|position| segment.first + position as u64)
    }

    /// Reads a segment, and checks that it matches its name and belongs to the same history as `base`.
    async fn read_segment(
        &self,
        objects: &mut Objects<'_>,
        segment: &Segment,
        base: &Base,
    ) -> Result<Vec<(Term, Bytes)>> {
        let name = self.home.path(segment);
        let mut entries = Vec::new();
        while let Some(frame) = objects.next_frame().await? {
            entries.extend(decode_entries(frame).ok_or_else(|| BackupError::corrupt(&name, "an entry is invalid"))?);
        }
        let hash_before = |next: u64| match next.checked_sub(segment.first)? as usize {
            0 => Some(segment.previous_hash).filter(|hash| *hash != 0),
            count => entries.get(count - 1).map(|(term, commands)| entry_hash(*term, next - 1, commands)),
        };
        if entries.len() as u64 != segment.next - segment.first || hash_before(segment.next) != Some(segment.last_hash)
        {
            return Err(BackupError::corrupt(&name, "its entries do not match its name"));
        }
        if base.last_hash != 0 && hash_before(base.next).is_some_and(|hash| hash != base.last_hash) {
            let reason = "it contradicts the base; a copy of a data directory may have run beside the original";
            return Err(BackupError::corrupt(&name, reason));
        }
        Ok(entries)
    }

    /// Passes over a base that has been [thinned out](crate::thinning) since the listing. No point needs it.
    async fn compare(&self, objects: &mut Objects<'_>, replay: &Replay, base: &Stored<Base>) -> Result<()> {
        let mut object = objects.interleave(&self.location, self.base_extent(base));
        let name = self.home.path(&base.0);
        let outcome = compare_base(&mut object, &name, replay).await;
        let may_be_thinned = outcome.is_err() && self.span.bases.last() != Some(base);
        if may_be_thinned && matches!(self.location.get_start(&name, 1).await, Ok(None)) { Ok(()) } else { outcome }
    }
}

fn whole(name: String, bytes: u64) -> Extent {
    Extent { object: name.clone(), name, range: 0..bytes }
}

async fn compare_base(objects: &mut Objects<'_>, name: &str, replay: &Replay) -> Result<()> {
    let mut comparison = replay.compare(&header(objects, name).await?)?;
    while let Some(records) = next_records(objects, name).await? {
        records.iter().try_for_each(|record| comparison.push(record))?;
    }
    if comparison.is_equal() {
        return Ok(());
    }
    Err(BackupError::corrupt(name, "it differs from the result of replaying the log before it"))
}

/// After an error, `install` keeps the store for the next attempt.
async fn load_base(
    objects: &mut Objects<'_>,
    name: &str,
    install: &mut Option<BaseInstall>,
    begin: &mut impl FnMut(&[u8]) -> std::result::Result<BaseInstall, quorate_node::Error>,
) -> Result<Replay> {
    let header = header(objects, name).await?;
    let mut current = match install.take() {
        Some(abandoned) => abandoned.restart(&header)?,
        None => begin(&header)?,
    };
    loop {
        match next_records(objects, name).await {
            Ok(Some(records)) => records.into_iter().try_for_each(|record| current.push(record))?,
            Ok(None) => return Ok(current.finish()?),
            Err(error) => {
                *install = Some(current);
                return Err(error);
            }
        }
    }
}

async fn header(objects: &mut Objects<'_>, name: &str) -> Result<Bytes> {
    objects.next_frame().await?.ok_or_else(|| BackupError::corrupt(name, "it has no header"))
}

async fn next_records(objects: &mut Objects<'_>, name: &str) -> Result<Option<Vec<Record>>> {
    let Some(frame) = objects.next_frame().await? else { return Ok(None) };
    decode_records(frame).map(Some).ok_or_else(|| BackupError::corrupt(name, "a record is invalid"))
}
