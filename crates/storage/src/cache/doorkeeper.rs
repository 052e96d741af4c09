//! Remembers roughly which records a list has read, in a few bits each.
//!
//! Most large lists happen once, as when an API server starts. Caching their records would only cost time and memory.

use super::{Hasher, Key};
use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// At most one new record in this many passes for a known one.
const BITS_PER_RECORD: u64 = 8;

pub(super) struct Doorkeeper {
    words: OnceLock<Box<[AtomicU64]>>,
    records_max: u64,
    records: AtomicU64,
}

impl Doorkeeper {
    /// Forgets everything after each `records_max` new records.
    pub fn new(records_max: u64) -> Self {
        Self { words: OnceLock::new(), records_max, records: AtomicU64::new(0) }
    }

    /// Records a read, and returns whether there was an earlier one.
    pub fn is_known(&self, (owner, rev): Key) -> bool {
        let word_count = (self.records_max * BITS_PER_RECORD).div_ceil(64);
        let words = self.words.get_or_init(|| (0..word_count).map(|_| AtomicU64::new(0)).collect());
        // Lists read in the order of revisions, so consecutive records share a word.
        let start = Hasher::default().hash_one((owner, rev.sub));
        let position = start.wrapping_add(rev.main.get().cast_unsigned()) % (word_count * 64);
        let bit = 1 << (position % 64);
        let is_known = words[(position / 64) as usize].fetch_or(bit, Relaxed) & bit != 0;
        if !is_known && (self.records.fetch_add(1, Relaxed) + 1).is_multiple_of(self.records_max) {
            words.iter().for_each(|word| word.store(0, Relaxed));
        }
        is_known
    }
}
