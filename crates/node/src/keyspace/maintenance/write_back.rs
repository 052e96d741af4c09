//! Writes the write buffer back to the engine, checkpoints the index, and decides when to flush.

use super::MaintenanceOptions;
use super::space_monitor::SpaceMonitor;
use crate::common::config::FsyncObserver;
use crate::keyspace::GroupState;
use crate::raft::{ApplyHooks, last_of};
use quorate_storage::{Progress, StorageError, Store};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The size of the records in one engine batch.
pub(crate) const WRITE_BACK_BYTES: usize = 4 << 20;

/// The number of index keys written by one checkpoint step.
const CHECKPOINT_KEYS: usize = 4096;

/// The most checkpoint steps between two flushes.
const CHECKPOINT_STEPS_MAX: usize = 32;

/// The most compaction work between two flushes. The pages that it dirties cannot be counted, and flushing too many at
/// once delays the fsyncs of the WAL.
const UNFLUSHED_WORK_MAX: Duration = Duration::from_millis(100);

/// Writes of up to this size wait for the next periodic step. A step for each would cost more than the write itself.
const UNCHECKED_BYTES_MAX: usize = 32 << 10;

/// How many periodic flushes may begin in the time after which a keyspace counts as quiet.
const TURNS_PER_QUIET_PERIOD: u32 = 10;

pub(super) struct WriteBack {
    state: Arc<GroupState>,
    store: Arc<Store>,
    options: MaintenanceOptions,
    last_flush: Instant,
    /// When the periodic flush that is due may begin.
    turn: Option<Instant>,
    unflushed_bytes: usize,
    unflushed_work: Duration,
    /// Whether the engine has changes that are not yet durable.
    dirty: bool,
}

impl WriteBack {
    pub(super) fn new(state: Arc<GroupState>, options: MaintenanceOptions, now: Instant) -> Self {
        let store = state.store.clone();
        Self {
            state,
            store,
            options,
            last_flush: now,
            turn: None,
            unflushed_bytes: 0,
            unflushed_work: Duration::ZERO,
            dirty: false,
        }
    }

    /// Records that other maintenance has changed the engine, and how long that took.
    pub(super) fn record_background_work(&mut self, took: Duration) {
        self.dirty = true;
        self.unflushed_work += took;
    }

    /// Call it before sleeping. Returns when the changes so far are flushed, unless more are applied, or `None` if there
    /// are none. With such a deadline, a few more writes do not wake the caller.
    pub(super) fn await_writes(&self) -> Option<Instant> {
        // First, so that no write falls between the check for changes and the new threshold.
        self.state.wake_maintenance_at(0);
        let deadline = self.turn.or_else(|| self.has_changes().then(|| self.next_periodic_flush()))?;
        let bytes = self.store.write_buffer_bytes() + UNCHECKED_BYTES_MAX;
        self.state.wake_maintenance_at(bytes.min(self.options.write_back_bytes_min));
        Some(deadline)
    }

    fn has_changes(&self) -> bool {
        self.dirty || self.store.write_buffer_bytes() > 0
    }

    fn next_periodic_flush(&self) -> Instant {
        let once_quiet = self.state.last_apply().max(self.last_flush) + self.options.quiet;
        once_quiet.min(self.last_flush.checked_add(self.options.flush_interval).unwrap_or(once_quiet))
    }

    /// Writes back, and flushes if due. After a flush, returns the last log index that is durable in the engine.
    pub(super) fn step(&mut self, space: &SpaceMonitor) -> Result<Option<u64>, StorageError> {
        let is_time = self.turn.is_none() && Instant::now() >= self.next_periodic_flush();
        if is_time && (self.has_changes() || self.wants_checkpoint()) {
            self.turn = Some(self.options.turns.take_flush(self.options.quiet / TURNS_PER_QUIET_PERIOD));
        }
        self.write_back(space)?;
        if !self.flush_is_due(space) {
            return Ok(None);
        }
        // A small checkpoint saves a quiet keyspace its second flush. A large one must not delay the first.
        let is_small = || !space.is_low() && self.store.metrics().checkpoint_keys <= CHECKPOINT_KEYS as u64;
        let is_quiet = self.state.last_apply().elapsed() >= self.options.quiet;
        if (!self.dirty || is_quiet && is_small()) && self.wants_checkpoint() {
            self.checkpoint()?;
        }
        self.flush().map(Some)
    }

    /// Writes the buffer to the engine if it is large enough or a flush is due.
    fn write_back(&mut self, space: &SpaceMonitor) -> Result<(), StorageError> {
        if !self.store.write_buffer_is_full() {
            // Compaction, or a write-back that ran out of space partway, may also have freed the buffer.
            self.state.write_buffer_freed.notify_waiters();
        }
        let buffered_bytes = self.store.write_buffer_bytes();
        if buffered_bytes < self.options.write_back_bytes_min
            && !self.store.write_buffer_is_full()
            && !self.flush_is_due(space)
        {
            return Ok(());
        }
        loop {
            let report = self.state.run_bulk_work(|| self.store.write_back(WRITE_BACK_BYTES))?;
            // Update the quota now. Otherwise these bytes would go uncounted until the next check, which may wait for a
            // flush.
            space.update_engine_bytes()?;
            self.state.write_buffer_freed.notify_waiters();
            self.unflushed_bytes += report.bytes;
            self.dirty |= report.entries > 0;
            if report.empty {
                return Ok(());
            }
            // Do not starve the flush when the buffer fills as fast as it is written back. Log purging depends on it.
            if self.flush_is_due(space) {
                self.state.write_back_wanted.notify_one();
                return Ok(());
            }
        }
    }

    fn wants_checkpoint(&self) -> bool {
        let metrics = self.store.metrics();
        (metrics.checkpoint_keys > 0 || metrics.checkpoint_lag_records > 0) && self.store.checkpoint_is_worthwhile()
    }

    /// Advances the index checkpoint while there are no writes, until a restart would need to read nothing else. Under
    /// load, write-back limits the checkpoint's lag; keeping it closer would cost a page write per key.
    fn checkpoint(&self) -> Result<(), StorageError> {
        for _ in 0..CHECKPOINT_STEPS_MAX {
            if self.state.run_bulk_work(|| self.store.checkpoint_step(CHECKPOINT_KEYS))? == Progress::Idle {
                break;
            }
        }
        Ok(())
    }

    fn flush_is_due(&self, space: &SpaceMonitor) -> bool {
        self.turn.is_some_and(|turn| Instant::now() >= turn)
            || self.unflushed_bytes >= self.options.flush_bytes
            || self.unflushed_work >= UNFLUSHED_WORK_MAX
            // Flush sooner on a low disk, so that the log can be purged.
            || space.is_low() && (self.turn.is_some() || self.unflushed_bytes >= self.options.flush_bytes / 4)
    }

    /// Returns the log index up to which everything is durable in the engine.
    pub(super) fn flush(&mut self) -> Result<u64, StorageError> {
        let began = Instant::now();
        let durable = self.state.run_bulk_work(|| self.store.flush())?;
        self.last_flush = Instant::now();
        self.turn = None;
        if let Some(FsyncObserver(observe)) = &self.options.flush_observer {
            observe(self.last_flush - began);
        }
        self.unflushed_bytes = 0;
        self.unflushed_work = Duration::ZERO;
        self.dirty = false;
        Ok(last_of(durable).map_or(0, |last| last.index))
    }
}
