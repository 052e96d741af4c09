//! Reads a store's state as a snapshot.

use super::SnapshotMeta;
use super::item::Items;
use crate::compression::RawRecord;
use crate::gaps::Gaps;
use crate::low_priority::yield_if_due;
use crate::receipts::Receipts;
use crate::rows::Compressed;
use crate::store::Generation;
use crate::times::RevisionTimes;
use crate::{ReadView, Result, Store, rows};
use bytes::Bytes;
use quorate_compression::Dictionary;
use quorate_core::{Record, Rev, Revision};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A chunk stands for at most this many times its size in records, which the receiver decompresses.
const EXPANSION_MAX: usize = 16;

/// Streams a snapshot's header and records. Holds back compaction until it is dropped.
pub struct Exporter {
    view: ReadView,
    meta: SnapshotMeta,
    position: ExportPosition,
    /// The records after `position` that have already been read.
    read_ahead: std::vec::IntoIter<RawRecord>,
    survivors: Arc<Survivors>,
    /// The dictionaries that were returned since the last seek, by ID.
    sent: BTreeMap<u32, Arc<Dictionary>>,
}

/// The records at or below a compacted revision that are still needed. The engine may not have removed the others yet.
///
/// Asking the index about each record would need its key, and so its decompression.
pub(crate) struct Survivors {
    compacted: Revision,
    /// Sorted.
    revs: Vec<Rev>,
}

/// How far an [`Exporter`] has come. The default is its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExportPosition {
    next: Rev,
    records: u64,
}

impl ExportPosition {
    /// The number of records before this position.
    pub fn records(&self) -> u64 {
        self.records
    }
}

impl Exporter {
    /// The header.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Leaves out all records and leases. The snapshot then has the revision of an empty store, and the other system
    /// tables. Call it before [`Exporter::next`].
    pub fn drop_keys_and_leases(&mut self) {
        self.meta.revision = Revision::INITIAL;
        self.meta.compacted = Revision::ZERO;
        self.meta.records = 0;
        self.meta.times = RevisionTimes::default();
        self.meta.tables.leases.clear();
        self.meta.tables.gaps = Gaps::default();
        self.meta.tables.receipts = Receipts::default();
        self.position.next = Rev::new(Revision::INITIAL.next(), 0);
    }

    /// Restarts from the first record.
    pub fn rewind(&mut self) {
        self.seek(ExportPosition::default());
    }

    /// The position after the records that were returned so far.
    pub fn position(&self) -> ExportPosition {
        self.position
    }

    /// Continues from a position of this exporter.
    pub fn seek(&mut self, position: ExportPosition) {
        self.position = position;
        self.read_ahead = Vec::new().into_iter();
        self.sent.clear();
    }

    /// Returns about `bytes_max` bytes of the next records in order, or none at the end. Fails if any record is
    /// missing. Blocks on disk I/O.
    pub fn next(&mut self, bytes_max: usize) -> Result<Vec<Record>> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(raw) = self.next_record()?
        {
            let record = self.decode(raw)?;
            bytes += record.payload_bytes();
            records.push(record);
        }
        self.check_complete_if(records.is_empty()).map(|()| records)
    }

    /// Like [`Exporter::next`], as items for [`Installer::push_encoded`](crate::Installer::push_encoded). They
    /// include dictionaries and compressed records.
    #[doc(hidden)]
    pub fn next_encoded(&mut self, bytes_max: usize) -> Result<Vec<Bytes>> {
        let mut items = Items::default();
        let mut plain_bytes = 0;
        while items.bytes().max(plain_bytes / EXPANSION_MAX) < bytes_max
            && let Some(raw) = self.next_record()?
        {
            plain_bytes += raw.plain_bytes();
            let Some(Compressed { dictionary: id, .. }) = Compressed::parse(&raw.content) else {
                items.push_record(rows::encoded_record(&raw.content));
                continue;
            };
            // An ID is used again after compression was turned off and on.
            if let Some(dictionary) = raw.dictionary
                && self.sent.get(&id).is_none_or(|sent| !Arc::ptr_eq(sent, &dictionary))
            {
                items.push_dictionary(id, dictionary.content());
                self.sent.insert(id, dictionary);
            }
            items.push_compressed(&raw.content);
        }
        self.check_complete_if(items.bytes() == 0).map(|()| items.finish())
    }

    /// Skips the next record without decompressing it. Returns its revision and the size that
    /// [`codec`](quorate_core::codec) gives it.
    #[doc(hidden)]
    pub fn next_size(&mut self) -> Result<Option<(Rev, usize)>> {
        let size = self.next_record()?.map(|raw| (raw.rev, raw.plain_bytes().saturating_sub(rows::RECORD_FLAG_BYTES)));
        self.check_complete_if(size.is_none()).map(|()| size)
    }

    fn decode(&self, raw: RawRecord) -> Result<Record> {
        let generation = self.view.generation();
        let key = generation.keys.record(raw.rev);
        Ok(generation.track_corruption(raw.decode(&key))?.record)
    }

    fn next_record(&mut self) -> Result<Option<RawRecord>> {
        let generation = self.view.generation();
        loop {
            yield_if_due();
            if self.read_ahead.len() == 0 {
                let chunk = generation.read_chunk_as(self.position.next, self.meta.revision, |raw, _| Ok(raw))?;
                self.read_ahead = chunk.into_iter();
            }
            let Some(raw) = self.read_ahead.next() else { return Ok(None) };
            self.position.next = Rev::new(raw.rev.main, raw.rev.sub + 1);
            if raw.rev.main > self.meta.compacted || self.survivors.revs.binary_search(&raw.rev).is_ok() {
                self.position.records += 1;
                return Ok(Some(raw));
            }
        }
    }

    fn check_complete_if(&self, has_ended: bool) -> Result<()> {
        if has_ended && self.position.records != self.meta.records {
            let key = self.view.generation().keys.record(Rev::default());
            let what =
                format!("the history is incomplete: found {} of {} records", self.position.records, self.meta.records);
            return Err(rows::corrupt(&key, &what));
        }
        Ok(())
    }
}

impl Generation {
    /// Counts the records of a snapshot, and finds its survivors. Concurrent exports share those.
    fn find_records(&self, compacted: Revision, revision: Revision) -> (u64, Arc<Survivors>) {
        let shared = self.survivors.lock().upgrade().filter(|survivors| survivors.compacted == compacted);
        let mut records = 0;
        let mut revs = Vec::new();
        self.index.visit_retained(compacted, revision, |rev| {
            records += 1;
            if shared.is_none() && rev.main <= compacted {
                revs.push(rev);
            }
        });
        revs.sort_unstable();
        let survivors = shared.unwrap_or_else(|| Arc::new(Survivors { compacted, revs }));
        *self.survivors.lock() = Arc::downgrade(&survivors);
        (records, survivors)
    }
}

impl Store {
    /// Starts exporting the committed state. Waits for any active writer, then scans the index to count the records.
    pub fn export(&self) -> Exporter {
        let (view, mut meta) = {
            let newest = self.newest.lock();
            let generation = self.generation();
            generation.pin(newest.compacted);
            let times = generation.times.lock().clone();
            let meta = SnapshotMeta {
                applied: newest.applied,
                revision: newest.revision,
                compacted: newest.compacted,
                membership: newest.membership.clone(),
                records: 0,
                compacting: false,
                tables: generation.system.read().tables.clone(),
                times,
            };
            (ReadView::new(generation, newest.revision, newest.compacted), meta)
        };
        let (records, survivors) = view.generation().find_records(meta.compacted, meta.revision);
        meta.records = records;
        meta.tables.gaps.forget_compacted(meta.compacted);
        let read_ahead = Vec::new().into_iter();
        Exporter { view, meta, position: ExportPosition::default(), read_ahead, survivors, sent: BTreeMap::new() }
    }
}
