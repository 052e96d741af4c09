//! Background maintenance of one group: write-back, flushing, log purging, compaction, compression, defragmentation and
//! space monitoring.
//!
//! All of it runs in one loop, on a thread that may block. The log is purged only up to what is durable in the engine.

mod compactor;
mod compressor;
mod defragmenter;
mod disk_capacity;
mod space_monitor;
pub(super) mod state_size;
mod turns;
mod write_back;

pub(crate) use turns::Turns;
pub(super) use write_back::WRITE_BACK_BYTES;

use crate::common::DISK_FULL_BACKOFF;
use crate::common::config::FsyncObserver;
use crate::keyspace::{Group, GroupState};
use crate::raft::{ApplyHooks, Liveness};
use compactor::Compactor;
use compressor::Compressor;
use quorate_storage::{StorageError, with_low_priority};
use quorate_wal::Wal;
use space_monitor::SpaceMonitor;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use write_back::WriteBack;

/// How long to let the write buffer fill between checks.
const WRITE_BACK_DELAY: Duration = Duration::from_millis(50);

/// How often maintenance runs when idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The same for a quiescent replica. Asking the engine and the file system for their sizes would be most of its cost.
/// Health must report a deleted engine file within 30 seconds, and this is when a replica notices one.
const QUIESCENT_INTERVAL: Duration = Duration::from_secs(20);

/// Maintenance intervals and limits.
#[derive(Clone, Debug)]
pub(crate) struct MaintenanceOptions {
    pub flush_interval: Duration,
    pub flush_bytes: usize,
    pub turns: Turns,
    /// Unflushed changes are also flushed once nothing has been applied for this long.
    pub quiet: Duration,
    /// A write buffer smaller than this waits for the next flush. Large batches cost the engine less, and buffered
    /// records are faster to read.
    pub write_back_bytes_min: usize,
    pub compaction_batch: usize,
    pub compaction_pause: Duration,
    pub flush_observer: Option<FsyncObserver>,
}

/// The maintenance loop of one group.
pub(crate) struct Maintenance {
    group: Weak<Group>,
    state: Arc<GroupState>,
    liveness: Arc<Liveness>,
    write_back: WriteBack,
    compactor: Compactor,
    compressor: Compressor,
    space: SpaceMonitor,
    /// The last log index that is known to be durable in the engine.
    durable_index: u64,
    /// When expired waiters were last removed.
    last_sweep: Instant,
    stop: Arc<Notify>,
}

impl Maintenance {
    pub(crate) fn new(group: &Arc<Group>, wal: Wal, options: MaintenanceOptions, stop: Arc<Notify>) -> Self {
        let now = Instant::now();
        Self {
            group: Arc::downgrade(group),
            state: group.state.clone(),
            liveness: group.raft.liveness(),
            space: SpaceMonitor::new(group, wal.clone()),
            compactor: Compactor::new(group.state.store.clone(), &options, now),
            compressor: Compressor::new(group, wal, options.turns.clone()),
            write_back: WriteBack::new(group.state.clone(), options, now),
            durable_index: 0,
            last_sweep: now,
            stop,
        }
    }

    /// Runs until stopped, then flushes a last time.
    pub(crate) async fn run(mut self) {
        loop {
            let stopping = tokio::select! {
                biased;
                () = self.stop.notified() => true,
                () = self.state.write_back_wanted.notified() => {
                    if self.state.store.write_buffer_is_full() {
                        // The purge of the log is another task on this thread.
                        tokio::task::yield_now().await;
                    } else {
                        tokio::time::sleep(WRITE_BACK_DELAY.min(self.compactor.delay())).await;
                    }
                    false
                }
                () = self.sleep() => false,
            };
            let result = if stopping { self.write_back.flush().map(|_| ()) } else { self.step().await };
            if let Err(error) = &result
                && error.is_disk_full()
                && !stopping
            {
                // Nothing is lost: records that the engine did not accept stay in the write buffer and the log.
                if !self.space.is_engine_full() {
                    tracing::error!(%error, "the disk is full");
                }
                self.space.set_engine_full(true);
                // Compaction may free the space that write-back needs.
                for outcome in [self.compact(), self.space.check()] {
                    if let Err(error) = outcome
                        && !error.is_disk_full()
                    {
                        return self.state.fail_storage(&error);
                    }
                }
                tokio::time::sleep(DISK_FULL_BACKOFF).await;
                continue;
            }
            self.space.set_engine_full(false);
            if let Err(error) = result {
                return self.state.fail_storage(&error);
            }
            if stopping || self.group.strong_count() == 0 {
                return;
            }
        }
    }

    /// Waits until the next step is due, if nothing is applied meanwhile.
    async fn sleep(&self) {
        let flush_deadline = self.write_back.await_writes();
        let at_latest = |delay: Duration| {
            let until = Instant::now() + delay;
            flush_deadline.map_or(until, |deadline| deadline.min(until))
        };
        if !self.may_rest() {
            return tokio::time::sleep_until(at_latest(self.compactor.delay())).await;
        }
        // Replicas rest until the same instants, so that the thread wakes once for many.
        let phase = Duration::from_millis(self.state.env.wall_clock_ms() % QUIESCENT_INTERVAL.as_millis() as u64);
        // A timeout is the normal case.
        let _ = tokio::time::timeout_at(at_latest(QUIESCENT_INTERVAL - phase), self.liveness.wait_until_awake()).await;
    }

    /// Whether this replica is quiescent, and nothing waits for its maintenance.
    fn may_rest(&self) -> bool {
        let Some(group) = self.group.upgrade().filter(|_| self.liveness.is_quiescent()) else { return false };
        let is_needed = self.compactor.has_work()
            || self.space.is_low()
            || !self.state.store.alarms().is_empty()
            || group.last_pinning().is_some();
        !is_needed
    }

    async fn step(&mut self) -> Result<(), StorageError> {
        self.compressor.apply_setting()?;
        if let Some(durable_index) = self.write_back.step(&self.space)? {
            if let Some(time) = self.state.env.disk().sync_time() {
                time.await;
            }
            self.durable_index = durable_index;
            self.purge_log(durable_index).await;
        } else {
            self.release_old_segments().await?;
        }
        if self.last_sweep.elapsed() >= IDLE_INTERVAL {
            self.last_sweep = Instant::now();
            self.state.waiters.sweep(self.last_sweep);
        }
        if self.compactor.is_due() {
            self.compact()?;
        }
        self.space.check()
    }

    fn compact(&mut self) -> Result<(), StorageError> {
        let gives_way = self.compactor.gives_way_to_writes() && !self.space.is_low();
        let run = || self.compactor.run(&mut self.space, &mut self.write_back, &self.compressor);
        if gives_way { with_low_priority(run) } else { self.state.run_bulk_work(run) }
    }

    /// Purges without a flush being due, because other groups make the WAL grow while this one is idle.
    async fn release_old_segments(&mut self) -> Result<(), StorageError> {
        let pinning = self.group.upgrade().and_then(|group| group.last_pinning());
        let Some(pinning) = pinning else { return Ok(()) };
        if self.durable_index < pinning.min(self.state.applied().index) {
            self.durable_index = self.write_back.flush()?;
        }
        self.purge_log(self.durable_index).await;
        Ok(())
    }

    /// Purges log entries that are durable in the engine and that lagging members are unlikely to need.
    async fn purge_log(&self, durable_index: u64) {
        let Some(group) = self.group.upgrade() else { return };
        group.archive_hold.set_disk_is_low(self.space.is_low() || group.log.is_short_of_space());
        let Some(upto) = group.purgeable(durable_index) else { return };
        let is_too_long = group.must_force_purge(self.space.is_low());
        group.raft.purge(upto, self.space.is_exhausted() || is_too_long).await;
    }
}
