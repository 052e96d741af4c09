//! The `burst` fault: renewals, watch creations and cancelled calls by the thousand, all on one connection.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::burst::BurstClient;

/// Few enough that their expiry does not delay the leases whose timing the run checks.
const LEASES: usize = 100;
const RENEWALS_PER_LEASE: usize = 50;
const TTL_SECONDS: i64 = 30;
const WATCHES: i64 = 3000;
const CANCELLED_CALLS: usize = 500;

/// Sends bursts to one member for `length`. Fails if a response is missing or wrong, or the connection closes.
pub(super) async fn run(endpoint: &str, keyspace: Option<&str>, length: Duration) -> Result<()> {
    let client = BurstClient::connect_as_root_of(endpoint, keyspace).await?;
    let renewals = client.grant(LEASES, TTL_SECONDS).await?.repeat(RENEWALS_PER_LEASE);
    let mut stream = client.keep_alive().await?;
    let start = Instant::now();
    while start.elapsed() < length {
        let (ttls, (), ()) = tokio::try_join!(
            async { stream.renew(&renewals).await.context("renewals") },
            async { client.watch_burst("burst", WATCHES).await.context("watches") },
            async { client.cancel_burst(CANCELLED_CALLS).await.context("cancelled calls") },
        )?;
        ensure!(ttls.iter().all(|&ttl| ttl == TTL_SECONDS), "a lease expired while it was being renewed");
    }
    Ok(())
}
