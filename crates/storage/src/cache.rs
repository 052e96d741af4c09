//! Caches recently written or read records, up to a size limit. Records are immutable, so entries never go stale.

use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quorate_core::{Record, Rev};
use std::hash::BuildHasherDefault;
use std::hash::DefaultHasher;
use std::sync::atomic::{AtomicU64, Ordering};

/// Estimated memory per entry, excluding its key and value.
const ENTRY_BYTES: u64 = size_of::<Record>() as u64 + 80;
/// Used to estimate how many entries fit.
const TYPICAL_ENTRY_BYTES: u64 = 512;
/// Kept low so that the largest allowed record fits in one shard of a typically sized cache.
const SHARDS: usize = 8;

#[derive(Clone)]
struct ByteWeighter;

impl Weighter<Rev, Record> for ByteWeighter {
    fn weight(&self, _: &Rev, record: &Record) -> u64 {
        ENTRY_BYTES + record.payload_bytes() as u64
    }
}

/// Unseeded, so that eviction is deterministic.
type Hasher = BuildHasherDefault<DefaultHasher>;

pub(crate) struct RecordCache {
    records: Cache<Rev, Record, ByteWeighter, Hasher>,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl RecordCache {
    pub fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max as u64;
        let options = quick_cache::OptionsBuilder::new()
            .estimated_items_capacity(usize::try_from(bytes_max / TYPICAL_ENTRY_BYTES).unwrap_or(usize::MAX).max(16))
            .weight_capacity(bytes_max)
            .shards(SHARDS)
            .build()
            .expect("both capacities are set");
        Self {
            records: Cache::with_options(options, ByteWeighter, Hasher::default(), DefaultLifecycle::default()),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }

    pub fn get(&self, rev: Rev) -> Option<Record> {
        let found = self.records.get(&rev);
        let counter = if found.is_some() { &self.hits } else { &self.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        found
    }

    pub fn insert(&self, record: Record) {
        self.records.insert(record.rev, record);
    }

    pub fn remove(&self, rev: Rev) {
        self.records.remove(&rev);
    }

    pub fn bytes(&self) -> u64 {
        self.records.weight()
    }

    /// Hits and misses so far.
    pub fn counts(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }
}
