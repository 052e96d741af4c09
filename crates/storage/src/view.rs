//! [`ReadView`]: consistent reads at a revision.
//!
//! A view copies nothing. It pins its oldest revision, so that compaction keeps every record that it can read.

use crate::compression::RawRecord;
use crate::engine::get_each;
use crate::gaps::Gaps;
use crate::index::Kind;
use crate::low_priority::yield_if_due;
use crate::store::Generation;
use crate::write_buffer::StoredRecord;
use crate::{Result, StorageError, rows};
use bytes::Bytes;
use quorate_core::{Alarm, AuthState, ClusterVersions, KeyMeta, KeyRange, Lease, LeaseId, Record, Rev, Revision, View};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Limits on one read from the engine or the write buffer.
const CHUNK_RECORDS: usize = 256;
const CHUNK_BYTES: usize = 1 << 20;

/// Looking at this many keys in the index takes less time than reading one record.
const KEYS_PER_RECORD: usize = 8;
/// Limits the time that one search for writes can waste.
const SEARCHED_KEYS_MAX: usize = 1 << 16;

type Convert<T> = fn(RawRecord, &[u8]) -> Result<T>;

/// Reads any revision from [`View::compacted`] to [`View::revision`] until it is dropped. The system tables (leases,
/// alarms, auth) are not versioned, so they always show the latest state.
pub struct ReadView {
    pub(crate) generation: Arc<Generation>,
    revision: Revision,
    /// Compaction does not pass this revision while the view exists.
    oldest: Revision,
}

impl ReadView {
    /// The caller must have pinned `oldest`.
    pub(crate) fn new(generation: Arc<Generation>, revision: Revision, oldest: Revision) -> Self {
        Self { generation, revision, oldest }
    }

    /// Visits the records of revisions `from..=to` in order, until `visit` breaks. Fails if `from` is compacted or a
    /// record is missing.
    pub fn scan_records(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut dyn FnMut(Record) -> ControlFlow<()>,
    ) -> Result<()> {
        if from < self.oldest {
            return Err(StorageError::Rejected(quorate_core::Rejection::Compacted));
        }
        self.generation.scan(from, to.min(self.revision), self.oldest, visit)
    }

    /// Like [`ReadView::scan_records`], but may skip the records outside `ranges`, and may end before `to`. Returns the
    /// last revision that it covers unless `visit` breaks. The cost of narrow ranges does not depend on other writes.
    #[doc(hidden)]
    pub fn scan_ranges(
        &self,
        ranges: &[&KeyRange],
        from: Revision,
        to: Revision,
        visit: &mut dyn FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Revision> {
        let Some((writes, end)) = self.sparse_writes(ranges, from, to.min(self.revision)) else {
            return self.scan_records(from, to, visit).map(|()| to);
        };
        for rev in writes {
            if visit(self.listed_record(rev)?).is_break() {
                break;
            }
        }
        Ok(end)
    }

    /// The first writes to `ranges`, if looking them up is cheaper than a scan.
    fn sparse_writes(&self, ranges: &[&KeyRange], from: Revision, to: Revision) -> Option<(Vec<Rev>, Revision)> {
        // The index does not list every write of the compacted revision itself.
        if from <= self.oldest || from > to {
            return None;
        }
        let after = Revision::new(from.get() - 1);
        let revisions = |end: Revision| usize::try_from(end.get() - after.get()).unwrap_or(usize::MAX);
        if ranges.len() > revisions(to) {
            return None;
        }
        let keys_max = revisions(to).saturating_mul(KEYS_PER_RECORD).min(SEARCHED_KEYS_MAX);
        let found = self.generation.index.first_writes(ranges, after, to, keys_max);
        found.filter(|(writes, end)| writes.len() <= revisions(*end) / 2)
    }

    /// Returns the records that changed `key` at or before revision `at` and are not compacted: at most `limit`,
    /// newest first, deletions included, and only the last of each revision.
    pub fn key_history(&self, key: &[u8], at: Revision, limit: usize) -> Vec<Rev> {
        let mut revs = self.generation.index.versions(key, self.oldest, at.min(self.revision), limit);
        revs.dedup_by_key(|rev| rev.main);
        revs
    }

    /// Visits the writes to `range` in the revisions after `after`, up to `until`, without reading the engine. The keys
    /// are in order, and the writes to each are newest first. `visit` also learns whether a write is a deletion, and
    /// breaks to skip the older writes to that key. It must not read from the store.
    #[doc(hidden)]
    pub fn visit_writes(
        &self,
        range: &KeyRange,
        after: Revision,
        until: Revision,
        visit: &mut dyn FnMut(Rev, bool) -> ControlFlow<()>,
    ) {
        let visit = |rev, kind| visit(rev, kind == Kind::Delete);
        self.generation.index.visit_writes(range, after.max(self.oldest), until.min(self.revision), visit);
    }

    /// A view from this one's oldest revision to the store's newest, even if the store has been compacted since.
    #[doc(hidden)]
    #[must_use]
    pub fn extended(&self) -> Self {
        let mut view = self.clone();
        view.revision = self.generation.published.lock().revision;
        view
    }

    /// Like [`View::record`], but returns `None` instead of reading the engine, so it never waits for the disk.
    pub fn record_in_memory(&self, rev: Rev) -> Option<Record> {
        self.generation.find_in_memory(rev)
    }

    /// Like [`View::record`], for a large list: the record is cached only if it is listed again, and evicts no other.
    pub fn listed_record(&self, rev: Rev) -> Result<Record> {
        let generation = &self.generation;
        generation.require(rev, generation.find_with(rev, |record| _ = generation.cache.insert_listed(record))?)
    }

    /// Like [`ReadView::listed_record`] for each of `revs`, which should be sorted. Passes the records to `visit` in any
    /// order, each with its index in `revs`, until that breaks. `visit` must not read from the store.
    #[doc(hidden)]
    pub fn listed_records(&self, revs: &[Rev], visit: &mut dyn FnMut(usize, Record) -> ControlFlow<()>) -> Result<()> {
        let generation = &self.generation;
        let mut uncached = Vec::new();
        for (index, rev) in revs.iter().enumerate() {
            let buffered = generation.write_buffer.read().get(*rev);
            match buffered.or_else(|| generation.cache.get(*rev)).map(|record| visit(index, record)) {
                Some(ControlFlow::Break(())) => return Ok(()),
                Some(ControlFlow::Continue(())) => {}
                None => uncached.push(index),
            }
        }
        let keys: Vec<_> = uncached.iter().map(|index| generation.keys.record(revs[*index])).collect();
        let mut uncached = uncached.into_iter();
        let mut outcome = Ok(ControlFlow::Continue(()));
        let mut has_space = true;
        let dictionaries = generation.dictionaries.read();
        let read = get_each(generation.engine.as_ref(), &keys, &mut |key, row| {
            let (Some(index), Ok(ControlFlow::Continue(()))) = (uncached.next(), &outcome) else { return };
            let row = row.map(Bytes::copy_from_slice).ok_or_else(|| rows::corrupt(key, "the record is missing"));
            outcome = row.and_then(|row| dictionaries.decode_record(key, revs[index], row)).map(|stored| {
                has_space = has_space && generation.cache.insert_listed(&stored.record);
                visit(index, stored.record)
            });
        });
        generation.track_corruption(read.map_err(Into::into).and(outcome.map(drop)))
    }

    pub(crate) fn generation(&self) -> &Generation {
        &self.generation
    }
}

impl Clone for ReadView {
    fn clone(&self) -> Self {
        self.generation.pin(self.oldest);
        Self::new(self.generation.clone(), self.revision, self.oldest)
    }
}

impl Drop for ReadView {
    fn drop(&mut self) {
        self.generation.unpin(self.oldest);
    }
}

impl View for ReadView {
    type Error = StorageError;

    fn revision(&self) -> Revision {
        self.revision
    }

    fn compacted(&self) -> Revision {
        self.oldest
    }

    fn jump_over(&self, revision: Revision) -> Option<Revision> {
        self.generation.system.read().tables.gaps.jump_over(revision)
    }

    fn key(&self, key: &[u8], at: Revision) -> Option<KeyMeta> {
        self.generation.index.get(key, at)
    }

    fn keys(&self, range: &KeyRange, at: Revision, visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>) {
        self.generation.index.range(range, at, visit);
    }

    fn keys_descending(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        self.generation.index.range_descending(range, at, visit);
    }

    fn count(&self, range: &KeyRange, at: Revision) -> i64 {
        self.generation.index.count(range, at)
    }

    fn count_some(&self, range: &KeyRange, at: Revision) -> (i64, Option<Vec<u8>>) {
        self.generation.index.count_chunk(range, at)
    }

    fn record(&self, rev: Rev) -> Result<Record> {
        self.generation.record(rev)
    }

    fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.generation.system.read().tables.leases.get(&id).copied()
    }

    fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        self.generation.system.read().attachments.keys(id)
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.generation.system.read().tables.alarms.iter().copied().collect()
    }

    fn versions(&self) -> ClusterVersions {
        self.generation.system.read().tables.versions
    }

    fn auth(&self) -> Arc<AuthState> {
        self.generation.system.read().tables.auth.clone()
    }
}

/// Detects missing records in a scan of the revisions above `oldest`. Gaps at or below it come from compaction.
pub(crate) struct GapDetector {
    /// The record expected next.
    next: Rev,
    after_last: bool,
    oldest: Revision,
    /// The revisions that never had records.
    skipped: Gaps,
}

impl GapDetector {
    pub(crate) fn new(from: Revision, oldest: Revision, skipped: Gaps) -> Self {
        let first = skipped.next_written(from.max(oldest.next()).max(Revision::INITIAL.next()));
        Self { next: Rev::new(first, 0), after_last: true, oldest, skipped }
    }

    pub(crate) fn step(&mut self, rev: Rev, last: bool) -> bool {
        if rev.main <= self.oldest {
            return true;
        }
        let expected = rev == self.next;
        self.next = if last {
            Rev::new(self.skipped.next_written(rev.main.next()), 0)
        } else {
            Rev::new(rev.main, rev.sub + 1)
        };
        self.after_last = last;
        expected
    }

    /// Whether the scan has seen every record through the end of revision `to`.
    pub(crate) fn ends_at(&self, to: Revision) -> bool {
        self.after_last && self.next.main > to
    }
}

impl Generation {
    /// Reads a record that the index refers to. A missing record is corruption.
    pub(crate) fn record(&self, rev: Rev) -> Result<Record> {
        self.require(rev, self.find(rev)?)
    }

    fn require(&self, rev: Rev, found: Option<Record>) -> Result<Record> {
        self.track_corruption(found.ok_or_else(|| rows::corrupt(&self.keys.record(rev), "the record is missing")))
    }

    /// Reads a record if it exists.
    pub(crate) fn find(&self, rev: Rev) -> Result<Option<Record>> {
        self.find_with(rev, |record| self.cache.insert(record.clone()))
    }

    /// Looks only in the write buffer and the cache.
    pub(crate) fn find_in_memory(&self, rev: Rev) -> Option<Record> {
        let buffered = self.write_buffer.read().get(rev);
        buffered.or_else(|| self.cache.get_if_present(rev))
    }

    /// Like [`Generation::find`]. Calls `on_miss` if the record came from the engine.
    fn find_with(&self, rev: Rev, on_miss: impl FnOnce(&Record)) -> Result<Option<Record>> {
        // Check the write buffer first. Write-back adds a record to the engine before removing it from the buffer.
        if let Some(record) = self.write_buffer.read().get(rev) {
            return Ok(Some(record));
        }
        if let Some(record) = self.cache.get(rev) {
            return Ok(Some(record));
        }
        let key = self.keys.record(rev);
        let dictionaries = self.dictionaries.read();
        let Some(row) = self.track_corruption(self.engine.get(&key).map_err(Into::into))? else { return Ok(None) };
        let record = self.track_corruption(dictionaries.decode_record(&key, rev, row))?.record;
        on_miss(&record);
        Ok(Some(record))
    }

    /// Visits the records of revisions `from..=to`. Fails if any record above `oldest` is missing.
    pub(crate) fn scan(
        &self,
        from: Revision,
        to: Revision,
        oldest: Revision,
        visit: &mut dyn FnMut(Record) -> ControlFlow<()>,
    ) -> Result<()> {
        let skipped = self.system.read().tables.gaps.clone();
        let mut gaps = GapDetector::new(from, oldest, skipped);
        let mut cursor = Rev::new(from, 0);
        while cursor.main <= to {
            let chunk = self.read_chunk(cursor, to)?;
            let Some(end) = chunk.last().map(|entry| entry.record.rev) else { break };
            for StoredRecord { record, last } in chunk {
                if !gaps.step(record.rev, last) {
                    return self.track_corruption(Err(self.gap_error(record.rev)));
                }
                if visit(record).is_break() {
                    return Ok(());
                }
            }
            cursor = Rev::new(end.main, end.sub + 1);
        }
        if to > oldest && to >= from && to > Revision::INITIAL && !gaps.ends_at(to) {
            return self.track_corruption(Err(self.gap_error(gaps.next)));
        }
        Ok(())
    }

    fn gap_error(&self, rev: Rev) -> StorageError {
        rows::corrupt(&self.keys.record(rev), "a record at or before this one is missing")
    }

    /// Reads the next records from the engine or the write buffer, starting at `cursor`. Empty once past revision `to`.
    pub(crate) fn read_chunk(&self, cursor: Rev, to: Revision) -> Result<Vec<StoredRecord>> {
        self.read_chunk_as(cursor, to, RawRecord::decode)
    }

    /// As [`Self::read_chunk`]. `convert` gets each record from the engine, and the key of its row.
    pub(crate) fn read_chunk_as<T: From<StoredRecord>>(
        &self,
        cursor: Rev,
        to: Revision,
        convert: Convert<T>,
    ) -> Result<Vec<T>> {
        let buffered = loop {
            let first_buffered = {
                let buffer = self.write_buffer.read();
                match buffer.first_rev() {
                    Some(first) if first <= cursor => break buffer.range(cursor, to, CHUNK_RECORDS),
                    first => first,
                }
            };
            let chunk = self.track_corruption(self.read_engine_chunk(cursor, to, convert))?;
            if !chunk.is_empty() {
                return Ok(chunk);
            }
            let buffer = self.write_buffer.read();
            if buffer.first_rev() == first_buffered {
                break buffer.range(cursor, to, CHUNK_RECORDS);
            }
            // Write-back moved records to the engine during the read. Retry.
        };
        let mut bytes = 0;
        let has_space = |stored: &StoredRecord| {
            let has_space = bytes < CHUNK_BYTES;
            bytes += stored.record.payload_bytes();
            has_space
        };
        Ok(buffered.into_iter().take_while(has_space).map(T::from).collect())
    }

    pub(crate) fn read_engine_chunk<T>(&self, cursor: Rev, to: Revision, convert: Convert<T>) -> Result<Vec<T>> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        let mut failure = None;
        let start = self.keys.record(cursor);
        let end = self.keys.record(Rev::new(to.next(), 0));
        let dictionaries = self.dictionaries.read();
        self.engine.scan(&start, &end, &mut |key, row| {
            yield_if_due();
            let Some(rev) = crate::keys::Keys::rev_of(key) else {
                failure = Some(rows::corrupt(key, "the row key is not a valid record key"));
                return ControlFlow::Break(());
            };
            let raw = dictionaries.raw_record(key, rev, row).inspect(|raw| bytes += raw.plain_bytes());
            match raw.and_then(|raw| convert(raw, key)) {
                Ok(record) => chunk.push(record),
                Err(error) => {
                    failure = Some(error);
                    return ControlFlow::Break(());
                }
            }
            if chunk.len() == CHUNK_RECORDS || bytes >= CHUNK_BYTES {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        match failure {
            Some(error) => Err(error),
            None => Ok(chunk),
        }
    }
}
