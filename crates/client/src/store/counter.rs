//! Adds to counters, with one write for all the additions that wait for a key.
//!
//! A task of the handle sends and settles that write. A caller that is dropped therefore cannot leave it in doubt, and no
//! addition is ever part of two writes that both apply.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::commit::Committer;
use super::update::{Seen, Swap};
use super::{AnyStore, Code, Error};

/// How many additions one handle holds. Further callers wait for room.
const ADDITIONS_MAX: usize = 65_536;

/// A key, and the TTL that it gets if it is created.
type Name = (Vec<u8>, Option<Duration>);

/// The additions of one handle. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct Counters(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// A key is listed for as long as it has a [`Writer`].
    waiting: Mutex<BTreeMap<Name, Vec<Addition>>>,
    room: Arc<Semaphore>,
}

#[derive(Debug)]
struct Addition {
    amount: i64,
    total: oneshot::Sender<Result<i64, Error>>,
    _room: OwnedSemaphorePermit,
}

impl Counters {
    pub(super) fn new() -> Self {
        Self(Arc::new(Shared { waiting: Mutex::default(), room: Arc::new(Semaphore::new(ADDITIONS_MAX)) }))
    }

    pub(super) async fn add(&self, store: &AnyStore, key: Vec<u8>, amount: i64) -> Result<i64, Error> {
        let room = self.0.room.clone().acquire_owned().await.expect("the semaphore is never closed");
        let (total, result) = oneshot::channel();
        if let Some(name) = self.enqueue((key, store.1), Addition { amount, total, _room: room }) {
            tokio::spawn(Writer { counters: self.clone(), store: store.clone(), name, is_listed: true }.run());
        }
        let message = "the runtime is shutting down";
        result.await.unwrap_or_else(|_| Err(Error::UnknownOutcome { code: Code::Cancelled, message: message.into() }))
    }

    /// Returns the name if it needs a writer.
    fn enqueue(&self, name: Name, addition: Addition) -> Option<Name> {
        match self.0.waiting.lock().entry(name) {
            Entry::Occupied(mut entry) => {
                entry.get_mut().push(addition);
                None
            }
            Entry::Vacant(entry) => Some(entry.insert_entry(vec![addition]).key().clone()),
        }
    }
}

/// The task that writes one counter. It ends when no addition waits.
struct Writer {
    counters: Counters,
    store: AnyStore,
    name: Name,
    is_listed: bool,
}

impl Writer {
    async fn run(mut self) {
        let mut last_written = None;
        while self.has_work() {
            let mut batch = Vec::new();
            let totals = self.write(&mut batch, &mut last_written).await;
            for (index, addition) in batch.into_iter().enumerate() {
                let total = match &totals {
                    Ok(totals) => totals[index].ok_or_else(|| self.invalid("the counter would overflow")),
                    Err(error) => Err(error.clone()),
                };
                // The caller may have been dropped.
                let _ = addition.total.send(total);
            }
        }
    }

    fn has_work(&mut self) -> bool {
        let mut waiting = self.counters.0.waiting.lock();
        if waiting.get(&self.name).is_none_or(Vec::is_empty) {
            waiting.remove(&self.name);
            self.is_listed = false;
        }
        self.is_listed
    }

    /// Moves the waiting additions to `batch`, and applies them. Returns the total after each, or `None` for one that was
    /// left out because it overflows. `last_written` saves the first read, unless another client has written since.
    async fn write(
        &self,
        batch: &mut Vec<Addition>,
        last_written: &mut Option<Seen>,
    ) -> Result<Vec<Option<i64>>, Error> {
        let store = &self.store;
        let key = &self.name.0;
        let mut committer = Committer::new(store);
        let queue = store.0.update_queue(key);
        let _turn = queue.wait_for_turn().await;
        loop {
            let is_assumed = last_written.is_some();
            let seen = match last_written.take() {
                Some(seen) => Ok(seen),
                None => Seen::read(store, key).await,
            };
            // After the read, so that the additions which have arrived meanwhile share the write.
            self.collect(batch);
            let seen = seen?;
            let totals = running_totals(seen.value().map_or(Ok(0), |value| self.parse(value))?, batch);
            let Some(total) = totals.iter().rev().find_map(|total| *total) else {
                // Only a write would have confirmed the assumed value.
                if is_assumed && !batch.is_empty() {
                    continue;
                }
                return Ok(totals);
            };
            if let Swap::Applied(written) =
                seen.swap(store, &mut committer, key, Some(total.to_string().into())).await?
            {
                *last_written = written;
                return Ok(totals);
            }
        }
    }

    fn collect(&self, batch: &mut Vec<Addition>) {
        if let Some(waiting) = self.counters.0.waiting.lock().get_mut(&self.name) {
            batch.append(waiting);
        }
        batch.retain(|addition| !addition.total.is_closed());
    }

    fn parse(&self, value: &[u8]) -> Result<i64, Error> {
        let number = str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
        number.ok_or_else(|| self.invalid("a counter must be a decimal integer of 64 bits"))
    }

    fn invalid(&self, reason: &str) -> Error {
        Error::InvalidValue { key: self.name.0.clone(), reason: reason.to_owned() }
    }
}

impl Drop for Writer {
    /// A handle may outlive the runtime of this task, and must then start another.
    fn drop(&mut self) {
        if self.is_listed {
            self.counters.0.waiting.lock().remove(&self.name);
        }
    }
}

fn running_totals(mut total: i64, batch: &[Addition]) -> Vec<Option<i64>> {
    let add = |addition: &Addition| {
        total = total.checked_add(addition.amount)?;
        Some(total)
    };
    batch.iter().map(add).collect()
}
