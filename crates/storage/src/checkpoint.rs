//! The index checkpoint: one engine row per key, so that startup only replays the records that are newer.
//!
//! The lag of the checkpoint behind the records stays within [`LagLimit`] under any workload. A write-back that exceeds
//! the limit also writes checkpoint rows, which slows apply and, through it, the clients. The tombstones of a bulk
//! delete are exempt, and are left to [`Store::deferred_checkpoint_step`].
//!
//! A key with a very long history holds the checkpoint back beyond that limit: see [`crate::partial_rows`].
//!
//! Dirty keys are written in rounds, oldest change first, and each round advances the checkpoint. Rounds are large and
//! sorted by key, so that rows that share a page are written together.

use crate::engine::{Batch, stored_name, stored_order};
use crate::index::{KeyQueue, RowContent, RowUpdate};
use crate::maintenance::Persistence;
use crate::partial_rows::fit_row;
use crate::rows::{self, TableDigest};
use crate::store::Generation;
use crate::{Progress, Result, Store, StoreConfig};
use quorate_core::Revision;
use quorate_sabotage::rarely;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

/// Limits on the bytes of rows per step, which are otherwise a quarter of the write buffer.
const STEP_BYTES_MIN: usize = 1 << 20;
const STEP_BYTES_MAX: usize = 8 << 20;
/// The queued keys may take as much memory as the write buffer, or the index divided by this if that is more.
const INDEX_BYTES_PER_QUEUED_BYTE: u64 = 8;
/// Dirty keys sampled to estimate the cost of a checkpoint.
const SAMPLE_KEYS: usize = 1000;
/// An early checkpoint may write at most this many versions per record of lag that it removes.
const VERSIONS_PER_LAG_RECORD: u64 = 16;
/// Keys per step when write-back forces a checkpoint.
const KEYS_PER_STEP: usize = 4096;
/// The lag may grow to one record per this many keys, even above the configured limit. A restart reads every key
/// anyway.
const KEYS_PER_LAG_RECORD: usize = 4;

/// A set of dirty keys that is written over one or more steps.
pub(crate) struct Round {
    /// The keys still to write, in the order of their rows.
    keys: KeyQueue,
    /// The checkpoint's revision once all keys are written.
    through: Revision,
}

impl Round {
    /// Copies the keys for one step.
    fn next_keys(&self, keys_max: usize, bytes_max: usize) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        let mut bytes = 0;
        self.keys.peek(|key| {
            if keys.len() == keys_max || bytes >= bytes_max {
                return ControlFlow::Break(());
            }
            bytes += key.len();
            keys.push(key.into());
            ControlFlow::Continue(())
        });
        keys
    }
}

/// Counts the records in the engine that are newer than the checkpoint.
#[derive(Default)]
pub(crate) struct Lag {
    /// One item per write-back, oldest first.
    batches: VecDeque<LagBatch>,
    records: usize,
    bytes: usize,
    /// The part of `records` that does not count towards the limit.
    bulk_records: usize,
    /// The records besides `records` that partial rows keep the checkpoint from covering. It errs on the high side.
    held_records: usize,
}

struct LagBatch {
    newest: Revision,
    bulk_records: usize,
    records: usize,
    bytes: usize,
}

impl Lag {
    /// Counts a write-back of records up to revision `newest`.
    pub fn add(&mut self, newest: Revision, records: usize, bytes: usize) {
        self.records += records;
        self.bytes += bytes;
        self.batches.push_back(LagBatch { newest, records, bytes, bulk_records: 0 });
    }

    /// Counts the tombstones of a bulk delete. They are exempt from the limit, since there is at most one per live key.
    pub fn add_bulk_delete(&mut self, newest: Revision, records: usize) {
        self.records += records;
        self.bulk_records += records;
        self.batches.push_back(LagBatch { newest, records, bytes: 0, bulk_records: records });
    }

    /// Discounts the write-backs up to `through`, even if partial rows keep the `checkpoint` behind that. Further rounds
    /// could not advance it.
    fn advance(&mut self, through: Revision, checkpoint: Revision) {
        if checkpoint >= through {
            self.held_records = 0;
        }
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.newest <= through) {
            self.held_records += if batch.newest > checkpoint { batch.records } else { 0 };
            self.records -= batch.records;
            self.bytes -= batch.bytes;
            self.bulk_records -= batch.bulk_records;
        }
    }

    pub fn records(&self) -> usize {
        self.records
    }
}

/// The maximum lag of the checkpoint.
#[derive(Clone, Copy)]
struct LagLimit {
    records: usize,
    bytes: usize,
}

impl LagLimit {
    fn of(config: &StoreConfig, keys: usize) -> Self {
        Self {
            records: config.lag_records_max.max(keys / KEYS_PER_LAG_RECORD).max(2),
            bytes: config.lag_bytes_max.max(2),
        }
    }

    fn half(self) -> Self {
        Self { records: self.records / 2, bytes: self.bytes / 2 }
    }

    fn is_exceeded_by(self, lag: &Lag) -> bool {
        lag.records - lag.bulk_records > self.records || lag.bytes > self.bytes
    }

    /// How many more write-backs like the latest one stay within the limit.
    fn write_backs_left(self, lag: &Lag) -> usize {
        let Some(latest) = lag.batches.back() else { return usize::MAX };
        let by_records = self.records.saturating_sub(lag.records - lag.bulk_records) / latest.records.max(1);
        by_records.min(self.bytes.saturating_sub(lag.bytes) / latest.bytes.max(1))
    }
}

impl Store {
    /// Whether an early checkpoint is worth its cost. It is not if it would rewrite long histories for a few changes.
    pub fn checkpoint_is_worthwhile(&self) -> bool {
        let lag = self.lag_records.load(Ordering::Relaxed);
        let sample = self.generation().index.sample_dirty(SAMPLE_KEYS);
        if lag == 0 && sample.total_dirty_keys == 0 {
            return false;
        }
        // Extrapolate from the sample to all dirty keys.
        sample.versions * sample.total_dirty_keys <= VERSIONS_PER_LAG_RECORD * lag * sample.keys
    }

    /// Writes up to `keys_max` dirty keys, and at most about 8 MiB, to the index checkpoint. Blocks on disk I/O.
    pub fn checkpoint_step(&self, keys_max: usize) -> Result<Progress> {
        let mut persistence = self.persistence.lock();
        let generation = self.generation();
        self.checkpoint_locked(&mut persistence, &generation, keys_max)
    }

    pub(crate) fn checkpoint_locked(
        &self,
        persistence: &mut Persistence,
        generation: &Generation,
        keys_max: usize,
    ) -> Result<Progress> {
        let round = match persistence.round.take() {
            Some(round) => round,
            None => self.start_round(persistence, generation),
        };
        // Keep the round in `persistence` until its rows are written, so that a failed write loses no keys.
        let round = persistence.round.insert(round);
        let through = round.through;
        let mut left = round.keys.len();
        let mut state = persistence.state.clone();
        // Compaction cannot free space until the checkpoint advances.
        let mut batch = Batch::reclaiming();
        let mut written = Vec::new();
        let mut replaced = Vec::new();
        let bytes_max = self.step_bytes_max();
        let keys = round.next_keys(keys_max, bytes_max);
        let mut partial_rows = persistence.partial_rows.clone();
        let required = state.checkpoint.max(partial_rows.required());
        // Otherwise a deleted key would get a row now, and lose it right after the compaction.
        if state.compaction.done < persistence.compaction_target {
            generation.index.prune_taken(&keys, persistence.compaction_target);
        }
        generation.index.visit_row_updates(&keys, state.revision, |key, update| {
            if batch.bytes() >= bytes_max {
                return ControlFlow::Break(());
            }
            let Some(RowUpdate { had_row, versions }) = update else {
                written.push(RowContent::Whole);
                return ControlFlow::Continue(());
            };
            let (versions, complete_through) = fit_row(versions, self.config.row_versions_max, required);
            write_row(generation, key, RowUpdate { had_row, versions }, &mut state.index, &mut batch, &mut replaced);
            partial_rows.record(key, complete_through);
            written.push(match (versions, complete_through) {
                ([], _) => RowContent::Absent,
                (_, Some(_)) => RowContent::Partial,
                (_, None) => RowContent::Whole,
            });
            ControlFlow::Continue(())
        });
        // Outside the index lock, because this may read from disk (though only pages that the write needs anyway).
        if let Some(key) = generation.remove_from_digest(&replaced, &mut state.index)? {
            return Err(rows::corrupt(&key, "the index row is missing"));
        }
        left -= written.len();
        if left == 0 {
            state.checkpoint = partial_rows.limit(through);
        }
        if !batch.is_empty() || state != persistence.state {
            self.write(persistence, batch, state)?;
        }
        persistence.partial_rows = partial_rows;
        self.finish_step(persistence, generation, &keys, &written);
        if left == 0 {
            persistence.lag.advance(through, persistence.state.checkpoint);
        }
        self.publish_lag(persistence);
        Ok(self.progress(persistence, generation))
    }

    /// The bytes of keys or rows that one step of maintenance may copy.
    pub(crate) fn step_bytes_max(&self) -> usize {
        (self.config.tail_bytes_max / 4).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX)
    }

    /// How much more memory the keys that wait for the checkpoint take than they may.
    pub(crate) fn excess_queued_bytes(&self, persistence: &Persistence, generation: &Generation) -> u64 {
        let index = generation.index.stats();
        let bytes_max = (index.bytes / INDEX_BYTES_PER_QUEUED_BYTE).max(self.config.tail_bytes_max as u64);
        let taken_bytes = persistence.round.as_ref().map_or(0, |round| round.keys.bytes());
        (index.dirty_bytes + taken_bytes as u64).saturating_sub(bytes_max)
    }

    /// Brings the checkpoint up to the engine's revision. A revision without records counts as corruption above the
    /// checkpoint, so the gap that a jump leaves must end up below it.
    pub(crate) fn checkpoint_before_jump(&self, persistence: &mut Persistence, generation: &Generation) -> Result<()> {
        persistence.partial_rows.require(persistence.state.revision);
        while self.checkpoint_locked(persistence, generation, KEYS_PER_STEP)? == Progress::Working {}
        Ok(())
    }

    /// Publishes the lag for [`Store::metrics`], which must not wait for the `persistence` lock.
    pub(crate) fn publish_lag(&self, persistence: &Persistence) {
        self.lag_records.store(persistence.lag.records() as u64, Ordering::Relaxed);
        self.held_records.store(persistence.lag.held_records as u64, Ordering::Relaxed);
    }

    /// Takes dirty keys up to half the record limit, so that two consecutive rounds stay within the limit.
    fn start_round(&self, persistence: &mut Persistence, generation: &Generation) -> Round {
        let upto = persistence.state.revision;
        let max = LagLimit::of(&self.config, generation.index.stats().total_keys).half().records;
        let max = if rarely!(SmallPortion) { 1 } else { max };
        let with_unpruned = !rarely!(LooseKeysLater);
        let (mut keys, through) = generation.index.take_dirty(upto, max, with_unpruned);
        persistence.partial_rows.take_due().for_each(|key| keys.push(0, key));
        // Sorting also removes duplicates. A key may have been in two queues, but the table digest must count its row
        // only once.
        let cipher = self.engine.cipher();
        Round { keys: keys.into_sorted(|key| cipher.map_or(0, |cipher| stored_order(cipher, key))), through }
    }

    /// Marks the round's first keys as checkpointed at the engine's revision. `written` has an item for each of
    /// `keys` that the step got to.
    fn finish_step(
        &self,
        persistence: &mut Persistence,
        generation: &Generation,
        keys: &[Box<[u8]>],
        written: &[RowContent],
    ) {
        let Some(round) = &mut persistence.round else { return };
        for _ in written {
            round.keys.pop(|_, _| ());
        }
        let left = round.keys.len();
        if left == 0 {
            persistence.round = None;
        }
        let done: Vec<_> = keys.iter().map(|key| &**key).zip(written.iter().copied()).collect();
        generation.index.mark_checkpointed(&done, persistence.state.revision, left);
    }

    fn progress(&self, persistence: &Persistence, generation: &Generation) -> Progress {
        let more = persistence.round.is_some()
            || persistence.partial_rows.has_due()
            || generation.index.has_dirty(persistence.state.revision);
        if more { Progress::Working } else { Progress::Idle }
    }

    /// INVARIANT(checkpoint-lag): the records newer than the checkpoint are bounded.
    ///
    /// Called after writing back `records` records. Above half the limit, spreads the dirty keys over the write-backs
    /// that are left, because each key can cost a page and clients wait meanwhile. Above the limit, checkpoints until
    /// the lag is back within it.
    pub(crate) fn limit_checkpoint_lag(
        &self,
        persistence: &mut Persistence,
        generation: &Generation,
        records: usize,
    ) -> Result<()> {
        let index = generation.index.stats();
        let max = LagLimit::of(&self.config, index.total_keys);
        let share = (index.dirty_keys as usize).div_ceil(max.write_backs_left(&persistence.lag).max(1));
        let share = share.clamp(records, records.next_multiple_of(KEYS_PER_STEP));
        let mut left = if max.half().is_exceeded_by(&persistence.lag) { share } else { 0 };
        // Long keys fill the memory long before their records reach the limit. Those of a bulk delete are exempt, from
        // the moment that it is applied.
        let has_too_many_keys = |persistence: &Persistence| {
            persistence.lag.bulk_records == 0
                && self.excess_queued_bytes(persistence, generation) > 0
                && !generation.write_buffer.read().has_bulk_delete()
        };
        while left > 0 || max.is_exceeded_by(&persistence.lag) || has_too_many_keys(persistence) {
            let keys = if left > 0 { left.min(KEYS_PER_STEP) } else { KEYS_PER_STEP };
            if self.checkpoint_locked(persistence, generation, keys)? == Progress::Idle {
                break;
            }
            left = left.saturating_sub(KEYS_PER_STEP);
        }
        self.publish_lag(persistence);
        Ok(())
    }
}

/// Adds one key's row to `batch` and `digest`. An existing row is added to `replaced`, and the caller must subtract it
/// from the digest.
fn write_row(
    generation: &Generation,
    key: &[u8],
    RowUpdate { had_row, versions }: RowUpdate<'_>,
    digest: &mut TableDigest,
    batch: &mut Batch,
    replaced: &mut Vec<Vec<u8>>,
) {
    let row_key = generation.keys.index(&stored_name(generation.engine.as_ref(), key));
    if had_row {
        replaced.push(row_key.clone());
    }
    if !versions.is_empty() {
        digest.add(rows::put(batch, &row_key, &rows::encode_history(versions)));
    } else if had_row {
        batch.delete(row_key);
    }
}
