//! Integrity checks of an engine's rows.
//!
//! [`check_engine`] fully verifies an offline engine and reports every fault with its location. [`Scrubber`] verifies
//! the checksums of a live engine incrementally. Both are read-only and hold one chunk of rows in memory at a time.

use crate::compression::Dictionaries;
use crate::engine::{Engine, plain_name, stored_name};
use crate::gaps::Gaps;
use crate::keys::{self, Keys, RowKey, Table};
use crate::rows::{self, Format, GroupState, TableDigest};
use crate::system_tables::{SystemKey, SystemTables};
use crate::view::GapDetector;
use crate::write_buffer::StoredRecord;
use crate::{Result, StorageError};
use bytes::Bytes;
use quorate_core::{GroupId, Record, Rev, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Limits on one chunk of rows.
const CHUNK_BYTES: usize = 1 << 20;
const CHUNK_ROWS: usize = 4096;

/// Key and value.
type OwnedRow = (Vec<u8>, Bytes);

/// A corrupt or missing row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowFault {
    /// The table name and the escaped engine key.
    pub row: String,
    /// The affected user key, if known.
    pub key: Option<Bytes>,
    /// The affected revision, if known.
    pub revision: Option<Revision>,
    /// A description of the problem.
    pub problem: String,
}

/// A summary of the rows that [`check_engine`] read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineCheck {
    /// Rows in all tables.
    pub rows: u64,
    /// The total size of their keys and values.
    pub bytes: u64,
    /// Records in active generations.
    pub records: u64,
    /// Index checkpoint rows in active generations.
    pub index_rows: u64,
    /// System table rows in active generations.
    pub system_rows: u64,
    /// Rows in inactive generations: from an install that is running or was abandoned, or awaiting cleanup.
    pub other_rows: u64,
    /// The newest revision, by group.
    pub revisions: BTreeMap<u32, Revision>,
    /// The applied log position, by group.
    pub applied: BTreeMap<u32, crate::Applied>,
}

/// Verifies every row in `engine`: that its checksum matches, that it decodes, that the tables are complete, and that
/// the index checkpoint agrees with the records. Calls `fault` for each problem and `progress` with the bytes read so
/// far.
///
/// # Errors
/// Fails if the engine cannot be read.
pub fn check_engine(
    engine: &dyn Engine,
    fault: &mut dyn FnMut(RowFault),
    progress: &mut dyn FnMut(u64),
) -> Result<EngineCheck> {
    let fault = &mut |found: RowFault| fault(found.with_plain_key(engine));
    let (groups, known_groups) = states(engine, fault)?;
    let mut check = Check { engine, format: Format::Plain, groups, known_groups, fault, seen: EngineCheck::default() };
    let mut chunks = RowChunks::new();
    while let Some(rows) = chunks.next(engine, CHUNK_BYTES)? {
        for (key, row) in rows {
            check.row(&key, row)?;
        }
        progress(check.seen.bytes);
    }
    check.finish();
    Ok(check.seen)
}

/// Returns the groups whose state row decodes, and the ids of all groups that have a state row.
fn states(engine: &dyn Engine, fault: &mut dyn FnMut(RowFault)) -> Result<(BTreeMap<u32, GroupCheck>, BTreeSet<u32>)> {
    let mut groups = BTreeMap::new();
    let mut known_groups = BTreeSet::new();
    let mut states: Vec<OwnedRow> = Vec::new();
    let (from, until) = keys::states();
    engine.scan(&from, &until, &mut |key, row| {
        states.push((key.to_vec(), Bytes::copy_from_slice(row)));
        ControlFlow::Continue(())
    })?;
    for (key, row) in states {
        let Some(RowKey { group, .. }) = RowKey::of(&key) else { continue };
        known_groups.insert(group.get());
        // The main scan reports corrupt state rows.
        if let Ok(state) = GroupState::decode(&key, &row) {
            let keys = Keys { group, generation: state.generation };
            let mut check = GroupCheck::new(state, skipped_revisions(engine, keys)?);
            for id in check.state.compression.dictionary_ids() {
                match check.dictionaries.load_one(engine, keys, id) {
                    Err(StorageError::Corrupt { what, .. }) => fault(RowFault::of(&keys.dictionary(id), &what)),
                    outcome => outcome?,
                }
            }
            groups.insert(group.get(), check);
        }
    }
    // A crash before its first flush leaves an engine without any row, which opens as a new one.
    let mut has_rows = false;
    engine.scan(&keys::FORMAT_KEY, &[u8::MAX], &mut |_, _| {
        has_rows = true;
        ControlFlow::Break(())
    })?;
    if has_rows && engine.get(&keys::FORMAT_KEY)?.is_none() {
        fault(RowFault::of(&keys::FORMAT_KEY, "the format version row is missing"));
    }
    Ok((groups, known_groups))
}

/// Reads the gaps ahead of the main scan, which reaches the records first. That scan reports the corrupt rows.
fn skipped_revisions(engine: &dyn Engine, keys: Keys) -> Result<Gaps> {
    let mut skipped = Gaps::default();
    engine.scan(&keys.system_start(), &keys.system_end(), &mut |key, row| {
        let name = Keys::rest(key).and_then(|rest| plain_name(engine, rest));
        if let Some(SystemKey::Gap(from)) = name.and_then(|name| SystemKey::decode(&name))
            && let Ok(content) = rows::open(key, row)
        {
            skipped.load(from, content);
        }
        ControlFlow::Continue(())
    })?;
    Ok(skipped)
}

struct GroupCheck {
    skipped: Gaps,
    state: GroupState,
    index: TableDigest,
    system: TableDigest,
    tables: SystemTables,
    dictionaries: Dictionaries,
    gaps: GapDetector,
    gap_free: bool,
    newest_record: Revision,
}

impl GroupCheck {
    fn new(state: GroupState, skipped: Gaps) -> Self {
        let gaps = GapDetector::new(state.compacted.next(), state.compacted, skipped.clone());
        Self {
            skipped,
            index: TableDigest::default(),
            system: TableDigest::default(),
            tables: SystemTables::default(),
            dictionaries: Dictionaries::default(),
            gaps,
            gap_free: true,
            newest_record: Revision::ZERO,
            state,
        }
    }
}

struct Check<'a> {
    engine: &'a dyn Engine,
    format: Format,
    groups: BTreeMap<u32, GroupCheck>,
    /// Groups that have a state row, or whose missing state row was already reported.
    known_groups: BTreeSet<u32>,
    fault: &'a mut dyn FnMut(RowFault),
    seen: EngineCheck,
}

impl Check<'_> {
    fn row(&mut self, key: &[u8], row: Bytes) -> Result<()> {
        self.seen.rows += 1;
        self.seen.bytes += (key.len() + row.len()) as u64;
        let Some(row_key) = RowKey::of(key) else {
            (self.fault)(RowFault::of(key, "the row belongs to no table"));
            return Ok(());
        };
        let is_active = self
            .groups
            .get(&row_key.group.get())
            .is_some_and(|group| row_key.generation == group.state.generation && row_key.table.has_generations());
        if row_key.table.has_generations() && self.known_groups.insert(row_key.group.get()) {
            let missing = keys::state_key(row_key.group);
            (self.fault)(RowFault::of(&missing, "the state row is missing although the group has other rows"));
        }
        let holds_times = row_key.keys() == Keys::of_times(row_key.group);
        self.seen.other_rows += u64::from(row_key.table.has_generations() && !is_active && !holds_times);
        let result = match row_key.table {
            Table::Format => known_format(self.engine, key, &row).map(|format| self.format = format),
            Table::State => GroupState::decode(key, &row).map(drop),
            Table::Record => self.record(key, row_key, &row, is_active),
            Table::Index => self.index(key, row_key, &row, is_active),
            Table::System => self.system(key, row_key, &row, is_active),
            // Those in use were checked with the state row.
            Table::Dictionary if is_active => Ok(()),
            Table::Dictionary => rows::open(key, &row).map(drop),
        };
        match result {
            Err(StorageError::Corrupt { what, .. }) => {
                (self.fault)(RowFault::of(key, &what));
                Ok(())
            }
            result => result,
        }
    }

    fn record(&mut self, key: &[u8], row_key: RowKey, row: &Bytes, is_active: bool) -> Result<()> {
        let rev = Keys::rev_of(key).ok_or_else(|| rows::corrupt(key, "the row key is not a valid record key"))?;
        let Some(group) = self.groups.get_mut(&row_key.group.get()).filter(|_| is_active) else {
            return rows::open(key, row).map(drop);
        };
        let decoded = group.dictionaries.decode_record(key, rev, row.clone());
        self.seen.records += 1;
        group.newest_record = rev.main;
        // An undecodable record may or may not end its revision, so resume gap detection at the next revision.
        let Ok(StoredRecord { record, last, .. }) = decoded else {
            group.gaps = GapDetector::new(rev.main.next(), rev.main, group.skipped.clone());
            return decoded.map(drop);
        };
        if group.gap_free && !group.gaps.step(rev, last) {
            group.gap_free = false;
            return Err(rows::corrupt(key, "a record at or before this one is missing"));
        }
        if rev.main > group.state.revision {
            return Err(rows::corrupt(key, "the record is newer than the state row"));
        }
        if rev.main > group.state.compacted && rev.main <= group.state.checkpoint {
            self.check_indexed(key, row_key, &record)?;
        }
        Ok(())
    }

    /// Checks that the index checkpoint lists a record that it covers.
    fn check_indexed(&self, key: &[u8], row_key: RowKey, record: &Record) -> Result<()> {
        let name = row_key.keys().index(&stored_name(self.engine, &record.key));
        let Some(row) = self.engine.get(&name)? else {
            return Err(rows::corrupt(key, "the record's key is missing from the index checkpoint"));
        };
        // A corrupt index row is reported when the scan reaches it.
        let Ok(history) = rows::decode_history(&name, &row) else { return Ok(()) };
        if history.versions().iter().any(|version| version.rev() == record.rev) {
            return Ok(());
        }
        Err(rows::corrupt(key, "the record is missing from its key's history in the index checkpoint"))
    }

    fn index(&mut self, key: &[u8], row_key: RowKey, row: &Bytes, is_active: bool) -> Result<()> {
        let decoded = rows::decode_history(key, row);
        let Some(group) = self.groups.get_mut(&row_key.group.get()).filter(|_| is_active) else {
            return decoded.map(drop);
        };
        self.seen.index_rows += 1;
        group.index.add(row);
        let mut history = decoded?;
        if history.is_newer_than(group.state.revision) {
            return Err(rows::corrupt(key, "the key's history is newer than the state row"));
        }
        history.prune(group.state.compacted);
        let user_key = plain_name(self.engine, row_key.rest);
        for version in history.versions() {
            let name = row_key.keys().record(version.rev());
            let Some(row) = self.engine.get(&name)? else {
                let what = format!("the key's record at revision {} is missing", version.rev().main);
                return Err(rows::corrupt(key, &what));
            };
            // A corrupt record is reported separately.
            let Ok(StoredRecord { record, .. }) = group.dictionaries.decode_record(&name, version.rev(), row) else {
                continue;
            };
            if user_key.as_deref() != Some(&record.key) || crate::index::Version::of(&record) != *version {
                let what = format!("the index row does not match the record at revision {}", version.rev().main);
                return Err(rows::corrupt(key, &what));
            }
        }
        Ok(())
    }

    fn system(&mut self, key: &[u8], row_key: RowKey, row: &Bytes, is_active: bool) -> Result<()> {
        let bad = || rows::corrupt(key, "the row cannot be decoded");
        if is_active && let Some(group) = self.groups.get_mut(&row_key.group.get()) {
            self.seen.system_rows += 1;
            group.system.add(row);
            let content = rows::open(key, row)?;
            let name =
                plain_name(self.engine, row_key.rest).and_then(|name| SystemKey::decode(&name)).ok_or_else(bad)?;
            return group.tables.load(name, content).ok_or_else(bad);
        }
        rows::open(key, row).map(drop)
    }

    /// Runs the checks that need the totals of the whole scan.
    fn finish(&mut self) {
        for (id, group) in &self.groups {
            let keys = Keys { group: GroupId::new(*id), generation: group.state.generation };
            let tables = [
                (keys.index_start(), group.index, group.state.index),
                (keys.system_start(), group.system, group.state.system),
            ];
            for (start, seen, expected) in tables {
                if let Err(StorageError::Corrupt { what, .. }) = seen.check(expected, self.format, &start) {
                    (self.fault)(RowFault::of(&start, &what));
                }
            }
            let newest = group.skipped.last_written(group.state.revision);
            let ends = group.newest_record == newest && (!group.gap_free || group.gaps.ends_at(newest));
            if newest > group.state.compacted && newest > Revision::INITIAL && !ends {
                let missing = keys.record(Rev::new(newest, 0));
                (self.fault)(RowFault::of(&missing, "the newest record is missing"));
            }
            self.seen.revisions.insert(*id, group.state.revision);
            self.seen.applied.insert(*id, group.state.applied);
        }
    }
}

fn known_format(engine: &dyn Engine, key: &[u8], row: &[u8]) -> Result<Format> {
    let found = rows::decode_format(row)?;
    match Format::from_number(found) {
        Some((_, true)) if engine.cipher().is_none() => {
            Err(rows::corrupt(key, &format!("format {found} is not supported without an encryption key")))
        }
        Some((format, _)) => Ok(format),
        None => {
            let newest = Format::NUMBER_MAX;
            Err(rows::corrupt(key, &format!("format {found} is not supported; the newest format is {newest}")))
        }
    }
}

impl RowFault {
    fn of(key: &[u8], problem: &str) -> Self {
        let row_key = RowKey::of(key);
        let table = row_key.map_or("unknown table", |row_key| row_key.table.name());
        let user_key = row_key.filter(|row_key| row_key.table == Table::Index && !row_key.rest.is_empty());
        let revision = row_key.filter(|row_key| row_key.table == Table::Record).and_then(|_| Keys::rev_of(key));
        Self {
            row: format!("{table} row {}", key.escape_ascii()),
            key: user_key.map(|row_key| Bytes::copy_from_slice(row_key.rest)),
            revision: revision.map(|rev| rev.main),
            problem: problem.to_owned(),
        }
    }

    /// Decrypts the user key, which [`Self::of`] copies from the row's key.
    fn with_plain_key(self, engine: &dyn Engine) -> Self {
        let key = self.key.and_then(|stored| Some(plain_name(engine, &stored)?.into_owned().into()));
        Self { key, ..self }
    }
}

/// Reads all of an engine's rows in order, one chunk at a time. Concurrent writes may or may not be seen.
struct RowChunks {
    /// The next row to read; `None` at the end.
    from: Option<Vec<u8>>,
}

impl RowChunks {
    fn new() -> Self {
        Self { from: Some(Vec::new()) }
    }

    fn next(&mut self, engine: &dyn Engine, bytes_max: usize) -> Result<Option<Vec<OwnedRow>>> {
        let Some(from) = self.from.take() else { return Ok(None) };
        let mut rows = Vec::new();
        let mut bytes = 0;
        engine.scan(&from, keys::END, &mut |key, row| {
            bytes += key.len() + row.len();
            rows.push((key.to_vec(), Bytes::copy_from_slice(row)));
            if bytes >= bytes_max || rows.len() >= CHUNK_ROWS {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        let is_last = bytes < bytes_max && rows.len() < CHUNK_ROWS;
        self.from = rows.last().filter(|_| !is_last).map(|(key, _)| [key.as_slice(), &[0]].concat());
        Ok(Some(rows))
    }
}

/// The position of an incremental scrub. See [`Store::scrub`](crate::Store::scrub).
pub struct Scrubber {
    chunks: RowChunks,
}

impl Default for Scrubber {
    fn default() -> Self {
        Self { chunks: RowChunks::new() }
    }
}

/// The result of one scrub step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// Bytes of rows read.
    pub bytes: u64,
    /// The corrupt rows found.
    pub faults: Vec<RowFault>,
    /// Whether this step reached the last row. The next step starts a new round.
    pub round_done: bool,
}

impl Scrubber {
    /// See [`Store::scrub`](crate::Store::scrub).
    pub(crate) fn step(&mut self, engine: &dyn Engine, bytes_max: usize) -> Result<ScrubReport> {
        let mut report = ScrubReport::default();
        let rows = self.chunks.next(engine, bytes_max)?.unwrap_or_default();
        for (key, row) in rows {
            report.bytes += (key.len() + row.len()) as u64;
            if let Err(StorageError::Corrupt { what, .. }) = rows::open(&key, &row) {
                report.faults.push(RowFault::of(&key, &what).with_plain_key(engine));
            }
        }
        if self.chunks.from.is_none() {
            self.chunks = RowChunks::new();
            report.round_done = true;
        }
        Ok(report)
    }
}
