//! A copy of a prefix in memory: a list, and the events of a watch that began before it.
//!
//! The copy always equals the prefix at one revision. A revision that arrives in several batches is applied only once
//! it is complete, and a new list replaces the old copy at once. The prefix is listed again after every broken
//! connection, because nothing shows whether the server then has the same database.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::RangeRequest;
use tokio::sync::watch;

use super::{AnyStore, Code, Error, Event, EventKind, GetOptions, KeyValue, Store, Watch, WatchOptions, items};
use crate::watch::unavailable;

/// How long [`Mirror::wait_for`] waits for an event before it asks the store whether one is due.
const EVENT_WAIT: Duration = Duration::from_millis(250);

/// All keys under a prefix, kept current in the background. Created by [`Store::mirror`].
///
/// Reads need no request, and show all of a transaction or none of it. They are not linearizable: while the store is
/// unreachable, the mirror keeps its last state, and [`Mirror::sync`] fails. It then catches up by itself, even if the
/// history was compacted or the database replaced meanwhile.
///
/// Clones share the copy, and dropping the last one ends the watch.
///
/// ```
/// # async fn example(db: &impl quorate_client::store::Store) -> Result<(), quorate_client::Error> {
/// let mut workers = db.mirror("workers/").await?;
/// loop {
///     println!("{} workers", workers.len());
///     workers.changed().await?;
/// }
/// # }
/// ```
#[derive(Clone)]
pub struct Mirror {
    state: watch::Receiver<State>,
    store: AnyStore,
    prefix: Vec<u8>,
}

#[derive(Default)]
struct State {
    revision: i64,
    entries: BTreeMap<Bytes, KeyValue>,
    /// Whether the watch has ended since the list. The store may be another database by now.
    is_cut_off: bool,
    failure: Option<Error>,
}

impl Mirror {
    pub(super) async fn start(store: AnyStore, prefix: Vec<u8>) -> Result<Self, Error> {
        let (listed, events) = subscribe(&store, &prefix).await?;
        let (state, receiver) = watch::channel(listed);
        tokio::spawn(Follower { store: store.clone(), prefix: prefix.clone(), state }.run(events));
        Ok(Self { state: receiver, store, prefix })
    }

    /// Looks up a key by its whole name, including the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<KeyValue> {
        self.state.borrow().entries.get(key.as_ref()).cloned()
    }

    /// As [`get`](Mirror::get), with the value decoded as JSON.
    ///
    /// # Errors
    /// [`Error::InvalidValue`] if it is not a `T`.
    #[cfg(feature = "serde")]
    pub fn get_json<T: serde::de::DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.get(key).as_ref().map(super::from_json).transpose()
    }

    /// All pairs of one revision, in key order. Their keys and values are shared, not copied.
    pub fn entries(&self) -> Vec<KeyValue> {
        self.state.borrow().entries.values().cloned().collect()
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.state.borrow().entries.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The revision that the copy shows. Writes outside the prefix need not advance it.
    pub fn revision(&self) -> i64 {
        self.state.borrow().revision
    }

    /// Why the mirror has stopped following for good, such as a deleted keyspace.
    pub fn failure(&self) -> Option<Error> {
        self.state.borrow().failure.clone()
    }

    /// Waits until the copy may have changed since this handle last waited. Cancel-safe.
    ///
    /// # Errors
    /// The mirror's [failure](Mirror::failure).
    pub async fn changed(&mut self) -> Result<(), Error> {
        let changed = self.state.changed().await;
        self.failure().map_or(changed.map_err(|_| unavailable("the runtime is shutting down")), Err)
    }

    /// Waits until the copy includes all changes up to `revision`. Use it to read your own write.
    ///
    /// # Errors
    /// The mirror's [failure](Mirror::failure).
    pub async fn wait_for(&self, revision: i64) -> Result<(), Error> {
        let mut mirror = self.clone();
        while !mirror.state.borrow().includes(revision) {
            match tokio::time::timeout(EVENT_WAIT, mirror.changed()).await {
                Ok(changed) => changed?,
                // No event comes for a revision that changed nothing under the prefix.
                Err(_elapsed) if self.equals_store_since(revision).await => break,
                Err(_elapsed) => {}
            }
        }
        Ok(())
    }

    /// Waits until the copy is current: it includes every write that completed before this call.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if that cannot be confirmed within the store's timeout, or the mirror's
    /// [failure](Mirror::failure).
    pub async fn sync(&self) -> Result<(), Error> {
        let confirm = async {
            self.failure().map_or(Ok(()), Err)?;
            let revision =
                self.store.get_with(self.prefix.clone(), GetOptions::new().prefix().count_only()).await?.revision;
            let is_included = self.state.borrow().includes(revision);
            if is_included || self.equals_store_since(revision).await { Ok(()) } else { self.wait_for(revision).await }
        };
        let confirmed = tokio::time::timeout(self.store.0.timeout(), confirm).await;
        confirmed.unwrap_or_else(|_elapsed| Err(unavailable("cannot confirm in time that the mirror is current")))
    }

    /// Whether the store has reached `revision`, and has as many keys as the copy and none that is newer.
    async fn equals_store_since(&self, revision: i64) -> bool {
        let (copied_revision, copied_keys) = {
            let state = self.state.borrow();
            if state.is_cut_off {
                return false;
            }
            (state.revision, state.entries.len())
        };
        let whole = GetOptions::new().prefix().request(self.prefix.clone());
        // The response's count ignores the filter and the limit.
        let request = RangeRequest { min_mod_revision: copied_revision + 1, limit: 1, keys_only: true, ..whole };
        let newer = self.store.clone().send_range(request).await;
        newer.is_ok_and(|newer| {
            newer.revision >= revision && newer.kvs.is_empty() && newer.count as usize == copied_keys
        }) && !self.state.borrow().is_cut_off
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").field("revision", &self.revision()).field("len", &self.len()).finish()
    }
}

impl State {
    fn includes(&self, revision: i64) -> bool {
        self.revision >= revision && !self.is_cut_off
    }

    /// Applies and removes the events up to `revision`. Returns whether there were any.
    fn advance(&mut self, revision: i64, pending: &mut Vec<Event>) -> bool {
        let complete = pending.partition_point(|event| event.kv.mod_revision <= revision);
        for event in pending.drain(..complete) {
            match event.kind {
                EventKind::Put => self.insert(event.kv),
                EventKind::Delete => drop(self.entries.remove(&event.kv.key)),
            }
        }
        self.revision = self.revision.max(revision);
        complete > 0
    }

    /// Copies the pair, which would otherwise keep the whole response that it came in allocated.
    fn insert(&mut self, kv: KeyValue) {
        let key = Bytes::copy_from_slice(&kv.key);
        self.entries.insert(key.clone(), KeyValue { key, value: Bytes::copy_from_slice(&kv.value), ..kv });
    }
}

/// Starts a watch and then lists the prefix. If the watch is still open after that, both are from the same database.
async fn subscribe(store: &AnyStore, prefix: &[u8]) -> Result<(State, Watch), Error> {
    let request = WatchOptions::new().prefix().progress_notify().request(prefix.to_vec());
    loop {
        let events = match store.0.unbroken_watch(request.clone()).await {
            Ok(events) => events,
            Err(error @ Error::Unavailable { .. }) => return Err(error),
            // A read shows whether the cause is permanent. It may be the server's limit on watches.
            Err(error) => {
                store.get_with(prefix, GetOptions::new().prefix().count_only()).await?;
                return Err(unavailable(&error.to_string()));
            }
        };
        let listed = list(store, prefix).await;
        if !events.has_ended() {
            return Ok((listed?, events));
        }
        tokio::time::sleep(Backoff::BACKGROUND.delay()).await;
    }
}

/// Reads the prefix at one revision, in pages. Starts again if that revision is compacted meanwhile.
async fn list(store: &AnyStore, prefix: &[u8]) -> Result<State, Error> {
    loop {
        let mut kvs = items::scan(store.clone(), GetOptions::new().prefix().request(prefix.to_vec())).await?;
        let mut state = State { revision: kvs.revision(), ..State::default() };
        loop {
            match kvs.next().await {
                None => return Ok(state),
                Some(Err(error)) if error.is_compacted() => break,
                Some(kv) => state.insert(kv?),
            }
        }
    }
}

/// The task behind a mirror.
struct Follower {
    store: AnyStore,
    prefix: Vec<u8>,
    state: watch::Sender<State>,
}

impl Follower {
    async fn run(self, events: Watch) {
        tokio::select! {
            biased;
            () = self.state.closed() => {}
            Err(error) = self.follow(events) => self.state.send_modify(|state| state.failure = Some(error)),
        }
    }

    async fn follow(&self, mut events: Watch) -> Result<!, Error> {
        loop {
            let Err(error) = self.apply_events(events).await;
            tracing::debug!(%error, "a mirror's watch has ended; listing its prefix again");
            // The copy has not changed, so its readers are not woken.
            self.state.send_if_modified(|state| {
                state.is_cut_off = true;
                false
            });
            let listed;
            (listed, events) = self.subscribe_when_available().await?;
            self.state.send_replace(listed);
        }
    }

    async fn subscribe_when_available(&self) -> Result<(State, Watch), Error> {
        loop {
            tokio::time::sleep(Backoff::BACKGROUND.delay()).await;
            match subscribe(&self.store, &self.prefix).await {
                Err(Error::Unavailable { .. } | Error::Rejected { code: Code::ResourceExhausted, .. }) => {}
                outcome => return outcome,
            }
        }
    }

    async fn apply_events(&self, mut watch: Watch) -> Result<!, Error> {
        let listed_revision = self.state.borrow().revision;
        let mut pending = Vec::new();
        loop {
            let batch = watch.next().await.ok_or_else(|| unavailable("the watch has ended"))??;
            pending.extend(batch.events.into_iter().filter(|event| event.kv.mod_revision > listed_revision));
            self.state.send_if_modified(|state| state.advance(batch.revision, &mut pending));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_applied_only_with_its_last_batch() {
        let put = |key: &'static str, mod_revision| Event {
            kind: EventKind::Put,
            kv: KeyValue { key: key.into(), mod_revision, ..KeyValue::default() },
            prev_kv: None,
        };
        let mut state = State::default();
        let mut pending = vec![put("a", 2), put("b", 3)];
        assert!(state.advance(2, &mut pending));
        pending.push(put("c", 3));
        assert!(!state.advance(2, &mut pending));
        assert_eq!(state.entries.len(), 1);
        assert!(state.advance(3, &mut pending));
        assert_eq!((state.revision, state.entries.len()), (3, 3));
    }
}
