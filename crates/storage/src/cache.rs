//! Caches recently written or read records, up to a size limit. Records are immutable, so entries never go stale.

use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quorate_core::{Change, Record, Rev};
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
    /// Up to this size, the cache takes every new record.
    unread_bytes_max: u64,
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
            unread_bytes_max: bytes_max / 8,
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

    /// Like [`Self::get`], for a caller that repeats the lookup after a miss, which is therefore not counted.
    pub fn get_if_present(&self, rev: Rev) -> Option<Record> {
        self.records.get(&rev).inspect(|_| _ = self.hits.fetch_add(1, Ordering::Relaxed))
    }

    pub fn insert(&self, record: Record) {
        self.records.insert(record.rev, record);
    }

    /// Inserts a record unless that would evict another, and returns whether it did. Finding out locks every shard.
    pub fn insert_if_free(&self, record: &Record) -> bool {
        // Shards fill unevenly, so stop a little early.
        let has_space = self.records.weight() < self.records.capacity() / 8 * 7;
        if has_space {
            self.insert(record.clone());
        }
        has_space
    }

    /// Caches a record that leaves the write buffer, in place of the one that it replaced. Watchers have usually read
    /// the old value by now, and few others do. Tombstones are rarely read at all. Only reads fill the whole cache, so
    /// that a load without any does not hold memory for nothing.
    pub fn record_write(&self, record: &Record) {
        let was_cached = record.replaces.is_some_and(|replaced| self.records.remove(&replaced).is_some());
        if record.change != Change::Delete && (was_cached || self.records.weight() < self.unread_bytes_max) {
            self.insert(record.clone());
        }
    }

    pub fn bytes(&self) -> u64 {
        self.records.weight()
    }

    /// Hits and misses so far.
    pub fn counts(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::{LeaseId, Revision};

    fn put(main: i64, replaces: Option<Rev>) -> Record {
        let main = Revision::new(main);
        let change = Change::Put { create_revision: main, version: 1, lease: LeaseId::NONE, value: "value".into() };
        Record { rev: Rev::new(main, 0), key: "key".into(), change, replaces }
    }

    #[test]
    fn writes_alone_leave_the_cache_mostly_empty_but_keep_what_was_read() {
        let cache = RecordCache::new(1 << 20);
        (1..100_000).for_each(|main| cache.record_write(&put(main, None)));
        assert!(cache.bytes() < 1 << 18);
        let read = put(99_999, None);
        cache.insert(read.clone());
        let overwrite = put(100_000, Some(read.rev));
        cache.record_write(&overwrite);
        assert!(cache.get(overwrite.rev).is_some());
    }

    #[test]
    fn overwrites_do_not_fill_the_cache_and_lists_evict_nothing() {
        let cache = RecordCache::new(1 << 20);
        let mut newest = None;
        for main in 1..100 {
            let record = put(main, newest);
            cache.record_write(&record);
            newest = Some(record.rev);
        }
        assert_eq!(cache.records.len(), 1);
        (100..100_000).for_each(|main| _ = cache.insert_if_free(&put(main, None)));
        assert!(cache.get(newest.unwrap()).is_some() && cache.get(put(100, None).rev).is_some());
        assert!(cache.get(put(99_999, None).rev).is_none());
    }
}
