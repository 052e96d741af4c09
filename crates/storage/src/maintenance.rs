//! Background maintenance in bounded steps: write-back, flush and cleanup. See also `checkpoint` and `compaction`.
//!
//! The owner calls these from a thread that may block. Steps exclude each other, but hold up readers and the writer
//! only for short critical sections. Each step writes atomically, and the group's state row changes in the same batch
//! as the rows it describes, so a crash between steps is safe.

use crate::checkpoint::{Lag, Round};
use crate::compaction::Sweep;
use crate::compression::{Ledger, RecordWriter, Trainer};
use crate::engine::{Batch, get_each, stored_name};
use crate::gaps::Gaps;
use crate::keys;
use crate::low_priority::yield_if_due;
use crate::partial_rows::PartialRows;
use crate::rows::{self, Format, GroupState, TableDigest};
use crate::snapshot::bumped;
use crate::store::Generation;
use crate::system_tables;
use crate::times::StoredTimes;
use crate::write_buffer::{BULK_DELETE_KEYS, WriteBackBatch};
use crate::{Applied, Result, Store};
use quorate_core::{Change, Revision};
use quorate_sabotage::rarely;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// Bytes of records per write-back during a flush or compaction. The engine needs twice this much free space.
pub(crate) const WRITE_BACK_BYTES: usize = 4 << 20;

/// Bytes of rows after which a step of the cleanup deletes no more from a range.
const CLEANUP_BYTES_MAX: usize = 8 << 20;

/// The result of a maintenance step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// No work remains.
    Idle,
    /// The step made progress, and more work may remain.
    Working,
    /// The remaining work must wait until views of the old data are dropped.
    Blocked,
}

/// What one call to [`Store::write_back`] wrote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteBackReport {
    /// Buffer entries written: one per command or membership change.
    pub entries: usize,
    /// Records written.
    pub records: usize,
    /// Bytes passed to the engine, before compression.
    pub bytes: usize,
    /// Whether the write buffer is now empty.
    pub empty: bool,
}

/// What becomes of the revisions before a jump.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Past {
    Compacted,
    Kept,
}

/// Tracks the group's rows in the engine. Its lock serializes the maintenance steps.
pub(crate) struct Persistence {
    /// A copy of the state row.
    pub state: GroupState,
    /// The version in the format row. The first write upgrades it, not startup, which must work on a full disk.
    pub format: Format,
    /// The next write raises `format` to this.
    needed_format: Format,
    pub trainer: Trainer,
    pub times: StoredTimes,
    /// The threads that compress records.
    pub compression_threads: usize,
    /// The checkpoint round in progress.
    pub round: Option<Round>,
    pub partial_rows: PartialRows,
    /// The records that are newer than the checkpoint.
    pub lag: Lag,
    /// The number of keys that [`Store::deferred_checkpoint_step`] may still write.
    deferred_keys: usize,
    /// The target of the latest compaction that has begun. No view reads an older revision.
    pub compaction_target: Revision,
    /// The part of a compaction that is in progress.
    pub sweep: Option<Sweep>,
    /// The generations that snapshot installs are writing.
    pub installing: BTreeSet<u32>,
    /// Replaced generations that views may still be reading.
    retired: Vec<(u32, Weak<Generation>)>,
    /// Whether the engine is known to hold only the active generation.
    pub is_clean: bool,
}

impl Persistence {
    pub fn new(state: GroupState, format: Format, lag: Lag, trainer: Trainer, times: StoredTimes) -> Self {
        Self {
            state,
            format,
            needed_format: Format::Plain,
            trainer,
            times,
            compression_threads: 1,
            round: None,
            partial_rows: PartialRows::default(),
            lag,
            deferred_keys: 0,
            compaction_target: Revision::ZERO,
            sweep: None,
            installing: BTreeSet::new(),
            retired: Vec::new(),
            // Not until cleanup has checked, because a crash may have interrupted an install.
            is_clean: false,
        }
    }

    pub fn require_format(&mut self, format: Format) {
        self.needed_format = self.needed_format.max(format);
    }

    /// Schedules the keys that are dirty now for [`Store::deferred_checkpoint_step`].
    pub fn defer_checkpoint(&mut self, generation: &Generation) {
        self.deferred_keys = usize::try_from(generation.index.stats().dirty_keys).unwrap_or(usize::MAX);
    }

    /// Call after an install has replaced `old` as the active generation.
    pub fn retire(&mut self, old: &Arc<Generation>) {
        self.round = None;
        self.partial_rows = PartialRows::default();
        self.lag = Lag::default();
        self.retired.push((old.keys.generation, Arc::downgrade(old)));
    }
}

impl Store {
    /// Atomically writes `batch` and the new state row, then updates the in-memory copy. Changes nothing on failure.
    pub(crate) fn write(&self, persistence: &mut Persistence, mut batch: Batch, state: GroupState) -> Result<usize> {
        let key = keys::state_key(self.group);
        let row = rows::seal(&key, &state.encode());
        batch.put(key, row);
        let needed = if state.compression.is_enabled { Format::Compressed } else { Format::Plain };
        let needed = needed.max(persistence.needed_format);
        if persistence.format < needed {
            needed.put(self.engine.as_ref(), &mut batch);
        }
        self.engine.write(&batch)?;
        persistence.format = persistence.format.max(needed);
        self.saved_bytes.store(state.compression.net_saved_bytes(), Ordering::Relaxed);
        if state.generation != persistence.state.generation {
            persistence.compaction_target = Revision::ZERO;
            persistence.sweep = None;
            persistence.deferred_keys = 0;
        }
        persistence.state = state;
        self.publish_compaction(persistence);
        Ok(batch.bytes())
    }

    /// Moves about `bytes_max` bytes from the write buffer to the engine, in whole log entries and at least one. They
    /// are durable after [`Store::flush`]. Also advances the index checkpoint if it lags too far. Blocks on disk I/O.
    pub fn write_back(&self, bytes_max: usize) -> Result<WriteBackReport> {
        let mut persistence = self.persistence.lock();
        let generation = self.generation();
        self.write_back_locked(&mut persistence, &generation, bytes_max)
    }

    /// Falls back to the oldest log entry alone if the disk has no space for `bytes_max`.
    pub(crate) fn write_back_locked(
        &self,
        persistence: &mut Persistence,
        generation: &Generation,
        bytes_max: usize,
    ) -> Result<WriteBackReport> {
        let before = persistence.state.applied;
        match self.write_back_batch(persistence, generation, bytes_max) {
            // If `applied` advanced, it was the checkpoint that ran out of space, and that error must not be hidden.
            Err(error) if error.is_disk_full() && persistence.state.applied == before => {
                self.write_back_batch(persistence, generation, 0)
            }
            result => result,
        }
    }

    fn write_back_batch(
        &self,
        persistence: &mut Persistence,
        generation: &Generation,
        bytes_max: usize,
    ) -> Result<WriteBackReport> {
        let pending = generation.write_buffer.read().peek(if rarely!(SmallDrain) { 1 } else { bytes_max });
        let Some(newest) = pending.entries.last() else {
            return Ok(WriteBackReport { empty: true, ..WriteBackReport::default() });
        };
        let records = pending.entries.iter().map(|entry| entry.records).sum::<usize>();
        let puts = pending.records().filter(|(record, _)| record.change != Change::Delete).count();
        // Deletes and compactions cannot free space until they reach the engine, so they may use the last of it.
        let reclaims_space = puts * 2 < records.max(1);
        let mut batch = if reclaims_space { Batch::reclaiming() } else { Batch::default() };
        let mut state = persistence.state.clone();
        let tombstone_bytes = write_records(&pending, generation, persistence, &mut state.compression, &mut batch);
        let saved_bytes = (state.compression.saved_bytes - persistence.state.compression.saved_bytes) as usize;
        write_system_changes(&pending, generation, &mut state.system, &mut batch)?;
        persistence.require_format(generation.system.read().tables.format());
        state.applied = newest.applied;
        state.revision = newest.revision;
        state.compacted = newest.compacted;
        if let Some(membership) = pending.entries.iter().rev().find_map(|entry| entry.membership.clone()) {
            state.membership = membership;
        }
        let times = persistence.times.update(&generation.times.lock(), self.group, &mut batch);
        let bytes = self.write(persistence, batch, state)? + saved_bytes;
        persistence.times = times;
        for (record, _) in pending.records() {
            yield_if_due();
            generation.cache.record_write(record);
        }
        let empty = {
            let mut buffer = generation.write_buffer.write();
            buffer.pop(&pending);
            buffer.is_empty()
        };
        let entries = pending.entries.len();
        drop(pending);
        let revoked = generation.system.write().attachments.take_revoked();
        drop(revoked);
        let tombstones = records - puts;
        if tombstones >= BULK_DELETE_KEYS {
            // Checkpointing these keys now would hold up write-back for seconds.
            persistence.lag.add_bulk_delete(persistence.state.revision, tombstones);
            persistence.lag.add(persistence.state.revision, puts, bytes - tombstone_bytes);
            persistence.defer_checkpoint(generation);
            self.limit_checkpoint_lag(persistence, generation, puts)?;
        } else if records > 0 {
            persistence.lag.add(persistence.state.revision, records, bytes);
            self.limit_checkpoint_lag(persistence, generation, records)?;
        }
        Ok(WriteBackReport { entries, records, bytes, empty })
    }

    /// Writes back everything committed before the call and makes it durable. Returns the position up to which the Raft
    /// log may be purged. Blocks on disk I/O.
    pub fn flush(&self) -> Result<Applied> {
        let wanted = self.newest.lock().applied;
        loop {
            let mut persistence = self.persistence.lock();
            let generation = self.generation();
            if persistence.state.applied >= wanted
                || self.write_back_locked(&mut persistence, &generation, WRITE_BACK_BYTES)?.empty
            {
                self.engine.flush()?;
                return Ok(persistence.state.applied);
            }
        }
    }

    /// Durably advances the revision by `amount`, marks all earlier revisions as compacted, and returns the new
    /// revision. Blocks on disk I/O.
    ///
    /// # Panics
    /// If a write is committed during the call.
    pub fn bump_revision(&self, amount: u64) -> Result<Revision> {
        self.jump(amount, Past::Compacted)
    }

    /// As [`Store::bump_revision`], but the earlier revisions stay readable, behind a [gap](Store::gaps).
    #[doc(hidden)]
    pub fn skip_revisions(&self, amount: u64) -> Result<Revision> {
        self.jump(amount, Past::Kept)
    }

    /// From the next write on, versions that would not bump the revision when the log says so refuse the engine.
    #[doc(hidden)]
    pub fn expect_logged_bump(&self) {
        self.persistence.lock().require_format(Format::Jumps);
    }

    fn jump(&self, amount: u64, past: Past) -> Result<Revision> {
        self.flush()?;
        let mut persistence = self.persistence.lock();
        let generation = self.generation();
        self.checkpoint_before_jump(&mut persistence, &generation)?;
        let mut newest = self.newest.lock();
        assert_eq!(newest.applied, persistence.state.applied, "a write was committed during a revision bump");
        let revision = bumped(newest.revision, amount)?;
        let leaves_gap = past == Past::Kept && revision > newest.revision;
        let compacted = match past {
            Past::Compacted => revision,
            Past::Kept => newest.compacted,
        };
        let mut state = GroupState { revision, compacted, checkpoint: revision, ..persistence.state.clone() };
        let mut batch = Batch::default();
        if leaves_gap {
            let (name, content) = Gaps::row(newest.revision, revision);
            let key = generation.keys.system(&stored_name(self.engine.as_ref(), &name.encode()));
            state.system.add(rows::put(&mut batch, &key, &content));
            persistence.require_format(Format::Jumps);
        }
        self.write(&mut persistence, batch, state)?;
        if leaves_gap {
            generation.system.write().tables.gaps.insert(newest.revision, revision);
        }
        newest.revision = revision;
        newest.compacted = compacted;
        drop(newest);
        self.writer().publish();
        self.engine.flush()?;
        Ok(revision)
    }

    /// Writes up to `keys_max` of the checkpoint rows that a bulk delete, or the compaction of many deleted keys, left
    /// out of date. Until then, those keys slow down a restart and take up memory and disk space. Blocks on disk I/O.
    pub fn deferred_checkpoint_step(&self, keys_max: usize) -> Result<Progress> {
        let mut persistence = self.persistence.lock();
        if persistence.deferred_keys == 0 {
            return Ok(Progress::Idle);
        }
        let progress = self.checkpoint_locked(&mut persistence, &self.generation(), keys_max)?;
        // The checkpoint advances only at the end of a round, so never stop in the middle of one.
        let left = persistence.deferred_keys.saturating_sub(keys_max).max(usize::from(persistence.round.is_some()));
        persistence.deferred_keys = if progress == Progress::Idle { 0 } else { left };
        Ok(Progress::Working)
    }

    /// Deletes up to `rows_max` rows of generations that are no longer read or written. Blocks on disk I/O.
    pub fn cleanup_step(&self, rows_max: usize) -> Result<Progress> {
        let mut persistence = self.persistence.lock();
        persistence.retired.retain(|(_, generation)| generation.strong_count() > 0);
        let retired = persistence.retired.iter().map(|(generation, _)| *generation);
        let in_use = [persistence.state.generation, keys::Keys::of_times(self.group).generation];
        let kept: BTreeSet<u32> = retired.chain(persistence.installing.iter().copied()).chain(in_use).collect();
        let mut batch = Batch::default();
        for tag in keys::GENERATION_TAGS {
            let mut from = 0;
            for generation in &kept {
                let end = keys::generation_start(tag, self.group, *generation);
                self.delete_range(&keys::generation_start(tag, self.group, from), &end, rows_max, &mut batch)?;
                from = generation + 1;
            }
            let end = keys::group_end(tag, self.group);
            self.delete_range(&keys::generation_start(tag, self.group, from), &end, rows_max, &mut batch)?;
        }
        if !batch.is_empty() {
            self.engine.write(&batch)?;
            return Ok(Progress::Working);
        }
        persistence.is_clean = persistence.retired.is_empty() && persistence.installing.is_empty();
        Ok(if persistence.retired.is_empty() { Progress::Idle } else { Progress::Blocked })
    }

    fn delete_range(&self, from: &[u8], until: &[u8], rows_max: usize, batch: &mut Batch) -> Result<()> {
        if batch.len() >= rows_max {
            return Ok(());
        }
        let mut bytes = 0;
        self.engine.scan(from, until, &mut |key, row| {
            batch.delete(key.to_vec());
            bytes += row.len();
            if batch.len() < rows_max && bytes < CLEANUP_BYTES_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        Ok(())
    }
}

impl Generation {
    /// Subtracts rows that are about to be replaced or deleted from `digest`. Returns the key of one that is missing.
    pub(crate) fn remove_from_digest(&self, keys: &[Vec<u8>], digest: &mut TableDigest) -> Result<Option<Vec<u8>>> {
        let mut missing = None;
        get_each(self.engine.as_ref(), keys, &mut |key, row| {
            let Some(row) = row else { return missing = Some(key.to_vec()) };
            // A corrupt old row does not affect the new one. But a corrupt checksum leaves the digest wrong, and the
            // next startup fails. Record the corruption now, while a snapshot can still be taken.
            let _ = self.track_corruption(rows::open(key, row));
            digest.remove(row);
        })?;
        Ok(missing)
    }
}

/// Adds the records to `batch`, and returns the size of the tombstones among them.
fn write_records(
    pending: &WriteBackBatch,
    generation: &Generation,
    persistence: &mut Persistence,
    ledger: &mut Ledger,
    batch: &mut Batch,
) -> usize {
    let dictionaries = &generation.dictionaries.read();
    let mut writer = RecordWriter { keys: generation.keys, dictionaries, ledger, trainer: &mut persistence.trainer };
    let mut tombstone_bytes = 0;
    writer.put_all(pending.records(), persistence.compression_threads, batch, |record, bytes| {
        yield_if_due();
        if record.change == Change::Delete {
            tombstone_bytes += bytes;
        }
    });
    tombstone_bytes
}

/// Adds the final value of each changed system table row to `batch`.
fn write_system_changes(
    pending: &WriteBackBatch,
    generation: &Generation,
    digest: &mut TableDigest,
    batch: &mut Batch,
) -> Result<()> {
    let mut changes = BTreeMap::new();
    changes.extend(pending.entries.iter().flat_map(|entry| &entry.system).flat_map(system_tables::row_changes));
    let encoded = pending.entries.iter().flat_map(|entry| &entry.rows);
    changes.extend(encoded.map(|(name, row)| (name.clone(), (!row.is_empty()).then(|| row.to_vec()))));
    for (name, content) in changes {
        let key = generation.keys.system(&stored_name(generation.engine.as_ref(), &name.encode()));
        generation.remove_from_digest(std::slice::from_ref(&key), digest)?;
        match content {
            Some(content) => digest.add(rows::put(batch, &key, &content)),
            None => batch.delete(key),
        }
    }
    Ok(())
}
