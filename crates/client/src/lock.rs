//! Distributed locks. Each lock has at most one holder at a time.

use crate::session::{QueueEntry, Session};
use crate::{Compare, Error};

impl Session {
    /// Waits until this call holds the lock `name`.
    ///
    /// Calls acquire the lock in order of arrival. The lock is not reentrant: a second call on the same session also
    /// waits. There is no timeout while the session is alive, and the call outlasts outages and overloads. Dropping the
    /// future leaves the queue.
    ///
    /// Every key under `name/` counts as a waiter, so keep data and other locks out of that prefix.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if the session is lost, or [`Error::Rejected`] if the server rejects a request.
    pub async fn lock(&self, name: impl Into<Vec<u8>>) -> Result<LockGuard, Error> {
        Ok(LockGuard { entry: QueueEntry::acquire(&self.shared, name.into(), Vec::new()).await? })
    }

    /// Takes the lock `name` if it is free, and returns `None` if it has a holder, which may be this session.
    ///
    /// # Errors
    /// As for [`lock`](Session::lock), or [`Error::Unavailable`] if the cluster does not respond in time.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Option<LockGuard>, Error> {
        let name = name.as_ref();
        Ok(QueueEntry::try_acquire(&self.shared, name).await?.map(|entry| LockGuard { entry }))
    }
}

/// A held lock. It is released on [`unlock`](LockGuard::unlock), on drop (in the background), or when the session ends.
///
/// A process that is paused for longer than the session's TTL loses the lock without noticing. To protect an external
/// resource, send [`token`](LockGuard::token) with each request and have the resource reject tokens lower than the
/// highest it has seen. To protect keys in the same cluster, add [`is_held`](LockGuard::is_held) to the transaction:
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::{Op, Txn};
///
/// let session = client.session(10).await?;
/// let lock = session.lock("locks/cleanup").await?;
/// let txn = Txn::new().when([lock.is_held()]).then([Op::put("jobs/status", "done", None)]);
/// let written = client.txn(txn).await?.succeeded;
/// lock.unlock().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct LockGuard {
    entry: QueueEntry,
}

impl LockGuard {
    /// The key that represents the lock while it is held.
    pub fn key(&self) -> &[u8] {
        self.entry.key()
    }

    /// The fencing token, which is greater than that of every earlier holder of this lock.
    pub fn token(&self) -> i64 {
        self.entry.revision()
    }

    /// A [`Txn`](crate::Txn) condition that holds while this guard owns the lock.
    pub fn is_held(&self) -> Compare {
        self.entry.is_held()
    }

    /// Waits until the session is lost or the key is deleted, which releases the lock, and returns the reason.
    /// Each call watches the key, so keep the future across the rounds of a loop.
    pub async fn lost(&self) -> Error {
        self.entry.lost().await
    }

    /// Releases the lock. While the cluster is unavailable, this waits until the session is lost.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the server rejects the request. The client then retries in the background.
    pub async fn unlock(self) -> Result<(), Error> {
        self.entry.release().await
    }
}
