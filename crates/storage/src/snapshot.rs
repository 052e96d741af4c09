//! Exports a store as a header plus its records in order, and installs such a snapshot while the store keeps serving.
//!
//! An install writes a new generation of rows in bounded batches and activates it with one atomic batch. Existing views
//! keep reading the old generation. [`Store::cleanup_step`] deletes its rows once the last view is dropped.

use crate::codec::{Decoder, Encoder};
use crate::compression::{Dictionaries, Ledger, RecordWriter, Trainer};
use crate::engine::bulk::BulkWriter;
use crate::engine::{Batch, stored_name, stored_order};
use crate::index::{Entry, IndexTree, NEWEST};
use crate::keys::Keys;
use crate::rows::{self, CompactionState, GroupState, TableDigest};
use crate::store::{Generation, WriterState};
use crate::system_tables::{SystemKey, SystemTables};
use crate::write_buffer::StoredRecord;
use crate::{Applied, ReadView, Result, StorageError, Store};
use bytes::Bytes;
use quorate_core::{
    Alarm, AuthState, ClusterVersions, Lease, MemberAttributes, MemberId, Record, Rev, Revision, SystemChange,
};
use std::sync::Arc;

/// Version of [`SnapshotMeta`]'s encoding.
const META_VERSION: u32 = 1;
/// Bytes of rows per batch during an install.
const BATCH_BYTES: usize = 4 << 20;

/// A snapshot's header: everything except the records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The log position that the snapshot reflects.
    pub applied: Applied,
    /// The newest revision.
    pub revision: Revision,
    /// The oldest readable revision.
    pub compacted: Revision,
    /// The membership, as passed to [`crate::Writer::set_membership`].
    pub membership: Bytes,
    /// The number of records in the snapshot.
    pub records: u64,
    /// Whether the snapshot may contain records that a compaction to `compacted` removes. Only imported snapshots set
    /// this, and it is not encoded.
    compacting: bool,
    pub(crate) tables: SystemTables,
}

impl SnapshotMeta {
    /// Encodes the header, prefixed with a checksum and a version.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::default();
        out.u32(META_VERSION);
        out.u64(self.applied.term);
        out.u64(self.applied.index);
        out.i64(self.revision.get());
        out.i64(self.compacted.get());
        out.bytes(&self.membership);
        out.u64(self.records);
        let rows: Vec<_> = self.tables.rows().collect();
        out.u64(rows.len() as u64);
        for (name, content) in rows {
            out.bytes(&name.encode());
            out.bytes(&content);
        }
        rows::seal(b"snapshot", &out.0).into()
    }

    /// Decodes the output of [`SnapshotMeta::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let content = rows::open(b"snapshot", bytes)?;
        let bad = || rows::corrupt(b"snapshot", "the header cannot be decoded");
        let found = Decoder::new(content).u32().ok_or_else(bad)?;
        if found != META_VERSION {
            return Err(StorageError::NewerFormat { place: "snapshot".to_owned(), found, known: META_VERSION });
        }
        Self::parse(content).ok_or_else(bad)
    }

    /// Builds the header for data imported from another kind of store, such as etcd. It has no log position or Raft
    /// membership. Set `compacting` if the source had an unfinished compaction, whose records may still be present.
    pub fn foreign(
        revision: Revision,
        compacted: Revision,
        compacting: bool,
        records: u64,
        changes: &[SystemChange],
    ) -> Self {
        let mut meta = Self { revision, compacted, compacting, records, ..Self::default() };
        changes.iter().for_each(|change| meta.tables.apply(change));
        meta
    }

    /// The leases, by id.
    pub fn leases(&self) -> impl Iterator<Item = &Lease> {
        self.tables.leases.values()
    }

    /// The attributes that members have published.
    pub fn members(&self) -> impl Iterator<Item = (MemberId, &MemberAttributes)> {
        self.tables.members.iter().map(|(id, member)| (*id, member))
    }

    /// Members that were removed.
    pub fn removed_members(&self) -> impl Iterator<Item = MemberId> {
        self.tables.removed.iter().copied()
    }

    /// The active alarms.
    pub fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.tables.alarms.iter().copied()
    }

    /// The cluster version and the downgrade target.
    pub fn versions(&self) -> ClusterVersions {
        self.tables.versions
    }

    /// Drops the alarms and the versions, for data that moves into a cluster which is already running.
    pub fn clear_alarms_and_versions(&mut self) {
        self.tables.alarms.clear();
        self.tables.versions = ClusterVersions::default();
    }

    /// The catalog of keyspaces.
    pub fn catalog(&self) -> Arc<crate::CatalogRows> {
        self.tables.catalog.clone()
    }

    /// Users and roles.
    pub fn auth(&self) -> &AuthState {
        &self.tables.auth
    }

    /// The number of system table rows.
    pub fn table_rows(&self) -> u64 {
        self.tables.rows().count() as u64
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let mut row = Decoder::new(content);
        row.u32()?;
        let mut meta = Self {
            applied: Applied { term: row.u64()?, index: row.u64()? },
            revision: Revision::new(row.i64()?),
            compacted: Revision::new(row.i64()?),
            membership: row.bytes()?,
            records: row.u64()?,
            compacting: false,
            tables: SystemTables::default(),
        };
        for _ in 0..row.u64()? {
            let name = SystemKey::decode(row.slice()?)?;
            meta.tables.load(name, row.slice()?)?;
        }
        row.end()?;
        Some(meta)
    }
}

/// The settings of a new cluster that is restored from a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// The position after which the new log starts.
    pub applied: Applied,
    /// The new membership, in the form that [`crate::Writer::set_membership`] takes.
    pub membership: Bytes,
    /// The amount to add to the snapshot's revision. If nonzero, all earlier revisions are marked as compacted. A
    /// client that saw a later state of the old cluster then gets a compaction error, and never sees one revision with
    /// two different contents. See also [`bump_to`].
    pub revision_bump: u64,
}

impl SnapshotMeta {
    /// Returns the header for a new cluster. Drops the old cluster's member attributes, removed member ids and
    /// catalog, and keeps leases, alarms and everything else.
    fn for_new_cluster(&self, new: NewCluster) -> Result<Self> {
        let mut after = self.clone();
        after.applied = new.applied;
        after.membership = new.membership;
        after.tables.members.clear();
        after.tables.removed.clear();
        after.tables.catalog = Arc::default();
        if new.revision_bump > 0 {
            after.revision = bumped(self.revision, new.revision_bump)?;
            after.compacted = after.revision;
        }
        Ok(after)
    }
}

/// The bump when nothing better is known: about a week of 1,500 writes per second.
pub const REVISION_BUMP: u64 = 1_000_000_000;

/// The top two bits of a bump from [`bump_to`]. As an amount, such a value would overflow any revision.
const BUMP_TO_TAG: u64 = 0b10 << 62;
const BUMP_TAG_MASK: u64 = 0b11 << 62;

/// A revision bump that advances to `target`, which must be below 2^62, instead of by an amount. It is for callers that
/// do not know the revision yet, or bump several keyspaces. A store that has already reached `target` advances by
/// [`REVISION_BUMP`].
pub const fn bump_to(target: u64) -> u64 {
    BUMP_TO_TAG | target
}

/// How far `bump`, which is an amount or from [`bump_to`], advances `revision`.
pub fn bump_amount(revision: Revision, bump: u64) -> u64 {
    if bump & BUMP_TAG_MASK != BUMP_TO_TAG {
        return bump;
    }
    match (bump & !BUMP_TAG_MASK).saturating_sub(revision.get().unsigned_abs()) {
        0 => REVISION_BUMP,
        distance => distance,
    }
}

/// Applies `bump` to `revision`, and fails on overflow.
pub(crate) fn bumped(revision: Revision, bump: u64) -> Result<Revision> {
    let amount = bump_amount(revision, bump);
    let sum = revision.get().checked_add_unsigned(amount).map(Revision::new);
    sum.ok_or_else(|| rows::corrupt(b"revision", &format!("revision {revision} plus {amount} overflows")))
}

/// Streams a snapshot's header and records. Holds back compaction until it is dropped.
pub struct Exporter {
    view: ReadView,
    meta: SnapshotMeta,
    position: ExportPosition,
    /// The records after `position` that have already been read.
    read_ahead: std::vec::IntoIter<StoredRecord>,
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
        self.meta.tables.leases.clear();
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
    }

    /// Returns about `bytes_max` bytes of the next records in order, or none at the end. Fails if any record is
    /// missing. Blocks on disk I/O.
    pub fn next(&mut self, bytes_max: usize) -> Result<Vec<Record>> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let generation = self.view.generation();
        while bytes < bytes_max {
            if self.read_ahead.len() == 0 {
                self.read_ahead = generation.read_chunk(self.position.next, self.meta.revision)?.into_iter();
            }
            let Some(StoredRecord { record, .. }) = self.read_ahead.next() else { break };
            self.position.next = Rev::new(record.rev.main, record.rev.sub + 1);
            if generation.retains(&record, self.meta.compacted) {
                bytes += record.payload_bytes();
                records.push(record);
            }
        }
        self.position.records += records.len() as u64;
        if records.is_empty() && self.position.records != self.meta.records {
            let key = generation.keys.record(Rev::default());
            let what =
                format!("the history is incomplete: found {} of {} records", self.position.records, self.meta.records);
            return Err(rows::corrupt(&key, &what));
        }
        Ok(records)
    }
}

impl Generation {
    /// Whether the record survives a compaction to `compacted`.
    fn retains(&self, record: &Record, compacted: Revision) -> bool {
        record.rev.main > compacted || self.index.retains(record, compacted, compacted)
    }
}

impl Store {
    /// Starts exporting the committed state. Waits for any active writer, then scans the index to count the records.
    pub fn export(&self) -> Exporter {
        let (view, mut meta) = {
            let newest = self.newest.lock();
            let generation = self.generation();
            generation.pin(newest.compacted);
            let meta = SnapshotMeta {
                applied: newest.applied,
                revision: newest.revision,
                compacted: newest.compacted,
                membership: newest.membership.clone(),
                records: 0,
                compacting: false,
                tables: generation.system.read().tables.clone(),
            };
            (ReadView::new(generation, newest.revision, newest.compacted), meta)
        };
        meta.records = view.generation().index.count_retained(meta.compacted, meta.revision);
        Exporter { view, meta, position: ExportPosition::default(), read_ahead: Vec::new().into_iter() }
    }

    /// Starts installing a snapshot. The store keeps serving its current state until the install finishes.
    pub fn begin_install(self: &Arc<Self>) -> Result<Installer> {
        let mut persistence = self.persistence.lock();
        let generation = persistence.state.generation_next;
        let state = GroupState { generation_next: generation + 1, ..persistence.state.clone() };
        // Persist the counter, or an install after a restart could reuse this generation and its leftover rows.
        self.write(&mut persistence, Batch::default(), state)?;
        persistence.installing.insert(generation);
        persistence.is_clean = false;
        drop(persistence);
        Ok(Installer {
            store: self.clone(),
            keys: Keys { group: self.group, generation },
            index: IndexTree::default(),
            pending: None,
            records: 0,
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
}

/// An install in progress. If dropped before [`Installer::finish`], it leaves its rows to [`Store::cleanup_step`].
pub struct Installer {
    store: Arc<Store>,
    keys: Keys,
    index: IndexTree,
    /// The latest record, held back until the next one shows whether it ends its revision.
    pending: Option<Record>,
    records: u64,
    batch: Batch,
    writer: BulkWriter,
    dictionaries: Dictionaries,
    ledger: Ledger,
    trainer: Trainer,
    prepared: Option<Prepared>,
}

impl Installer {
    /// Adds the next record, in the order that [`Exporter::next`] returned them. Blocks on disk I/O.
    pub fn push(&mut self, record: Record) -> Result<()> {
        if let Some(before) = self.pending.take() {
            if before.rev >= record.rev {
                return Err(rows::corrupt(&self.keys.record(record.rev), "the snapshot's records are out of order"));
            }
            self.put(&before, before.rev.main != record.rev.main);
            self.train_if_due(before.rev.main)?;
        }
        self.index.load(&record);
        self.records += 1;
        self.pending = Some(record);
        if self.batch.bytes() >= BATCH_BYTES {
            self.write()?;
        }
        Ok(())
    }

    /// Like [`Installer::push`], but fills in [`Record::replaces`], which imported records lack.
    pub fn push_foreign(&mut self, mut record: Record) -> Result<()> {
        record.replaces = self.index.meta(&record.key, NEWEST).map(|meta| meta.modified);
        self.push(record)
    }

    fn put(&mut self, record: &Record, last: bool) {
        // A new member learns that it may compress while it receives its first snapshot.
        self.ledger.set_enabled(self.store.is_compressing(), record.rev.main);
        let Self { keys, dictionaries, ledger, trainer, batch, .. } = self;
        let mut writer = RecordWriter { keys: *keys, dictionaries, ledger, trainer };
        writer.put(record.rev, &rows::encode_record(record, last), batch);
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
        after.tables = SystemTables { leases: after.tables.leases, auth: after.tables.auth, versions, ..own };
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
        let newest = self.pending.take();
        let newest_revision = newest.as_ref().map_or(Revision::INITIAL, |record| record.rev.main);
        let needs_newest = meta.revision > meta.compacted;
        let revision_matches = newest_revision == meta.revision || newest_revision < meta.revision && !needs_newest;
        if self.records != meta.records || !revision_matches || meta.compacted > meta.revision {
            let what = format!(
                "the snapshot has {} records up to revision {newest_revision}, but its header declares {} up to {}",
                self.records, meta.records, meta.revision
            );
            return Err(rows::corrupt(b"snapshot", &what));
        }
        if let Some(record) = newest {
            self.put(&record, true);
        }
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
        state.index = self.write_index()?;
        for (name, content) in after.tables.rows() {
            let key = self.keys.system(&stored_name(self.store.engine.as_ref(), &name.encode()));
            let row = rows::seal(&key, &content);
            state.system.add(&row);
            self.batch.put(key, row);
        }
        self.write()?;
        self.writer.wait()?;
        let engine = self.store.engine.clone();
        let index = std::mem::take(&mut self.index);
        let generation = Generation::new(engine, self.keys, index, after.tables.clone(), &state, self.store.config);
        *generation.dictionaries.write() = std::mem::take(&mut self.dictionaries);
        generation.rebuild_attachments();
        Ok(Prepared { generation: Arc::new(generation), state })
    }

    /// Writes the index checkpoint.
    fn write_index(&mut self) -> Result<TableDigest> {
        let engine = self.store.engine.clone();
        let index = std::mem::take(&mut self.index);
        let mut digest = TableDigest::default();
        let mut write_row = |entry: Entry<'_>| {
            let row_key = self.keys.index(&stored_name(engine.as_ref(), &entry.key()));
            let row = rows::seal(&row_key, &rows::encode_history(&entry.versions()));
            digest.add(&row);
            self.batch.put(row_key, row);
            if self.batch.bytes() >= BATCH_BYTES { self.write() } else { Ok(()) }
        };
        if let Some(cipher) = engine.cipher() {
            let mut keys: Vec<_> = index.iter().map(|entry| (stored_order(cipher, &entry.key()), entry)).collect();
            keys.sort_unstable_by_key(|(order, _)| *order);
            keys.into_iter().try_for_each(|(_, entry)| write_row(entry))?;
        } else {
            index.iter().try_for_each(&mut write_row)?;
        }
        self.index = index;
        Ok(digest)
    }

    fn switch(&mut self, prepared: Prepared) -> Result<Applied> {
        let store = self.store.clone();
        let mut persistence = store.persistence.lock();
        let mut newest = store.newest.lock();
        let mut state = GroupState { generation_next: persistence.state.generation_next, ..prepared.state.clone() };
        state.compression.set_enabled(persistence.state.compression.is_enabled, state.revision);
        // The old generation is only freed after this write, so waiting for free space here would deadlock.
        if let Err(error) = store.write(&mut persistence, Batch::reclaiming(), state) {
            self.prepared = Some(prepared);
            return Err(error);
        }
        // Switch in memory even if the flush fails. The engine has the new state and must not get writes for the old.
        let flushed = store.engine.flush();
        let Prepared { generation, state } = prepared;
        let old = std::mem::replace(&mut *store.generation.write(), generation);
        persistence.retire(&old);
        store.publish_lag(&persistence);
        *newest = WriterState {
            revision: state.revision,
            compacted: state.compacted,
            applied: state.applied,
            membership: state.membership,
        };
        flushed?;
        Ok(state.applied)
    }
}

impl Drop for Installer {
    fn drop(&mut self) {
        // Cleanup must not run before the last rows arrive. Whether they do no longer matters.
        let _ = self.writer.wait();
        self.store.persistence.lock().installing.remove(&self.keys.generation);
    }
}
