//! One API for a remote cluster and an embedded keyspace.
//!
//! Both return a [`Db`], and `quorate-node` re-exports this module. A function that takes a `Db` can run against an
//! embedded node in a test, and a cluster in production:
//!
//! ```
//! use quorate_client::store::{Db, Error};
//!
//! async fn claim(db: &Db, job: &str, worker: &str) -> Result<bool, Error> {
//!     Ok(db.create(job, worker).await?.is_applied())
//! }
//! ```
//!
//! `Db` is built on the [`Store`] trait, which `Client` and `Keyspace` implement too. Those two have methods of their
//! own with names such as `get`, which Rust prefers to the trait's.

mod bulk;
mod commit;
mod conditional;
mod counter;
mod db;
mod encoding;
#[cfg(feature = "serde")]
mod finite;
mod items;
#[cfg(feature = "serde")]
mod json;
mod leader;
mod mirror;
#[doc(hidden)]
pub mod provider;
mod remote;
mod scope;
mod tracked;
mod transaction;
mod ttl;
#[cfg(feature = "serde")]
mod unknown_fields;
mod update;

use std::sync::Arc;
use std::time::Duration;

pub use bytes::Bytes;
#[cfg(feature = "serde")]
use serde::{Serialize, de::DeserializeOwned};

pub use self::conditional::Conditional;
pub use self::db::Db;
pub use self::encoding::{Decode, Encode, Raw};
pub use self::items::Items;
#[cfg(feature = "serde")]
pub use self::json::{Json, from_json};
pub use self::leader::LeaderWatch;
pub use self::mirror::Mirror;
use self::provider::Provider;
pub use self::scope::{Entry, Scope, ScopeMirror};
pub use self::transaction::{Transaction, TransactionScope};
pub use crate::{
    Batch, Code, Compare, DeleteOptions, DeleteResponse, Error, Event, EventKind, GetOptions, GetResponse,
    GrantedLease, Is, KeepAlive, KeyValue, KeyVersion, Leadership, LeaseInfo, LockGuard, Op, OpResponse, PutOptions,
    PutResponse, Session, SortBy, TtlPutResponse, Txn, TxnResponse, Watch, WatchOptions,
};

/// A [`Store`] of either kind, for struct fields and for choosing at run time. Clones are cheap.
#[derive(Debug, Clone)]
pub struct AnyStore(
    pub(crate) Arc<dyn Provider>,
    /// See [`Db::with_ttl`].
    Option<Duration>,
);

impl Store for AnyStore {
    fn to_any(&self) -> AnyStore {
        self.clone()
    }
}

/// Keys, transactions, watches, leases, locks and elections of one keyspace.
///
/// Reads are linearizable unless their options say otherwise.
///
/// # Errors
/// After [`Error::Rejected`] and [`Error::Unavailable`], a call has had no effect. After [`Error::UnknownOutcome`], a
/// write may have been applied.
pub trait Store: Clone + Send + Sync + 'static {
    /// Erases the type. To implement the trait for a wrapper, return this of the store inside it.
    fn to_any(&self) -> AnyStore;

    /// Reads one key.
    fn get(&self, key: impl Into<Vec<u8>>) -> impl Future<Output = Result<Option<KeyValue>, Error>> + Send {
        let key = key.into();
        async move { Ok(self.get_with(key, GetOptions::new()).await?.kvs.pop()) }
    }

    /// Reads the key or the range of keys that `options` select.
    fn get_with(
        &self,
        key: impl Into<Vec<u8>>,
        options: GetOptions,
    ) -> impl Future<Output = Result<GetResponse, Error>> + Send {
        self.to_any().send_range(options.request(key.into()))
    }

    /// Writes one key.
    fn put(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> impl Future<Output = Result<PutResponse, Error>> + Send {
        self.put_with(key, value, PutOptions::new())
    }

    /// Writes one key, with options such as a lease.
    fn put_with(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        options: PutOptions,
    ) -> impl Future<Output = Result<PutResponse, Error>> + Send {
        self.to_any().send_put(options.request(key.into(), value.into()))
    }

    /// Deletes one key. A missing key is not an error.
    fn delete(&self, key: impl Into<Vec<u8>>) -> impl Future<Output = Result<DeleteResponse, Error>> + Send {
        self.delete_with(key, DeleteOptions::new())
    }

    /// Deletes the key or the range of keys that `options` select, in one revision.
    fn delete_with(
        &self,
        key: impl Into<Vec<u8>>,
        options: DeleteOptions,
    ) -> impl Future<Output = Result<DeleteResponse, Error>> + Send {
        self.to_any().send_delete(options.request(key.into()))
    }

    /// Executes a transaction atomically.
    fn txn(&self, txn: Txn) -> impl Future<Output = Result<TxnResponse, Error>> + Send {
        txn.execute(self.to_any())
    }

    /// Replaces a key's value with what `change` makes of it, and returns the new value. `None` stands for a missing
    /// key, so returning it deletes the key.
    ///
    /// If another writer gets there first, `change` runs again on that writer's value. The key keeps its lease, and
    /// nothing is written if the value stays the same.
    ///
    /// If a response is lost, as in a failover, the call asks the cluster whether the write was applied, and tries again
    /// only if it was not. [`Error::UnknownOutcome`] remains if no quorum responds within another timeout, and with
    /// etcd or members of version 0.2.0.
    ///
    /// ```
    /// # async fn example(db: &impl quorate_client::store::Store) -> Result<(), quorate_client::Error> {
    /// db.update("log", |old| Some([old.unwrap_or_default(), b"started\n"].concat())).await?;
    /// # Ok(())
    /// # }
    /// ```
    fn update(
        &self,
        key: impl Into<Vec<u8>>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<Vec<u8>> + Send,
    ) -> impl Future<Output = Result<Option<Vec<u8>>, Error>> + Send {
        self.try_update(key, move |old| Ok(change(old)))
    }

    /// As [`update`](Store::update), but `change` can fail, which leaves the key as it is.
    fn try_update<E: From<Error> + Send>(
        &self,
        key: impl Into<Vec<u8>>,
        change: impl FnMut(Option<&[u8]>) -> Result<Option<Vec<u8>>, E> + Send,
    ) -> impl Future<Output = Result<Option<Vec<u8>>, E>> + Send {
        update::run(self.to_any(), key.into(), change)
    }

    /// Reads one key and decodes its value as JSON. Fails with [`Error::InvalidValue`] if that is not a `T`.
    #[cfg(feature = "serde")]
    fn get_json<T: DeserializeOwned>(
        &self,
        key: impl Into<Vec<u8>>,
    ) -> impl Future<Output = Result<Option<T>, Error>> + Send {
        let key = key.into();
        async move { self.get(key).await?.as_ref().map(from_json).transpose() }
    }

    /// Writes one key, with `value` as JSON. Fails with [`Error::InvalidValue`] if it contains NaN or an infinity.
    #[cfg(feature = "serde")]
    fn put_json<T: Serialize + ?Sized>(
        &self,
        key: impl Into<Vec<u8>>,
        value: &T,
    ) -> impl Future<Output = Result<PutResponse, Error>> + Send {
        self.put_json_with(key, value, PutOptions::new())
    }

    /// As [`put_json`](Store::put_json), with options such as a lease.
    #[cfg(feature = "serde")]
    fn put_json_with<T: Serialize + ?Sized>(
        &self,
        key: impl Into<Vec<u8>>,
        value: &T,
        options: PutOptions,
    ) -> impl Future<Output = Result<PutResponse, Error>> + Send {
        let key = key.into();
        let value = json::encode(&key, value);
        async move { self.put_with(key, value?, options).await }
    }

    /// As [`update`](Store::update), for a JSON value. A stored value that is not a `T` fails with
    /// [`Error::InvalidValue`], and stays as it is. Fields that `T` does not know are kept; see [`Json`].
    ///
    /// ```
    /// # async fn example(db: &impl quorate_client::store::Store) -> Result<(), quorate_client::Error> {
    /// let visits = db.update_json("visits", |old: Option<u64>| old.unwrap_or(0) + 1).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "serde")]
    fn update_json<T: Serialize + DeserializeOwned + Send>(
        &self,
        key: impl Into<Vec<u8>>,
        change: impl FnMut(Option<T>) -> T + Send,
    ) -> impl Future<Output = Result<T, Error>> + Send {
        update::run_typed::<Json<T>, T>(self.to_any(), key.into(), change)
    }

    /// Discards the history before `revision`.
    fn compact(&self, revision: i64) -> impl Future<Output = Result<(), Error>> + Send {
        async move { self.to_any().0.compact(revision).await }
    }

    /// Watches the key or the range of keys that `options` select. Pass `None` to watch one key from now on.
    ///
    /// The watch survives failures of members without gaps or duplicates. If the events that it needs are compacted,
    /// it ends with [`Error::WatchCompacted`].
    fn watch(
        &self,
        key: impl Into<Vec<u8>>,
        options: impl Into<Option<WatchOptions>>,
    ) -> impl Future<Output = Result<Watch, Error>> + Send {
        let request = options.into().unwrap_or_default().request(key.into());
        async move { self.to_any().0.watch(request).await }
    }

    /// Reads all keys under `prefix` into memory, and keeps that copy current in the background.
    fn mirror(&self, prefix: impl Into<Vec<u8>>) -> impl Future<Output = Result<Mirror, Error>> + Send {
        Mirror::start(self.to_any(), prefix.into())
    }

    /// Grants a lease of at least `ttl_seconds`. Attach keys to it with [`PutOptions::lease`].
    fn lease_grant(&self, ttl_seconds: i64) -> impl Future<Output = Result<GrantedLease, Error>> + Send {
        async move { ttl::grant(&self.to_any(), ttl_seconds).await }
    }

    /// Revokes a lease, and deletes its keys in one revision.
    fn lease_revoke(&self, id: i64) -> impl Future<Output = Result<(), Error>> + Send {
        async move { ttl::revoke(&self.to_any(), id).await }
    }

    /// Returns a lease's remaining TTL and its keys, or `None` if it does not exist.
    fn lease_time_to_live(&self, id: i64) -> impl Future<Output = Result<Option<LeaseInfo>, Error>> + Send {
        async move { self.to_any().0.lease_time_to_live(id, true).await.map(LeaseInfo::from_wire) }
    }

    /// Renews a lease in the background, three times per TTL, until the result is dropped.
    fn lease_keep_alive(&self, id: i64) -> impl Future<Output = Result<KeepAlive, Error>> + Send {
        KeepAlive::start(self.to_any(), id)
    }

    /// Starts a [`Session`]: a lease that is renewed in the background, for [locks](Session::lock),
    /// [elections](Session::campaign) and keys that should disappear with this process.
    fn session(&self, ttl_seconds: i64) -> impl Future<Output = Result<Session, Error>> + Send {
        Session::start(self.to_any(), ttl_seconds)
    }

    /// Returns the key and the value of the leader of an [election](Session::campaign), if it has one.
    fn leader(&self, election: impl Into<Vec<u8>>) -> impl Future<Output = Result<Option<KeyValue>, Error>> + Send {
        leader::current(self.to_any(), election.into())
    }

    /// Follows the leader of an [election](Session::campaign).
    fn watch_leader(&self, election: impl Into<Vec<u8>>) -> impl Future<Output = Result<LeaderWatch, Error>> + Send {
        LeaderWatch::start(self.to_any(), election.into())
    }
}
