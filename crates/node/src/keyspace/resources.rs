//! The limits that a member's keyspaces share.

use super::long_read::LongReads;
use super::maintenance::{FlushTurns, IndexMemory};
use super::watch::WatchMemory;
use crate::common::config::Config;
use crate::common::fair_share::Share;
use crate::common::memory_budget::MemoryBudget;
use crate::common::permits::Permits;
use quorate_storage::SharedCache;
use std::sync::Arc;

/// One keyspace's access to the member's resources.
pub(crate) struct Resources {
    pub fair_share: Arc<Share>,
    pub full_scans: Permits,
    pub long_reads: Arc<LongReads>,
    pub watch_memory: WatchMemory,
    pub index_memory: Arc<IndexMemory>,
    pub record_cache: Arc<SharedCache>,
    pub flush_turns: FlushTurns,
    /// The default keyspace has turns of its own, so it never waits for these.
    named_flush_turns: FlushTurns,
}

impl Resources {
    /// Creates the member's resources, for the default keyspace.
    pub fn new(config: &Config) -> Self {
        let long_reads = LongReads::new(config.answer_bytes_max);
        Self {
            fair_share: Share::new(crate::env::cores()),
            full_scans: Permits::new(config.heavy_max),
            watch_memory: WatchMemory {
                history: MemoryBudget::new(config.answer_bytes_max),
                messages: long_reads.memory.clone(),
            },
            long_reads,
            index_memory: IndexMemory::new(if config.quota_bytes < 0 { u64::MAX } else { config.index_bytes_max }),
            record_cache: SharedCache::new(config.record_cache_bytes),
            flush_turns: FlushTurns::default(),
            named_flush_turns: FlushTurns::default(),
        }
    }

    /// The same resources, for a named keyspace.
    pub fn share(&self) -> Self {
        Self {
            fair_share: self.fair_share.neighbour(),
            full_scans: self.full_scans.share(),
            long_reads: self.long_reads.share(),
            watch_memory: self.watch_memory.clone(),
            index_memory: self.index_memory.clone(),
            record_cache: self.record_cache.clone(),
            flush_turns: self.named_flush_turns.clone(),
            named_flush_turns: self.named_flush_turns.clone(),
        }
    }
}
