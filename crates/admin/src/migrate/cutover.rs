//! The cutover: waits for the target to catch up, and proves that it matches a source that has stopped changing.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::auth::{AuthComparison, Depth};
use super::cluster::FIRST_KEY;
use super::control::{self, POLL_INTERVAL, REQUEST};
use super::error::{Error, Result};
use super::leases::revoke;
use super::state::Migration;
use super::verify::compare_page;
use crate::retries::Retries;

/// How long the source's revision must stay the same.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// How often a cutover is attempted. The leases of stopped clients may still expire on the source.
const ATTEMPTS_MAX: usize = 3;

/// Cuts over whenever another process requests it, until one attempt succeeds.
pub async fn serve_requests(migration: &Migration, auth: &AuthComparison) -> Result<()> {
    let target = &migration.target;
    let retries = Retries::new(&target.reporter);
    loop {
        sleep(POLL_INTERVAL).await;
        if retries.tolerate(control::exists(target, REQUEST).await)? != Some(true) {
            continue;
        }
        match cut_over(migration, auth).await {
            // If the requesting process has gone, no clients are about to move, so keep following.
            Ok(()) if retries.tolerate(control::exists(target, REQUEST).await)? != Some(true) => {}
            Ok(()) => return control::confirm_cutover(target, auth.has_unverified_passwords().await).await,
            Err(error) => {
                target.reporter.warning(&format!("the cutover failed, so the migration continues: {error}"));
                retries.tolerate(revoke(target, REQUEST).await)?;
            }
        }
    }
}

/// Cuts over. The caller must keep replaying and verifying meanwhile.
pub async fn cut_over(migration: &Migration, auth: &AuthComparison) -> Result<()> {
    let mut attempts = 1;
    loop {
        match attempt(migration, auth).await {
            Err(Error::StillChanging { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            result => return result,
        }
    }
}

async fn attempt(migration: &Migration, auth: &AuthComparison) -> Result<()> {
    let Migration { source, target, leases, writing, .. } = migration;
    let revision = source.revision().await?;
    let quiet_until = Instant::now() + QUIET_PERIOD;
    while migration.verified.get() < revision {
        // Replay and verification wait out any outage, but a cutover must fail instead.
        tokio::try_join!(source.revision(), target.revision())?;
        sleep(POLL_INTERVAL).await;
    }
    let settle_leases = async {
        let mut differences = Vec::new();
        // A lease without keys can start or end without changing the revision, or return with another TTL.
        for _ in 0..ATTEMPTS_MAX {
            leases.sync(writing).await?;
            let found = leases.differences().await?;
            differences = found.values().cloned().collect();
            if found.is_empty() {
                break;
            }
            leases.revoke_unused(found.into_keys().collect(), writing).await?;
        }
        Ok(differences)
    };
    check(migration, auth, revision, quiet_until, settle_leases).await?;
    // Give clients the whole TTL to reach the target.
    leases.renew_due(None).await
}

/// Finds out, without writing, why a cutover by another process failed.
pub async fn diagnose(migration: &Migration, auth: &AuthComparison) -> Error {
    let result = async {
        let revision = migration.source.revision().await?;
        let leases = async { Ok(migration.leases.differences().await?.into_values().collect()) };
        check(migration, auth, revision, Instant::now() + QUIET_PERIOD, leases).await
    };
    result.await.err().unwrap_or(Error::CutoverFailed)
}

/// Checks that both clusters are at `revision` until `quiet_until`, with the same key count, leases and users.
async fn check(
    migration: &Migration,
    auth: &AuthComparison,
    revision: i64,
    quiet_until: Instant,
    lease_differences: impl Future<Output = Result<Vec<String>>>,
) -> Result<()> {
    let (keys, leases, users, ()) = tokio::join!(
        compare_page(migration, FIRST_KEY, 1, revision),
        lease_differences,
        auth.differences(Depth::Complete),
        sleep_until(quiet_until),
    );
    let (source, target) = tokio::try_join!(migration.source.revision(), migration.target.revision())?;
    if source != revision {
        return Err(Error::StillChanging { from: revision, to: source });
    }
    if target != revision {
        return Err(Error::Mismatch(vec![format!("the source is at revision {revision}, and the target at {target}")]));
    }
    keys?;
    let differences = [leases?, users?].concat();
    if differences.is_empty() { Ok(()) } else { Err(Error::Mismatch(differences)) }
}
