//! Hashes this member's history in steps on a dedicated thread.

use crate::common::budget::{Budget, Charge, Use};
use crate::common::error::Error;
use crate::env::Env;
use quorate_core::Revision;
use quorate_storage::{HashKv, Hasher, Store, with_low_priority};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Records hashed between checks of the clock.
const STEP_RECORDS: usize = 2000;

/// A throttled hash sleeps this many times as long as it works, so it uses a quarter of one core.
const IDLE_FACTOR: u32 = 3;

/// Throttling ends after this long, because a running hash delays the deletion of compacted history.
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(120);

/// Hashes the contents of one store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HashRunner {
    env: Arc<dyn Env>,
    store: Arc<Store>,
    /// Limits concurrent full scans.
    budget: Budget,
}

impl HashRunner {
    /// `budget` limits how many hashes and other full scans run at once.
    pub(crate) fn new(env: Arc<dyn Env>, store: Arc<Store>, budget: Budget) -> Self {
        Self { env, store, budget }
    }

    /// The store that is hashed.
    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Hashes the history up to `revision` (0 for the latest) at full speed.
    ///
    /// # Errors
    /// The revision is compacted or in the future, too many full scans are running, or the disk fails.
    pub(crate) async fn unthrottled(&self, revision: Revision) -> Result<HashKv, Error> {
        let permit = self.budget.try_reserve(Use::Scans, 1).ok_or(Error::TooManyHeavy)?;
        self.run(self.store.hasher(revision)?, permit, Duration::ZERO).await
    }

    /// Hashes with throttling, to leave CPU and disk for other work. Waits for a permit.
    pub(crate) async fn throttled(&self, revision: Revision) -> Result<HashKv, Error> {
        let permit = self.budget.reserve(Use::Scans, 1).await?;
        self.run(self.store.hasher(revision)?, permit, THROTTLE_TIME_MAX).await
    }

    /// See [`Store::compaction_hasher`]. For clients only: peers, including older versions, may not have this hash.
    pub(crate) async fn of_compaction(&self, revision: Revision) -> Result<Option<HashKv>, Error> {
        let Some(hasher) = self.store.compaction_hasher(revision) else { return Ok(None) };
        let permit = self.budget.try_reserve(Use::Scans, 1).ok_or(Error::TooManyHeavy)?;
        self.run(hasher, permit, Duration::ZERO).await.map(Some)
    }

    async fn run(&self, mut hasher: Hasher, permit: Charge, throttle_for: Duration) -> Result<HashKv, Error> {
        let (sender, receiver) = oneshot::channel();
        let env = self.env.clone();
        let task = async move {
            let _permit = permit;
            let start = env.monotonic();
            let outcome = loop {
                let began = env.monotonic();
                let is_throttled = began - start < throttle_for;
                let mut step = || hasher.step(STEP_RECORDS);
                match if is_throttled { with_low_priority(step) } else { step() } {
                    Ok(Some(hash)) => break Ok(hash),
                    Err(error) => break Err(error.into()),
                    Ok(None) if sender.is_closed() => return,
                    Ok(None) => {}
                }
                if is_throttled {
                    tokio::time::sleep((env.monotonic() - began) * IDLE_FACTOR).await;
                }
            };
            // The caller may have given up.
            let _ = sender.send(outcome);
        };
        self.env.spawn_dedicated("quorate-hash", Box::pin(task));
        receiver.await.map_err(|_| Error::Stopped)?
    }
}
