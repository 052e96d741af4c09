//! Replays a span: installs its first base, applies its segments, and compares the result with each later base.

use super::Target;
use super::objects::{Extent, Objects};
use crate::Location;
use crate::catalog::{Catalog, Places, Span, Stored};
use crate::error::{BackupError, Result};
use crate::format::{Base, Home, Name, Segment, decode_entries, decode_records, entry_hash, entry_time_ms};
use bytes::Bytes;
use quorate_core::{Record, Revision, Term};
use quorate_crypto::Keyring;
use quorate_node::archive::{BaseInstall, Replay};

pub(super) struct Replayer {
    location: Location,
    home: Home,
    places: Places,
    span: Span,
    target: Target,
}

impl Replayer {
    /// `span` is one of `catalog`'s.
    pub(super) fn new(location: &Location, catalog: &Catalog, span: Span, target: Target) -> Self {
        Self { location: location.clone(), home: catalog.home, places: catalog.places.clone(), span, target }
    }

    pub(super) fn location(&self) -> &Location {
        &self.location
    }

    pub(super) fn target(&self) -> Target {
        self.target
    }

    /// The size of the objects to read.
    pub(super) fn bytes(&self) -> u64 {
        self.objects().iter().map(|extent| extent.range.end - extent.range.start).sum()
    }

    /// The objects in the order in which they are read. A later base follows the segment that reaches it.
    fn objects(&self) -> Vec<Extent> {
        let whole = |name: String, bytes| Extent { object: name.clone(), name, range: 0..bytes };
        let base = |(base, bytes): &Stored<Base>| whole(self.home.path(base), *bytes);
        let mut objects = vec![base(&self.span.bases[0])];
        let mut later = self.span.bases[1..].iter().peekable();
        for (segment, bytes) in &self.span.segments {
            let name = self.home.path(segment);
            objects.push(match self.places.get(segment) {
                Some((pack, offset)) => Extent {
                    name,
                    object: pack.path(self.home.timeline()),
                    range: *offset..offset.saturating_add(*bytes),
                },
                None => whole(name, *bytes),
            });
            objects.extend(std::iter::from_fn(|| later.next_if(|(base, _)| base.next <= segment.next)).map(base));
        }
        objects
    }

    /// Reads with `keyring`, into the store that `begin` creates from the base's header. Calls `progress` with the
    /// bytes read so far. If the target is before the span's end, also returns the time of the entry at which it
    /// stopped.
    pub(super) async fn run(
        &self,
        begin: impl FnOnce(&[u8]) -> std::result::Result<BaseInstall, quorate_node::Error>,
        keyring: Option<&Keyring>,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(Replay, Option<u64>)> {
        let mut objects = Objects::new(&self.location, self.objects(), keyring, progress);
        let start = &self.span.bases[0].0;
        let name = self.home.path(start);
        let mut install = begin(&header(&mut objects, &name).await?)?;
        while let Some(records) = next_records(&mut objects, &name).await? {
            records.into_iter().try_for_each(|record| install.push(record))?;
        }
        let mut replay = install.finish()?;
        let revision_max =
            if let Target::Revision(revision) = self.target { revision } else { Revision::new(i64::MAX) };
        let mut later = self.span.bases[1..].iter().map(|(base, _)| base).peekable();
        for (segment, _) in &self.span.segments {
            let entries = self.read_segment(&mut objects, segment, start).await?;
            for (index, (_, commands)) in (segment.first..).zip(entries) {
                while let Some(base) = later.next_if(|base| base.next <= index) {
                    self.compare(&mut objects, &replay, base).await?;
                }
                let time_ms = entry_time_ms(&commands);
                let is_late = time_ms.is_some_and(|at| self.target.precedes(at, Revision::ZERO));
                if index >= start.next && (is_late || !replay.apply(commands, revision_max)?) {
                    return Ok((replay, time_ms));
                }
            }
            while let Some(base) = later.next_if(|base| base.next <= segment.next) {
                self.compare(&mut objects, &replay, base).await?;
            }
            if segment.revision != Revision::ZERO && segment.revision != replay.revision() {
                let reason = format!("replaying it ends at revision {}", replay.revision());
                return Err(BackupError::corrupt(&self.home.path(segment), reason));
            }
        }
        Ok((replay, None))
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

    async fn compare(&self, objects: &mut Objects<'_>, replay: &Replay, base: &Base) -> Result<()> {
        let name = self.home.path(base);
        let mut comparison = replay.compare(&header(objects, &name).await?)?;
        while let Some(records) = next_records(objects, &name).await? {
            records.iter().try_for_each(|record| comparison.push(record))?;
        }
        if comparison.is_equal() {
            return Ok(());
        }
        Err(BackupError::corrupt(&name, "it differs from the result of replaying the log before it"))
    }
}

async fn header(objects: &mut Objects<'_>, name: &str) -> Result<Bytes> {
    objects.next_frame().await?.ok_or_else(|| BackupError::corrupt(name, "it has no header"))
}

async fn next_records(objects: &mut Objects<'_>, name: &str) -> Result<Option<Vec<Record>>> {
    let Some(frame) = objects.next_frame().await? else { return Ok(None) };
    decode_records(frame).map(Some).ok_or_else(|| BackupError::corrupt(name, "a record is invalid"))
}
