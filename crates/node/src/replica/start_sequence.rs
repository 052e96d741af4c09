//! Compares a restarted replica with its peers before it campaigns or serves.
//!
//! A replica that has diverged must not lead: its snapshots would turn the correct replicas into the minority.

use super::Replica;
use crate::common::settings::Settings;
use crate::integrity::corruption::check_at_start;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Each check takes one of the few permits for full scans, here and on the peers.
const CONCURRENT_MAX: usize = 2;

/// A replica that has waited this long starts unchecked, which leaves it to the leader's periodic check.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const DIVERGED: &str = "its data differs from that of the other replicas";

/// Runs the checks of one member's replicas. Clones share the permits.
#[derive(Clone)]
pub(crate) struct StartChecks {
    config: Arc<Settings>,
    permits: Arc<Semaphore>,
}

impl StartChecks {
    pub fn new(config: Arc<Settings>) -> Self {
        Self { config, permits: Arc::new(Semaphore::new(CONCURRENT_MAX)) }
    }

    /// Returns false, and quarantines the replica, if a majority has other data.
    pub async fn passes(self, replica: &Weak<Replica>) -> bool {
        let Some(replica) = replica.upgrade() else { return false };
        let group = &replica.group;
        let state = &group.state;
        let checked = tokio::time::timeout(TIMEOUT, async {
            let _permit = self.permits.acquire().await;
            check_at_start(&self.config, state.keyspace_id, state.member, &replica.hashing, group.peers()).await
        });
        // The store itself records a corrupt row that the hash has read.
        let has_diverged = matches!(checked.await, Ok(Ok(Some(mismatch))) if mismatch.by_majority);
        if has_diverged {
            state.quarantine(format!("keyspace {}: {DIVERGED}", replica.keyspace));
        }
        !has_diverged
    }
}
