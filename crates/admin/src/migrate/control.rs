//! Coordinates `migrate` processes through leases on the target, which add no revision and leave nothing behind.
//!
//! The one process that writes holds [`LOCK`]. `migrate --cutover` grants [`REQUEST`], and the lock holder responds by
//! granting [`DONE`] or by revoking the request.

use std::time::Duration;

use quorate_proto::migration::{HOLD, HOLD_TTL_SECONDS, LEASES_IN_USE, LOCK};
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::error::{Error, Result};
use super::leases::{self, grant, granted_ttl, renew, revoke};
use super::state::Migration;
use crate::retries::Retries;

pub const REQUEST: i64 = LOCK + 1;
pub const DONE: i64 = LOCK + 2;
/// Granted before [`DONE`] if some passwords could not be compared.
const UNVERIFIED: i64 = LOCK + 3;

/// TTLs in seconds. The lock's is the delay before a killed process can be replaced.
const LOCK_TTL: i64 = 5;
const REQUEST_TTL: i64 = 10;
const DONE_TTL: i64 = 30;

const REVOKE_DELAY: Duration = Duration::from_secs(2);
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn exists(target: &Cluster, id: i64) -> Result<bool> {
    Ok(granted_ttl(target, id).await?.is_some())
}

/// Whether a lease still exists after the leader has had time to revoke it.
pub async fn stays(target: &Cluster, id: i64) -> Result<bool> {
    sleep(REVOKE_DELAY).await;
    exists(target, id).await
}

/// Whether a process holds the lock, and is alive.
pub async fn is_lock_renewed(target: &Cluster) -> Result<bool> {
    let Some(ttl) = granted_ttl(target, LOCK).await? else { return Ok(false) };
    sleep(Duration::from_secs(ttl.unsigned_abs())).await;
    stays(target, LOCK).await
}

/// Takes the lock. If it is held, waits long enough for the lock of a killed process to expire.
pub async fn lock(target: &Cluster) -> Result<()> {
    let started = Instant::now();
    loop {
        match granted_ttl(target, LOCK).await? {
            None if grant(target, LOCK, LOCK_TTL).await? => return Ok(()),
            // Allow for a new leader, which restarts the TTL and adds an election timeout.
            Some(ttl) if started.elapsed() > Duration::from_secs(ttl.unsigned_abs() * 2) => {
                return Err(Error::AlreadyRunning);
            }
            None | Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Keeps the lock. If it expires during an outage, takes it again unless another process has.
pub async fn hold_lock(target: &Cluster) -> Result<!> {
    let retries = Retries::new(&target.reporter);
    loop {
        sleep(RENEW_INTERVAL).await;
        let mut has_expired = false;
        retries.tolerate(renew(target, vec![LOCK], |_, ttl| has_expired = ttl <= 0).await)?;
        if has_expired && retries.tolerate(grant(target, LOCK, LOCK_TTL).await)? == Some(false) {
            return Err(Error::AlreadyRunning);
        }
    }
}

/// Keeps the target's leases from expiring. Only for a target that no other client has written to.
pub async fn grant_hold(target: &Cluster) -> Result<()> {
    grant(target, HOLD, HOLD_TTL_SECONDS).await.map(drop)
}

/// Grants the hold whenever it is missing from a verified target. A write that is too large for its guards ends it too.
pub async fn keep_hold(migration: &Migration) -> Result<!> {
    let target = &migration.target;
    let retries = Retries::new(&target.reporter);
    loop {
        let restore = async {
            if migration.verified.get() > 0 && !exists(target, HOLD).await? {
                let _writing = migration.writing.lock().await;
                if target.revision().await? == migration.applied.get() {
                    grant_hold(target).await?;
                }
            }
            Result::<()>::Ok(())
        };
        retries.tolerate(restore.await)?;
        sleep(RENEW_INTERVAL).await;
    }
}

/// The result of [`request_cutover`].
pub enum Response {
    /// The lock holder has verified the target and stopped.
    Done { has_unverified_passwords: bool },
    /// The lock holder could not cut over, and still follows the source.
    Failed,
    /// No other process is running. The caller now holds the lock.
    Locked,
}

/// Requests a cutover from the lock holder, and waits for its response.
pub async fn request_cutover(target: &Cluster) -> Result<Response> {
    if grant(target, LOCK, LOCK_TTL).await? {
        return Ok(Response::Locked);
    }
    revoke(target, DONE).await?;
    revoke(target, UNVERIFIED).await?;
    grant(target, REQUEST, REQUEST_TTL).await?;
    let retries = Retries::new(&target.reporter);
    loop {
        sleep(POLL_INTERVAL).await;
        let mut is_requested = true;
        retries.tolerate(renew(target, vec![REQUEST], |_, ttl| is_requested = ttl > 0).await)?;
        // The holder grants `DONE` before it releases the lock, so `DONE` must be read last.
        let is_locked = exists(target, LOCK).await?;
        if exists(target, DONE).await? {
            let has_unverified_passwords = exists(target, UNVERIFIED).await?;
            return Ok(Response::Done { has_unverified_passwords });
        }
        if !is_locked && grant(target, LOCK, LOCK_TTL).await? {
            revoke(target, REQUEST).await?;
            return Ok(Response::Locked);
        }
        if !is_requested {
            return Ok(Response::Failed);
        }
    }
}

/// Removes what a cutover by another process has left. The caller must have stopped renewing leases.
pub async fn clear(target: &Cluster) -> Result<()> {
    for id in [HOLD, LOCK, REQUEST, DONE, UNVERIFIED] {
        revoke(target, id).await?;
    }
    Ok(())
}

/// Whether clients hold leases on the target, as they do after a cutover. A running migration renews leases too.
pub async fn has_lease_holders(target: &Cluster) -> Result<bool> {
    let is_in_use = !exists(target, LOCK).await? && exists(target, LEASES_IN_USE).await?;
    Ok(is_in_use && !leases::list(target).await?.is_empty())
}

/// Reports a successful cutover to the process that requested it.
pub async fn confirm_cutover(target: &Cluster, has_unverified_passwords: bool) -> Result<()> {
    if has_unverified_passwords {
        grant(target, UNVERIFIED, DONE_TTL).await?;
    }
    grant(target, DONE, DONE_TTL).await.map(drop)
}
