//! Installs a snapshot while the store keeps serving.
//!
//! An install writes a new generation of rows in bounded batches and activates it with one atomic batch. Existing views
//! keep reading the old generation. [`Store::cleanup_step`] deletes its rows once the last view is dropped.

use super::index_writer::IndexWriter;
use super::item::{Item, invalid};
use super::{NewCluster, SnapshotMeta};
use crate::compression::{Dictionaries, LEVEL, Ledger, RecordWriter, Trainer};
use crate::engine::bulk::BulkWriter;
use crate::engine::{Batch, stored_name};
use crate::index::IndexTree;
use crate::keys::Keys;
use crate::low_priority::yield_if_due;
use crate::receipts::Receipts;
use crate::rows::{self, CompactionState, Compressed, GroupState, NO_DICTIONARY, TableDigest};
use crate::store::{Generation, WriterState};
use crate::system_tables::SystemTables;
use crate::{Applied, Result, Store};
use bytes::Bytes;
use quorate_compression::Dictionary;
use quorate_core::{KeyMeta, Record, Rev, Revision, codec};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of rows per batch. If its pages do not fit in half of redb's cache, each is written, read back for its
/// checksum, and written again.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes of records that wait for each further thread that compresses them.
const QUEUED_BYTES_PER_THREAD: usize = 2 << 20;
/// How long a switch waits for the views of the old index, if the memory does not hold both indexes.
const VIEWS_WAIT_MILLIS_MAX: u32 = 2000;

impl Store {
    /// Starts installing a snapshot. The store keeps serving its current state until the install finishes.
    pub fn begin_install(self: &Arc<Self>) -> Result<Installer> {
        let mut persistence = self.persistence.lock();
        let generation = persistence.state.generation_next;
        let state = GroupState { generation_next: generation + 1, ..persistence.state.clone() };
        // Persist the counter, or an install after a restart could reuse this generation and its leftover rows.
        self.write(&mut persistence, Batch::default(), state)?;
        persistence.installing.insert(generation);
        persistence.is_clean = false;
        let threads = persistence.compression_threads;
        drop(persistence);
        Ok(Installer {
            store: self.clone(),
            keys: Keys { group: self.group, generation },
            index: IndexWriter::new(self.config.row_versions_max),
            records: 0,
            queue: Vec::new(),
            queued_bytes: 0,
            threads,
            received: BTreeMap::new(),
            batch: Batch::default(),
            writer: BulkWriter::new(self.engine.clone()),
            dictionaries: Dictionaries::default(),
            ledger: Ledger::default(),
            trainer: Trainer::new(self.config),
            prepared: None,
        })
    }
}

/// A fully written generation that only needs the state row to become active.
struct Prepared {
    generation: Arc<Generation>,
    state: GroupState,
    /// Whether the index is in memory already.
    has_index: bool,
}

/// A dictionary of the store that sends the snapshot.
struct Received {
    dictionary: Arc<Dictionary>,
    /// Its ID in the new generation, once a record there needs it.
    own_id: Option<u32>,
}

/// An install in progress. If dropped before [`Installer::finish`], it leaves its rows to [`Store::cleanup_step`].
pub struct Installer {
    store: Arc<Store>,
    keys: Keys,
    index: IndexWriter,
    records: u64,
    /// The records that are not in `batch` yet. The latest waits until the next shows whether it ends its revision.
    queue: Vec<Record>,
    queued_bytes: usize,
    /// The threads that compress records.
    threads: usize,
    /// The sender's dictionaries, by its IDs.
    received: BTreeMap<u32, Received>,
    batch: Batch,
    writer: BulkWriter,
    dictionaries: Dictionaries,
    ledger: Ledger,
    trainer: Trainer,
    prepared: Option<Prepared>,
}

impl Installer {
    /// Limits the memory that the new index takes beside the current one. A larger index is loaded by
    /// [`Installer::finish`] in place of the current one, and all calls to the store wait for that. Do not combine this
    /// with [`Installer::push_foreign`], which needs the index.
    #[doc(hidden)]
    pub fn limit_index_bytes(&mut self, bytes_max: u64) {
        self.index.bytes_max = bytes_max;
    }

    /// The memory of the new index, and of writing its checkpoint.
    #[doc(hidden)]
    pub fn index_bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Adds the next record, in the order that [`Exporter::next`](crate::Exporter::next) returned them. Blocks on disk
    /// I/O.
    pub fn push(&mut self, record: Record) -> Result<()> {
        self.index_record(&record)?;
        self.enqueue(record)
    }

    /// Like [`Installer::push`], but fills in [`Record::replaces`], which imported records lack.
    pub fn push_foreign(&mut self, mut record: Record) -> Result<()> {
        record.replaces = self.index_record(&record)?.map(|before| before.modified);
        self.enqueue(record)
    }

    /// Like [`Installer::push`], for an item from [`Exporter::next_encoded`](crate::Exporter::next_encoded).
    #[doc(hidden)]
    pub fn push_encoded(&mut self, item: &Bytes) -> Result<()> {
        yield_if_due();
        match Item::parse(item)? {
            Item::Record(record) => self.push(record),
            Item::Dictionary { id, content } => self.receive_dictionary(id, content),
            Item::Compressed(compressed) => self.push_compressed(&compressed),
        }
    }

    /// The number of records that were added.
    #[doc(hidden)]
    pub fn records(&self) -> u64 {
        self.records
    }

    /// A sender that resumes a transfer repeats its dictionaries.
    fn receive_dictionary(&mut self, id: u32, content: &[u8]) -> Result<()> {
        if self.received.get(&id).is_none_or(|known| known.dictionary.content() != content) {
            let dictionary = Dictionary::new(content.to_vec(), LEVEL).ok_or_else(|| invalid("invalid dictionary"))?;
            self.received.insert(id, Received { dictionary: Arc::new(dictionary), own_id: None });
        }
        Ok(())
    }

    /// Stores the sender's frame if this store can have its dictionary. Decompressing it yields the key for the index,
    /// and proves that it can be read.
    fn push_compressed(&mut self, &Compressed { dictionary: id, plain_bytes, frame }: &Compressed<'_>) -> Result<()> {
        let dictionary = self.received.get(&id).map(|received| received.dictionary.as_ref());
        let content = quorate_compression::decompress(frame, plain_bytes, dictionary).map_err(invalid)?;
        let record = codec::decode_record(Bytes::from(content).slice(plain_bytes.min(1)..)).map_err(invalid)?;
        self.index_record(&record)?;
        self.write_queue(record.rev)?;
        let Some(own_id) = self.adopt_dictionary(id, record.rev.main) else { return self.enqueue(record) };
        let content = [&Compressed::header(own_id, plain_bytes), frame].concat();
        self.ledger.add_row(&content);
        rows::put(&mut self.batch, &self.keys.record(record.rev), &content);
        Ok(())
    }

    /// Returns the ID that the sender's dictionary has here. `None` if this store does not compress, or already has
    /// too many dictionaries.
    fn adopt_dictionary(&mut self, id: u32, revision: Revision) -> Option<u32> {
        self.follow_compression_setting(revision);
        if !self.ledger.is_enabled {
            return None;
        }
        let Some(Received { dictionary, own_id }) = self.received.get_mut(&id) else { return Some(NO_DICTIONARY) };
        if own_id.is_none() {
            let new_id = self.ledger.put_dictionary(dictionary, self.keys, revision, &mut self.batch)?;
            self.dictionaries.insert(new_id, dictionary.clone());
            *own_id = Some(new_id);
        }
        *own_id
    }

    /// A new member learns that it may compress while it receives its first snapshot.
    fn follow_compression_setting(&mut self, revision: Revision) {
        self.ledger.set_enabled(self.store.is_compressing(), revision);
    }

    /// Returns the key's previous metadata.
    fn index_record(&mut self, record: &Record) -> Result<Option<KeyMeta>> {
        if self.index.newest >= Some(record.rev) {
            return Err(rows::corrupt(&self.keys.record(record.rev), "the snapshot's records are out of order"));
        }
        self.records += 1;
        Ok(self.index.add(record))
    }

    fn enqueue(&mut self, record: Record) -> Result<()> {
        if self.queued_bytes >= (self.threads - 1) * QUEUED_BYTES_PER_THREAD {
            self.write_queue(record.rev)?;
        }
        self.queued_bytes += size_of::<Record>() + record.payload_bytes();
        self.queue.push(record);
        Ok(())
    }

    /// Empties the queue, and writes the batch if it is full. `next` is the record that follows.
    fn write_queue(&mut self, next: Rev) -> Result<()> {
        if let Some(revision) = self.put_queue(Some(next)) {
            self.train_if_due(revision)?;
        }
        if self.batch.bytes() >= BATCH_BYTES { self.write() } else { Ok(()) }
    }

    /// Moves the queue into the batch, and returns the revision of its last record.
    fn put_queue(&mut self, next: Option<Rev>) -> Option<Revision> {
        let revision = self.queue.last()?.rev.main;
        self.follow_compression_setting(revision);
        let Self { keys, dictionaries, ledger, trainer, batch, queue, threads, .. } = self;
        let following = queue[1..].iter().map(|record| Some(record.rev)).chain([next]);
        let records = queue.iter().zip(following);
        let records = records.map(|(record, next)| (record, next.is_none_or(|next| next.main != record.rev.main)));
        RecordWriter { keys: *keys, dictionaries, ledger, trainer }.put_all(records, *threads, batch, |_, _| ());
        self.queue.clear();
        self.queued_bytes = 0;
        Some(revision)
    }

    /// `revision` is that of the last record written.
    fn train_if_due(&mut self, revision: Revision) -> Result<()> {
        let Some(training) = self.trainer.take_due() else { return Ok(()) };
        // The samples are read from the engine.
        self.write()?;
        self.writer.wait()?;
        if let Some(dictionary) = training.run(self.store.engine.as_ref(), self.keys, &self.dictionaries)?
            && let Some(id) = self.ledger.put_dictionary(&dictionary, self.keys, revision, &mut self.batch)
        {
            self.dictionaries.insert(id, dictionary);
        }
        Ok(())
    }

    /// Starts writing the batch. [`BulkWriter::wait`] finishes that.
    fn write(&mut self) -> Result<()> {
        Ok(self.writer.start(std::mem::take(&mut self.batch))?)
    }

    /// Call after the last record. Verifies that the snapshot is complete and writes everything except the state row,
    /// which [`Installer::finish`] writes. Blocks on disk I/O.
    pub fn prepare(&mut self, meta: &SnapshotMeta) -> Result<()> {
        self.prepared = Some(self.write_remaining(meta, meta)?);
        Ok(())
    }

    /// Verifies that the snapshot is complete, activates it and makes it durable. Commits that are not in the snapshot
    /// are discarded. Waits for any active writer and blocks on disk I/O.
    ///
    /// After [`Installer::prepare`], this can be retried if the disk is full.
    pub fn finish(&mut self, meta: &SnapshotMeta) -> Result<Applied> {
        self.finish_as(meta, meta)
    }

    /// Like [`Installer::finish`], but makes the snapshot the initial state of a new cluster.
    pub fn finish_as_new(mut self, meta: &SnapshotMeta, new: NewCluster) -> Result<Applied> {
        let after = meta.for_new_cluster(new)?;
        self.finish_as(meta, &after)
    }

    /// Like [`Installer::finish_as_new`], but takes only the keys, leases, users and roles from the snapshot. The store
    /// keeps its members, alarms and versions, and its catalog gets `catalog_rows`, of which an empty one is deleted.
    pub fn finish_as_data(
        mut self,
        meta: &SnapshotMeta,
        new: NewCluster,
        catalog_rows: Vec<(u32, Bytes)>,
    ) -> Result<Applied> {
        let mut after = meta.for_new_cluster(new)?;
        let own = self.store.generation().system.read().tables.clone();
        let versions = if own.versions.current.is_some() { own.versions } else { after.tables.versions };
        let SystemTables { leases, auth, gaps, .. } = after.tables;
        after.tables = SystemTables { leases, auth, gaps, versions, ..own };
        after.tables.receipts = Receipts::default();
        let catalog = Arc::make_mut(&mut after.tables.catalog);
        catalog.extend(catalog_rows);
        catalog.retain(|_, row| !row.is_empty());
        self.finish_as(meta, &after)
    }

    fn finish_as(&mut self, meta: &SnapshotMeta, after: &SnapshotMeta) -> Result<Applied> {
        let prepared = match self.prepared.take() {
            Some(prepared) => prepared,
            None => self.write_remaining(meta, after)?,
        };
        self.switch(prepared)
    }

    /// Validates the records against `meta`, and writes the remaining rows of the state that `after` describes.
    fn write_remaining(&mut self, meta: &SnapshotMeta, after: &SnapshotMeta) -> Result<Prepared> {
        let newest_revision = self.index.newest.map_or(Revision::INITIAL, |rev| rev.main);
        let last_written = meta.tables.gaps.last_written(meta.revision);
        let needs_newest = last_written > meta.compacted;
        let revision_matches = newest_revision == last_written || newest_revision < last_written && !needs_newest;
        if self.records != meta.records || !revision_matches || meta.compacted > meta.revision {
            let what = format!(
                "the snapshot has {} records up to revision {newest_revision}, but its header declares {} up to {}",
                self.records, meta.records, meta.revision
            );
            return Err(rows::corrupt(b"snapshot", &what));
        }
        self.put_queue(None);
        let compacted_through = if meta.compacting { Revision::ZERO } else { meta.compacted };
        let mut state = GroupState {
            generation: self.keys.generation,
            generation_next: 0,
            applied: after.applied,
            revision: after.revision,
            compacted: after.compacted,
            // If `after` is compacted further than the records are, background compaction removes the excess.
            compaction: CompactionState { done: compacted_through, target: compacted_through, next: Rev::default() },
            checkpoint: after.revision,
            index: TableDigest::default(),
            system: TableDigest::default(),
            membership: after.membership.clone(),
            compression: self.ledger.clone(),
        };
        self.write()?;
        self.writer.wait()?;
        let engine = self.store.engine.clone();
        let cache = self.store.generation().cache.shared();
        let generation = Generation::new(engine, self.keys, IndexTree::default(), after.tables.clone(), &state, cache);
        *generation.dictionaries.write() = std::mem::take(&mut self.dictionaries);
        *generation.times.lock() = after.times.clone();
        let Self { index, batch, writer, .. } = self;
        let written = index.write(&generation, &mut |key, content, digest| {
            digest.add(rows::put(batch, key, content));
            if batch.bytes() >= BATCH_BYTES { Ok(writer.start(std::mem::take(batch))?) } else { Ok(()) }
        })?;
        state.index = written.digest;
        state.checkpoint = written.checkpoint;
        for (name, content) in after.tables.rows() {
            let key = self.keys.system(&stored_name(self.store.engine.as_ref(), &name.encode()));
            state.system.add(rows::put(&mut self.batch, &key, &content));
        }
        self.write()?;
        self.writer.wait()?;
        let has_index = written.tree.is_some();
        generation.index.replace(written.tree.unwrap_or_default());
        generation.rebuild_attachments();
        Ok(Prepared { generation: Arc::new(generation), state, has_index })
    }

    fn switch(&mut self, prepared: Prepared) -> Result<Applied> {
        let store = self.store.clone();
        let mut persistence = store.persistence.lock();
        let mut newest = store.newest.lock();
        let mut state = GroupState { generation_next: persistence.state.generation_next, ..prepared.state.clone() };
        state.compression.set_enabled(persistence.state.compression.is_enabled, state.revision);
        persistence.require_format(prepared.generation.system.read().tables.format());
        // The old generation is only freed after this write, so waiting for free space here would deadlock.
        let mut batch = Batch::reclaiming();
        let times = persistence.times.replace(&prepared.generation.times.lock(), store.group, &mut batch);
        if let Err(error) = store.write(&mut persistence, batch, state) {
            self.prepared = Some(prepared);
            return Err(error);
        }
        persistence.times = times;
        // Switch in memory even if the flush fails. The engine has the new state and must not get writes for the old.
        let flushed = store.engine.flush();
        let Prepared { generation, state, has_index } = prepared;
        let mut active = store.generation.write();
        let old = std::mem::replace(&mut *active, generation);
        persistence.retire(&old);
        let loaded = if has_index { Ok(()) } else { load_in_place_of(old, &active, &state) };
        drop(active);
        store.publish_lag(&persistence);
        *newest = WriterState {
            revision: state.revision,
            compacted: state.compacted,
            applied: state.applied,
            membership: state.membership,
        };
        flushed.map_err(Into::into).and(loaded)?;
        Ok(state.applied)
    }
}

/// Frees the index of `old`, and then loads that of `new`.
#[allow(clippy::disallowed_methods, reason = "the wait only lowers the peak of memory, and changes no result")]
fn load_in_place_of(old: Arc<Generation>, new: &Generation, state: &GroupState) -> Result<()> {
    for _ in (0..VIEWS_WAIT_MILLIS_MAX).take_while(|_| Arc::strong_count(&old) > 1) {
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(old);
    new.track_corruption(new.load_index(state)).inspect_err(|_| {
        // Until the caller has stopped, readers see the one state that an empty index is right for.
        let mut published = new.published.lock();
        published.revision = Revision::INITIAL;
        published.compacted = Revision::ZERO;
        published.applied = Applied::default();
    })
}

impl Drop for Installer {
    fn drop(&mut self) {
        // Cleanup must not run before the last rows arrive. Whether they do no longer matters.
        let _ = self.writer.wait();
        self.store.persistence.lock().installing.remove(&self.keys.generation);
    }
}
