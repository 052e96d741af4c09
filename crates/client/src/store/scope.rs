//! [`Scope`]: the keys under one prefix, with values of one type.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;

use super::{
    Conditional, Db, Decode, DeleteResponse, Encode, Error, EventKind, GetOptions, Items, KeyValue, Mirror, PutOptions,
    PutResponse, Raw, Store, WatchOptions, items, update,
};
use crate::TtlPutResponse;

/// The keys under a prefix, created by [`Db::scope`]. Keys in its arguments and results lack the prefix, and values are
/// in the encoding `E`. Clones are cheap.
///
/// # Errors
/// Each method fails as that of [`Db`] does, or with [`Error::InvalidValue`].
pub struct Scope<E = Raw> {
    db: Db,
    prefix: Bytes,
    encoding: PhantomData<fn() -> E>,
}

/// A key of a [`Scope`], with its value. From a watch, the value is an `Option` that is `None` for a deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry<V> {
    /// The key, without the prefix.
    pub key: Bytes,
    /// The decoded value.
    pub value: V,
    /// The revision of the write.
    pub revision: i64,
}

impl Scope {
    pub(super) fn new(db: Db, prefix: &[u8]) -> Self {
        Self { db, prefix: Bytes::copy_from_slice(prefix), encoding: PhantomData }
    }

    /// Reads and writes the values as the JSON of a `T`.
    #[cfg(feature = "serde")]
    pub fn json<T>(self) -> Scope<super::Json<T>> {
        self.encoded()
    }

    /// Reads and writes the values with your own [`Decode`] and [`Encode`].
    pub fn encoded<E>(self) -> Scope<E> {
        Scope { db: self.db, prefix: self.prefix, encoding: PhantomData }
    }
}

impl<E: Decode + 'static> Scope<E> {
    /// The whole key, as [`Db`] and its transactions take it.
    pub fn key(&self, key: impl AsRef<[u8]>) -> Vec<u8> {
        [&self.prefix, key.as_ref()].concat()
    }

    /// The part of this scope under a further prefix.
    pub fn scope(&self, prefix: impl AsRef<[u8]>) -> Self {
        Self { prefix: self.key(prefix).into(), ..self.clone() }
    }

    /// The same scope, with a TTL for the keys that it writes. See [`Db::with_ttl`].
    #[must_use]
    pub fn with_ttl(&self, ttl: Duration) -> Self {
        Self { db: self.db.with_ttl(ttl), ..self.clone() }
    }

    pub(super) fn ttl(&self) -> Option<Duration> {
        self.db.ttl()
    }

    /// Reads one value.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<E::Value>, Error> {
        self.db.get(self.key(key)).await?.map(|kv| E::decode(&kv.key, kv.value)).transpose()
    }

    /// Reads one value with its revision, for [`put_if`](Self::put_if) and [`delete_if`](Self::delete_if).
    pub async fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry<E::Value>>, Error> {
        self.db.get(self.key(key)).await?.map(|kv| self.decode(&kv)).transpose()
    }

    /// See [`Db::get_many`].
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<Option<E::Value>>, Error>> + Send {
        let keys: Vec<_> = keys.into_iter().map(|key| self.key(key)).collect();
        async move {
            let found = self.db.get_many(keys).await?;
            found.into_iter().map(|kv| kv.map(|kv| E::decode(&kv.key, kv.value)).transpose()).collect()
        }
    }

    /// Writes one value.
    pub async fn put<V: ?Sized>(&self, key: impl AsRef<[u8]>, value: &V) -> Result<PutResponse, Error>
    where
        E: Encode<V>,
    {
        self.put_with(key, value, PutOptions::new()).await
    }

    /// Writes one value, with options such as a lease.
    pub async fn put_with<V: ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &V,
        options: PutOptions,
    ) -> Result<PutResponse, Error>
    where
        E: Encode<V>,
    {
        let key = self.key(key);
        self.db.put_with(&key, E::encode(&key, value)?, options).await
    }

    /// See [`Db::put_with_ttl`].
    pub async fn put_with_ttl<V: ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &V,
        ttl: Duration,
    ) -> Result<TtlPutResponse, Error>
    where
        E: Encode<V>,
    {
        let key = self.key(key);
        self.db.put_with_ttl(&key, E::encode(&key, value)?, ttl).await
    }

    /// See [`Db::put_many`]. If a value cannot be encoded, nothing is written.
    pub fn put_many<V>(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, V)>,
    ) -> impl Future<Output = Result<i64, Error>> + Send
    where
        E: Encode<V>,
    {
        let encoded = pairs.into_iter().map(|(key, value)| {
            let key = self.key(key);
            E::encode(&key, &value).map(|value| (key, value))
        });
        let encoded: Result<Vec<_>, Error> = encoded.collect();
        async move { self.db.put_many(encoded?).await }
    }

    /// Writes a value if its key does not exist.
    pub async fn create<V: ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &V,
    ) -> Result<Conditional<Entry<E::Value>>, Error>
    where
        E: Encode<V>,
    {
        self.put_if(key, value, 0).await
    }

    /// Writes a value if its key is still at the [revision of an entry](Entry::revision). See [`Db::put_if`].
    pub async fn put_if<V: ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &V,
        revision: i64,
    ) -> Result<Conditional<Entry<E::Value>>, Error>
    where
        E: Encode<V>,
    {
        let key = self.key(key);
        self.db.put_if(&key, E::encode(&key, value)?, revision).await?.decode(|kv| self.decode(&kv))
    }

    /// Deletes a key if it is still at the [revision of an entry](Entry::revision).
    pub async fn delete_if(&self, key: impl AsRef<[u8]>, revision: i64) -> Result<Conditional<Entry<E::Value>>, Error> {
        self.db.delete_if(self.key(key), revision).await?.decode(|kv| self.decode(&kv))
    }

    /// Adds to a counter, and returns the new total. See [`Db::add`]. A scope of JSON integers can read it.
    pub async fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64, Error> {
        self.db.add(self.key(key), amount).await
    }

    /// See [`Db::renew`].
    pub async fn renew(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.db.renew(self.key(key)).await
    }

    /// Deletes one key.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<DeleteResponse, Error> {
        self.db.delete(self.key(key)).await
    }

    /// Replaces a value with what `change` makes of it, and returns the new one. See [`Db::update`].
    pub async fn update<V>(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<E::Value>) -> V,
    ) -> Result<E::Value, Error>
    where
        E: Encode<V>,
    {
        update::run_typed::<E, V>(self.db.to_any(), self.key(key), change).await
    }

    /// Reads all entries at one revision, in key order. See [`Db::scan`].
    pub async fn scan(&self) -> Result<Items<Entry<E::Value>>, Error> {
        Ok(self.entries(self.db.scan(&self.prefix).await?))
    }

    /// As [`scan`](Self::scan), for the keys from `start` up to, but not including, `end`.
    pub async fn range(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Result<Items<Entry<E::Value>>, Error> {
        let range = GetOptions::new().range_end(self.key(end)).request(self.key(start));
        Ok(self.entries(items::scan(self.db.to_any(), range).await?))
    }

    /// Reports every change after the revision `after`, such as that of a [scan](Items::revision), or with `None` from
    /// now on. See [`Db::watch`].
    pub async fn watch(&self, after: impl Into<Option<i64>>) -> Result<Items<Entry<Option<E::Value>>>, Error> {
        let after = after.into();
        let options = WatchOptions::new().prefix().start_revision(after.map_or(0, |after| after.saturating_add(1)));
        let watch = self.db.watch(&self.prefix, options).await?;
        let events = Items::new(after.unwrap_or(watch.created_revision()), watch.map_ok(|batch| batch.events));
        let scope = self.clone();
        Ok(events.convert(move |event| {
            let value = (event.kind == EventKind::Put).then(|| E::decode(&event.kv.key, event.kv.value.clone()));
            Ok(scope.entry(&event.kv, value.transpose()?))
        }))
    }

    /// Copies the scope into memory, and keeps that copy current. See [`Mirror`].
    pub async fn mirror(&self) -> Result<ScopeMirror<E>, Error> {
        Ok(ScopeMirror { mirror: self.db.mirror(&self.prefix).await?, scope: self.clone() })
    }

    fn entries(&self, kvs: Items<KeyValue>) -> Items<Entry<E::Value>> {
        let scope = self.clone();
        kvs.convert(move |kv| scope.decode(&kv))
    }

    fn decode(&self, kv: &KeyValue) -> Result<Entry<E::Value>, Error> {
        Ok(self.entry(kv, E::decode(&kv.key, kv.value.clone())?))
    }

    fn entry<V>(&self, kv: &KeyValue, value: V) -> Entry<V> {
        Entry { key: kv.key.slice(self.prefix.len().min(kv.key.len())..), value, revision: kv.mod_revision }
    }
}

impl<E> Clone for Scope<E> {
    fn clone(&self) -> Self {
        Self { db: self.db.clone(), prefix: self.prefix.clone(), encoding: PhantomData }
    }
}

impl<E> fmt::Debug for Scope<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scope").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

/// A [`Mirror`] with the keys and values of its [`Scope`]. Each read decodes the values that it returns.
#[derive(Debug)]
pub struct ScopeMirror<E = Raw> {
    mirror: Mirror,
    scope: Scope<E>,
}

impl<E: Decode + 'static> ScopeMirror<E> {
    /// Looks up a value.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<E::Value>, Error> {
        self.mirror.get(self.scope.key(key)).map(|kv| E::decode(&kv.key, kv.value)).transpose()
    }

    /// All entries of one revision, in key order. Fails if any value is invalid.
    pub fn entries(&self) -> Result<Vec<Entry<E::Value>>, Error> {
        self.mirror.entries().iter().map(|kv| self.scope.decode(kv)).collect()
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.mirror.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.mirror.is_empty()
    }

    /// See [`Mirror::changed`].
    pub async fn changed(&mut self) -> Result<(), Error> {
        self.mirror.changed().await
    }

    /// See [`Mirror::wait_for`].
    pub async fn wait_for(&self, revision: i64) -> Result<(), Error> {
        self.mirror.wait_for(revision).await
    }

    /// See [`Mirror::sync`].
    pub async fn sync(&self) -> Result<(), Error> {
        self.mirror.sync().await
    }
}

impl<E> Clone for ScopeMirror<E> {
    fn clone(&self) -> Self {
        Self { mirror: self.mirror.clone(), scope: self.scope.clone() }
    }
}
