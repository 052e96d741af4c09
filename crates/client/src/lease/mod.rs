//! Leases, and the background task that keeps one alive.

mod stream;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared};
use parking_lot::Mutex;
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveResponse};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

pub(crate) use self::stream::SharedStream;
use crate::store::provider::Renewals;
use crate::store::{AnyStore, Store};
use crate::{Client, Error};

/// The minimum time that a renewal gets before the next endpoint is tried.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(300);

impl Client {
    /// Grants a lease with a TTL of `ttl_seconds`, which the server may raise to its minimum. Attach keys to it with
    /// [`PutOptions::lease`](crate::PutOptions::lease).
    ///
    /// # Errors
    /// As for [`put`](Client::put). If the outcome is unknown, any lease that was granted simply expires.
    pub async fn lease_grant(&self, ttl_seconds: i64) -> Result<GrantedLease, Error> {
        let response = self.lease().lease_grant(LeaseGrantRequest { ttl: ttl_seconds, id: 0 }).await?;
        Ok(GrantedLease { id: response.id, ttl_seconds: response.ttl })
    }

    /// Revokes a lease and deletes its keys in one revision.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the lease does not exist; see [`Error::is_lease_lost`]. Otherwise as for
    /// [`put`](Client::put).
    pub async fn lease_revoke(&self, id: i64) -> Result<(), Error> {
        self.lease().lease_revoke(LeaseRevokeRequest { id }).await.map(drop)
    }

    /// Returns a lease's remaining TTL and attached keys, or `None` if the lease does not exist.
    ///
    /// # Errors
    /// As for [`get`](Client::get).
    pub async fn lease_time_to_live(&self, id: i64) -> Result<Option<LeaseInfo>, Error> {
        Store::lease_time_to_live(self, id).await
    }

    /// Returns the ids of all leases.
    ///
    /// # Errors
    /// As for [`get`](Client::get).
    pub async fn leases(&self) -> Result<Vec<i64>, Error> {
        let response = self.lease().lease_leases(LeaseLeasesRequest {}).await?;
        Ok(response.leases.into_iter().map(|lease| lease.id).collect())
    }

    /// Keeps a lease alive in the background by renewing it three times per TTL, failing over between endpoints as
    /// needed. Returns after the first renewal.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// use quorate_client::PutOptions;
    ///
    /// let lease = client.lease_grant(10).await?;
    /// let mut alive = client.lease_keep_alive(lease.id).await?;
    /// client.put("workers/me", "here", PutOptions::new().lease(lease.id)).await?;
    /// // Stop working when the lease is lost, because the worker's key is deleted with it.
    /// let error = alive.lost().await;
    /// eprintln!("stop working: {error}");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if the lease does not exist, [`Error::Unavailable`] if no endpoint responds before the
    /// timeout, or [`Error::Rejected`] if the user lacks write permission for one of the lease's keys.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<KeepAlive, Error> {
        KeepAlive::start(self.to_any(), id).await
    }
}

/// The result of [`Client::lease_grant`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantedLease {
    /// The lease id.
    pub id: i64,
    /// The granted TTL in seconds, which may be longer than requested.
    pub ttl_seconds: i64,
}

/// The result of [`Client::lease_time_to_live`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseInfo {
    /// Seconds until the lease expires unless it is renewed.
    pub remaining_seconds: i64,
    /// The granted TTL in seconds.
    pub granted_seconds: i64,
    /// The keys attached to the lease.
    pub keys: Vec<Vec<u8>>,
}

impl LeaseInfo {
    pub(crate) fn from_wire(response: LeaseTimeToLiveResponse) -> Option<Self> {
        let keys = response.keys.into_iter().map(Into::into).collect();
        let info = LeaseInfo { remaining_seconds: response.ttl, granted_seconds: response.granted_ttl, keys };
        (response.ttl >= 0).then_some(info)
    }
}

/// Keeps a lease alive. Created by [`Client::lease_keep_alive`].
///
/// Dropping it stops the renewals, and the lease then expires at the end of its TTL. To end the lease immediately, call
/// [`Client::lease_revoke`].
#[derive(Debug)]
#[must_use = "the renewals stop when this is dropped"]
pub struct KeepAlive {
    id: i64,
    state: watch::Receiver<Option<Error>>,
    valid_until: Arc<Mutex<Instant>>,
    /// See [`Renewals::ended`].
    ended: Shared<BoxFuture<'static, ()>>,
    /// Dropping the sender stops the renewal task.
    alive: Mutex<Option<oneshot::Sender<()>>>,
}

impl KeepAlive {
    /// Returns after the first renewal.
    pub(crate) async fn start(store: AnyStore, id: i64) -> Result<Self, Error> {
        let deadline = Instant::now() + store.0.timeout();
        let (state, watched) = watch::channel(None);
        let (alive, handle) = oneshot::channel();
        let attempt_timeout = store.0.timeout() / 2;
        let valid_until = Arc::new(Mutex::new(Instant::now()));
        let mut renewer =
            Renewer { id, state, valid_until: valid_until.clone(), attempt_timeout, renewals: store.0.renewals() };
        let mut backoff = Backoff::URGENT;
        let (expires, interval) = loop {
            match timeout_at(deadline, renewer.renew()).await {
                Ok(Ok(renewed)) => break renewed,
                Ok(Err(Failure::Lost(error))) => return Err(error),
                Ok(Err(Failure::Denied(status))) => return Err(Error::rejected(&status)),
                Ok(Err(Failure::Retry(status))) if Instant::now() + backoff.delay() >= deadline => {
                    return Err(Error::unavailable(&status));
                }
                Ok(Err(Failure::Retry(_))) => backoff.wait().await,
                Err(_) => return Err(Error::unavailable(&Status::deadline_exceeded("lease renewal timed out"))),
            }
        };
        let ended = renewer.renewals.ended().shared();
        tokio::spawn(renewer.run(expires, interval, handle));
        Ok(KeepAlive { id, state: watched, valid_until, ended, alive: Mutex::new(Some(alive)) })
    }

    /// The lease id.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Whether the lease has always been renewed within its TTL. It also counts as lost once an embedded node has
    /// stopped.
    pub fn is_alive(&self) -> bool {
        // The task may not have noticed either yet, for example if the whole process was paused.
        let has_expired = Instant::now() >= *self.valid_until.lock();
        let has_ended = tokio::task::unconstrained(self.ended.clone()).now_or_never().is_some();
        !(self.is_stopped() || has_expired || has_ended)
    }

    /// Whether the renewal task has ended.
    pub(crate) fn is_stopped(&self) -> bool {
        self.state.borrow().is_some()
    }

    /// Stops the renewals even though this handle still exists. The lease then counts as lost.
    pub(crate) fn stop(&self) {
        *self.alive.lock() = None;
    }

    /// Subscribes to the reason why the lease was lost, which is `None` while it is alive.
    pub(crate) fn state(&self) -> watch::Receiver<Option<Error>> {
        self.state.clone()
    }

    /// Waits until the lease is lost and returns the reason: it was revoked, or it could not be renewed within its TTL.
    /// In the second case the lease may still exist, but the caller must not rely on it.
    pub async fn lost(&mut self) -> Error {
        match self.state.wait_for(Option::is_some).await.map(|error| error.clone()) {
            Ok(Some(error)) => error,
            Ok(None) | Err(_) => lost(self.id, "the runtime is shutting down"),
        }
    }
}

/// The task that renews one lease. Ends when the lease is lost or its handle is dropped.
struct Renewer {
    id: i64,
    state: watch::Sender<Option<Error>>,
    /// The earliest time at which the lease can expire without another renewal.
    valid_until: Arc<Mutex<Instant>>,
    /// The timeout for one attempt. Several attempts must fit into the TTL that remains when a renewal is due.
    attempt_timeout: Duration,
    renewals: Box<dyn Renewals>,
}

enum Failure {
    Lost(Error),
    /// Not retried, because each denial ends the stream that the other leases share.
    Denied(Status),
    Retry(Status),
}

impl Renewer {
    async fn run(mut self, expires: Instant, interval: Duration, handle: oneshot::Receiver<()>) {
        tokio::select! {
            // Resolves when the handle is dropped.
            _ = handle => drop(self.state.send(Some(lost(self.id, "keep-alive was stopped")))),
            () = self.renewals.ended() => drop(self.state.send(Some(lost(self.id, "the node has stopped")))),
            error = self.keep_alive(expires, interval) => drop(self.state.send(Some(error))),
        }
    }

    /// Renews the lease until it is lost.
    async fn keep_alive(&mut self, mut expires: Instant, mut interval: Duration) -> Error {
        loop {
            sleep(interval).await;
            let mut backoff = Backoff::URGENT;
            let renewed = loop {
                match timeout_at(expires, self.renew()).await {
                    Ok(Ok(renewed)) => break renewed,
                    Ok(Err(Failure::Lost(error))) => return error,
                    Ok(Err(Failure::Denied(status))) => return lost(self.id, status.message()),
                    Ok(Err(Failure::Retry(status))) => {
                        tracing::debug!(lease = self.id, %status, "renewal failed");
                        if Instant::now() + backoff.delay() >= expires {
                            return lost(self.id, "not renewed within its TTL");
                        }
                        backoff.wait().await;
                    }
                    Err(_) => return lost(self.id, "not renewed within its TTL"),
                }
            };
            (expires, interval) = renewed;
        }
    }

    /// Renews the lease once. Returns its earliest expiry and the delay until the next renewal.
    async fn renew(&mut self) -> Result<(Instant, Duration), Failure> {
        // Count the TTL from before the request is sent, so that it ends here no later than on the server.
        let sent = Instant::now();
        let ttl_seconds = match self.renewals.renew(self.id, sent + self.attempt_timeout).await {
            Ok(ttl_seconds) => ttl_seconds,
            Err(status) if status.code() == Code::PermissionDenied => return Err(Failure::Denied(status)),
            Err(status) => return Err(Failure::Retry(status)),
        };
        match u64::try_from(ttl_seconds) {
            Ok(0) | Err(_) => Err(Failure::Lost(lost(self.id, "it does not exist"))),
            Ok(seconds) => {
                let ttl = Duration::from_secs(seconds);
                self.attempt_timeout = ATTEMPT_TIMEOUT_MIN.max(ttl / 6);
                *self.valid_until.lock() = sent + ttl;
                Ok((sent + ttl, ttl / 3))
            }
        }
    }
}

pub(crate) fn lost(id: i64, reason: &str) -> Error {
    Error::LeaseLost { id, reason: reason.to_owned() }
}
