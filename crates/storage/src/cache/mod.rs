//! Caches recently written or read records, up to a size limit. Records are immutable, so entries never go stale.
//!
//! The stores of one member share a cache, so that the busy ones get the memory that the idle ones do not use. A record
//! that is read once displaces only others of its kind, and a large list displaces none.

mod doorkeeper;

use doorkeeper::Doorkeeper;
use parking_lot::RwLock;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quorate_core::{Change, Record, Rev};
use std::hash::BuildHasherDefault;
use std::hash::DefaultHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Estimated memory per entry, excluding its key and value.
const ENTRY_BYTES: u64 = size_of::<Entry>() as u64 + 96;
/// Used to estimate how many entries fit.
const TYPICAL_ENTRY_BYTES: u64 = 512;
/// Limits that estimate, because the cache remembers half as many evicted keys.
const ESTIMATED_ENTRIES_MAX: u64 = 1 << 20;
/// Kept low so that the largest allowed record fits in one shard of a typically sized cache.
const SHARDS: usize = 8;
/// The most that records which have never been read may fill.
const UNREAD_BYTES_MAX: u64 = 4 << 20;
/// How much smaller than its initial size the cache can be made.
const SHRINK_FACTOR_MAX: u64 = 64;

/// The number of an [`Owner`], and one of its records.
type Key = (u64, Rev);

/// Unseeded, so that eviction is deterministic.
type Hasher = BuildHasherDefault<DefaultHasher>;

/// The memory for the records of any number of stores.
#[doc(hidden)]
pub struct SharedCache {
    records: Cache<Key, Arc<Entry>, ByteWeighter, Hasher>,
    listed: Doorkeeper,
    bytes_max: u64,
    /// Up to this size, the cache takes every new record.
    unread_bytes_max: u64,
    owners: AtomicU64,
    /// What the owners that are gone have left behind.
    orphaned_bytes: AtomicU64,
}

/// One generation of one store.
#[derive(Default)]
struct Owner {
    bytes: AtomicU64,
    is_gone: AtomicBool,
}

/// Counts towards its owner's size until it is dropped.
struct Entry {
    record: Record,
    owner: Arc<Owner>,
}

impl Entry {
    fn bytes(&self) -> u64 {
        ENTRY_BYTES + self.record.payload_bytes() as u64
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.owner.bytes.fetch_sub(self.bytes(), Relaxed);
    }
}

#[derive(Clone)]
struct ByteWeighter;

impl Weighter<Key, Arc<Entry>> for ByteWeighter {
    fn weight(&self, _: &Key, entry: &Arc<Entry>) -> u64 {
        entry.bytes()
    }
}

impl SharedCache {
    /// Allocates nothing until records are cached.
    pub fn new(bytes_max: usize) -> Arc<Self> {
        let bytes_max = bytes_max as u64;
        let entries = (bytes_max / TYPICAL_ENTRY_BYTES).clamp(16, ESTIMATED_ENTRIES_MAX);
        let options = quick_cache::OptionsBuilder::new()
            .estimated_items_capacity(entries as usize)
            .weight_capacity(bytes_max)
            .shards(SHARDS)
            .build()
            .expect("both capacities are set");
        Arc::new(Self {
            records: Cache::with_options(options, ByteWeighter, Hasher::default(), DefaultLifecycle::default()),
            // A list of small records that just fits must still be known when it is repeated.
            listed: Doorkeeper::new(entries * 2),
            bytes_max,
            unread_bytes_max: UNREAD_BYTES_MAX.min(bytes_max / 8),
            owners: AtomicU64::new(0),
            orphaned_bytes: AtomicU64::new(0),
        })
    }

    /// Evicts records until they take at most `bytes`, and keeps to that. It never grows beyond its initial size.
    pub fn limit_to(&self, bytes: u64) {
        // The cache scales its proportions from the previous capacity, and would lose them at a tiny one.
        let bytes = bytes.max(self.bytes_max / SHRINK_FACTOR_MAX).min(self.bytes_max);
        if bytes != self.records.capacity() {
            self.records.set_capacity(bytes);
        }
    }

    /// The memory of the cached records.
    pub fn bytes(&self) -> u64 {
        self.records.weight()
    }
}

/// One owner's part of a [`SharedCache`].
struct Part {
    cache: Arc<SharedCache>,
    number: u64,
    owner: Arc<Owner>,
}

impl Part {
    fn new(cache: Arc<SharedCache>) -> Self {
        Self { number: cache.owners.fetch_add(1, Relaxed), cache, owner: Arc::default() }
    }

    fn get(&self, rev: Rev) -> Option<Record> {
        self.cache.records.get(&(self.number, rev)).map(|entry| entry.record.clone())
    }

    fn insert(&self, record: Record) {
        let entry = Entry { record, owner: self.owner.clone() };
        self.owner.bytes.fetch_add(entry.bytes(), Relaxed);
        self.cache.records.insert((self.number, entry.record.rev), Arc::new(entry));
    }
}

impl Drop for Part {
    /// Finding the records takes a pass over the whole cache, so it waits until that frees enough.
    fn drop(&mut self) {
        self.owner.is_gone.store(true, Relaxed);
        let bytes = self.owner.bytes.load(Relaxed);
        let orphaned_bytes = self.cache.orphaned_bytes.fetch_add(bytes, Relaxed) + bytes;
        if orphaned_bytes > self.cache.records.weight() / 16 {
            self.cache.orphaned_bytes.store(0, Relaxed);
            self.cache.records.retain(|_, entry| !entry.owner.is_gone.load(Relaxed));
        }
    }
}

/// The cached records of one generation.
pub(crate) struct RecordCache {
    part: RwLock<Part>,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl RecordCache {
    pub fn new(shared: Arc<SharedCache>) -> Self {
        Self { part: RwLock::new(Part::new(shared)), hits: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    pub fn shared(&self) -> Arc<SharedCache> {
        self.part.read().cache.clone()
    }

    /// Forgets the records so far.
    pub fn move_to(&self, shared: Arc<SharedCache>) {
        *self.part.write() = Part::new(shared);
    }

    pub fn get(&self, rev: Rev) -> Option<Record> {
        let found = self.part.read().get(rev);
        let counter = if found.is_some() { &self.hits } else { &self.misses };
        counter.fetch_add(1, Relaxed);
        found
    }

    /// Like [`Self::get`], for a caller that repeats the lookup after a miss, which is therefore not counted.
    pub fn get_if_present(&self, rev: Rev) -> Option<Record> {
        self.part.read().get(rev).inspect(|_| _ = self.hits.fetch_add(1, Relaxed))
    }

    pub fn insert(&self, record: Record) {
        self.part.read().insert(record);
    }

    /// Inserts a record that a list has read before, unless that would evict another. Returns `false` once it would.
    pub fn insert_listed(&self, record: &Record) -> bool {
        let part = self.part.read();
        if !part.cache.listed.is_known((part.number, record.rev)) {
            return true;
        }
        // Shards fill unevenly, so stop a little early.
        let has_space = part.cache.records.weight() < part.cache.records.capacity() / 8 * 7;
        if has_space {
            part.insert(record.clone());
        }
        has_space
    }

    /// Caches a record that leaves the write buffer, in place of the one that it replaced. Watchers have usually read
    /// the old value by now, and few others do. Tombstones are rarely read at all. Only reads fill the whole cache, so
    /// that a load without any does not hold memory for nothing.
    pub fn record_write(&self, record: &Record) {
        let part = self.part.read();
        let records = &part.cache.records;
        let was_cached = record.replaces.is_some_and(|replaced| records.remove(&(part.number, replaced)).is_some());
        if record.change != Change::Delete && (was_cached || records.weight() < part.cache.unread_bytes_max) {
            part.insert(record.clone());
        }
    }

    pub fn bytes(&self) -> u64 {
        self.part.read().owner.bytes.load(Relaxed)
    }

    /// Hits and misses so far.
    pub fn counts(&self) -> (u64, u64) {
        (self.hits.load(Relaxed), self.misses.load(Relaxed))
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

    fn list_twice(cache: &RecordCache, revisions: std::ops::Range<i64>) {
        revisions.flat_map(|main| [main; 2]).for_each(|main| _ = cache.insert_listed(&put(main, None)));
    }

    #[test]
    fn a_list_is_cached_only_when_it_is_repeated() {
        for (revisions, records_each) in [(2000, 1), (20, 100), (1, 2000)] {
            let cache = RecordCache::new(SharedCache::new(1 << 20));
            let [first, second] = [(); 2].map(|()| {
                for (main, sub) in (1..=revisions).flat_map(|main| (0..records_each).map(move |sub| (main, sub))) {
                    cache.insert_listed(&Record { rev: Rev::new(Revision::new(main), sub), ..put(main, None) });
                }
                cache.shared().records.len()
            });
            assert!(first < 2000 / 8 && second == 2000, "{first} and {second} of {revisions} revisions");
        }
    }

    #[test]
    fn writes_alone_leave_the_cache_mostly_empty_but_keep_what_was_read() {
        let cache = RecordCache::new(SharedCache::new(1 << 20));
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
        let cache = RecordCache::new(SharedCache::new(1 << 20));
        let mut newest = None;
        for main in 1..100 {
            let record = put(main, newest);
            cache.record_write(&record);
            newest = Some(record.rev);
        }
        assert_eq!(cache.shared().records.len(), 1);
        list_twice(&cache, 100..100_000);
        assert!(cache.get(newest.unwrap()).is_some() && cache.get(put(100, None).rev).is_some());
        assert!(cache.get(put(99_999, None).rev).is_none());
    }

    #[test]
    fn stores_share_the_memory_but_not_the_records_and_a_closed_one_frees_its_part() {
        let shared = SharedCache::new(1 << 20);
        let [busy, idle] = [(); 2].map(|()| RecordCache::new(shared.clone()));
        list_twice(&busy, 1..100_000);
        assert!(busy.bytes() > 3 << 18 && busy.bytes() <= 1 << 20);
        assert_eq!((idle.get(put(1, None).rev), idle.bytes()), (None, 0));
        idle.insert(put(1, None));
        drop(busy);
        assert_eq!(shared.records.weight(), idle.bytes());
        assert!(idle.get(put(1, None).rev).is_some());
    }

    #[test]
    fn a_limit_evicts_records_and_the_cache_fills_again_without_it() {
        let shared = SharedCache::new(1 << 20);
        let cache = RecordCache::new(shared.clone());
        let fill = || (1..20_000).for_each(|main| cache.insert(put(main, None)));
        fill();
        shared.limit_to(0);
        assert!(shared.bytes() <= 1 << 14);
        fill();
        assert!(shared.bytes() <= 1 << 14);
        shared.limit_to(u64::MAX);
        fill();
        assert!((3 << 18..=1 << 20).contains(&shared.bytes()));
    }

    #[test]
    fn a_scan_key_by_key_leaves_the_records_that_another_store_reads() {
        let shared = SharedCache::new(1 << 20);
        let [reader, scanner] = [(); 2].map(|()| RecordCache::new(shared.clone()));
        (1..1000).for_each(|main| reader.insert(put(main, None)));
        (1..100_000).for_each(|main| scanner.insert(put(main, None)));
        assert!((1..1000).all(|main| reader.get(put(main, None).rev).is_some()));
        assert_eq!(reader.bytes() + scanner.bytes(), shared.records.weight());
    }
}
