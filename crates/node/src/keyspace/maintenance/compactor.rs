//! Removes compacted history and replaced state from the engine and then shrinks its files, in steps short enough not
//! to delay write-back.

use super::compressor::Compressor;
use super::defragmenter::Defragmenter;
use super::space_monitor::SpaceMonitor;
use super::write_back::WriteBack;
use super::{IDLE_INTERVAL, MaintenanceOptions};
use quorate_core::Revision;
use quorate_storage::{Progress, StorageError, Store};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long compaction may delay write-back and flushes in one run. The last step may overrun it.
const COMPACTION_TIME_MAX: Duration = Duration::from_millis(50);

/// Keys per step of the checkpoint that follows a bulk delete.
const CHECKPOINT_KEYS: usize = 4096;

pub(super) struct Compactor {
    store: Arc<Store>,
    defragmenter: Defragmenter,
    batch_size: usize,
    /// The time from the start of one step to the start of the next.
    step_interval: Duration,
    next_step: Instant,
    /// The store's compacted revision at the last run.
    compacted: Revision,
    /// Whether a compaction has arrived before the previous one was finished, and is not finished either.
    is_behind: bool,
    /// Whether the last step found work.
    is_busy: bool,
}

impl Compactor {
    pub(super) fn new(store: Arc<Store>, options: &MaintenanceOptions, now: Instant) -> Self {
        let batch_size = options.compaction_batch;
        let step_interval = options.compaction_pause;
        let defragmenter = Defragmenter::new(store.clone());
        Self {
            store,
            defragmenter,
            batch_size,
            step_interval,
            next_step: now,
            compacted: Revision::ZERO,
            is_behind: false,
            is_busy: true,
        }
    }

    /// How long the maintenance loop may sleep.
    pub(super) fn delay(&self) -> Duration {
        self.next_step.saturating_duration_since(Instant::now()).clamp(Duration::from_millis(1), IDLE_INTERVAL)
    }

    pub(super) fn has_work(&self) -> bool {
        self.is_busy || !self.store.compaction_done(self.store.compacted())
    }

    /// A new compaction is due at once, because a caller may be waiting for it.
    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.next_step || self.store.compacted() > self.compacted
    }

    /// Low priority halves the latency of concurrent writes, but doubles the time of a compaction. So it is not used without
    /// such writes, or if they or the compactions would pile up.
    pub(super) fn gives_way_to_writes(&self) -> bool {
        self.store.write_buffer_bytes() > 0 && !self.store.write_buffer_is_full() && !self.is_behind
    }

    fn note_compactions(&mut self) {
        let compacted = self.store.compacted();
        self.is_behind = (self.is_behind || compacted > self.compacted) && !self.store.compaction_done(self.compacted);
        self.compacted = compacted;
    }

    pub(super) fn run(
        &mut self,
        space: &mut SpaceMonitor,
        write_back: &mut WriteBack,
        compressor: &Compressor,
    ) -> Result<(), StorageError> {
        self.note_compactions();
        space.record_peak_usage()?;
        let began = Instant::now();
        // Under load the loop runs less often than steps are due. Making up the missed steps keeps compaction from
        // falling behind the writes.
        let mut late = began.saturating_duration_since(self.next_step);
        loop {
            let step_began = Instant::now();
            // Converting records needs space before it frees any.
            let is_converting = !space.is_low() && compressor.step()?;
            let busy = self.step(is_converting)?;
            if busy {
                write_back.record_background_work(step_began.elapsed());
            }
            if !busy || late <= self.step_interval || began.elapsed() >= COMPACTION_TIME_MAX {
                self.is_busy = busy;
                self.next_step = step_began + if busy { self.step_interval } else { IDLE_INTERVAL };
                return Ok(());
            }
            late -= self.step_interval;
        }
    }

    /// Returns whether there was any work.
    fn step(&mut self, is_converting: bool) -> Result<bool, StorageError> {
        // First, so that a defragmentation releases its copy even if the other steps fail on a full disk.
        let is_defragmenting = self.defragmenter.step();
        let cleaning = self.store.cleanup_step(self.batch_size)?;
        let was_compacted = self.store.compaction_done(self.store.compacted());
        let compacting = self.store.compaction_step(self.batch_size)?;
        let is_deleting = cleaning == Progress::Working
            || compacting == Progress::Working
            || self.store.deferred_checkpoint_step(CHECKPOINT_KEYS)? == Progress::Working
            || is_converting;
        // The last step of a compaction reports `Idle`.
        if is_deleting || !was_compacted && compacting == Progress::Idle {
            self.defragmenter.request_check();
        }
        Ok(is_defragmenting || is_deleting || self.defragmenter.start_if_due()?)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::keyspace::maintenance::Turns;
    use quorate_core::{Change, Delta, GroupId, LeaseId, Record, Rev};
    use quorate_storage::engine::MemoryEngine;
    use quorate_storage::{Applied, StoreConfig};

    /// Writes a new key, and with `compacts` compacts everything before it.
    pub fn put(store: &Store, value: &str, compacts: bool) {
        let revision = store.revision().next();
        let value = value.to_owned().into();
        let change = Change::Put { create_revision: revision, version: 1, lease: LeaseId::NONE, value };
        let record =
            Record { rev: Rev::new(revision, 0), key: revision.get().to_string().into(), change, replaces: None };
        let delta = Delta { records: vec![record], compacted: compacts.then(|| store.revision()), ..Delta::default() };
        let mut writer = store.writer();
        writer.commit(delta, Applied { index: revision.get().cast_unsigned(), ..Applied::default() });
        writer.publish();
    }

    #[test]
    fn a_compaction_gives_way_to_writes_unless_the_next_one_waits() {
        let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
        let store = Arc::new(store);
        let options = MaintenanceOptions {
            flush_interval: Duration::ZERO,
            flush_bytes: 0,
            turns: Turns::default(),
            quiet: Duration::ZERO,
            write_back_bytes_min: 0,
            compaction_batch: 100,
            compaction_pause: Duration::ZERO,
            flush_observer: None,
        };
        let mut compactor = Compactor::new(store.clone(), &options, Instant::now());
        assert!(!compactor.gives_way_to_writes(), "nothing is written");
        put(&store, "v", false);
        let gives_way_after_put = |compactor: &mut Compactor, compacts| {
            put(&store, "v", compacts);
            compactor.note_compactions();
            compactor.gives_way_to_writes()
        };
        let answers = [true, false, true, false].map(|compacts| gives_way_after_put(&mut compactor, compacts));
        assert_eq!(answers, [true, true, false, false]);

        store.flush().unwrap();
        while compactor.step(false).unwrap() {}
        assert!(gives_way_after_put(&mut compactor, true), "it has caught up");
    }
}
