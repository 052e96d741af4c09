//! Reads the tables of the objects that named keyspaces share. The archiver, retention and restores all start here.
//!
//! Members delete objects while these functions run, so one that has disappeared since the listing is not an error.

use crate::Location;
use crate::catalog::{Catalog, Stored, list};
use crate::error::{BackupError, Result};
use crate::format::{
    CatalogVersion, Home, Index, Listed, Mark, MemberHead, Name, Pack, Part, Row, SharedBase, TimelineId, Track,
    decode_rows, unseal,
};
use futures::{StreamExt, TryStreamExt, stream};
use quorate_core::GroupId;
use std::collections::BTreeMap;
use std::sync::Arc;

const REQUESTS_MAX: usize = 12;

/// How often to list the heads again because one was replaced before it could be read.
const HEAD_ATTEMPTS: usize = 10;

/// How many of each member's heads are read. A member deletes its previous head, so it has more than one only after a
/// failure, or in a write-once bucket, where it has thousands.
pub(crate) const HEADS_PER_MEMBER: usize = 4;

/// The tables of some objects.
pub(crate) struct Tables<N, T> {
    /// Sorted by name.
    pub found: Vec<(N, Vec<T>)>,
    /// Describes the objects whose table is corrupt.
    pub problems: Vec<String>,
    has_vanished: bool,
}

/// Reads the table in the first bytes of each object, whose number comes with its name.
async fn read_tables<N: Name + Copy, T: Row>(
    location: &Location,
    timeline: TimelineId,
    objects: Vec<Stored<N>>,
) -> Result<Tables<N, T>> {
    let read = |(object, bytes): Stored<N>| async move {
        let name = object.path(timeline);
        let container = location.get_start(&name, bytes).await?;
        let decode = |container: bytes::Bytes| decode_rows(&name, &unseal(&name, None, &container)?.concat());
        Ok::<_, BackupError>((object, container.map(decode)))
    };
    let mut results = stream::iter(objects).map(read).buffered(REQUESTS_MAX);
    let mut tables = Tables { found: Vec::new(), problems: Vec::new(), has_vanished: false };
    while let Some((object, table)) = results.try_next().await? {
        match table {
            Some(Ok(rows)) => tables.found.push((object, rows)),
            Some(Err(error @ BackupError::Corrupt { .. })) => tables.problems.push(error.to_string()),
            Some(Err(error)) => return Err(error),
            None => tables.has_vanished = true,
        }
    }
    Ok(tables)
}

/// The names of the members' heads, sorted.
#[derive(Default)]
pub(crate) struct Heads {
    pub recent: Vec<Stored<MemberHead>>,
    pub replaced: Vec<Stored<MemberHead>>,
}

pub(crate) async fn list_heads(location: &Location, timeline: TimelineId) -> Result<Heads> {
    let all = list::<MemberHead>(location, timeline, None).await?;
    let mut heads = Heads::default();
    for of_member in all.chunk_by(|(a, _), (b, _)| a.member == b.member) {
        let (replaced, recent) = of_member.split_at(of_member.len().saturating_sub(HEADS_PER_MEMBER));
        heads.replaced.extend(replaced);
        heads.recent.extend(recent);
    }
    Ok(heads)
}

/// Reads the recent heads.
pub(crate) async fn heads(location: &Location, timeline: TimelineId) -> Result<Tables<MemberHead, Mark>> {
    for _ in 0..HEAD_ATTEMPTS {
        let tables = read_tables(location, timeline, list_heads(location, timeline).await?.recent).await?;
        if !tables.has_vanished {
            return Ok(tables);
        }
    }
    let directory = MemberHead::directory(timeline);
    Err(BackupError::Missing(format!("{directory}: the heads are replaced faster than they can be read")))
}

/// The most advanced mark of each keyspace.
pub(crate) fn newest_marks<'a>(marks: impl IntoIterator<Item = &'a Mark>) -> BTreeMap<GroupId, Mark> {
    let mut marks: Vec<_> = marks.into_iter().collect();
    marks.sort_by_key(|mark| mark.progress());
    let mut newest = BTreeMap::new();
    newest.extend(marks.into_iter().map(|mark| (mark.track.keyspace, mark.clone())));
    newest
}

/// The versions of the catalog, in the order of the log, and the size of each object.
pub(crate) async fn catalog_versions(
    location: &Location,
    timeline: TimelineId,
) -> Result<(Tables<CatalogVersion, Listed>, BTreeMap<CatalogVersion, u64>)> {
    let objects = list::<CatalogVersion>(location, timeline, None).await?;
    let tables = objects.iter().map(|(version, bytes)| (*version, version.table_bytes.min(*bytes))).collect();
    Ok((read_tables(location, timeline, tables).await?, objects.into_iter().collect()))
}

/// The last version of the catalog, unless there is none or its table is corrupt.
pub(crate) async fn newest_catalog_version(
    location: &Location,
    timeline: TimelineId,
) -> Result<Option<(CatalogVersion, Vec<Listed>)>> {
    let newest = list::<CatalogVersion>(location, timeline, None).await?.pop();
    let table = newest.map(|(version, bytes)| (version, version.table_bytes.min(bytes)));
    Ok(read_tables(location, timeline, table.into_iter().collect()).await?.found.pop())
}

/// The packs and indexes of a timeline.
pub(crate) struct Packs {
    /// Each list is sorted.
    pub packs: Vec<Stored<Pack>>,
    pub indexes: Vec<Stored<Index>>,
}

impl Packs {
    pub(crate) async fn list(location: &Location, timeline: TimelineId) -> Result<Self> {
        // An index is written after its packs, so in this order one without packs has lost them all.
        let indexes = list(location, timeline, None).await?;
        Ok(Self { packs: list(location, timeline, None).await?, indexes })
    }

    /// The packs that `index` describes.
    pub(crate) fn in_index(&self, index: Index) -> &[Stored<Pack>] {
        let position =
            |sequence| self.packs.partition_point(|(it, _)| (it.writer, it.sequence) < (index.writer, sequence));
        self.packs.get(position(index.first)..position(index.next)).unwrap_or_default()
    }

    /// Reads each pack's table from its index, or else from the pack.
    pub(crate) async fn tables(&self, location: &Location, timeline: TimelineId) -> Result<Tables<Pack, Part>> {
        let read = |(index, bytes): Stored<Index>| async move {
            let name = index.path(timeline);
            let container = location.get_start(&name, bytes).await?;
            Ok::<_, BackupError>(container.map_or(Ok(Vec::new()), |container| decode_index(&name, &container)))
        };
        let useful: Vec<_> =
            self.indexes.iter().filter(|(index, _)| !self.in_index(*index).is_empty()).copied().collect();
        let mut results = stream::iter(useful).map(read).buffered(REQUESTS_MAX);
        let mut indexed = BTreeMap::new();
        let mut problems = Vec::new();
        while let Some(result) = results.try_next().await? {
            match result {
                Ok(tables) => indexed.extend(tables),
                Err(error) => problems.push(error.to_string()),
            }
        }
        let others = self.packs.iter().filter(|(pack, _)| !indexed.contains_key(pack));
        let others = others.map(|(pack, bytes)| (*pack, pack.table_bytes.min(*bytes))).collect();
        let mut tables = read_tables(location, timeline, others).await?;
        tables.found.extend(self.packs.iter().filter_map(|(pack, _)| indexed.remove_entry(pack)));
        tables.found.sort_by_key(|(pack, _)| *pack);
        tables.problems.extend(problems);
        Ok(tables)
    }
}

/// Gives each track the listing that it would have in a directory of its own. Also returns the corrupt tables.
pub(crate) async fn load_tracks(
    location: &Location,
    timeline: TimelineId,
) -> Result<(BTreeMap<Track, Catalog>, Vec<String>)> {
    // A base is uploaded after its segments and deleted before them. Only one that is in both listings is therefore
    // sure to have them in the listing in between.
    let heads = heads(location, timeline).await?;
    let bases_before = list::<SharedBase>(location, timeline, None).await?;
    let packs = Packs::list(location, timeline).await?.tables(location, timeline).await?;
    let mut bases = list::<SharedBase>(location, timeline, None).await?;
    bases.retain(|base| bases_before.binary_search(base).is_ok());

    let mut tracks = BTreeMap::new();
    let new = |track: &Track| Catalog::empty(Home::Shared(timeline, *track));
    for (SharedBase(track, base), bytes) in bases {
        tracks.entry(track).or_insert_with_key(new).bases.push((base, bytes));
    }
    for (pack, parts) in packs.found {
        let mut offset = pack.table_bytes;
        for part in parts {
            let catalog = tracks.entry(part.track).or_insert_with_key(new);
            if part.bytes == 0 {
                catalog.heads.push(part.head());
                continue;
            }
            // An upload whose response was lost is repeated in another pack.
            if Arc::make_mut(&mut catalog.places).insert(part.segment, (pack, offset)).is_none() {
                catalog.segments.push((part.segment, part.bytes));
            }
            offset = offset.saturating_add(part.bytes);
        }
    }
    for mark in heads.found.into_iter().flat_map(|(_, marks)| marks) {
        let catalog = tracks.entry(mark.track).or_insert_with_key(new);
        catalog.heads.push(mark.part().head());
        catalog.announced_base = catalog.announced_base.take().max(mark.base);
    }
    for catalog in tracks.values_mut() {
        catalog.segments.sort();
        catalog.heads.sort();
    }
    Ok((tracks, [heads.problems, packs.problems].concat()))
}

/// Each frame is a line with a pack's name, and then that pack's table.
fn decode_index(name: &str, container: &[u8]) -> Result<Vec<(Pack, Vec<Part>)>> {
    let decode = |frame: bytes::Bytes| {
        let lines = str::from_utf8(&frame).ok().and_then(|text| text.split_once('\n'));
        let parsed = lines.and_then(|(pack, table)| Some((Pack::parse(pack)?, table)));
        let (pack, table) = parsed.ok_or_else(|| BackupError::corrupt(name, "a pack's name is invalid"))?;
        Ok((pack, decode_rows(name, table.as_bytes())?))
    };
    unseal(name, None, container)?.into_iter().map(decode).collect()
}
