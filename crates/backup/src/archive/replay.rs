//! Replays a span: installs its first base, applies its segments, and compares the result with each later base.

use super::Target;
use super::objects::Objects;
use crate::Location;
use crate::catalog::{Span, Stored};
use crate::error::{BackupError, Result};
use crate::format::{Base, Name, Segment, TimelineId, decode_entries, decode_records, entry_hash, entry_time_ms};
use bytes::Bytes;
use quorate_core::{Record, Revision, Term};
use quorate_crypto::Keyring;
use quorate_node::Config;
use quorate_node::archive::{BaseInstall, Replay};
use quorate_node::env::Env;
use std::sync::Arc;

pub(super) struct Replayer {
    location: Location,
    timeline: TimelineId,
    span: Span,
    target: Target,
}

impl Replayer {
    pub(super) fn new(location: &Location, timeline: TimelineId, span: Span, target: Target) -> Self {
        Self { location: location.clone(), timeline, span, target }
    }

    /// The size of the objects to read.
    pub(super) fn bytes(&self) -> u64 {
        self.objects().iter().map(|(_, bytes)| bytes).sum()
    }

    /// The objects in the order in which they are read. A later base follows the segment that reaches it.
    fn objects(&self) -> Vec<(String, u64)> {
        let base = |(base, bytes): &Stored<Base>| (base.path(self.timeline), *bytes);
        let mut objects = vec![base(&self.span.bases[0])];
        let mut later = self.span.bases[1..].iter().peekable();
        for (segment, bytes) in &self.span.segments {
            objects.push((segment.path(self.timeline), *bytes));
            objects.extend(std::iter::from_fn(|| later.next_if(|(base, _)| base.next <= segment.next)).map(base));
        }
        objects
    }

    /// Reads with `keyring`, and encrypts the new store with `store_keyring`. Calls `progress` with the bytes read so far.
    pub(super) async fn run(
        &self,
        config: &Config,
        keyring: Option<&Keyring>,
        store_keyring: Option<&Keyring>,
        env: &Arc<dyn Env>,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Replay> {
        let mut objects = Objects::new(&self.location, self.objects(), keyring, progress);
        let start = &self.span.bases[0].0;
        let name = start.path(self.timeline);
        let mut install = BaseInstall::new(config, store_keyring, env.clone(), &header(&mut objects, &name).await?)?;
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
                let is_late = entry_time_ms(&commands).is_some_and(|at| self.target.precedes(at, Revision::ZERO));
                if index >= start.next && (is_late || !replay.apply(commands, revision_max)?) {
                    return Ok(replay);
                }
            }
            while let Some(base) = later.next_if(|base| base.next <= segment.next) {
                self.compare(&mut objects, &replay, base).await?;
            }
            if segment.revision != Revision::ZERO && segment.revision != replay.revision() {
                let reason = format!("replaying it ends at revision {}", replay.revision());
                return Err(BackupError::corrupt(&segment.path(self.timeline), reason));
            }
        }
        Ok(replay)
    }

    /// Reads a segment, and checks that it matches its name and belongs to the same history as `base`.
    async fn read_segment(
        &self,
        objects: &mut Objects<'_>,
        segment: &Segment,
        base: &Base,
    ) -> Result<Vec<(Term, Bytes)>> {
        let name = segment.path(self.timeline);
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
        let name = base.path(self.timeline);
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
