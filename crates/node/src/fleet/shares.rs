//! Divides a member's memory among the replicas of its named keyspaces.

use super::Fleet;
use crate::common::config::Config;
use crate::raft::TICKS_PER_ELECTION;
use crate::replica::ReplicaFiles;
use std::time::Duration;

/// A replica gets at most this fraction of each budget, however few there are.
const SHARES_MIN: usize = 4;

/// What the replicas' engines share by default.
const ENGINE_CACHE_BYTES: usize = 32 << 20;

/// Less than this makes an engine or the write path too slow.
const CACHE_BYTES_MIN: usize = 128 << 10;
const WRITE_BUFFER_BYTES_MIN: usize = 1 << 20;

/// An engine's cache cannot be resized, so a replica keeps the share that it started with.
fn share(budget: usize, replicas: usize, bytes_min: usize) -> usize {
    budget.div_ceil(replicas.max(SHARES_MIN)).max(bytes_min.min(budget.div_ceil(SHARES_MIN)))
}

impl Fleet {
    /// The configuration of a replica that is about to start.
    pub(super) fn replica_config(&self, id: u32) -> Config {
        let config = &*self.config;
        let catalog = self.catalog().unwrap_or_default();
        let replicas = catalog.keyspaces().flat_map(|record| &record.replicas);
        let replicas = replicas.filter(|replica| replica.member_id == self.me()).count();
        let engine_cache_bytes =
            Some(config.engine_cache_bytes).filter(|bytes| *bytes > 0).unwrap_or(ENGINE_CACHE_BYTES);
        Config {
            data_dir: ReplicaFiles::new(config, self.env().as_ref()).engine_dir(id),
            engine_cache_bytes: share(engine_cache_bytes, replicas, CACHE_BYTES_MIN),
            record_cache_bytes: share(config.record_cache_bytes, replicas, CACHE_BYTES_MIN),
            tail_bytes_max: share(config.tail_bytes_max, replicas, WRITE_BUFFER_BYTES_MIN),
            flush_observer: None,
            // Well below the period of the ticks, so that openraft suppresses no heartbeat that a tick asks for.
            heartbeat_interval: (self.tick_period() / 2).max(Duration::from_millis(1)),
            ..Config::clone(config)
        }
    }

    pub(super) fn tick_period(&self) -> Duration {
        self.config.election_timeout / TICKS_PER_ELECTION
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_divided_down_to_a_minimum() {
        let shares = [0, 1, 4, 32, 1000].map(|replicas| share(32 << 20, replicas, 128 << 10) >> 10);
        assert_eq!(shares, [8192, 8192, 8192, 1024, 128]);
        assert_eq!(share(16 << 10, 1000, 128 << 10), 4 << 10, "the minimum never raises a small budget");
    }
}
