//! Requests that find out whether a keyspace is available.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::task::JoinSet;

use crate::client::{Client, Target};

pub(super) const BACKOFF: Duration = Duration::from_millis(50);

/// Waits until a member serves a linearizable read and a write.
pub(super) async fn wait_serving(target: Target, member: usize, deadline: Instant) -> Result<()> {
    let client = target.client(member, Duration::from_secs(2));
    loop {
        let outcome = match client.get("probe", false).await {
            Ok(_) => client.put("probe", "x").await,
            Err(status) => Err(status),
        };
        let Err(status) = outcome else { return Ok(()) };
        if Instant::now() > deadline {
            bail!("keyspace {} on m{member} does not serve: {status}", target.name());
        }
        tokio::time::sleep(BACKOFF).await;
    }
}

/// Whether any member accepts a write. The last attempt starts before `deadline`, or is the first.
pub(super) async fn accepts_writes_by(target: &Target, deadline: Instant) -> bool {
    loop {
        let put = async |client: Client| client.put("probe", "x").await;
        let mut puts: JoinSet<_> = target.clients(Duration::from_secs(1)).into_iter().map(put).collect();
        while let Some(put) = puts.join_next().await {
            if matches!(put, Ok(Ok(_))) {
                return true;
            }
        }
        if Instant::now() > deadline {
            return false;
        }
    }
}
