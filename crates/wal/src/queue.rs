//! The write queue. The writer takes all queued operations at once, which provides group commit.
//!
//! The queue is limited in bytes, and appends wait for capacity. Other operations never wait, because the Raft core
//! calls them inline. They are small, and occur at most once per append or snapshot.

use crate::error::WalError;
use crate::format::record_bytes;
use crate::state::{Group, LogEntry};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore};

/// A callback that receives an operation's result: `Ok` once it is durable. An error means that the log has stopped and
/// the outcome is unknown. It runs on the writer's thread and must not block.
pub struct Completion(Option<Callback>);

type Callback = Box<dyn FnOnce(Result<(), WalError>) + Send>;

impl Completion {
    /// A completion that calls `f`.
    pub fn new(f: impl FnOnce(Result<(), WalError>) + Send + 'static) -> Completion {
        Completion(Some(Box::new(f)))
    }

    /// A completion that ignores the result.
    pub fn none() -> Completion {
        Completion(None)
    }

    pub(crate) fn complete(self, outcome: Result<(), WalError>) {
        if let Some(f) = self.0 {
            f(outcome);
        }
    }
}

impl std::fmt::Debug for Completion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Completion")
    }
}

#[derive(Debug)]
pub(crate) enum Op {
    Append { group: Arc<Group>, first_ticket: u64, entries: Vec<LogEntry>, permits: u32, done: Completion },
    Rewrite { group: Arc<Group>, first_ticket: u64, entries: Vec<LogEntry>, permits: u32 },
    Vote { group: Arc<Group>, vote: Bytes, done: Completion },
    Committed { group: Arc<Group>, committed: Bytes },
    Truncate { group: Arc<Group>, first_removed: u64 },
    Purge { group: Arc<Group>, term: u64, index: u64 },
    Forget { group: u32 },
}

impl Op {
    pub fn into_completion(self) -> Option<Completion> {
        match self {
            Op::Append { done, .. } | Op::Vote { done, .. } => Some(done),
            Op::Rewrite { .. } | Op::Committed { .. } | Op::Truncate { .. } | Op::Purge { .. } | Op::Forget { .. } => {
                None
            }
        }
    }
}

#[derive(Default)]
struct State {
    ops: Vec<Op>,
    /// The latest committed position of each group. Superseded positions are never written.
    committed: BTreeMap<u32, (Arc<Group>, Bytes)>,
    /// The error that new operations fail with, once the queue is closed.
    closed: Option<WalError>,
}

pub(crate) struct Queue {
    state: Mutex<State>,
    wake: Notify,
    capacity: Semaphore,
    bytes_max: u32,
}

impl Queue {
    pub fn new(bytes_max: u32) -> Queue {
        Queue {
            state: Mutex::new(State::default()),
            wake: Notify::new(),
            capacity: Semaphore::new(bytes_max as usize),
            bytes_max,
        }
    }

    /// Waits for capacity and returns the number of permits (bytes) acquired, which the writer later releases. An
    /// append larger than the queue acquires all permits.
    pub async fn reserve(&self, entries: &[LogEntry]) -> Result<u32, WalError> {
        let bytes: u64 = entries.iter().map(|entry| record_bytes(entry.body.len()) as u64).sum();
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max);
        match self.capacity.acquire_many(permits).await {
            Ok(permit) => {
                permit.forget();
                Ok(permits)
            }
            Err(_) => Err(self.state.lock().closed.clone().unwrap_or(WalError::Closed)),
        }
    }

    pub fn release(&self, permits: u32) {
        self.capacity.add_permits(permits as usize);
    }

    /// Bytes that are queued or being written.
    pub fn bytes(&self) -> u64 {
        (self.bytes_max as usize).saturating_sub(self.capacity.available_permits()) as u64
    }

    pub fn push(&self, op: Op) -> Result<(), WalError> {
        let mut state = self.state.lock();
        if let Some(error) = &state.closed {
            return Err(error.clone());
        }
        state.ops.push(op);
        drop(state);
        self.wake.notify_one();
        Ok(())
    }

    /// Stores the position for the next batch without triggering one. Losing it is safe, and writing it eagerly would
    /// double the number of writes.
    pub fn set_committed(&self, group: &Arc<Group>, committed: Bytes) -> Result<(), WalError> {
        let mut state = self.state.lock();
        if let Some(error) = &state.closed {
            return Err(error.clone());
        }
        state.committed.insert(group.id, (Arc::clone(group), committed));
        Ok(())
    }

    /// Discards a group's unwritten committed position, and leaves the group out of later preambles.
    pub fn forget(&self, group: u32) -> Result<(), WalError> {
        self.state.lock().committed.remove(&group);
        self.push(Op::Forget { group })
    }

    /// Waits for operations and takes all of them, in order. Returns `None` once the queue is closed and empty.
    pub async fn take(&self) -> Option<Vec<Op>> {
        loop {
            {
                let mut state = self.state.lock();
                let closed = state.closed.is_some();
                if !state.ops.is_empty() || (closed && !state.committed.is_empty()) {
                    let mut ops = std::mem::take(&mut state.ops);
                    // These go last, so that a committed position never reaches disk before its entries.
                    let committed = std::mem::take(&mut state.committed);
                    ops.extend(committed.into_values().map(|(group, committed)| Op::Committed { group, committed }));
                    return Some(ops);
                }
                if closed {
                    return None;
                }
            }
            self.wake.notified().await;
        }
    }

    /// Takes all queued operations without waiting. Used after the writer has stopped.
    pub fn drain(&self) -> Vec<Op> {
        std::mem::take(&mut self.state.lock().ops)
    }

    /// Waits for a push, a call to `wake_writer`, or the queue to close.
    pub async fn changed(&self) {
        self.wake.notified().await;
    }

    pub fn wake_writer(&self) {
        self.wake.notify_one();
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().closed.is_some()
    }

    /// The error that stopped the log, if one did.
    pub fn stopped(&self) -> Option<WalError> {
        self.state.lock().closed.clone().filter(|reason| matches!(reason, WalError::Stopped(_)))
    }

    /// Closes the queue and returns whether `reason` was recorded. The first reason wins, except that a fatal error
    /// replaces a clean close.
    pub fn close(&self, reason: WalError) -> bool {
        let mut state = self.state.lock();
        let is_recorded = match (&state.closed, &reason) {
            (None, _) => true,
            (Some(WalError::Stopped(_)), _) => false,
            (Some(_), reason) => matches!(reason, WalError::Stopped(_)),
        };
        if is_recorded {
            state.closed = Some(reason);
        }
        drop(state);
        self.capacity.close();
        self.wake.notify_one();
        is_recorded
    }
}
