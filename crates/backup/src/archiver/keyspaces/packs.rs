//! Collects segments into packs, and the packs' tables into indexes.

use super::super::clock::now_ms;
use crate::Location;
use crate::error::Result;
use crate::format::{Index, Name, Pack, Part, TimelineId, encode_rows, seal};
use bytes::Bytes;

/// An index is written after this many packs, or once it has this size.
const PACKS_PER_INDEX: usize = 256;
const INDEX_BYTES: usize = 4 << 20;

/// Writes one member's packs into one timeline.
pub(super) struct PackWriter {
    location: Location,
    timeline: TimelineId,
    /// The packs that no index describes yet.
    unindexed: Index,
    /// A frame of the next index for each of those packs that is known to exist.
    tables: Vec<String>,
}

impl PackWriter {
    pub(super) fn new(location: Location, timeline: TimelineId) -> Self {
        Self { location, timeline, unindexed: Index { writer: rand::random(), first: 0, next: 0 }, tables: Vec::new() }
    }

    /// Uploads the parts, each with its segment. After an error, the pack may still appear.
    pub(super) async fn put(&mut self, parts: &[(Part, Bytes)]) -> Result<()> {
        let table = encode_rows(parts.iter().map(|(part, _)| *part));
        let table_bytes = seal("", None, [&table])?.len() as u64;
        let pack =
            Pack { writer: self.unindexed.writer, sequence: self.unindexed.next, time_ms: now_ms(), table_bytes };
        let name = pack.path(self.timeline);
        let mut object = seal(&name, None, [&table])?;
        parts.iter().for_each(|(_, segment)| object.extend_from_slice(segment));
        self.location.put(&name, object.into()).await?;
        // A failed upload uses up no number, so that a hole in the sequence is always a pack that was deleted.
        self.unindexed.next += 1;
        self.tables.push(format!("{pack}\n{table}"));
        Ok(())
    }

    /// Writes an index if one is due. It is only a shortcut for readers, so a failed one is not repeated.
    pub(super) async fn write_index(&mut self, is_last: bool) -> Result<()> {
        let bytes: usize = self.tables.iter().map(String::len).sum();
        let packs_min = if is_last { 2 } else { PACKS_PER_INDEX };
        if self.tables.len() < packs_min && bytes < INDEX_BYTES {
            return Ok(());
        }
        let name = self.unindexed.path(self.timeline);
        self.unindexed.first = self.unindexed.next;
        self.location.put(&name, seal(&name, None, std::mem::take(&mut self.tables))?.into()).await
    }
}
