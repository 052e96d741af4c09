//! Read-modify-write of one key, by compare-and-swap on its revision.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::commit::{Committer, Verdict};
use super::{AnyStore, Compare, Decode, Encode, Error, GetOptions, Is, KeyValue, Op, PutOptions, Store, Txn, ttl};

/// How often a waiting call checks that its queue moves.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Lines up the updates that one client makes to each key. Otherwise every round of `n` tasks would put `n`
/// transactions in the log, for one success.
#[derive(Debug, Clone, Default)]
pub struct UpdateQueues(Arc<Mutex<BTreeMap<Vec<u8>, Weak<Queue>>>>);

/// The updates of one key. It exists while any of them runs.
#[derive(Debug)]
pub struct Queue {
    turn: tokio::sync::Mutex<()>,
    turns_begun: AtomicU64,
    key: Vec<u8>,
    queues: UpdateQueues,
}

impl UpdateQueues {
    /// The queue for `key`.
    pub fn of(&self, key: &[u8]) -> Arc<Queue> {
        let mut queues = self.0.lock();
        queues.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Queue {
                turn: tokio::sync::Mutex::default(),
                turns_begun: AtomicU64::new(0),
                key: key.to_vec(),
                queues: self.clone(),
            });
            queues.insert(key.to_vec(), Arc::downgrade(&queue));
            queue
        })
    }
}

impl Queue {
    /// Gives up if the call in front is stuck in an outage, or is no longer polled. The queue only saves conflicts.
    pub(super) async fn wait_for_turn(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let mut turn = pin!(self.turn.lock());
        loop {
            let turns_begun = self.turns_begun.load(Relaxed);
            if let Ok(turn) = timeout(STALL_CHECK_INTERVAL, &mut turn).await {
                self.turns_begun.fetch_add(1, Relaxed);
                return Some(turn);
            }
            if self.turns_begun.load(Relaxed) == turns_begun {
                return None;
            }
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        // Another task may have replaced it already.
        if queues.get(&self.key).is_some_and(|queue| queue.strong_count() == 0) {
            queues.remove(&self.key);
        }
    }
}

/// A key as it was at one revision.
pub(super) struct Seen {
    revision: i64,
    kv: Option<KeyValue>,
}

/// The result of [`Seen::swap`].
pub(super) enum Swap {
    /// With the key's new state, if that is known.
    Applied(Option<Seen>),
    Conflict,
}

impl Seen {
    pub(super) async fn read(store: &AnyStore, key: &[u8]) -> Result<Self, Error> {
        let mut read = store.get_with(key, GetOptions::new()).await?;
        Ok(Self { revision: read.revision, kv: read.kvs.pop() })
    }

    pub(super) fn value(&self) -> Option<&[u8]> {
        self.kv.as_ref().map(|kv| &kv.value[..])
    }

    /// Writes `new`, or with `None` deletes the key, unless it has changed. The key keeps its lease, or else gets the
    /// handle's TTL.
    pub(super) async fn swap(
        self,
        store: &AnyStore,
        committer: &mut Committer<'_>,
        key: &[u8],
        new: Option<Vec<u8>>,
    ) -> Result<Swap, Error> {
        // A missing key has revision 0 and no lease.
        let current = self.kv.unwrap_or_default();
        let granted = ttl::grant_for(store, store.1.filter(|_| new.is_some() && current.lease == 0)).await?;
        let lease = if granted == 0 { current.lease } else { granted };
        let write = match new.clone() {
            Some(value) => Op::put(key, value, PutOptions::new().lease(lease)),
            None => Op::delete(key, None),
        };
        let is_unchanged = Compare::mod_revision(key, Is::Equal, current.mod_revision);
        let outcome = committer.commit(Txn::new().when([is_unchanged]).then([write]), key, self.revision).await;
        ttl::discard_unused(store, &[granted], outcome.as_ref().map(|verdict| *verdict != Verdict::NotApplied)).await;
        let Verdict::Applied { revision } = outcome? else { return Ok(Swap::Conflict) };
        Ok(Swap::Applied(revision.map(|revision| {
            let kv = new.map(|value| KeyValue { value: value.into(), mod_revision: revision, lease, ..current });
            Self { revision, kv }
        })))
    }
}

pub(super) async fn run<E: From<Error>>(
    store: AnyStore,
    key: Vec<u8>,
    mut change: impl FnMut(Option<&[u8]>) -> Result<Option<Vec<u8>>, E>,
) -> Result<Option<Vec<u8>>, E> {
    let mut committer = Committer::new(&store);
    let queue = store.0.update_queue(&key);
    let _turn = queue.wait_for_turn().await;
    loop {
        let seen = Seen::read(&store, &key).await?;
        let new = change(seen.value())?;
        if new.as_deref() == seen.value() {
            return Ok(new);
        }
        if let Swap::Applied(_) = seen.swap(&store, &mut committer, &key, new.clone()).await? {
            return Ok(new);
        }
    }
}

/// As [`run`], with the values in the encoding `E`.
pub(super) async fn run_typed<E: Decode + Encode<V>, V>(
    store: AnyStore,
    key: Vec<u8>,
    mut change: impl FnMut(Option<E::Value>) -> V,
) -> Result<E::Value, Error> {
    let decode = |stored: &[u8]| E::decode(&key, Bytes::copy_from_slice(stored));
    let change_bytes = |old: Option<&[u8]>| {
        let new = match old {
            Some(stored) => E::encode_update(&key, &change(Some(decode(stored)?)), stored)?,
            None => E::encode(&key, &change(None))?,
        };
        // A type may write what it cannot read, and then no later update would work.
        decode(&new).map(|_| Some(new))
    };
    let stored = run(store, key.clone(), change_bytes).await?;
    E::decode(&key, stored.unwrap_or_default().into())
}
