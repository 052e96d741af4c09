//! The `overload` fault: far more writes at once than the cluster can finish, to one keyspace after another.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::join_all;
use futures::{StreamExt, stream};
use tonic::Code;

use crate::client::Target;

const CONNECTIONS: usize = 64;
const WRITES_PER_CONNECTION: usize = 150;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps about 10,000 writes in flight for `length`, and returns a summary. Fails if the cluster acknowledges none, or
/// gives an error that an overload does not explain.
pub(super) async fn run(targets: &[Target], length: Duration) -> Result<String> {
    let end = Instant::now() + length;
    let turns = targets.iter().cycle().enumerate().take_while(|_| Instant::now() < end);
    let batches = stream::iter(turns).map(async |(turn, target)| {
        let client = target.client(turn % target.endpoints.len(), REQUEST_TIMEOUT);
        join_all((0..WRITES_PER_CONNECTION).map(|_| client.put("overload", "x"))).await
    });
    let outcomes = batches.buffer_unordered(CONNECTIONS).concat().await;
    let mut acknowledged = 0;
    let mut rejected = 0;
    let mut unknown = 0;
    for outcome in outcomes {
        match outcome {
            Ok(_) => acknowledged += 1,
            Err(status) if status.code() == Code::ResourceExhausted => rejected += 1,
            Err(status) if matches!(status.code(), Code::DeadlineExceeded | Code::Unavailable) => unknown += 1,
            Err(status) => return Err(status.into()),
        }
    }
    let summary = format!("{acknowledged} writes acknowledged, {rejected} rejected, {unknown} without an outcome");
    ensure!(acknowledged > 0, summary);
    Ok(summary)
}
