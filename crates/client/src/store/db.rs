//! [`Db`]: the handle for data. It only adapts arguments, and leaves the work to the modules beside it.

use std::time::{Duration, SystemTime};

use quorate_proto::unix_time::time_to_millis;
#[cfg(feature = "serde")]
use serde::{Serialize, de::DeserializeOwned};

use super::counter::Counters;
use super::{
    AnyStore, Conditional, DeleteOptions, DeleteResponse, Error, GetOptions, GetResponse, Items, KeyValue, LeaderWatch,
    Mirror, PutOptions, PutResponse, Scope, Session, Store, Transaction, Txn, TxnResponse, Watch, WatchOptions, bulk,
    conditional, items, tracked, transaction, ttl,
};
use crate::{KeyVersion, TtlPutResponse};

/// The keys of one keyspace, in a remote cluster or an embedded node. Get one from [`Client::db`](crate::Client::db) or
/// from `Node::db`. Clones are cheap.
///
/// ```
/// # async fn example(db: &quorate_client::Db) -> Result<(), quorate_client::Error> {
/// db.put("greeting", "hello").await?;
/// if let Some(kv) = db.get("greeting").await? {
///     db.delete(&kv.key).await?;
/// }
/// # Ok(())
/// # }
/// ```
///
/// Reads are linearizable unless their options say otherwise. For explicit leases and compaction, import [`Store`].
///
/// # Errors
/// If the response to a write is lost, as in a failover, the call asks the cluster whether it was applied, and returns its
/// true result. That needs Quorate, and a quorum within one more timeout.
///
/// After [`Error::UnknownOutcome`], or if its future is dropped, a write may have been applied. After any other error,
/// it has had no effect.
#[derive(Debug, Clone)]
pub struct Db(AnyStore, Counters);

impl From<AnyStore> for Db {
    fn from(store: AnyStore) -> Self {
        Self(store, Counters::new())
    }
}

impl Store for Db {
    fn to_any(&self) -> AnyStore {
        self.0.clone()
    }
}

impl Db {
    /// The keys under `prefix`. End it with a separator, or `user` also covers `users`.
    pub fn scope(&self, prefix: impl AsRef<[u8]>) -> Scope {
        Scope::new(self.clone(), prefix.as_ref())
    }

    /// A handle whose keys are deleted after `ttl`, which is rounded up to whole seconds and to 1.5 election timeouts.
    ///
    /// A put, also a conditional one, starts the key's TTL anew, unless its options name a lease. [`update`](Self::update),
    /// [`add`](Self::add) and a [transaction](Self::transact) that has read the key leave a running TTL as it is, and start
    /// one for a key that has none. Only [`txn`](Self::txn) ignores the TTL.
    ///
    /// ```
    /// # async fn example(db: &quorate_client::Db) -> Result<(), quorate_client::Error> {
    /// let this_minute = db.with_ttl(std::time::Duration::from_secs(60)).add("requests/ann", 1).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_ttl(&self, ttl: Duration) -> Self {
        Self(AnyStore(self.0.0.clone(), Some(ttl)), self.1.clone())
    }

    pub(super) fn ttl(&self) -> Option<Duration> {
        self.0.1
    }

    /// Reads one key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        self.0.get(key.as_ref().to_vec()).await
    }

    /// Reads the key or the range of keys that `options` select, in one response.
    pub async fn get_with(&self, key: impl AsRef<[u8]>, options: GetOptions) -> Result<GetResponse, Error> {
        self.0.get_with(key.as_ref().to_vec(), options).await
    }

    /// Reads any number of keys at one revision, and returns them in the same order. Fails if that revision is
    /// [compacted](Error::is_compacted) before the last key is read.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<Option<KeyValue>>, Error>> + Send {
        let keys: Vec<_> = keys.into_iter().map(|key| key.as_ref().to_vec()).collect();
        async move { bulk::get(&self.0, &keys).await }
    }

    /// Reads any number of keys under `prefix` at one revision, in order. If that revision is
    /// [compacted](Error::is_compacted) before the last page is read, the stream ends with that error.
    pub async fn scan(&self, prefix: impl AsRef<[u8]>) -> Result<Items<KeyValue>, Error> {
        items::scan(self.to_any(), GetOptions::new().prefix().request(prefix.as_ref().to_vec())).await
    }

    /// Reads the versions of a key that are not compacted, newest first. etcd does
    /// [not implement](Error::is_unimplemented) this.
    pub async fn history(&self, key: impl AsRef<[u8]>) -> Result<Items<KeyVersion>, Error> {
        items::history(self.to_any(), key.as_ref().to_vec()).await
    }

    /// Returns the revision that the keyspace had at `time`, which may be compacted. It has no write from after that
    /// time, and every write from before that second.
    ///
    /// Returns `None` if the keyspace has no record of the time, or the leader's clock jumped around it.
    ///
    /// # Errors
    /// As for [`Db::history`].
    pub async fn revision_at(&self, time: SystemTime) -> Result<Option<i64>, Error> {
        let revision = self.0.0.revision_at(time_to_millis(time)).await?;
        Ok((revision > 0).then_some(revision))
    }

    /// Writes one key, and removes any TTL or lease from it, unless this handle [has a TTL](Self::with_ttl).
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<PutResponse, Error> {
        self.put_with(key, value, PutOptions::new()).await
    }

    /// Writes one key, with options such as the lease of a [`Session`].
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: PutOptions,
    ) -> Result<PutResponse, Error> {
        self.0.put_with(key.as_ref().to_vec(), value.as_ref().to_vec(), options).await
    }

    /// Writes a key that is deleted after `ttl`, which is rounded up to whole seconds and to 1.5 election timeouts.
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<TtlPutResponse, Error> {
        ttl::put(&self.0, key.as_ref().to_vec(), value.as_ref().to_vec(), ttl).await
    }

    /// Writes any number of keys, and returns the revision of the last write, or 0 without keys. If a key is given twice,
    /// its last value counts.
    ///
    /// Up to 100 keys with 1 MiB in all are written atomically, unless the server's limits are lower than by default. More
    /// are written in several revisions, in any order.
    ///
    /// # Errors
    /// Also [`Error::UnknownOutcome`] if only some of the keys were written.
    pub fn put_many(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> impl Future<Output = Result<i64, Error>> + Send {
        let pairs = pairs.into_iter().map(|(key, value)| (key.as_ref().to_vec(), value.as_ref().to_vec()));
        bulk::put(&self.0, pairs.collect())
    }

    /// Writes a key if it does not exist.
    pub async fn create(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Conditional<KeyValue>, Error> {
        self.put_if(key, value, 0).await
    }

    /// Writes a key if its [`mod_revision`](KeyValue::mod_revision) is still `revision`, where 0 stands for a missing key.
    /// The key keeps its TTL or lease, unless this handle [has a TTL](Self::with_ttl).
    pub async fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        revision: i64,
    ) -> Result<Conditional<KeyValue>, Error> {
        conditional::write(&self.0, key.as_ref(), Some(value.as_ref().to_vec()), revision).await
    }

    /// Deletes a key if its [`mod_revision`](KeyValue::mod_revision) is still `revision`.
    pub async fn delete_if(&self, key: impl AsRef<[u8]>, revision: i64) -> Result<Conditional<KeyValue>, Error> {
        conditional::write(&self.0, key.as_ref(), None, revision).await
    }

    /// Adds to a counter exactly once, and returns the new total. A counter is a decimal number, and 0 if its key is
    /// missing. The key keeps its TTL or lease.
    ///
    /// Additions to one key share a write if they wait at the same time, on this handle or its clones and scopes. If the
    /// future is dropped, its addition counts once or not at all.
    ///
    /// # Errors
    /// Also [`Error::InvalidValue`] if the key holds something else, or the total would overflow.
    pub async fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64, Error> {
        self.1.add(&self.0, key.as_ref().to_vec(), amount).await
    }

    /// Starts a key's TTL anew, without a write. Returns `false` if the key does not exist. A key without a TTL stays
    /// permanent, and the keys of one explicit lease are renewed together.
    pub async fn renew(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        ttl::renew(&self.0, key.as_ref().to_vec()).await
    }

    /// Deletes one key. A missing key is not an error.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<DeleteResponse, Error> {
        self.0.delete(key.as_ref().to_vec()).await
    }

    /// Deletes the key or the range of keys that `options` select, in one revision.
    pub async fn delete_with(&self, key: impl AsRef<[u8]>, options: DeleteOptions) -> Result<DeleteResponse, Error> {
        self.0.delete_with(key.as_ref().to_vec(), options).await
    }

    /// Replaces a key's value with what `change` makes of it, exactly once. See [`Store::update`].
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<&[u8]>) -> Option<Vec<u8>> + Send,
    ) -> Result<Option<Vec<u8>>, Error> {
        self.0.update(key.as_ref().to_vec(), change).await
    }

    /// Reads one key, and decodes its value as JSON.
    #[cfg(feature = "serde")]
    pub async fn get_json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.0.get_json(key.as_ref().to_vec()).await
    }

    /// Writes one key, with `value` as JSON.
    #[cfg(feature = "serde")]
    pub async fn put_json<T: Serialize + ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
    ) -> Result<PutResponse, Error> {
        self.0.put_json(key.as_ref().to_vec(), value).await
    }

    /// As [`update`](Self::update), for a JSON value.
    #[cfg(feature = "serde")]
    pub async fn update_json<T: Serialize + DeserializeOwned + Send>(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<T>) -> T + Send,
    ) -> Result<T, Error> {
        self.0.update_json(key.as_ref().to_vec(), change).await
    }

    /// Runs `body`, and commits its writes in one revision. If a key that it read has changed by then, it runs again, so
    /// it must have no other effects. If it fails, nothing is written. A failover is handled as in [`Store::update`].
    ///
    /// ```
    /// # async fn example(db: &quorate_client::Db) -> Result<(), quorate_client::Error> {
    /// db.transact(async |tx| {
    ///     if let Some(job) = tx.get("pending/7").await? {
    ///         tx.delete("pending/7");
    ///         tx.put("running/7", job);
    ///     }
    ///     Ok(())
    /// })
    /// .await
    /// # }
    /// ```
    pub async fn transact<T, F: Future<Output = Result<T, Error>>>(
        &self,
        body: impl FnMut(Transaction) -> F,
    ) -> Result<T, Error> {
        self.try_transact(body).await
    }

    /// As [`transact`](Self::transact), for a closure with its own error type.
    pub async fn try_transact<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        body: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        transaction::run(&self.0, body).await
    }

    /// Executes one of etcd's conditional transactions, in a single request.
    ///
    /// After a lost response, it finds out its result only if `then` has nothing but puts and at most one delete, and
    /// `or_else` only reads.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        let without_ttl = AnyStore(self.0.0.clone(), None);
        if tracked::is_simple(&txn.request) { without_ttl.write_txn(txn).await } else { without_ttl.txn(txn).await }
    }

    /// Watches the key or the range of keys that `options` select. See [`Store::watch`].
    pub async fn watch(&self, key: impl AsRef<[u8]>, options: impl Into<Option<WatchOptions>>) -> Result<Watch, Error> {
        self.0.watch(key.as_ref().to_vec(), options.into()).await
    }

    /// Reads all keys under `prefix` into memory, and keeps that copy current in the background.
    pub async fn mirror(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror, Error> {
        self.0.mirror(prefix.as_ref().to_vec()).await
    }

    /// Starts a [`Session`], for locks, elections and keys that should disappear with this process.
    pub async fn session(&self, ttl_seconds: i64) -> Result<Session, Error> {
        self.0.session(ttl_seconds).await
    }

    /// Returns the key and the value of the leader of an [election](Session::campaign), if it has one.
    pub async fn leader(&self, election: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        self.0.leader(election.as_ref().to_vec()).await
    }

    /// Follows the leader of an [election](Session::campaign).
    pub async fn watch_leader(&self, election: impl AsRef<[u8]>) -> Result<LeaderWatch, Error> {
        self.0.watch_leader(election.as_ref().to_vec()).await
    }
}
