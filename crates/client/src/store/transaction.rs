//! Optimistic transactions over several keys: read at one revision, and commit if none of the keys has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::commit::Committer;
use super::{AnyStore, Compare, Error, GetOptions, GetResponse, Is, Op, PutOptions, Store, Txn};

/// One run of the closure of [`Db::transact`](super::Db::transact). Its reads see one revision and its own writes.
#[derive(Debug)]
pub struct Transaction(Arc<Attempt>);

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
    /// `None` deletes the key.
    writes: BTreeMap<Vec<u8>, Option<Bytes>>,
    fences: Vec<Compare>,
    /// Whether a read failed because the revision was compacted.
    is_outdated: bool,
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
            return Ok(written.clone());
        }
        let kv = self.0.read(key).await?.kvs.pop();
        let read = kv.as_ref().map(|kv| Read { mod_revision: kv.mod_revision, lease: kv.lease });
        self.0.state.lock().reads.insert(key.to_vec(), read.unwrap_or_default());
        Ok(kv.map(|kv| kv.value))
    }

    /// Writes a key at the commit. A key that the transaction has already read keeps its lease.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.0.state.lock().writes.insert(key.as_ref().to_vec(), Some(Bytes::copy_from_slice(value.as_ref())));
    }

    /// Deletes a key at the commit.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.0.state.lock().writes.insert(key.as_ref().to_vec(), None);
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

impl Attempt {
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
        for (key, value) in &writes {
            let options = PutOptions::new().lease(reads.get(key).map_or(0, |read| read.lease));
            txn = txn.then([match value {
                Some(value) => Op::put(key.clone(), value.clone(), options),
                None => Op::delete(key.clone(), None),
            }]);
        }
        if committer.commit(txn, key, revision).await? {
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
