//! State shared by the handles, the writer and the preparer: the queue, groups, open segments, cache and metrics.

use crate::cipher::BodyCipher;
use crate::disk::{Disk, DiskFile};
use crate::durable_end::DurableEnd;
use crate::error::WalError;
use crate::latency::RecentFsyncs;
use crate::options::WalOptions;
use crate::queue::Queue;
use crate::segment::{Segment, SegmentPool};
use crate::state::{Group, GroupState, Location, LogEntry};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Called once with the error that stops the log. In production it exits the process.
pub type FatalHook = Arc<dyn Fn(&WalError) + Send + Sync>;

/// A snapshot of the log's metrics. Counters start at zero when the log is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WalMetrics {
    /// Number of fsyncs on the write path.
    pub fsyncs: u64,
    /// Bytes of records and headers written.
    pub bytes_written: u64,
    /// Segments that hold records.
    pub segments: u64,
    /// Spare files ready to become segments.
    pub spares: u64,
    /// Bytes of appends that are queued or being written.
    pub queued_bytes: u64,
    /// Size of the entry cache, including queued entries.
    pub cached_bytes: u64,
    /// The disk is full: see [`Wal::retry_space`](crate::Wal::retry_space).
    pub short_of_space: bool,
}

#[derive(Default)]
pub(crate) struct Counters {
    fsyncs: AtomicU64,
    bytes_written: AtomicU64,
    /// Preallocation failed for lack of space, in the active segment or for the next one.
    short_of_space: AtomicBool,
    /// The writer is blocked on a full disk. This is separate from `short_of_space`, which the preparer may clear while
    /// the writer still needs a call to `retry_space` to wake it.
    writer_blocked: AtomicBool,
}

impl Counters {
    pub fn wrote(&self, bytes: u64) {
        self.bytes_written.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn is_short_of_space(&self) -> bool {
        self.short_of_space.load(Ordering::Relaxed) || self.writer_blocked.load(Ordering::Relaxed)
    }

    pub fn set_short_of_space(&self, short: bool) {
        self.short_of_space.store(short, Ordering::Relaxed);
    }

    pub fn set_writer_blocked(&self, blocked: bool) {
        self.writer_blocked.store(blocked, Ordering::Relaxed);
    }
}

/// The cached entries in insertion order. An item whose entry was purged or truncated counts toward the limit until it
/// is evicted, which also limits the length of the list.
#[derive(Default)]
struct Cache {
    items: VecDeque<CacheItem>,
    bytes: u64,
}

struct CacheItem {
    group: Arc<Group>,
    index: u64,
    ticket: u64,
    cost: u64,
}

/// Memory overhead per cache item, on top of its body.
const CACHE_ITEM_BYTES: u64 = 64;

pub(crate) struct Shared {
    pub options: WalOptions,
    pub disk: Arc<dyn Disk>,
    pub fatal: FatalHook,
    pub compresses: AtomicBool,
    pub cipher: Option<Arc<dyn BodyCipher>>,
    pub queue: Queue,
    pub pool: SegmentPool,
    pub metrics: Counters,
    pub durable_end: DurableEnd,
    pub write_observer: OnceLock<Box<dyn Fn(Duration) + Send + Sync>>,
    recent_fsyncs: Mutex<RecentFsyncs>,
    pub groups: Mutex<BTreeMap<u32, Arc<Group>>>,
    /// Lock order: a group's lock first, then this one.
    pub segments: Mutex<BTreeMap<u64, Arc<Segment>>>,
    /// Lock order: a group's lock first, then this one.
    cache: Mutex<Cache>,
}

impl Shared {
    pub fn new(
        options: WalOptions,
        disk: Arc<dyn Disk>,
        fatal: FatalHook,
        cipher: Option<Arc<dyn BodyCipher>>,
        pool: SegmentPool,
    ) -> Shared {
        Shared {
            queue: Queue::new(options.queue_bytes),
            options,
            disk,
            fatal,
            compresses: AtomicBool::new(false),
            cipher,
            pool,
            metrics: Counters::default(),
            durable_end: DurableEnd::default(),
            write_observer: OnceLock::new(),
            recent_fsyncs: Mutex::new(RecentFsyncs::new()),
            groups: Mutex::default(),
            segments: Mutex::default(),
            cache: Mutex::default(),
        }
    }

    pub fn group(&self, id: u32) -> Arc<Group> {
        let mut groups = self.groups.lock();
        let group =
            groups.entry(id).or_insert_with(|| Arc::new(Group { id, state: Mutex::new(GroupState::default()) }));
        Arc::clone(group)
    }

    pub fn metrics(&self) -> WalMetrics {
        WalMetrics {
            fsyncs: self.metrics.fsyncs.load(Ordering::Relaxed),
            bytes_written: self.metrics.bytes_written.load(Ordering::Relaxed),
            segments: self.segments.lock().len() as u64,
            spares: self.pool.spares() as u64,
            queued_bytes: self.queue.bytes(),
            cached_bytes: self.cache.lock().bytes,
            short_of_space: self.metrics.is_short_of_space(),
        }
    }

    /// Syncs a file on the write path and records metrics. A failure must not be retried.
    pub fn sync(&self, path: &Path, file: &dyn DiskFile) -> Result<(), WalError> {
        if self.options.no_fsync {
            return Ok(());
        }
        let started = self.now();
        if let Some(started) = started {
            self.recent_fsyncs.lock().start(started);
        }
        file.sync_data().map_err(|error| WalError::sync(path, error))?;
        self.metrics.fsyncs.fetch_add(1, Ordering::Relaxed);
        if let Some((started, now)) = started.zip(self.now()) {
            let took = now.saturating_sub(started);
            self.recent_fsyncs.lock().finish(now, took);
            if let Some(observe) = &self.options.fsync_observer {
                observe(took);
            }
        }
        Ok(())
    }

    /// Writes a batch of records and times the write.
    pub fn write(&self, path: &Path, file: &dyn DiskFile, offset: u64, bytes: &[u8]) -> Result<(), WalError> {
        let started = self.now();
        file.write_at(offset, bytes).map_err(|error| WalError::io("write", path, error))?;
        if let (Some(observe), Some(started), Some(now)) = (self.write_observer.get(), started, self.now()) {
            observe(now.saturating_sub(started));
        }
        Ok(())
    }

    pub fn recent_fsync_latency(&self) -> Option<Duration> {
        let now = self.now()?;
        self.recent_fsyncs.lock().latency(now)
    }

    fn now(&self) -> Option<Duration> {
        self.options.clock.as_ref().map(|clock| clock())
    }

    pub fn sync_dir(&self) -> Result<(), WalError> {
        if self.options.no_fsync {
            return Ok(());
        }
        let dir = &self.options.dir;
        self.disk.sync_dir(dir).map_err(|error| WalError::sync(dir, error))
    }

    /// Adds entries to the cache. Their tickets are consecutive, starting at `first_ticket`.
    pub fn add_to_cache(&self, group: &Arc<Group>, first_ticket: u64, entries: &[LogEntry]) {
        let mut cache = self.cache.lock();
        for (ticket, entry) in (first_ticket..).zip(entries) {
            let cost = entry.body.len() as u64 + CACHE_ITEM_BYTES;
            cache.bytes += cost;
            cache.items.push_back(CacheItem { group: Arc::clone(group), index: entry.index, ticket, cost });
        }
    }

    /// Evicts the oldest bodies until the cache is within its limit. Stops at an entry that is not durable yet, because
    /// memory holds its only copy. Only the writer calls this.
    pub fn evict(&self) {
        loop {
            let item = {
                let mut cache = self.cache.lock();
                if cache.bytes <= self.options.cache_bytes {
                    return;
                }
                let Some(item) = cache.items.pop_front() else { return };
                cache.bytes -= item.cost;
                item
            };
            let mut state = item.group.state.lock();
            let Some(entry) = state.entry_mut(item.index) else { continue };
            match entry.location {
                Location::Durable(_) => entry.body = None,
                Location::Queued(ticket) if ticket == item.ticket => {
                    drop(state);
                    let mut cache = self.cache.lock();
                    cache.bytes += item.cost;
                    cache.items.push_front(item);
                    return;
                }
                // The index was reused after a truncation. The new entry has its own, later item.
                Location::Queued(_) => {}
            }
        }
    }

    /// Stops the log after a fatal error and calls the fatal hook once. No operation completes with `Ok` afterwards.
    pub fn stop(&self, error: WalError) -> WalError {
        let stopped = WalError::Stopped(Arc::new(error.clone()));
        let first = self.queue.close(stopped.clone());
        self.pool.close();
        if first {
            (self.fatal)(&error);
        }
        self.queue.stopped().unwrap_or(stopped)
    }
}
