//! [`Store`]: the state of one Raft group.
//!
//! A commit updates the key index, the system tables and the write buffer in memory. The engine is written later.
//!
//! Lock order: `persistence` (held while writing the group's rows), then `newest` (held by the single writer), then at
//! most one of the short-lived locks in [`Generation`] (`index`, `write_buffer`, `system`, `published`, `times`).

use crate::cache::RecordCache;
use crate::compression::Dictionaries;
use crate::engine::{DiskSpace, Engine, EngineUsage, ProgressFn};
use crate::gaps::Gaps;
use crate::hash::CompactionDigest;
use crate::index::KeyIndex;
use crate::keys::Keys;
use crate::maintenance::Persistence;
use crate::rows::CompactionState;
use crate::snapshot::Survivors;
use crate::system_tables::{Attachments, CatalogRows, SystemKey, SystemTables};
use crate::times::RevisionTimes;
use crate::write_buffer::{Entry, SharedRecords, WriteBuffer, is_bulk_delete};
use crate::{Progress, ReadView, Result, ScrubReport, Scrubber, StorageError};
use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::{FairMutex, Mutex, MutexGuard, RwLock};
use quorate_core::{
    Alarm, AuthState, Change, ClusterVersions, Delta, GroupId, KeyMeta, KeyRange, Lease, LeaseId, MemberAttributes,
    MemberId, Record, Rejection, Rev, Revision, View,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// A position in the group's Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Applied {
    /// The term of the last applied entry.
    pub term: u64,
    /// The number of log entries applied. Raft indexes start at 0, so this is the last applied index plus one.
    pub index: u64,
}

/// The limits of a store.
#[derive(Clone, Copy, Debug)]
pub struct StoreConfig {
    /// Size of the write buffer, in bytes, at which [`Store::write_buffer_is_full`] becomes true. The memory for
    /// checkpoints and compactions is in proportion to it.
    pub tail_bytes_max: usize,
    /// Capacity of the record cache, in bytes.
    pub cache_bytes_max: usize,
    /// Maximum number of records newer than the index checkpoint, all of which a restart must read. The effective limit
    /// is at least a quarter of the number of keys, and the tombstones of a bulk delete do not count.
    pub lag_records_max: usize,
    /// Maximum size, in bytes, of the records newer than the index checkpoint.
    pub lag_bytes_max: usize,
    /// Maximum number of versions in one key's checkpoint row. While a key has more, a restart reads all records from
    /// the first version that its row lacks, beyond the two limits above.
    pub row_versions_max: usize,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            tail_bytes_max: 64 << 20,
            cache_bytes_max: 256 << 20,
            lag_records_max: 1 << 19,
            lag_bytes_max: 512 << 20,
            row_versions_max: 1 << 15,
        }
    }
}

/// A store's metrics at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Live keys.
    pub keys: u64,
    /// Key versions in the index, including old ones that compaction has not removed.
    pub versions: u64,
    /// Estimated memory used by the index.
    pub index_bytes: u64,
    /// Leases that have not been revoked.
    pub leases: u64,
    /// The newest revision.
    pub revision: Revision,
    /// The oldest readable revision.
    pub compacted: Revision,
    /// Records removed by compaction since the store was opened.
    pub records_compacted: u64,
    /// Bytes in the write buffer.
    pub tail_bytes: u64,
    /// Keys whose index checkpoint row is out of date.
    pub checkpoint_keys: u64,
    /// Records in the engine that are newer than the index checkpoint. A restart must read them all.
    pub checkpoint_lag_records: u64,
    /// Bytes in the record cache.
    pub cache_bytes: u64,
    /// Record reads that missed the write buffer and were served by the cache.
    pub cache_hits: u64,
    /// Record reads that went to the engine.
    pub cache_misses: u64,
}

/// The state visible to readers.
pub(crate) struct Published {
    pub revision: Revision,
    pub compacted: Revision,
    pub applied: Applied,
    pub membership: Bytes,
    /// The number of live views, by the oldest revision that each can read.
    pub pins: BTreeMap<Revision, usize>,
}

/// The system tables and the lease attachments derived from the index.
#[derive(Default)]
pub(crate) struct SystemState {
    pub tables: SystemTables,
    pub attachments: Attachments,
}

/// One generation of a group's state. Installing a snapshot replaces it; existing views keep reading the old one.
pub(crate) struct Generation {
    pub engine: Arc<dyn Engine>,
    pub keys: Keys,
    pub index: KeyIndex,
    pub write_buffer: RwLock<WriteBuffer>,
    pub system: RwLock<SystemState>,
    pub published: Mutex<Published>,
    pub times: Mutex<RevisionTimes>,
    pub cache: RecordCache,
    /// Read-locked from before a record is read from the engine until it is decoded, so that its dictionary stays even
    /// if the record is deleted meanwhile. Write-locked only while holding `persistence`.
    pub dictionaries: RwLock<Dictionaries>,
    /// The first corruption detected.
    pub corruption: Mutex<Option<String>>,
    /// For the latest compaction applied to this generation. No other lock is taken while this one is held.
    pub compaction_digest: Mutex<Option<CompactionDigest>>,
    /// Those of the latest export, while one needs them.
    pub survivors: Mutex<Weak<Survivors>>,
}

impl Generation {
    /// Passes `result` through, and records the error if it indicates corruption.
    pub fn track_corruption<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(error) = &result
            && error.is_corruption()
        {
            self.corruption.lock().get_or_insert_with(|| error.to_string());
        }
        result
    }

    pub fn pin(&self, oldest: Revision) {
        *self.published.lock().pins.entry(oldest).or_default() += 1;
    }

    pub fn unpin(&self, oldest: Revision) {
        let mut published = self.published.lock();
        if let Some(count) = published.pins.get_mut(&oldest) {
            *count -= 1;
            if *count == 0 {
                published.pins.remove(&oldest);
            }
        }
    }

    /// Applies one commit to the index and the system tables.
    pub fn apply(&self, records: &[Record], changes: &[quorate_core::SystemChange]) {
        let mut leases = Vec::with_capacity(records.len());
        self.index.apply(records, |before| leases.push(before.map_or(LeaseId::NONE, |meta| meta.lease)));
        let mut system = self.system.write();
        system.attachments.update_all(records, &leases);
        for change in changes {
            system.tables.apply(change);
        }
    }
}

/// The newest state, including commits that are not published yet. Only the writer sees it.
pub(crate) struct WriterState {
    pub revision: Revision,
    pub compacted: Revision,
    pub applied: Applied,
    pub membership: Bytes,
}

/// The state of one Raft group. Methods may be called from any thread; those that block on disk I/O say so.
pub struct Store {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) group: GroupId,
    pub(crate) config: StoreConfig,
    pub(crate) generation: RwLock<Arc<Generation>>,
    pub(crate) newest: Mutex<WriterState>,
    /// Fair, because a thread that takes step after step would otherwise keep write-back out.
    pub(crate) persistence: FairMutex<Persistence>,
    /// The checkpoint lag in records, as of the last maintenance step that changed it.
    pub(crate) lag_records: AtomicU64,
    /// The further lag that only a compaction can end.
    pub(crate) held_records: AtomicU64,
    pub(crate) records_compacted: AtomicU64,
    /// The state and progress of compaction, for callers that must not wait for the `persistence` lock.
    pub(crate) compaction: Mutex<CompactionState>,
    /// Whether the durable state row has compression on.
    pub(crate) is_compressing: AtomicBool,
    /// What compression saves, according to the state row.
    pub(crate) saved_bytes: AtomicI64,
    pub(crate) measured: Mutex<Measured>,
}

/// The last results of [`Store::engine_usage`] and [`Store::engine_disk`].
pub(crate) struct Measured {
    pub usage: EngineUsage,
    /// As of `usage`.
    pub saved_bytes: i64,
    pub disk: Option<DiskSpace>,
}

impl Store {
    pub(crate) fn generation(&self) -> Arc<Generation> {
        self.generation.read().clone()
    }

    /// Acquires exclusive write access. Blocks until any other [`Writer`] is dropped.
    pub fn writer(&self) -> Writer<'_> {
        let newest = self.newest.lock();
        Writer { generation: self.generation(), newest }
    }

    /// Returns a view of the published state.
    pub fn view(&self) -> ReadView {
        let generation = self.generation();
        let (revision, oldest) = {
            let mut published = generation.published.lock();
            let oldest = published.compacted;
            *published.pins.entry(oldest).or_default() += 1;
            (published.revision, oldest)
        };
        ReadView::new(generation, revision, oldest)
    }

    /// Returns a view that can read `revision` and everything newer. Rejects compacted and future revisions.
    pub fn view_at(&self, revision: Revision) -> std::result::Result<ReadView, Rejection> {
        let generation = self.generation();
        let newest = {
            let mut published = generation.published.lock();
            if revision < published.compacted {
                return Err(Rejection::Compacted);
            }
            if revision > published.revision {
                return Err(Rejection::FutureRevision);
            }
            *published.pins.entry(revision).or_default() += 1;
            published.revision
        };
        Ok(ReadView::new(generation, newest, revision))
    }

    /// Returns the record at `rev`, or `None` if compaction removed it. Blocks on disk I/O.
    pub fn find_record(&self, rev: Rev) -> Result<Option<Record>> {
        let generation = self.generation();
        match generation.find(rev)? {
            Some(record) => Ok(Some(record)),
            // Compaction only removes records older than the compacted revision. Any other miss is corruption.
            None if rev.main < self.compacted() => Ok(None),
            None => generation.record(rev).map(Some),
        }
    }

    /// Returns the record at `rev` if that needs no disk I/O.
    pub fn record_in_memory(&self, rev: Rev) -> Option<Record> {
        self.generation().find_in_memory(rev)
    }

    /// Visits the published records of revisions `from..=to` in order, until `visit` breaks. Blocks on disk I/O.
    pub fn scan_records(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut dyn FnMut(Record) -> ControlFlow<()>,
    ) -> Result<()> {
        if from > to {
            return Ok(());
        }
        self.view_at(from)?.scan_records(from, to, visit)
    }

    /// Describes the first corrupt or missing row detected since the store was opened or a snapshot was installed.
    pub fn corruption(&self) -> Option<String> {
        self.generation().corruption.lock().clone()
    }

    /// Records corruption that the caller detected, unless some is already recorded.
    pub fn record_corruption(&self, description: String) {
        self.generation().corruption.lock().get_or_insert(description);
    }

    /// Verifies the checksums of the next `bytes_max` bytes (approximately) of rows in the engine. The scrubber wraps
    /// around after the last row. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the engine cannot be read, which may itself indicate corruption ([`StorageError::is_corruption`]).
    pub fn scrub(&self, scrubber: &mut Scrubber, bytes_max: usize) -> Result<ScrubReport> {
        scrubber.step(self.engine.as_ref(), bytes_max)
    }

    /// The Raft group that this store belongs to.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The newest published revision.
    pub fn revision(&self) -> Revision {
        self.generation().published.lock().revision
    }

    /// The oldest revision that can be read.
    pub fn compacted(&self) -> Revision {
        self.generation().published.lock().compacted
    }

    /// The revisions that were [skipped](Store::skip_revisions).
    #[doc(hidden)]
    pub fn gaps(&self) -> Gaps {
        self.generation().system.read().tables.gaps.clone()
    }

    /// The log position of the published state.
    pub fn applied(&self) -> Applied {
        self.generation().published.lock().applied
    }

    /// The catalog of keyspaces. The same allocation is returned until it changes.
    pub fn catalog(&self) -> Arc<CatalogRows> {
        self.generation().system.read().tables.catalog.clone()
    }

    /// The published membership, or empty if none was ever set.
    pub fn membership(&self) -> Bytes {
        self.generation().published.lock().membership.clone()
    }

    /// The number of leases.
    pub fn lease_count(&self) -> usize {
        self.generation().system.read().tables.leases.len()
    }

    /// The memory that the largest lease takes while it is revoked: its list of keys, and their tombstones. 0 if no
    /// lease has had a thousand keys.
    pub fn largest_revocation_bytes(&self) -> u64 {
        self.generation().system.read().attachments.largest_revocation_bytes() as u64
    }

    /// All leases, sorted by id.
    pub fn leases(&self) -> Vec<Lease> {
        self.generation().system.read().tables.leases.values().copied().collect()
    }

    /// The attributes that members have published, sorted by member id.
    pub fn members(&self) -> Vec<(MemberId, MemberAttributes)> {
        let generation = self.generation();
        let system = generation.system.read();
        system.tables.members.iter().map(|(id, attributes)| (*id, attributes.clone())).collect()
    }

    /// Whether the member was permanently removed from the cluster.
    pub fn is_member_removed(&self, member: MemberId) -> bool {
        self.generation().system.read().tables.removed.contains(&member)
    }

    /// The members that were removed from the cluster, sorted by id.
    pub fn removed_members(&self) -> Vec<MemberId> {
        self.generation().system.read().tables.removed.iter().copied().collect()
    }

    /// Users, roles, and whether authentication is enabled.
    pub fn auth(&self) -> Arc<AuthState> {
        self.generation().system.read().tables.auth.clone()
    }

    /// The active alarms, sorted.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.generation().system.read().tables.alarms.iter().copied().collect()
    }

    /// The cluster version and the downgrade target.
    pub fn versions(&self) -> ClusterVersions {
        self.generation().system.read().tables.versions
    }

    /// The size of the write buffer: committed data that is not in the engine yet.
    pub fn write_buffer_bytes(&self) -> usize {
        self.generation().write_buffer.read().bytes()
    }

    /// Whether the writer should wait for [`Store::write_back`] before committing more. The largest buffered delete of
    /// tens of thousands of keys does not count, so that it cannot block other writes.
    pub fn write_buffer_is_full(&self) -> bool {
        self.generation().write_buffer.read().limited_bytes() >= self.config.tail_bytes_max
    }

    /// Returns the current metrics.
    pub fn metrics(&self) -> Metrics {
        let generation = self.generation();
        let (revision, compacted) = {
            let published = generation.published.lock();
            (published.revision, published.compacted)
        };
        let index = generation.index.stats();
        let (cache_hits, cache_misses) = generation.cache.counts();
        let tail_bytes = generation.write_buffer.read().bytes() as u64;
        let cache_bytes = generation.cache.bytes();
        let leases = generation.system.read().tables.leases.len() as u64;
        Metrics {
            keys: index.live_keys,
            versions: index.versions,
            index_bytes: index.bytes,
            leases,
            revision,
            compacted,
            records_compacted: self.records_compacted.load(Ordering::Relaxed),
            tail_bytes,
            checkpoint_keys: index.dirty_keys,
            checkpoint_lag_records: self.lag_records.load(Ordering::Relaxed)
                + self.held_records.load(Ordering::Relaxed),
            cache_bytes,
            cache_hits,
            cache_misses,
        }
    }

    /// Returns the engine's unused space to the file system, for all groups. Reads and writes continue meanwhile.
    ///
    /// Needs enough free disk space for a second copy of the rows. `progress` receives the bytes copied and the total,
    /// if the engine reports them. Blocks on disk I/O.
    pub fn defragment(&self, progress: ProgressFn<'_>) -> Result<()> {
        Ok(self.engine.compact(progress)?)
    }

    /// Performs one short step of a defragmentation, and starts one if none is running. Call it until it returns
    /// [`Progress::Idle`] or fails, because writes cost more meanwhile. Blocks on disk I/O.
    ///
    /// # Errors
    /// Gives up, without harm to the data, if the disk runs low on space.
    pub fn defragment_step(&self) -> Result<Progress> {
        Ok(if self.engine.compact_step()? { Progress::Working } else { Progress::Idle })
    }

    /// The size and free space of the engine's file system, or `None` if the engine has no files. May block on
    /// disk I/O.
    pub fn engine_disk(&self) -> Result<Option<DiskSpace>> {
        let disk = self.engine.disk()?;
        self.measured.lock().disk = disk;
        Ok(disk)
    }

    /// Whether the engine may hold rows of a second generation: a snapshot is being installed, or
    /// [`Store::cleanup_step`] has not yet removed the rows that an install left behind.
    pub fn has_inactive_generation(&self) -> bool {
        !self.persistence.lock().is_clean
    }

    /// Releases as much file space as the engine can right away, for use when the disk is nearly full. Briefly stalls
    /// reads and writes. Fails harmlessly if there is no space to write at all. Blocks on disk I/O.
    pub fn trim(&self) -> Result<()> {
        Ok(self.engine.trim()?)
    }

    /// The engine's disk usage, for all groups. May block on disk I/O.
    pub fn engine_usage(&self) -> Result<EngineUsage> {
        let usage = self.engine.usage()?;
        let mut measured = self.measured.lock();
        measured.usage = usage;
        measured.saved_bytes = self.saved_bytes.load(Ordering::Relaxed);
        Ok(usage)
    }

    /// The last result of [`Store::engine_usage`], which is first called when the store is opened. Never blocks.
    pub fn last_engine_usage(&self) -> EngineUsage {
        self.measured.lock().usage
    }

    /// The size that the engine's rows would have without compression, as of the last call to [`Store::engine_usage`].
    /// Never blocks.
    pub fn last_uncompressed_bytes(&self) -> u64 {
        let measured = self.measured.lock();
        measured.usage.used_bytes.saturating_add_signed(measured.saved_bytes)
    }

    /// The last result of [`Store::engine_disk`], which is first called when the store is opened. Never blocks.
    pub fn last_engine_disk(&self) -> Option<DiskSpace> {
        self.measured.lock().disk
    }
}

/// Exclusive write access to a store. Also a [`View`] for [`quorate_core::apply`] that includes unpublished commits.
pub struct Writer<'a> {
    pub(crate) generation: Arc<Generation>,
    newest: MutexGuard<'a, WriterState>,
}

impl Writer<'_> {
    /// The log position of the last commit.
    pub fn applied(&self) -> Applied {
        self.newest.applied
    }

    /// Commits one command of the log entry `applied`. This writer sees the changes immediately; views see them after
    /// [`Writer::publish`].
    ///
    /// Returns the records, copied into their own buffers so that holding one does not keep the log entry in memory.
    /// The tombstones of a bulk delete are not copied, because their keys come from the index.
    ///
    /// # Panics
    /// If the records do not form the next revision, or the compacted revision is out of range. Both are bugs in the
    /// caller.
    pub fn commit(&mut self, delta: Delta, applied: Applied) -> Vec<Record> {
        self.commit_shared(delta, applied).to_vec()
    }

    /// Like [`Writer::commit`], but shares the records with the write buffer instead of cloning each.
    pub fn commit_shared(&mut self, delta: Delta, applied: Applied) -> SharedRecords {
        let Delta { mut records, compacted, system } = delta;
        if !records.is_empty() {
            let next = self.newest.revision.next();
            // INVARIANT(revision-step): a command adds 0 or 1.
            assert!(
                records.iter().enumerate().all(|(sub, record)| record.rev == Rev::new(next, sub as u32)),
                "a command's records must form revision {next}, in order"
            );
            self.newest.revision = next;
        }
        if let Some(compacted) = compacted {
            assert!(
                self.newest.compacted < compacted && compacted <= self.newest.revision,
                "the compacted revision must increase and must not exceed the current revision"
            );
            *self.generation.compaction_digest.lock() = Some(CompactionDigest::new(self.newest.compacted, compacted));
            self.newest.compacted = compacted;
        }
        let is_bulk = is_bulk_delete(&records);
        records.iter_mut().filter(|record| !is_bulk || record.change != Change::Delete).for_each(detach);
        records.shrink_to_fit();
        let records = Arc::new(records);
        let auth_growth = system.iter().map(|change| self.generation.system.read().tables.auth_growth(change)).sum();
        self.generation.apply(&records, &system);
        self.push(applied, &records, system, auth_growth, None, Vec::new());
        records
    }

    /// Commits a membership entry.
    pub fn set_membership(&mut self, membership: Bytes, applied: Applied) {
        self.newest.membership = membership.clone();
        self.push(applied, &SharedRecords::default(), Vec::new(), 0, Some(membership), Vec::new());
    }

    /// Commits changes to the [catalog](Store::catalog). An empty value deletes its row.
    pub fn set_catalog_rows(&mut self, rows: Vec<(u32, Bytes)>, applied: Applied) {
        let mut system = self.generation.system.write();
        rows.iter().for_each(|(id, value)| system.tables.set_catalog_row(*id, value.clone()));
        drop(system);
        self.push_rows(rows.into_iter().map(|(id, value)| (SystemKey::Catalog(id), value)).collect(), applied);
    }

    pub(crate) fn push_rows(&mut self, rows: Vec<(SystemKey, Bytes)>, applied: Applied) {
        self.push(applied, &SharedRecords::default(), Vec::new(), 0, None, rows);
    }

    fn push(
        &mut self,
        applied: Applied,
        records: &SharedRecords,
        system: Vec<quorate_core::SystemChange>,
        auth_growth: usize,
        membership: Option<Bytes>,
        rows: Vec<(SystemKey, Bytes)>,
    ) {
        self.newest.applied = applied;
        let entry = Entry {
            applied,
            records: records.len(),
            revision: self.newest.revision,
            compacted: self.newest.compacted,
            system,
            auth_growth,
            rows,
            membership,
        };
        self.generation.write_buffer.write().push(entry, records);
    }

    /// Makes all commits visible to new views and eligible for write-back.
    pub fn publish(&mut self) {
        self.generation.write_buffer.write().seal();
        let mut published = self.generation.published.lock();
        published.revision = self.newest.revision;
        published.compacted = self.newest.compacted;
        published.applied = self.newest.applied;
        published.membership = self.newest.membership.clone();
    }
}

/// Copies a record into its own buffer, so that it does not keep its whole log entry in memory.
fn detach(record: &mut Record) {
    let mut buffer = BytesMut::with_capacity(record.payload_bytes());
    buffer.put_slice(&record.key);
    if let Change::Put { value, .. } = &mut record.change {
        buffer.put_slice(value);
        *value = buffer.split_off(record.key.len()).freeze();
    }
    record.key = buffer.freeze();
}

impl View for Writer<'_> {
    type Error = StorageError;

    fn revision(&self) -> Revision {
        self.newest.revision
    }

    fn compacted(&self) -> Revision {
        self.newest.compacted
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
