//! Log configuration.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The size of a log's first segment, and how much larger each further one is.
const SEGMENT_GROWTH_BYTES: u64 = 1 << 20;

/// A monotonic clock that returns the time since an arbitrary epoch.
pub type Clock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Receives the duration of each fsync on the write path.
pub type FsyncObserver = Arc<dyn Fn(Duration) + Send + Sync>;

/// Log configuration. Start from [`WalOptions::new`].
#[derive(Clone)]
pub struct WalOptions {
    /// The log's directory, created if missing. It must not be shared.
    pub dir: PathBuf,
    /// The size that segments grow to, from 1 KiB to 1 GiB. A new log begins with 1 MiB, and each segment is 1 MiB
    /// larger than the last. A segment exceeds this size only to fit a single oversized record.
    pub segment_bytes: u64,
    /// The size of the file system, if known, which the log reports to its groups.
    pub disk_bytes: Option<u64>,
    /// Size limit of the entry cache, shared by all groups. The oldest durable entries are evicted first.
    pub cache_bytes: u64,
    /// Size limit of the write queue, at most 1 GiB. `append` waits while the queue is full.
    pub queue_bytes: u32,
    /// How many freed segments to keep for reuse. The rest are removed.
    pub recycled_segments_max: usize,
    /// Disables fsync, for tests and disposable data only. A power loss may then leave a log that cannot be opened.
    pub no_fsync: bool,
    /// Seeds the segment nonces. Use a value that differs between nodes, such as the member ID.
    pub node_nonce: u64,
    /// For each group, the term and index of the last entry that its state machine has durably applied. Recovery skips
    /// corrupt sealed segments if they can only have held applied or purged entries. If this is empty, any corruption
    /// fails the open.
    pub state_has: BTreeMap<u32, (u64, u64)>,
    /// Used to time writes and fsyncs. Without it, no latency is measured.
    pub clock: Option<Clock>,
    /// Receives the duration of each fsync on the write path.
    pub fsync_observer: Option<FsyncObserver>,
}

impl WalOptions {
    /// Defaults to 64 MiB segments, 4 recycled segments, a 64 MiB cache and a 32 MiB queue.
    pub fn new(dir: impl Into<PathBuf>) -> WalOptions {
        WalOptions {
            dir: dir.into(),
            segment_bytes: 64 << 20,
            disk_bytes: None,
            cache_bytes: 64 << 20,
            queue_bytes: 32 << 20,
            recycled_segments_max: 4,
            no_fsync: false,
            node_nonce: 0,
            state_has: BTreeMap::new(),
            clock: None,
            fsync_observer: None,
        }
    }

    /// The nominal size of a segment. A file is zero-filled before its first use, so a new log would otherwise write far
    /// more zeros than records.
    pub(crate) fn bytes_of_segment(&self, sequence: u64) -> u64 {
        sequence.saturating_mul(SEGMENT_GROWTH_BYTES).min(self.segment_bytes)
    }

    /// The sum of the nominal sizes of these segments.
    pub(crate) fn bytes_of_segments(&self, sequences: Range<u64>) -> u64 {
        let first_grown = self.segment_bytes.div_ceil(SEGMENT_GROWTH_BYTES);
        let growing = sequences.start..sequences.end.min(first_grown);
        let grown_count = sequences.end.saturating_sub(sequences.start.max(first_grown));
        growing.map(|sequence| self.bytes_of_segment(sequence)).sum::<u64>() + grown_count * self.segment_bytes
    }

    /// Clamps sizes so that they fit 32-bit offsets and the queue's semaphore.
    pub(crate) fn clamped(mut self) -> WalOptions {
        self.segment_bytes = self.segment_bytes.clamp(1 << 10, 1 << 30);
        self.queue_bytes = self.queue_bytes.clamp(1, 1 << 30);
        self
    }
}

impl std::fmt::Debug for WalOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WalOptions")
            .field("dir", &self.dir)
            .field("segment_bytes", &self.segment_bytes)
            .field("cache_bytes", &self.cache_bytes)
            .field("queue_bytes", &self.queue_bytes)
            .field("recycled_segments_max", &self.recycled_segments_max)
            .field("no_fsync", &self.no_fsync)
            .finish_non_exhaustive()
    }
}
