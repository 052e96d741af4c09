//! A single watch on its own stream. It delivers every event once and in order, or ends with an error.

use super::span::{Span, key_range, span_methods};
use crate::{Error, Keyspace, WatchCreate, WatchEvent, WatchMessage, WatchStream};
use quorate_core::{KeyValue, Revision, check_embedded_key};

impl Keyspace {
    /// Watches the key or range of keys that `options` select. Pass `None` to watch one key from now on. The
    /// [`kv`](crate::kv) module has an example.
    ///
    /// Permissions are checked once, here. A slow reader does not delay writes; it catches up from the history.
    ///
    /// # Errors
    /// [`WatchError::Rejected`] for an empty range or too many watchers; [`WatchError::Node`] for an empty key, a
    /// missing permission, a learner or a stopped node. A compacted start revision is reported by [`Watch::next`].
    pub async fn watch(
        &self,
        key: impl Into<Vec<u8>>,
        options: impl Into<Option<WatchOptions>>,
    ) -> Result<Watch, WatchError> {
        let create = options.into().unwrap_or_default().request(key.into());
        self.check_watch(&create)?;
        let (control, mut stream) = self.watch_stream();
        control.create(create);
        match stream.next().await {
            Some(WatchMessage::Created { revision, .. }) => Ok(Watch { stream: Some(stream), created: revision }),
            Some(WatchMessage::Refused { reason, .. }) => Err(WatchError::Rejected(reason)),
            Some(other) => Err(crate::api::unexpected_reply(&other).into()),
            None => Err(Error::Stopped.into()),
        }
    }

    fn check_watch(&self, create: &WatchCreate) -> Result<(), Error> {
        check_embedded_key(&create.range)?;
        self.check_running()?;
        self.check_serves_data()?;
        Ok(self.auth().check_read(&self.caller, &create.range)?)
    }
}

/// Options for [`Keyspace::watch`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct WatchOptions {
    span: Span,
    start_revision: Revision,
    prev_kv: bool,
    progress_notify: bool,
    no_put: bool,
    no_delete: bool,
}

impl WatchOptions {
    /// Puts and deletes of one key, from now on.
    pub fn new() -> Self {
        Self::default()
    }

    span_methods!();

    /// Starts with the events of this revision.
    pub fn start_revision(self, start_revision: Revision) -> Self {
        Self { start_revision, ..self }
    }

    /// Includes the previous key-value pair in each event.
    pub fn prev_kv(self) -> Self {
        Self { prev_kv: true, ..self }
    }

    /// Delivers an empty batch periodically while there are no events.
    pub fn progress_notify(self) -> Self {
        Self { progress_notify: true, ..self }
    }

    /// Omits puts.
    pub fn no_puts(self) -> Self {
        Self { no_put: true, ..self }
    }

    /// Omits deletes.
    pub fn no_deletes(self) -> Self {
        Self { no_delete: true, ..self }
    }

    fn request(self, key: Vec<u8>) -> WatchCreate {
        let Self { span, start_revision, prev_kv, progress_notify, no_put, no_delete } = self;
        WatchCreate {
            watch_id: 0,
            range: key_range(span, key),
            start_revision,
            progress_notify,
            no_put,
            no_delete,
            prev_kv,
        }
    }
}

/// An active watch. Dropping it cancels it.
pub struct Watch {
    /// `None` once an error has been returned.
    stream: Option<WatchStream>,
    created: Revision,
}

impl Watch {
    /// The store's revision when the watch was created. A watch without a start revision sees all later changes.
    pub fn created_revision(&self) -> Revision {
        self.created
    }

    /// Waits for the next batch. A watch ends with one error, after which this returns `None`.
    ///
    /// Dropping the future loses no events. Do not keep it without polling it, because it may hold one of the few slots
    /// for reading history.
    pub async fn next(&mut self) -> Option<Result<WatchBatch, WatchError>> {
        let error = match self.stream.as_mut()?.next().await {
            Some(WatchMessage::Events { revision, events, .. }) => {
                return Some(Ok(WatchBatch { revision, events: events.into_iter().map(Event::new).collect() }));
            }
            Some(WatchMessage::Progress { revision, .. }) => {
                return Some(Ok(WatchBatch { revision, events: Vec::new() }));
            }
            // Only compaction cancels a watcher whose control handle is gone.
            Some(WatchMessage::Canceled { compact_revision, .. }) => WatchError::Compacted(compact_revision),
            Some(other @ (WatchMessage::Created { .. } | WatchMessage::Refused { .. })) => {
                crate::api::unexpected_reply(&other).into()
            }
            None => Error::Stopped.into(),
        };
        self.stream = None;
        Some(Err(error))
    }
}

/// The events of one or more whole revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchBatch {
    /// All events up to this revision have been delivered, in this batch or earlier.
    pub revision: Revision,
    /// The events, in order. Empty in a progress notification.
    pub events: Vec<Event>,
}

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// Whether the key was written or deleted.
    pub kind: EventKind,
    /// The pair after the change. For a delete, only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// The pair before the change, if it was requested, existed and has not been compacted.
    pub prev_kv: Option<KeyValue>,
}

impl Event {
    fn new(WatchEvent { record, prev_kv }: WatchEvent) -> Self {
        match record.key_value() {
            Some(kv) => Self { kind: EventKind::Put, kv, prev_kv },
            None => {
                let kv = KeyValue { key: record.key, mod_revision: record.rev.main, ..KeyValue::default() };
                Self { kind: EventKind::Delete, kv, prev_kv }
            }
        }
    }
}

/// The kind of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// The key was created or updated.
    Put,
    /// The key was deleted, or its lease ended.
    Delete,
}

/// Why a watch could not be created, or why it ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// The watch is invalid or exceeds a limit.
    #[error("{0}")]
    Rejected(&'static str),
    /// Events that the watch needs were compacted. The value is the oldest revision that can still be watched.
    #[error("the history before revision {0} is compacted; read the current state and watch from its revision")]
    Compacted(Revision),
    /// The node rejected the request, or has stopped serving.
    #[error(transparent)]
    Node(#[from] Error),
}
