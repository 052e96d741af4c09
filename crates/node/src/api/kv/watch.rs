//! A single watch. It delivers every event once and in order, or ends with an error.

use super::span::{Span, key_range, span_methods};
use super::watch_source::WatchSource;
use crate::api::Keyspace;
use crate::common::error::Error;
use crate::keyspace::watch::{WatchCreate, WatchEvent};
use quorate_core::{KeyValue, Revision, check_embedded_key};

impl Keyspace {
    /// Watches the key or range of keys that `options` select. Pass `None` to watch one key from now on. The
    /// [`kv`](crate::kv) module has an example.
    ///
    /// A slow reader does not delay writes; it catches up from the history. If its replica moves or fails, the watch
    /// continues on another. It ends with [`WatchError::Node`] if its caller loses the permission or gets a new password.
    ///
    /// # Errors
    /// [`WatchError::Rejected`] for an empty range or too many watchers; [`WatchError::Node`] for an empty key, a
    /// missing permission or a stopped node. A compacted start revision is reported by [`Watch::next`].
    pub async fn watch(
        &self,
        key: impl Into<Vec<u8>>,
        options: impl Into<Option<WatchOptions>>,
    ) -> Result<Watch, WatchError> {
        self.open_watch(options.into().unwrap_or_default().request(key.into())).await
    }

    pub(in crate::api) async fn open_watch(&self, create: WatchCreate) -> Result<Watch, WatchError> {
        check_embedded_key(&create.range).map_err(Error::from)?;
        let (source, created) = WatchSource::open(self, create).await?;
        Ok(Watch { source: Some(source), created })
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
    source: Option<WatchSource>,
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
        let next = self.source.as_mut()?.next().await;
        if next.is_err() {
            self.source = None;
        }
        Some(next)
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
    pub(super) fn new(WatchEvent { record, prev_kv }: WatchEvent) -> Self {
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
