//! The keyspaces without a workload. They go quiet between faults, and must then all serve again at once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use quorate_testkit::wait::try_eventually;

use crate::client::Target;

/// Each has its own connection, so this also bounds the members' file descriptors.
const CONCURRENCY: usize = 100;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Keyspaces that get one write after each fault.
#[derive(Clone, Debug, Default)]
pub struct Crowd {
    /// The keyspaces.
    pub targets: Vec<Target>,
}

impl Crowd {
    /// Writes the key of `round` to every keyspace, through each member in rotation.
    ///
    /// # Errors
    /// When a keyspace never acknowledges it.
    pub async fn write(self, round: usize) -> Result<()> {
        let writes = stream::iter(self.targets.into_iter().zip(round..)).map(|(target, turn)| async move {
            let client = target.client(turn % target.endpoints.len(), REQUEST_TIMEOUT);
            let what = format!("keyspace {} to serve", target.name());
            try_eventually(&what, async move || client.put(&key(round), target.name()).await).await.map(drop)
        });
        writes.buffer_unordered(CONCURRENCY).try_collect().await
    }

    /// Checks that every keyspace has its own write of each round.
    ///
    /// # Errors
    /// When one is missing.
    pub async fn check(&self, rounds: usize) -> Result<()> {
        let reads = stream::iter(&self.targets).map(async |target| {
            let client = target.client(0, REQUEST_TIMEOUT);
            for key in (0..rounds).map(key) {
                let (_, found) = client.get(&key, false).await.with_context(|| target.name().to_owned())?;
                let is_own = found.as_ref().is_some_and(|found| found.value == target.name().as_bytes());
                ensure!(is_own, "keyspace {} acknowledged {key}, but has {found:?}", target.name());
            }
            Ok(())
        });
        reads.buffer_unordered(CONCURRENCY).try_collect().await
    }
}

fn key(round: usize) -> String {
    format!("round-{round}")
}
