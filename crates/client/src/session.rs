//! Sessions, and the wait queue behind locks and elections.
//!
//! A session is a lease that is kept alive in the background. Each waiter creates a key under the name's prefix,
//! attached to that lease. The oldest key owns the name, and every other waiter watches its predecessor. etcd's clients
//! use the same protocol, so the two interoperate.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::error::text;
use crate::lease::{KeepAlive, lost};
use crate::store::{AnyStore, Store};
use crate::watch::unavailable;
use crate::{Client, Compare, Error, Is, Op, OpResponse, PutOptions, Txn, TxnResponse, WatchOptions};

/// How long an abandoned put may still be applied. This is longer than the server's request timeout.
const ABANDONED_PUT_TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    /// Starts a session: a lease of at least `ttl_seconds` that is kept alive in the background. Locks and leaderships
    /// acquired through the session end when it does.
    ///
    /// A short TTL releases a crashed process's locks sooner. A long TTL survives longer cluster outages.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let session = client.session(10).await?;
    /// let lock = session.lock("jobs/cleanup").await?;
    /// tokio::select! {
    ///     () = clean_up(lock.token()) => {}
    ///     error = lock.lost() => eprintln!("lock lost, stopping: {error}"),
    /// }
    /// lock.unlock().await?;
    /// # Ok(())
    /// # }
    /// # async fn clean_up(_: i64) {}
    /// ```
    ///
    /// # Errors
    /// As for [`lease_grant`](Client::lease_grant) and [`lease_keep_alive`](Client::lease_keep_alive).
    pub async fn session(&self, ttl_seconds: i64) -> Result<Session, Error> {
        Session::start(self.to_any(), ttl_seconds).await
    }
}

/// A lease that is kept alive for locks and elections. Created by [`Client::session`] or [`Store::session`].
///
/// Clones, lock guards and leaderships all keep the session alive. When the last of them is dropped, the lease is
/// revoked in the background, which deletes the session's keys. Call [`Session::close`] to wait for the revocation.
#[derive(Debug, Clone)]
pub struct Session {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) store: AnyStore,
    /// Runs the cleanup after a drop, which may happen on a thread outside the runtime.
    runtime: Handle,
    keep_alive: KeepAlive,
    state: watch::Receiver<Option<Error>>,
    /// The number of queue keys generated so far.
    key_count: AtomicU64,
    /// The queue keys whose entries were dropped, until the background has deleted them.
    dropped_keys: Arc<Mutex<BTreeSet<Vec<u8>>>>,
    closed: AtomicBool,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("lease", &self.keep_alive.id()).finish_non_exhaustive()
    }
}

impl Session {
    pub(crate) async fn start(store: AnyStore, ttl_seconds: i64) -> Result<Self, Error> {
        let lease = store.lease_grant(ttl_seconds).await?.id;
        let keep_alive = store.lease_keep_alive(lease).await?;
        let state = keep_alive.state();
        let shared = Shared {
            store,
            runtime: Handle::current(),
            keep_alive,
            state,
            key_count: AtomicU64::new(0),
            dropped_keys: Arc::default(),
            closed: AtomicBool::new(false),
        };
        Ok(Session { shared: Arc::new(shared) })
    }

    /// The lease id.
    pub fn lease(&self) -> i64 {
        self.shared.keep_alive.id()
    }

    /// Whether the session is open and its lease has always been renewed within its TTL.
    pub fn is_alive(&self) -> bool {
        self.shared.keep_alive.is_alive() && !self.shared.closed.load(Ordering::Relaxed)
    }

    /// Waits until the session is lost, along with its locks and leaderships, and returns the reason.
    pub async fn lost(&self) -> Error {
        self.shared.lost().await
    }

    /// Revokes the lease. The session's locks and leaderships have been released when this succeeds.
    ///
    /// # Errors
    /// As for [`lease_revoke`](Client::lease_revoke). After an error, the lease expires at the end of its TTL.
    pub async fn close(self) -> Result<(), Error> {
        self.shared.closed.store(true, Ordering::Relaxed);
        // Stop renewing first, so that a remaining lock guard cannot keep the lease alive if the revoke fails.
        self.shared.keep_alive.stop();
        match self.shared.store.lease_revoke(self.lease()).await {
            // An earlier attempt may have revoked it.
            Err(error) if error.is_lease_lost() => Ok(()),
            outcome => outcome,
        }
    }
}

impl Shared {
    pub(crate) fn lease(&self) -> i64 {
        self.keep_alive.id()
    }

    pub(crate) async fn lost(&self) -> Error {
        let mut state = self.state.clone();
        match state.wait_for(Option::is_some).await.map(|error| error.clone()) {
            Ok(Some(error)) => error,
            Ok(None) | Err(_) => lost(self.lease(), "the runtime is shutting down"),
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if self.closed.load(Ordering::Relaxed) || self.keep_alive.is_stopped() {
            return;
        }
        let store = self.store.clone();
        let lease = self.lease();
        self.runtime.spawn(async move {
            if let Err(error) = store.lease_revoke(lease).await {
                tracing::debug!(lease, %error, "failed to revoke session lease; leaving it to expire");
            }
        });
    }
}

/// One waiter's key in the queue for a name. Dropping it deletes the key in the background.
#[derive(Debug)]
pub(crate) struct QueueEntry {
    session: Arc<Shared>,
    key: Vec<u8>,
    /// The key's create revision, once a response has confirmed it.
    revision: Option<i64>,
    /// Puts with an unknown outcome. They may still be applied and recreate the key after it is deleted.
    unresolved_puts: i64,
    released: bool,
}

impl QueueEntry {
    /// Joins the queue and waits until this entry is the oldest.
    pub(crate) async fn acquire(session: &Arc<Shared>, name: Vec<u8>, value: Vec<u8>) -> Result<Self, Error> {
        let prefix = queue_prefix(&name);
        let mut entry = Self::new(session, &prefix);
        let outcome = tokio::select! {
            biased;
            error = session.lost() => Err(error),
            outcome = entry.enqueue_and_wait(prefix, value) => outcome,
        };
        outcome.map(|()| entry)
    }

    /// Joins the queue only if it is empty. Fails if that cannot be decided within the store's timeout.
    pub(crate) async fn try_acquire(session: &Arc<Shared>, name: &[u8]) -> Result<Option<Self>, Error> {
        let prefix = queue_prefix(name);
        let mut entry = Self::new(session, &prefix);
        let mut dropped_keys = session.dropped_keys.lock().clone();
        dropped_keys.retain(|key| key.starts_with(&prefix));
        let attempt = async {
            // A guard that this session has just dropped must not count as the holder.
            for key in &dropped_keys {
                delete_key(&session.store, key).await?;
            }
            entry.enqueue(Compare::missing(prefix).prefix(), Vec::new()).await
        };
        let revision = tokio::select! {
            biased;
            error = session.lost() => Err(error),
            outcome = attempt => outcome,
            () = sleep(session.store.0.timeout()) => Err(unavailable("timed out trying to take the lock")),
        }?;
        Ok((revision != 0).then_some(entry))
    }

    fn new(session: &Arc<Shared>, prefix: &[u8]) -> Self {
        let number = session.key_count.fetch_add(1, Ordering::Relaxed);
        let mut key = [prefix, format!("{:x}", session.lease()).as_bytes()].concat();
        // The first key is named as in etcd's clients, which use one key per session and name.
        if number > 0 {
            key.extend_from_slice(format!("-{number}").as_bytes());
        }
        QueueEntry { session: session.clone(), key, revision: None, unresolved_puts: 0, released: false }
    }

    /// Creates the key if `condition` holds, which it must not once the key exists. Returns the key's create revision,
    /// or 0 if there is no key.
    async fn enqueue(&mut self, condition: Compare, value: Vec<u8>) -> Result<i64, Error> {
        let store = &self.session.store.clone();
        let put = PutOptions::new().lease(self.session.lease());
        // Idempotent: a retry finds the key and reads it.
        let txn = Txn::new()
            .when([condition])
            .then([Op::put(&self.key[..], value, put)])
            .or_else([Op::get(&self.key[..], None)]);
        let mut backoff = Backoff::REQUEST.with_jitter(rand::random());
        let response = loop {
            // Count the put first, because this future may be dropped during the call.
            self.unresolved_puts += 1;
            let outcome = store.send_recoverable(txn.clone()).await;
            if !matches!(outcome, Err(Error::UnknownOutcome { .. })) {
                self.unresolved_puts -= 1;
            }
            match outcome {
                Err(error) if error.is_transient() => backoff.wait().await,
                outcome => break outcome.map_err(|error| self.map_lease_error(error))?,
            }
        };
        let revision = create_revision_of(&response);
        self.revision = (revision != 0).then_some(revision);
        Ok(revision)
    }

    async fn enqueue_and_wait(&mut self, prefix: Vec<u8>, value: Vec<u8>) -> Result<(), Error> {
        let revision = self.enqueue(Compare::missing(&self.key[..]), value).await?;
        let store = &self.session.store;
        while let Some((predecessor, seen)) = self.predecessor(&prefix, revision).await? {
            wait_for_delete(store, predecessor, seen).await?;
        }
        match retry_until_available(|| store.get(self.key.clone())).await? {
            Some(kv) if kv.create_revision == revision => Ok(()),
            Some(_) | None => Err(self.deleted_error()),
        }
    }

    /// Returns the newest key created before `revision`, and the revision of the read that found it.
    async fn predecessor(&self, prefix: &[u8], revision: i64) -> Result<Option<(Bytes, i64)>, Error> {
        let (key, range_end) = crate::span::Span::Prefix.bounds(prefix.to_vec());
        let request = RangeRequest {
            key,
            range_end,
            limit: 1,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Create.into(),
            max_create_revision: revision - 1,
            keys_only: true,
            ..RangeRequest::default()
        };
        let response = retry_until_available(|| self.session.store.clone().send_range(request.clone())).await?;
        Ok(response.kvs.into_iter().next().map(|kv| (kv.key, response.revision)))
    }

    /// Waits until the session is lost or the key is deleted, either of which lets the next waiter in.
    pub(crate) async fn lost(&self) -> Error {
        tokio::select! {
            biased;
            error = self.session.lost() => error,
            // If the key cannot be read or watched, only the session can tell.
            Ok(()) = self.wait_until_deleted() => self.deleted_error(),
        }
    }

    async fn wait_until_deleted(&self) -> Result<(), Error> {
        let store = &self.session.store;
        loop {
            let response = retry_until_available(|| store.get_with(self.key.clone(), crate::GetOptions::new())).await?;
            if response.kvs.first().is_none_or(|kv| kv.create_revision != self.revision()) {
                return Ok(());
            }
            wait_for_delete(store, self.key.clone().into(), response.revision).await?;
        }
    }

    fn map_lease_error(&self, error: Error) -> Error {
        if error.is_lease_lost() { lost(self.session.lease(), text::LEASE_NOT_FOUND) } else { error }
    }

    pub(crate) fn deleted_error(&self) -> Error {
        lost(self.session.lease(), "its key was deleted")
    }

    pub(crate) fn session(&self) -> &Arc<Shared> {
        &self.session
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision.unwrap_or_default()
    }

    /// The condition that the key still exists, which for an acquired entry means that it still owns the name.
    pub(crate) fn is_held(&self) -> Compare {
        Compare::create_revision(&self.key[..], Is::Equal, self.revision())
    }

    /// Deletes the key. Returns when the delete completes or the session is lost.
    pub(crate) async fn release(mut self) -> Result<(), Error> {
        let store = self.session.store.clone();
        let key = self.key.clone();
        let outcome = tokio::select! {
            outcome = delete_key(&store, &key) => outcome.map(drop),
            // The key is deleted with its lease.
            _ = self.session.lost() => Ok(()),
        };
        self.released = outcome.is_ok() && self.unresolved_puts == 0;
        outcome
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        let confirmed = self.revision.is_some();
        let unresolved_puts = self.unresolved_puts;
        // If the put was rejected, there is no key, and the delete would be rejected forever.
        if self.released || (!confirmed && unresolved_puts == 0) || self.session.keep_alive.is_stopped() {
            return;
        }
        let store = self.session.store.clone();
        let state = self.session.state.clone();
        let key = self.key.clone();
        let dropped_keys = self.session.dropped_keys.clone();
        dropped_keys.lock().insert(key.clone());
        self.session.runtime.spawn(async move {
            KeyCleanup { store, state, key: key.clone(), confirmed, unresolved_puts }.run().await;
            dropped_keys.lock().remove(&key);
        });
    }
}

/// Deletes the key of a dropped entry. Stops when the session ends, and does not keep the session alive.
struct KeyCleanup {
    store: AnyStore,
    /// The session's keep-alive state.
    state: watch::Receiver<Option<Error>>,
    key: Vec<u8>,
    /// Whether the key's creation was confirmed.
    confirmed: bool,
    unresolved_puts: i64,
}

impl KeyCleanup {
    async fn run(self) {
        let Self { store, mut state, key, confirmed, unresolved_puts } = self;
        let started = Instant::now();
        let delete = async {
            let mut backoff = Backoff::REQUEST.with_jitter(rand::random());
            loop {
                match delete_key(&store, &key).await {
                    Ok(deleted) => {
                        let applied_puts = if confirmed { 0 } else { deleted };
                        if applied_puts >= unresolved_puts || started.elapsed() >= ABANDONED_PUT_TIMEOUT {
                            return;
                        }
                        backoff.wait().await;
                    }
                    // The cause may be mended, like a missing permission, and other waiters are blocked on this key.
                    Err(error) => {
                        tracing::debug!(%error, "failed to delete session key; retrying");
                        sleep(Backoff::BACKGROUND.longest()).await;
                    }
                }
            }
        };
        let session_ended = async {
            // An error means that the session was dropped. Revoking its lease deletes the key.
            let _ = state.wait_for(Option::is_some).await;
        };
        tokio::select! {
            () = delete => {}
            () = session_ended => {}
        }
    }
}

/// The prefix of the keys of all waiters for `name`.
pub(crate) fn queue_prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Retries an idempotent call while the cluster is unavailable or overloaded. Waiting for a lock has no timeout, so it
/// outlasts both.
async fn retry_until_available<T, F: Future<Output = Result<T, Error>>>(
    mut call: impl FnMut() -> F,
) -> Result<T, Error> {
    let mut backoff = Backoff::REQUEST.with_jitter(rand::random());
    loop {
        match call().await {
            Err(error) if error.is_transient() => backoff.wait().await,
            outcome => return outcome,
        }
    }
}

/// Deletes a queue key as soon as the cluster is available. Returns 1 if it existed, and otherwise 0.
async fn delete_key(store: &AnyStore, key: &[u8]) -> Result<i64, Error> {
    let txn = Txn::new().when([Compare::exists(key)]).then([Op::delete(key, None)]);
    Ok(retry_until_available(|| store.send_recoverable(txn.clone())).await?.succeeded.into())
}

/// Returns the create revision of a queue key from the response to its transaction.
fn create_revision_of(response: &TxnResponse) -> i64 {
    match response.responses.first() {
        Some(OpResponse::Get(get)) => get.kvs.first().map_or(0, |kv| kv.create_revision),
        Some(OpResponse::Put(_) | OpResponse::Delete(_) | OpResponse::Txn(_)) | None => response.revision,
    }
}

/// Waits until `key` is deleted after revision `seen`. Also returns on compaction, which may hide the delete.
async fn wait_for_delete(store: &AnyStore, key: Bytes, seen: i64) -> Result<(), Error> {
    let options = WatchOptions::new().no_puts().start_revision(seen + 1);
    let mut watch = match retry_until_available(|| store.watch(key.clone(), options.clone())).await {
        Err(error) if error.is_compacted() => return Ok(()),
        outcome => outcome?,
    };
    loop {
        match watch.next().await {
            Some(Ok(batch)) if batch.events.is_empty() => {}
            Some(Ok(_)) => return Ok(()),
            Some(Err(error)) if error.is_compacted() => return Ok(()),
            Some(Err(error)) => return Err(error),
            None => return Err(unavailable("the runtime is shutting down")),
        }
    }
}
