//! Requests that find out whether a keyspace is available.

use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_testkit::wait::try_eventually;
use tokio::task::JoinSet;

use crate::client::{Client, Target};

/// Waits until a member serves a linearizable read and a write.
pub(super) async fn wait_serving(target: Target, member: usize) -> Result<()> {
    let client = target.client(member, Duration::from_secs(2));
    try_eventually(&format!("keyspace {} on m{member} to serve", target.name()), async move || {
        client.get("probe", false).await?;
        client.put("probe", "x").await.map(drop)
    })
    .await
}

/// Whether any member accepts a write. The last attempt follows a failure before `deadline`, or is the first.
pub(super) async fn accepts_writes_by(target: &Target, deadline: Instant) -> bool {
    let target = target.clone();
    let verdict = try_eventually("a write or the deadline", async move || {
        let is_accepted = accepts_a_write(&target).await;
        (is_accepted || Instant::now() > deadline).then_some(is_accepted)
    });
    verdict.await.unwrap_or(false)
}

async fn accepts_a_write(target: &Target) -> bool {
    let put = async |client: Client| client.put("probe", "x").await;
    let mut puts: JoinSet<_> = target.clients(Duration::from_secs(1)).into_iter().map(put).collect();
    while let Some(put) = puts.join_next().await {
        if matches!(put, Ok(Ok(_))) {
            return true;
        }
    }
    false
}
