//! Optimistic transactions over several keys: read at one revision, and commit if none of the keys has changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::commit::{Committer, Verdict};
use super::{
    AnyStore, Compare, Decode, Encode, Error, GetOptions, GetResponse, Is, Op, PutOptions, Raw, Scope, Store, Txn, ttl,
};

/// One run of the closure of [`Db::transact`](super::Db::transact). Its reads see one revision and its own writes.
#[derive(Debug)]
pub struct Transaction(Arc<Attempt>);

/// The keys and values of a [`Scope`] within a transaction. Created by [`Transaction::scope`].
///
/// # Errors
/// Each method fails as that of [`Transaction`] does, or with [`Error::InvalidValue`].
#[derive(Debug)]
pub struct TransactionScope<E = Raw> {
    transaction: Transaction,
    scope: Scope<E>,
}

#[derive(Debug)]
struct Attempt {
    store: AnyStore,
    /// Set by the first read.
    revision: OnceCell<i64>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    reads: BTreeMap<Vec<u8>, Read>,
    writes: BTreeMap<Vec<u8>, Write>,
    fences: Vec<Compare>,
    /// Whether a read failed because the revision was compacted.
    is_outdated: bool,
}

#[derive(Debug, Default)]
struct Write {
    /// `None` deletes the key.
    value: Option<Bytes>,
    /// For a key that has no lease to keep.
    ttl: Option<Duration>,
}

/// Both are 0 for a missing key.
#[derive(Debug, Default)]
struct Read {
    mod_revision: i64,
    lease: i64,
}

impl Transaction {
    /// Reads a key's value. The transaction commits only if the key is still the same, or still missing.
    ///
    /// # Errors
    /// As for [`Db::get`](super::Db::get).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        let key = key.as_ref();
        if let Some(written) = self.0.state.lock().writes.get(key) {
            return Ok(written.value.clone());
        }
        let kv = self.0.read(key).await?.kvs.pop();
        let read = kv.as_ref().map(|kv| Read { mod_revision: kv.mod_revision, lease: kv.lease });
        self.0.state.lock().reads.insert(key.to_vec(), read.unwrap_or_default());
        Ok(kv.map(|kv| kv.value))
    }

    /// Writes a key at the commit. A key that the transaction has already read keeps its lease. Any other gets
    /// the [TTL of the handle](super::Db::with_ttl), if that has one.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.0.put(key.as_ref().to_vec(), Bytes::copy_from_slice(value.as_ref()), None);
    }

    /// Deletes a key at the commit.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.0.state.lock().writes.insert(key.as_ref().to_vec(), Write::default());
    }

    /// Reads and writes with the prefix, the encoding and the TTL of `scope`, in this transaction's keyspace.
    pub fn scope<E>(&self, scope: &Scope<E>) -> TransactionScope<E> {
        TransactionScope { transaction: Self(self.0.clone()), scope: scope.clone() }
    }

    /// Commits only if `condition` holds, such as [`LockGuard::is_held`](super::LockGuard::is_held). Otherwise the call
    /// fails with [`Error::Fenced`], and is not retried.
    pub fn fence(&self, condition: Compare) {
        self.0.state.lock().fences.push(condition);
    }

    /// As [`get`](Self::get), with the value decoded as JSON.
    ///
    /// # Errors
    /// Also [`Error::InvalidValue`] if it is not a `T`.
    #[cfg(feature = "serde")]
    pub async fn get_json<T: serde::de::DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        let key = key.as_ref();
        self.get(key).await?.map(|value| super::json::decode(key, &value)).transpose()
    }

    /// As [`put`](Self::put), with the value encoded as JSON.
    ///
    /// # Errors
    /// [`Error::InvalidValue`] if it has no JSON form.
    #[cfg(feature = "serde")]
    pub fn put_json<T: serde::Serialize + ?Sized>(&self, key: impl AsRef<[u8]>, value: &T) -> Result<(), Error> {
        super::json::encode(key.as_ref(), value).map(|value| self.put(key, value))
    }
}

impl<E: Decode + 'static> TransactionScope<E> {
    /// See [`Transaction::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<E::Value>, Error> {
        let key = self.scope.key(key);
        self.transaction.get(&key).await?.map(|value| E::decode(&key, value)).transpose()
    }

    /// See [`Transaction::put`].
    pub fn put<V: ?Sized>(&self, key: impl AsRef<[u8]>, value: &V) -> Result<(), Error>
    where
        E: Encode<V>,
    {
        let key = self.scope.key(key);
        let value = E::encode(&key, value)?;
        self.transaction.0.put(key, value.into(), self.scope.ttl());
        Ok(())
    }

    /// See [`Transaction::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.transaction.delete(self.scope.key(key));
    }
}

impl Attempt {
    fn put(&self, key: Vec<u8>, value: Bytes, ttl: Option<Duration>) {
        self.state.lock().writes.insert(key, Write { value: Some(value), ttl: ttl.or(self.store.1) });
    }

    async fn read(&self, key: &[u8]) -> Result<GetResponse, Error> {
        let mut first = None;
        let read_latest = async {
            let response = self.store.get_with(key, GetOptions::new()).await?;
            Ok::<_, Error>(first.insert(response).revision)
        };
        let revision = *self.revision.get_or_try_init(|| read_latest).await?;
        let response = match first {
            Some(response) => Ok(response),
            None => self.store.get_with(key, GetOptions::new().revision(revision)).await,
        };
        response.inspect_err(|error| self.state.lock().is_outdated |= error.is_compacted())
    }

    /// Returns false after a conflict.
    async fn commit(&self, state: State, committer: &mut Committer<'_>) -> Result<bool, Error> {
        let State { reads, writes, fences, .. } = state;
        let Some(first_written) = writes.keys().next() else {
            return self.check_fences(fences).await.map(|()| true);
        };
        let key = reads.keys().next().unwrap_or(first_written);
        let revision = match self.revision.get() {
            Some(revision) => *revision,
            None => self.read(key).await?.revision,
        };
        let mut txn = Txn::new().when(fences.clone());
        for (key, read) in &reads {
            txn = txn.when([Compare::mod_revision(key.clone(), Is::Equal, read.mod_revision)]);
        }
        let kept_lease = |key: &Vec<u8>| reads.get(key).map_or(0, |read| read.lease);
        let ttls = writes.iter().map(|(key, write)| write.ttl.filter(|_| kept_lease(key) == 0)).collect();
        let granted = ttl::grant_each(&self.store, ttls).await?;
        for ((key, write), &granted) in writes.iter().zip(&granted) {
            let options = PutOptions::new().lease(if granted == 0 { kept_lease(key) } else { granted });
            txn = txn.then([match &write.value {
                Some(value) => Op::put(key.clone(), value.clone(), options),
                None => Op::delete(key.clone(), None),
            }]);
        }
        let was_applied = committer.commit(txn, key, revision).await.map(|verdict| verdict != Verdict::NotApplied);
        ttl::discard_unused(&self.store, &granted, was_applied.as_ref().copied()).await;
        if was_applied? {
            return Ok(true);
        }
        self.check_fences(fences).await.map(|()| false)
    }

    async fn check_fences(&self, fences: Vec<Compare>) -> Result<(), Error> {
        let all_hold = fences.is_empty() || self.store.txn(Txn::new().when(fences)).await?.succeeded;
        if all_hold { Ok(()) } else { Err(Error::Fenced) }
    }
}

pub(super) async fn run<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
    store: &AnyStore,
    mut body: impl FnMut(Transaction) -> F,
) -> Result<T, E> {
    let mut committer = Committer::new(store);
    loop {
        let attempt = Arc::new(Attempt { store: store.clone(), revision: OnceCell::new(), state: Mutex::default() });
        let value = match body(Transaction(attempt.clone())).await {
            _ if attempt.state.lock().is_outdated => continue,
            outcome => outcome?,
        };
        let state = std::mem::take(&mut *attempt.state.lock());
        if attempt.commit(state, &mut committer).await? {
            return Ok(value);
        }
    }
}
