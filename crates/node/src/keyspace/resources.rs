//! The limits that a member's keyspaces share.

use super::long_read::{self, ReadPermit};
use super::maintenance::Turns;
use super::proposal_charge;
use crate::common::budget::{Budget, Use, usable_bytes};
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::fair_share::Share;
use quorate_storage::SharedCache;
use std::sync::Arc;

/// The past states that a member keeps at a time. Each keyspace leaves one to the others.
const POINTS_MAX: usize = 3;

/// One keyspace's access to the member's resources.
pub(crate) struct Resources {
    pub fair_share: Arc<Share>,
    pub member_budget: Budget,
    /// For the keyspace's work. The default keyspace may use the whole member's.
    pub budget: Budget,
    /// For what the keyspace's clients hold. Even the default keyspace has only a share of that.
    pub client_budget: Budget,
    pub record_cache: Arc<SharedCache>,
    pub turns: Turns,
    /// The default keyspace has turns of its own, so it never waits for these.
    named_turns: Turns,
}

impl Resources {
    /// Creates the member's resources, for the default keyspace.
    pub fn new(config: &Config, keyspace: &str) -> Self {
        let budget = Budget::new(config.options.memory_bytes.map(usable_bytes))
            .with_cap(Use::State, config.state_bytes_max())
            .with_cap(Use::Points, POINTS_MAX)
            .with_cap(Use::Scans, config.heavy_max)
            .with_cap(Use::LongReads, long_read::CONCURRENT_READS_MAX)
            .with_cap(Use::Reading, config.answer_bytes_max)
            .with_cap(Use::WatchHistory, config.answer_bytes_max)
            .with_cap(Use::WatchEvents, config.watch_queues_bytes_max);
        let backlog_bytes_max = budget.memory_bytes() / 16;
        let budget = budget.with_cap(Use::WatchBacklog, backlog_bytes_max);
        let budget = proposal_charge::with_caps(budget, config.inflight_bytes_max);
        Self {
            fair_share: Share::new(crate::env::cores()),
            member_budget: budget.clone(),
            client_budget: budget.keyspace(keyspace),
            budget,
            record_cache: SharedCache::new(config.record_cache_bytes),
            turns: Turns::default(),
            named_turns: Turns::default(),
        }
    }

    /// Waits for permission to run a long read.
    pub async fn begin_long_read(&self) -> Result<ReadPermit, Error> {
        Ok(ReadPermit::new(self.budget.reserve(Use::LongReads, 1).await?))
    }

    /// The same resources, for a named keyspace.
    pub fn share(&self, keyspace: &str) -> Self {
        Self {
            fair_share: self.fair_share.neighbour(),
            member_budget: self.member_budget.clone(),
            budget: self.budget.keyspace(keyspace),
            client_budget: self.budget.keyspace(keyspace),
            record_cache: self.record_cache.clone(),
            turns: self.named_turns.clone(),
            named_turns: self.named_turns.clone(),
        }
    }
}
