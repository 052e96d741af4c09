//! Divides a member's memory among the replicas of its named keyspaces.

use crate::common::config::Config;
use crate::raft::TICKS_PER_ELECTION;
use std::path::PathBuf;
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

/// The configuration of one of the member's `replicas`.
pub(super) fn replica_config(member: &Config, data_dir: PathBuf, replicas: usize) -> Config {
    let engine_cache_bytes = match member.engine_cache_bytes {
        0 => member.within_memory(ENGINE_CACHE_BYTES, 32),
        bytes => bytes,
    };
    Config {
        data_dir,
        engine_cache_bytes: share(engine_cache_bytes, replicas, CACHE_BYTES_MIN),
        tail_bytes_max: share(member.tail_bytes_max, replicas, WRITE_BUFFER_BYTES_MIN),
        flush_observer: None,
        // Well below the period of the ticks, so that openraft suppresses no heartbeat that a tick asks for.
        heartbeat_interval: (tick_period(member.election_timeout) / 2).max(Duration::from_millis(1)),
        ..member.clone()
    }
}

pub(super) fn tick_period(election_timeout: Duration) -> Duration {
    election_timeout / TICKS_PER_ELECTION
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
