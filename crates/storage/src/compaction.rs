//! Physical compaction: deletes the records that the compacted revision made unreadable.
//!
//! Each record names the put that it replaced, so only the records since the previous compaction are read. The replaced
//! puts are scattered over the table, and deleting them as they are found would rewrite a page for each. A [`Sweep`]
//! therefore collects many and deletes them in revision order.
//!
//! That order also makes a crash safe. The stored cursor advances only at the end of a sweep, and a restart repeats the
//! search. It may no longer find a record, but then the older put that the record replaced is already gone too.

use crate::compression::RawRecord;
use crate::engine::Batch;
use crate::index::RevHeap;
use crate::maintenance::{Persistence, WRITE_BACK_BYTES};
use crate::rows::CompactionState;
use crate::store::Generation;
use crate::write_buffer::BULK_DELETE_KEYS;
use crate::{Progress, Result, Store};
use quorate_core::{Change, Rev, Revision};
use quorate_sabotage::rarely;
use std::sync::atomic::Ordering;

/// Checkpoint keys that a step may write per record of its budget. Keys are cheaper than records because they are
/// written in order and share pages.
const CHECKPOINT_KEYS_PER_RECORD: usize = 4;
/// Records that a step may read per record of its budget.
const READS_PER_RECORD: usize = 16;
/// However large its budget, a step does not delay write-back with more than this.
const CHECKPOINT_KEYS_MAX: usize = 8192;
const READS_MAX: usize = 32_768;
const DELETED_PAGES_MAX: usize = 2000;
/// The size of an engine's page, for estimates.
const PAGE_BYTES: usize = 4096;
/// Bytes of keys and values after which a step stops reading.
const READ_BYTES_MAX: usize = 16 << 20;
/// A sweep reads puts of this many times the size of the write buffer, so that space is freed soon even in a very long
/// history. Tombstones do not count: a part of a bulk delete would rewrite the pages that the whole of it frees.
const WRITE_BUFFERS_PER_SWEEP: usize = 32;

/// Compacts a range of the records: first searches it for garbage, and then deletes that.
pub(crate) struct Sweep {
    target: Revision,
    /// The revision at which the range starts.
    start: Revision,
    /// The next record to read.
    next: Rev,
    /// The records to delete, after those in `due`.
    garbage: RevHeap,
    /// The records of the current step. They stay here until it has succeeded.
    due: Vec<Rev>,
    /// The size of the write buffer. `garbage` may take as much memory.
    bytes_max: usize,
    /// The number of tombstones read.
    tombstones: usize,
    phase: Phase,
}

#[derive(Clone, Copy)]
enum Phase {
    Searching {
        put_bytes: usize,
    },
    /// `is_last` is set if the range ends at the target.
    Deleting {
        deleted: usize,
        is_last: bool,
    },
}

impl Sweep {
    fn new(compaction: CompactionState, target: Revision, bytes_max: usize) -> Self {
        // Start at `done`, not after it: the previous compaction kept the tombstones at exactly that revision.
        let next = if compaction.target == target { compaction.next } else { Rev::new(compaction.done, 0) };
        Self {
            target,
            start: next.main,
            next,
            garbage: RevHeap::default(),
            due: Vec::new(),
            bytes_max,
            tombstones: 0,
            phase: Phase::Searching { put_bytes: 0 },
        }
    }

    /// Reads up to `records_max` records, and collects the puts that they replaced and the tombstones older than the
    /// target. Removes those from the index, so that it never refers to a deleted record.
    /// That queues a copy of their keys for the checkpoint, so it also stops after about `key_bytes_max` of those.
    fn search(&mut self, generation: &Generation, records_max: usize, key_bytes_max: usize) -> Result<()> {
        let Phase::Searching { mut put_bytes } = self.phase else { return Ok(()) };
        let mut records = 0;
        let mut bytes = 0;
        let mut key_bytes = 0;
        let mut is_last = false;
        let mut is_full = false;
        while records < records_max && bytes < READ_BYTES_MAX && key_bytes < key_bytes_max && !is_full && !is_last {
            let chunk = generation.read_engine_chunk(self.next, self.target, RawRecord::decode)?;
            is_last = chunk.is_empty();
            let chunk = &chunk[..chunk.len().min(records_max - records)];
            generation.digest_records(chunk);
            let mut keys = Vec::new();
            for record in chunk.iter().map(|entry| &entry.record) {
                record.replaces.into_iter().for_each(|put| self.garbage.push(put));
                let is_tombstone = record.change == Change::Delete;
                if is_tombstone && record.rev.main < self.target {
                    self.garbage.push(record.rev);
                }
                self.tombstones += usize::from(is_tombstone);
                if is_tombstone || record.replaces.is_some() {
                    keys.push(&record.key[..]);
                }
                self.next = Rev::new(record.rev.main, record.rev.sub + 1);
                records += 1;
                bytes += record.payload_bytes();
                put_bytes += if is_tombstone { 0 } else { record.payload_bytes() };
            }
            keys.sort_unstable();
            keys.dedup();
            key_bytes += keys.iter().map(|key| key.len()).sum::<usize>();
            generation.index.prune(keys, self.target);
            is_full = self.garbage.bytes().max(put_bytes / WRITE_BUFFERS_PER_SWEEP) >= self.bytes_max;
        }
        self.phase =
            if is_last || is_full { Phase::Deleting { deleted: 0, is_last } } else { Phase::Searching { put_bytes } };
        Ok(())
    }

    /// The garbage for one step. A record that follows the previous one closely costs only its share of a page, which
    /// follows from the average `record_bytes`.
    ///
    /// No record comes twice. Subtracting one from the ledger twice could free a dictionary that others need.
    fn next_garbage(&mut self, records_max: usize, record_bytes: usize) -> &[Rev] {
        let mut previous = Rev::default();
        let mut cost_bytes = 0;
        let mut fits = |rev: &Rev| {
            let is_close = rev.main.get() - previous.main.get() <= 2
                && rev.sub <= if rev.main == previous.main { previous.sub.saturating_add(2) } else { 0 };
            previous = *rev;
            cost_bytes += if is_close { record_bytes.min(PAGE_BYTES) } else { PAGE_BYTES };
            cost_bytes <= DELETED_PAGES_MAX * PAGE_BYTES
        };
        if self.due.is_empty() {
            self.due.extend(std::iter::from_fn(|| self.garbage.pop_if(&mut fits)).take(records_max));
        }
        &self.due
    }

    fn left(&self) -> usize {
        self.due.len() + self.garbage.len()
    }

    /// The revision to report as progress. The search and the deletion each count for half of the range.
    fn progress(&self) -> Revision {
        let share = match self.phase {
            Phase::Searching { .. } => 0.5,
            Phase::Deleting { deleted, .. } => 0.5 + 0.5 * deleted as f64 / (deleted + self.left()).max(1) as f64,
        };
        Revision::new(self.start.get() + ((self.next.main.get() - self.start.get()) as f64 * share) as i64)
    }
}

impl Store {
    /// Removes up to twice `records_max` of the records that the compacted revision made unreadable: a deleted key has
    /// a put and a tombstone. Earlier steps bring write-back and the checkpoint up to the compacted revision, and
    /// search for those records. Blocks on disk I/O.
    pub fn compaction_step(&self, records_max: usize) -> Result<Progress> {
        let mut persistence = self.persistence.lock();
        let generation = self.generation();
        let compaction = persistence.state.compaction;
        let target = if let Some(sweep) = &persistence.sweep {
            sweep.target
        } else if compaction.target > compaction.done {
            compaction.target
        } else {
            let published = generation.published.lock();
            if published.compacted <= compaction.done {
                return Ok(Progress::Idle);
            }
            // Views created from now on cannot read below `compacted`, so only existing pins matter.
            let pinned = published.pins.keys().next().is_some_and(|oldest| *oldest < published.compacted);
            if pinned {
                return Ok(Progress::Blocked);
            }
            published.compacted
        };
        if persistence.state.compacted < target {
            self.write_back_locked(&mut persistence, &generation, WRITE_BACK_BYTES)?;
            return Ok(Progress::Working);
        }
        persistence.compaction_target = target;
        persistence.partial_rows.require(target);
        // INVARIANT(compaction-behind-checkpoint): every record above the checkpoint exists. Removing a tombstone that
        // the checkpoint lacks would resurrect its key at the next startup.
        let keys_max = records_max.saturating_mul(CHECKPOINT_KEYS_PER_RECORD).min(CHECKPOINT_KEYS_MAX);
        if persistence.state.checkpoint < target {
            if rarely!(FlushBeforeCheckpoint) {
                self.engine.flush()?;
            }
            self.checkpoint_locked(&mut persistence, &generation, keys_max)?;
            return Ok(Progress::Working);
        }
        // A pruned key stays in the index until its row is deleted, so a queue of them all would double the index.
        // Keys in the write buffer are queued too, but must not keep a compaction here.
        let allowance_bytes = self.step_bytes_max() + self.write_buffer_bytes();
        if self.excess_queued_bytes(&persistence, &generation) > allowance_bytes as u64 {
            match self.checkpoint_locked(&mut persistence, &generation, keys_max) {
                Ok(Progress::Working) => return Ok(Progress::Working),
                Err(error) if !error.is_disk_full() => return Err(error),
                // Deleting records is what frees a full disk.
                Ok(Progress::Idle | Progress::Blocked) | Err(_) => {}
            }
        }
        self.compact_records(&mut persistence, &generation, target, records_max)
    }

    fn compact_records(
        &self,
        persistence: &mut Persistence,
        generation: &Generation,
        target: Revision,
        records_max: usize,
    ) -> Result<Progress> {
        let mut state = persistence.state.clone();
        // The sweep stays in `persistence` throughout, so that a step that fails can be repeated.
        let sweep =
            persistence.sweep.get_or_insert_with(|| Sweep::new(state.compaction, target, self.config.tail_bytes_max));
        sweep.search(generation, records_max.saturating_mul(READS_PER_RECORD).min(READS_MAX), self.step_bytes_max())?;
        let Phase::Deleting { deleted, is_last } = sweep.phase else {
            self.publish_compaction(persistence);
            return Ok(Progress::Working);
        };
        let is_bulk = sweep.tombstones >= BULK_DELETE_KEYS;
        // Even a batch that deletes nothing must get through on a full disk, so that later ones can free space.
        let mut batch = Batch::reclaiming();
        // The index no longer has the garbage.
        let records = generation.index.stats().versions + sweep.left() as u64;
        let record_bytes = self.last_engine_usage().used_bytes / records.max(1);
        let garbage = sweep.next_garbage(records_max.saturating_mul(2), record_bytes as usize);
        let keys: Vec<_> = garbage.iter().map(|rev| generation.keys.record(*rev)).collect();
        generation.remove_from_ledger(&keys, &mut state.compression)?;
        keys.into_iter().for_each(|key| batch.delete(key));
        let removed = batch.len();
        let ends_sweep = sweep.garbage.is_empty();
        let finished = ends_sweep && is_last;
        if state.compaction.target != target {
            state.compaction.target = target;
            state.compaction.next = Rev::new(sweep.start, 0);
        }
        if ends_sweep {
            state.compaction.next = sweep.next;
        }
        if finished {
            state.compaction.done = target;
        }
        self.write_and_drop_dictionaries(persistence, generation, batch, state)?;
        if ends_sweep {
            persistence.sweep = None;
            if is_bulk {
                persistence.defer_checkpoint(generation);
            }
        } else if let Some(sweep) = &mut persistence.sweep {
            sweep.due.clear();
            sweep.phase = Phase::Deleting { deleted: deleted + removed, is_last };
        }
        self.publish_compaction(persistence);
        self.records_compacted.fetch_add(removed as u64, Ordering::Relaxed);
        if finished && rarely!(FlushAfterCompaction) {
            self.engine.flush()?;
        }
        Ok(if finished && generation.published.lock().compacted <= target { Progress::Idle } else { Progress::Working })
    }

    /// Publishes the state of compaction for callers that must not wait for the `persistence` lock.
    pub(crate) fn publish_compaction(&self, persistence: &Persistence) {
        let mut compaction = persistence.state.compaction;
        if let Some(sweep) = &persistence.sweep {
            compaction.target = sweep.target;
            compaction.next = Rev::new(sweep.progress(), 0);
        }
        *self.compaction.lock() = compaction;
    }

    /// Whether the engine has finished compacting up to `revision`.
    pub fn compaction_done(&self, revision: Revision) -> bool {
        self.compaction.lock().done >= revision
    }

    /// Returns the revisions processed and the total for the pending compaction, or `None` if there is none.
    pub fn compaction_progress(&self) -> Option<(u64, u64)> {
        let compaction = *self.compaction.lock();
        let due = self.generation().published.lock().compacted;
        let target = if compaction.target > compaction.done { compaction.target } else { due };
        let revisions = |until: Revision| u64::try_from(until.get() - compaction.done.get()).unwrap_or_default();
        let done = if compaction.target == target { revisions(compaction.next.main) } else { 0 };
        (target > compaction.done).then(|| (done, revisions(target)))
    }
}
