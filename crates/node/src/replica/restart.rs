//! Decides when a replica that failed, or did not start, is started again.
//!
//! After an I/O error the default keyspace ends the process, so that its supervisor restarts it. A named keyspace
//! restarts alone. Replacing the replica is not enough, because a full disk can stop a majority of them.

use crate::common::error::{Error, FatalError};
use crate::data_dir::storage::wal_completion;
use quorate_endpoint::Backoff;
use quorate_storage::Store;
use quorate_wal::GroupLog;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How long a restart waits for the WAL, which blocks while its disk is full.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);

/// The next attempt to start a replica.
pub(crate) struct Restart {
    due: Instant,
    backoff: Backoff,
    /// The store that failed.
    store: Weak<Store>,
}

impl Default for Restart {
    fn default() -> Self {
        Self { due: Instant::now(), backoff: Backoff::COSTLY, store: Weak::new() }
    }
}

impl Restart {
    pub fn after_failure(store: &Arc<Store>) -> Self {
        let mut restart = Self { store: Arc::downgrade(store), ..Self::default() };
        restart.postpone();
        restart
    }

    pub fn postpone(&mut self) {
        self.due = Instant::now() + self.backoff.advance();
    }

    /// The engine stays locked until the last request has dropped the old store.
    pub fn is_due(&self) -> bool {
        self.due <= Instant::now() && self.store.strong_count() == 0
    }
}

/// Waits for the writes that a stopped replica left in the WAL's queue. Raft takes all that it finds at its start as
/// durable.
pub(crate) async fn sync_log(log: &GroupLog) -> Result<(), Error> {
    let Some(vote) = log.state().vote else { return Ok(()) };
    let (completion, durable) = wal_completion();
    log.save_vote(vote, completion)?;
    let durable = tokio::time::timeout(SYNC_TIMEOUT, durable).await;
    Ok(durable.map_err(|_| FatalError::WalBlocked)?.map_err(|_| Error::Stopped)??)
}
