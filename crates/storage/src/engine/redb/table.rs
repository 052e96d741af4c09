//! Reads and writes the table of rows, and splits records so that they fill redb's pages.
//!
//! A leaf is either one 4 KiB page of whole entries, or a single entry in a power of two of pages. A row of 10 KB
//! would take 16 KiB, and one of 2.1 KB would take 4. In the [split layout](Layout::Split), a record that does not fit
//! in the current page is therefore stored as several entries, each of which ends where its leaf does. A part's key is
//! the row's key followed by the complement of the number of bytes after that part, as u32 BE.

use crate::keys::{RECORD_KEY_BYTES, is_record};
use crate::low_priority::yield_if_due;
use bytes::Bytes;
use redb::{CursorError, Database, Durability, ReadableTable, StorageError, Table, TableDefinition};
use std::iter::Peekable;
use std::ops::{Bound, ControlFlow};

pub(super) const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
/// Stores the total size of all rows, because redb's own statistics read the whole file.
pub(super) const BYTES: TableDefinition<'_, (), u64> = TableDefinition::new("bytes");
/// An empty table that exists in the split layout.
pub(super) const SPLIT_MARKER: TableDefinition<'_, (), ()> = TableDefinition::new("split");

// redb's sizes. If they change, pages are less full, and nothing else follows.
const PAGE_BYTES: usize = 4096;
const LEAF_HEADER_BYTES: usize = 4;
const ENTRY_HEADER_BYTES: usize = 8;

const LEAF_CAPACITY: usize = PAGE_BYTES - LEAF_HEADER_BYTES;
const SUFFIX_BYTES: usize = 4;
/// Larger leaves would seldom fit in the holes that deletes leave in the file.
const LEAF_BYTES_MAX: usize = 64 << 10;
/// Reading a second page is not worth it for a smaller row, or to fill a smaller gap.
const SPLIT_ROW_BYTES_MIN: usize = 512;
const GAP_BYTES_MIN: usize = 96;

/// The deletes that are considered together. A run of them ends at more than [`OTHER_ENTRIES_MAX`] entries that stay.
const DELETES_PER_RUN_MAX: usize = 1024;
const OTHER_ENTRIES_MAX: usize = 4;
/// After a shorter run, [`SINGLE_KEYS`] keys are removed one by one before the next attempt.
const RUN_KEYS_MIN: usize = 4;
const SINGLE_KEYS: usize = 16;

type WritableRows<'a> = Table<'a, &'static [u8], &'static [u8]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// Each row is one entry.
    Whole,
    /// A record may be several.
    Split,
}

impl Layout {
    fn may_split(self, key: &[u8]) -> bool {
        self == Self::Split && is_record(key)
    }

    /// The key of the row that an entry belongs to, and how many of that row's bytes follow the entry.
    fn parse(self, entry_key: &[u8]) -> (&[u8], usize) {
        match entry_key.split_last_chunk::<SUFFIX_BYTES>() {
            Some((key, suffix)) if self.may_split(key) => (key, !u32::from_be_bytes(*suffix) as usize),
            Some(_) | None => (entry_key, 0),
        }
    }
}

/// The rows as of one read transaction.
pub(super) struct Rows {
    pub table: redb::ReadOnlyTable<&'static [u8], &'static [u8]>,
    pub layout: Layout,
}

impl Rows {
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let mut found = self.table.get(key)?.map(|value| Bytes::copy_from_slice(value.value()));
        if found.is_none() && self.layout.may_split(key) {
            self.scan(key, Some(&[key, &[0]].concat()), &mut |_, value| {
                found = Some(Bytes::copy_from_slice(value));
                ControlFlow::Break(())
            })?;
        }
        Ok(found)
    }

    /// A row that has lost a part is visited without it, and then fails its checksum.
    pub fn scan(
        &self,
        from: &[u8],
        until: Option<&[u8]>,
        visit: super::Visit<'_, ControlFlow<()>>,
    ) -> Result<(), StorageError> {
        // A bound that extends a record's key lies after that record, and so it must lie after all of its parts.
        let after_parts = |bound: &[u8]| match bound.split_at_checked(RECORD_KEY_BYTES) {
            Some((key, [_, ..])) if self.layout.may_split(key) => [key, &[u8::MAX; SUFFIX_BYTES + 1]].concat(),
            Some(_) | None => bound.to_vec(),
        };
        let from = after_parts(from);
        let until = until.map(after_parts);
        let bounds = (Bound::Included(&from[..]), until.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
        let mut entries = self.table.range(bounds)?.peekable();
        let mut joined = Vec::new();
        while let Some((first_key, first_value)) = entries.next().transpose()? {
            let (key, mut bytes_left) = self.layout.parse(first_key.value());
            let mut value = first_value.value();
            if bytes_left > 0 {
                joined.clear();
                joined.reserve(value.len() + bytes_left.min(LEAF_BYTES_MAX));
                joined.extend_from_slice(value);
                while bytes_left > 0 {
                    // An error is taken too, so that it is not mistaken for a lost part.
                    let next = entries.next_if(|it| it.as_ref().map_or(true, |it| it.0.value().starts_with(key)));
                    let Some((part_key, part)) = next.transpose()? else { break };
                    joined.extend_from_slice(part.value());
                    bytes_left = self.layout.parse(part_key.value()).1;
                }
                value = &joined;
            }
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Writes `operations` to `database` in one transaction.
pub(super) fn apply<'a>(
    database: &Database,
    durability: Durability,
    layout: Layout,
    operations: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> Result<(), redb::Error> {
    let mut write = database.begin_write()?;
    write.set_durability(durability)?;
    write.set_quick_repair(matches!(durability, Durability::Immediate));
    if layout == Layout::Split {
        write.open_table(SPLIT_MARKER)?;
    }
    {
        let mut table = write.open_table(ROWS)?;
        let mut bytes_table = write.open_table(BYTES)?;
        let mut bytes = bytes_table.get(())?.map_or(0, |bytes| bytes.value());
        let mut operations = operations.inspect(|_| yield_if_due()).peekable();
        // After an overwrite, the following rows probably exist too, so skip the cursor.
        let mut expects_new = true;
        loop {
            if expects_new {
                bytes += insert_run(&mut table, layout, &mut operations)?;
            }
            match operations.next() {
                Some((key, Some(value))) => {
                    let old_bytes = table.insert(key, value)?.map(|old| old.value().len());
                    let old_bytes = or_remove_parts(old_bytes, &mut table, layout, key)?;
                    expects_new = old_bytes == 0;
                    bytes = (bytes + (key.len() + value.len()) as u64).saturating_sub(old_bytes);
                }
                Some((first, None)) => {
                    let mut keys = vec![first];
                    while keys.len() < DELETES_PER_RUN_MAX
                        && let Some((key, _)) =
                            operations.next_if(|(key, value)| value.is_none() && keys.last() < Some(key))
                    {
                        keys.push(key);
                    }
                    bytes = bytes.saturating_sub(remove_all(&mut table, layout, &keys)?);
                }
                None => break,
            }
        }
        bytes_table.insert((), bytes)?;
    }
    write.commit()?;
    Ok(())
}

/// Returns the size of a row that was replaced or removed, or 0 if there was none. `whole_bytes` is the size of its
/// value if that was one entry. Otherwise this removes its parts.
fn or_remove_parts(
    whole_bytes: Option<usize>,
    table: &mut WritableRows<'_>,
    layout: Layout,
    key: &[u8],
) -> Result<u64, redb::Error> {
    let mut bytes = whole_bytes;
    if bytes.is_none() && layout.may_split(key) {
        let mut cursor = table.lower_bound_mut(Bound::Excluded(key))?;
        while cursor.peek_next()?.is_some_and(|(next, _)| next.value().starts_with(key)) {
            let Some((_, part)) = cursor.remove_next()? else { break };
            *bytes.get_or_insert(0) += part.value().len();
        }
        cursor.close()?;
    }
    Ok(bytes.map_or(0, |bytes| (key.len() + bytes) as u64))
}

/// Removes the rows of ascending keys, and returns their size. Removing a single entry rewrites its leaf, so rows that
/// lie close together are removed in one pass.
fn remove_all(table: &mut WritableRows<'_>, layout: Layout, mut keys: &[&[u8]]) -> Result<u64, redb::Error> {
    let mut bytes = 0;
    while !keys.is_empty() {
        yield_if_due();
        let run = if keys.len() < RUN_KEYS_MIN { 0 } else { run_length(table, layout, keys)? };
        let count = if run >= RUN_KEYS_MIN { run } else { SINGLE_KEYS.min(keys.len()) };
        let (next, rest) = keys.split_at(count);
        keys = rest;
        if run >= RUN_KEYS_MIN {
            bytes += remove_run(table, layout, next)?;
            continue;
        }
        for key in next {
            yield_if_due();
            let whole_bytes = table.remove(*key)?.map(|old| old.value().len());
            bytes += or_remove_parts(whole_bytes, table, layout, key)?;
        }
    }
    Ok(bytes)
}

/// How many of the first keys have few other entries between their rows.
fn run_length(table: &WritableRows<'_>, layout: Layout, keys: &[&[u8]]) -> Result<usize, StorageError> {
    let mut passed = 0;
    let mut others = 0;
    for entry in table.range(keys[0]..)? {
        let (entry_key, _) = entry?;
        let (row_key, _) = layout.parse(entry_key.value());
        passed += keys[passed..].iter().take_while(|key| **key <= row_key).count();
        others = if keys[..passed].last() == Some(&row_key) { 0 } else { others + 1 };
        if passed == keys.len() || others > OTHER_ENTRIES_MAX {
            break;
        }
    }
    Ok(passed)
}

/// As [`remove_all`], in one pass over all entries from the first key to the last.
fn remove_run(table: &mut WritableRows<'_>, layout: Layout, mut keys: &[&[u8]]) -> Result<u64, StorageError> {
    let (Some(&first), Some(&last)) = (keys.first(), keys.last()) else { return Ok(0) };
    let last_entry = if layout.may_split(last) { [last, &[u8::MAX; SUFFIX_BYTES]].concat() } else { last.to_vec() };
    let mut bytes = 0;
    table.retain_in(first..=last_entry.as_slice(), |entry_key, value| {
        yield_if_due();
        let (row_key, bytes_left) = layout.parse(entry_key);
        keys = &keys[keys.iter().take_while(|key| **key < row_key).count()..];
        let is_removed = keys.first().is_some_and(|key| *key == row_key);
        if is_removed {
            bytes += value.len() + if bytes_left == 0 { row_key.len() } else { 0 };
        }
        !is_removed
    })?;
    Ok(bytes as u64)
}

/// Inserts rows through a cursor for as long as they are new and ascending, as records are, and returns their size. A
/// cursor fills pages completely. Single inserts in the middle of the table leave pages half empty, and take twice as
/// long for a run of a hundred rows.
fn insert_run<'a>(
    table: &mut WritableRows<'_>,
    layout: Layout,
    operations: &mut Peekable<impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>>,
) -> Result<u64, redb::Error> {
    let Some((first, Some(_))) = operations.peek() else { return Ok(0) };
    let mut cursor = table.lower_bound_mut(Bound::Included(*first))?;
    let next_row = cursor.peek_next()?.map(|(key, _)| layout.parse(key.value()).0.to_vec());
    let mut previous = None;
    // The first leaf may already hold entries. The cursor packs greedily, so that wastes at most one page in a run.
    let mut page = Page { free_bytes: LEAF_CAPACITY };
    let mut bytes = 0;
    while let Some(&(key, Some(value))) = operations.peek() {
        if previous.replace(key) >= Some(key) || next_row.as_deref().is_some_and(|next| next <= key) {
            break;
        }
        let mut insert = |key: &[u8], value: &[u8]| cursor.insert_before(key, value);
        if layout.may_split(key) {
            page.insert(key, value, insert)?
        } else {
            insert(key, value)?
        }
        bytes += (key.len() + value.len()) as u64;
        operations.next();
    }
    cursor.close()?;
    Ok(bytes)
}

/// Follows the leaf that a cursor is filling.
struct Page {
    free_bytes: usize,
}

impl Page {
    fn insert(
        &mut self,
        key: &[u8],
        value: &[u8],
        mut insert: impl FnMut(&[u8], &[u8]) -> Result<(), CursorError>,
    ) -> Result<(), CursorError> {
        let whole_bytes = ENTRY_HEADER_BYTES + key.len() + value.len();
        let is_worth_splitting = whole_bytes >= SPLIT_ROW_BYTES_MIN && self.free_bytes >= GAP_BYTES_MIN;
        if whole_bytes > self.free_bytes && !is_worth_splitting {
            self.free_bytes = LEAF_CAPACITY;
        }
        if whole_bytes <= self.free_bytes {
            self.free_bytes -= whole_bytes;
            return insert(key, value);
        }
        let overhead = ENTRY_HEADER_BYTES + key.len() + SUFFIX_BYTES;
        let mut rest = value;
        while !rest.is_empty() {
            let (part, after) = rest.split_at(self.take(overhead + rest.len()) - overhead);
            insert(&[key, &(!(after.len() as u32)).to_be_bytes()].concat(), part)?;
            rest = after;
        }
        Ok(())
    }

    /// Allocates an entry of up to `wanted` bytes, and returns its size.
    fn take(&mut self, wanted: usize) -> usize {
        if wanted <= self.free_bytes {
            self.free_bytes -= wanted;
            return wanted;
        }
        if self.free_bytes < LEAF_CAPACITY {
            return std::mem::replace(&mut self.free_bytes, LEAF_CAPACITY);
        }
        LEAF_BYTES_MAX.min(1 << (wanted + LEAF_HEADER_BYTES).ilog2()) - LEAF_HEADER_BYTES
    }
}

#[cfg(test)]
mod tests {
    use crate::engine::RedbEngine;
    use crate::keys::Keys;
    use crate::{Batch, Engine, EngineConfig};
    use proptest::prelude::*;
    use quorate_core::{GroupId, Rev, Revision};
    use std::collections::BTreeMap;
    use std::ops::ControlFlow;

    const CONFIG: EngineConfig = EngineConfig::with_cache(1 << 20);

    fn key(revision: i64) -> Vec<u8> {
        Keys { group: GroupId::DEFAULT, generation: 1 }.record(Rev::new(Revision::new(revision), 0))
    }

    fn splitting_batch() -> Batch {
        let mut batch = Batch::default();
        batch.allow_split_records();
        batch
    }

    #[test]
    fn records_of_any_size_fill_their_pages_also_after_a_defragmentation() {
        for value_bytes in [1100, 2100, 4200, 10_000, 70_000, 1_100_000] {
            let dir = tempfile::tempdir().unwrap();
            let engine = RedbEngine::open(dir.path(), CONFIG).unwrap();
            let count = (12 << 20) / value_bytes as i64;
            let write_and_check = |batch: Batch| {
                engine.write(&batch).unwrap();
                engine.flush().unwrap();
                if batch.frees_space() {
                    engine.compact(&mut |_, _| ()).unwrap();
                }
                let usage = engine.usage().unwrap();
                assert!(usage.file_bytes < usage.used_bytes * 108 / 100, "{value_bytes}: {usage:?}");
            };
            let mut puts = splitting_batch();
            (0..count).for_each(|revision| puts.put(key(revision), vec![7; value_bytes]));
            write_and_check(puts);
            let mut deletes = Batch::default();
            (0..count).step_by(2).for_each(|revision| deletes.delete(key(revision)));
            write_and_check(deletes);
            drop(engine);
            let reopened = RedbEngine::open(dir.path(), CONFIG).unwrap();
            assert_eq!(reopened.get(&key(1)).unwrap().unwrap(), vec![7; value_bytes]);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_run_of_deletes_removes_exactly_its_rows(
            sizes in prop::collection::btree_map(0..120_i64, prop::sample::select(vec![0, 40, 700, 9000]), 0..110),
            deleted in prop::collection::btree_set(0..125_i64, 0..120),
            is_split: bool,
        ) {
            let engine = RedbEngine::with_backend("test", redb::backends::InMemoryBackend::new(), CONFIG).unwrap();
            let mut puts = if is_split { splitting_batch() } else { Batch::default() };
            sizes.iter().for_each(|(revision, bytes)| puts.put(key(*revision), vec![7; *bytes]));
            engine.write(&puts).unwrap();
            let mut deletes = Batch::default();
            deleted.iter().for_each(|revision| deletes.delete(key(*revision)));
            engine.write(&deletes).unwrap();
            let mut left = Vec::new();
            engine.scan(&[], &[u8::MAX], &mut |key, value| {
                left.push((key.to_vec(), value.len()));
                ControlFlow::Continue(())
            }).unwrap();
            let kept = sizes.iter().filter(|(revision, _)| !deleted.contains(revision));
            prop_assert_eq!(&left, &kept.map(|(revision, bytes)| (key(*revision), *bytes)).collect::<Vec<_>>());
            let bytes: usize = left.iter().map(|(key, bytes)| key.len() + bytes).sum();
            prop_assert_eq!(engine.usage().unwrap().used_bytes, bytes as u64);
        }

        #[test]
        fn split_records_behave_like_a_map(
            batches in prop::collection::vec(
                prop::collection::vec((0..12_i64, prop::option::weighted(0.7, 0..20_000_usize)), 1..8),
                1..8,
            ),
            after in 0..6_i64,
            through in 6..12_i64,
        ) {
            let engine = RedbEngine::with_backend("test", redb::backends::InMemoryBackend::new(), CONFIG).unwrap();
            let mut model = BTreeMap::new();
            for operations in batches {
                let mut batch = splitting_batch();
                for (revision, bytes) in operations {
                    if let Some(bytes) = bytes {
                        let value: Vec<u8> = (0..bytes).map(|offset| ((offset + bytes) % 251) as u8).collect();
                        batch.put(key(revision), value.clone());
                        model.insert(key(revision), value);
                    } else {
                        batch.delete(key(revision));
                        model.remove(&key(revision));
                    }
                }
                engine.write(&batch).unwrap();
                for key in (0..12).map(key) {
                    prop_assert!(engine.get(&key).unwrap().as_deref() == model.get(&key).map(Vec::as_slice));
                }
                let [from, until] = [after, through].map(|revision| [key(revision), vec![0]].concat());
                let mut scanned = Vec::new();
                engine.scan(&from, &until, &mut |key, value| {
                    scanned.push((key.to_vec(), value.to_vec()));
                    ControlFlow::Continue(())
                }).unwrap();
                prop_assert!(scanned.iter().map(|(key, value)| (key, value)).eq(model.range(from..until)));
                let bytes: usize = model.iter().map(|(key, value)| key.len() + value.len()).sum();
                prop_assert_eq!(engine.usage().unwrap().used_bytes, bytes as u64);
            }
        }
    }
}
