//! Watches.
//!
//! All watches of a client share one stream. If it fails, they resume on another endpoint, so each reader sees every
//! event exactly once and in order.

mod cursor;
pub(crate) mod feed;
mod hub;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{self, KeyValue};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::Code;

use crate::span::{Span, span_methods};
use crate::{Client, Error};

pub(crate) type HubSender = mpsc::Sender<hub::Command>;

/// What must stay the same for a watch to continue, because its revisions may mean other writes elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Binding {
    None,
    /// The cluster ID.
    Cluster,
    /// The gRPC stream. A cluster that is created again with the same flags has the same ID.
    Stream,
}

impl Client {
    /// Watches a key or a range of keys. Returns when the server has confirmed the watch.
    ///
    /// A slow reader does not block other watches. Each watch buffers
    /// [`watch_buffer`](crate::ConnectOptions::watch_buffer) batches. When the buffer is full, the watch is paused
    /// until half of it has been read, and then resumes without losing events. If the history was compacted in the
    /// meantime, the watch ends with [`Error::WatchCompacted`]. It also does if it finds that the selected keyspace was
    /// deleted and created again.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// use quorate_client::{GetOptions, WatchOptions};
    ///
    /// // Read the state, then follow it without a gap.
    /// let state = client.get("config/", GetOptions::new().prefix()).await?;
    /// let options = WatchOptions::new().prefix().start_revision(state.revision + 1);
    /// let mut watch = client.watch("config/", options).await?;
    /// while let Some(batch) = watch.next().await {
    ///     for event in batch?.events {
    ///         println!("{:?} {:?}", event.kind, event.kv.key);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::WatchCanceled`] or [`Error::Rejected`] if the server rejects the watch, or [`Error::Unavailable`] if no
    /// endpoint confirms it before the timeout. A compacted start revision is reported by the first [`Watch::next`].
    pub async fn watch(
        &self,
        key: impl Into<Vec<u8>>,
        options: impl Into<Option<WatchOptions>>,
    ) -> Result<Watch, Error> {
        // A migration from etcd changes the cluster ID and keeps the history. A named keyspace's ID changes only with its data.
        let options = options.into().unwrap_or_default();
        let is_bound = options.is_bound || self.transport.options.keyspace.is_some();
        self.open_watch(options.request(key.into()), if is_bound { Binding::Cluster } else { Binding::None }).await
    }

    pub(crate) async fn open_watch(&self, request: WatchCreateRequest, binding: Binding) -> Result<Watch, Error> {
        let (batches, receiver) = mpsc::channel(self.transport.options.watch_buffer_batches);
        let end = Arc::new(Mutex::new(None));
        let (confirm, confirmed) = oneshot::channel();
        let (alive, reader) = oneshot::channel();
        let create = hub::Create { request, binding, batches, reader, end: end.clone(), confirm };
        let confirmation = async {
            self.watch_hub().send(hub::Command::Create(create)).await.ok()?;
            confirmed.await.ok()
        };
        match timeout(self.timeout, confirmation).await {
            Ok(Some(Ok(created_revision))) => Ok(Watch { batches: receiver, end, created_revision, _alive: alive }),
            Ok(Some(Err(error))) => Err(error),
            Ok(None) => Err(unavailable("the runtime is shutting down")),
            Err(_) => Err(unavailable("timed out waiting for the watch to be created")),
        }
    }

    /// Requests a progress notification for this client's watches. If all of them have caught up, each receives a batch
    /// without events. Otherwise the server does not respond.
    pub async fn request_watch_progress(&self) {
        // Sending fails only during runtime shutdown.
        let _ = self.watch_hub().send(hub::Command::Progress).await;
    }

    fn watch_hub(&self) -> &HubSender {
        self.watch_hub.get_or_init(|| hub::start(self.transport.clone()))
    }
}

pub(crate) fn unavailable(message: &str) -> Error {
    Error::Unavailable { code: Code::Unavailable, message: message.to_owned() }
}

/// Options for [`Client::watch`].
#[derive(Debug, Clone, Default)]
pub struct WatchOptions {
    span: Span,
    request: WatchCreateRequest,
    is_bound: bool,
}

impl WatchOptions {
    /// The defaults: future puts and deletes of one key.
    pub fn new() -> Self {
        Self::default()
    }

    span_methods!();

    /// Starts at this revision, inclusive. 0 means the next revision.
    pub fn start_revision(mut self, revision: i64) -> Self {
        self.request.start_revision = revision;
        self
    }

    /// Includes the previous key-value pair in each event.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Requests periodic batches without events while the watch is idle.
    pub fn progress_notify(mut self) -> Self {
        self.request.progress_notify = true;
        self
    }

    /// Filters out puts.
    pub fn no_puts(mut self) -> Self {
        self.request.filters.push(FilterType::Noput.into());
        self
    }

    /// Filters out deletes.
    pub fn no_deletes(mut self) -> Self {
        self.request.filters.push(FilterType::Nodelete.into());
        self
    }

    /// Ends the watch, as a compaction would, instead of resuming it under another cluster ID.
    #[doc(hidden)]
    pub fn bound_to_cluster(mut self) -> Self {
        self.is_bound = true;
        self
    }

    pub(crate) fn request(self, key: Vec<u8>) -> WatchCreateRequest {
        let (key, range_end) = self.span.bounds(key);
        // Fragmentation limits the size of a batch. The cursor can resume in the middle of a fragmented revision.
        WatchCreateRequest { key, range_end, fragment: true, ..self.request }
    }
}

/// The type of a watch event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The key was created or updated.
    Put,
    /// The key was deleted, explicitly or because its lease ended.
    Delete,
}

/// One change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The type of change.
    pub kind: EventKind,
    /// The key-value pair after the change. For a delete, only the key and `mod_revision` are set.
    pub kv: KeyValue,
    /// The previous key-value pair, if [`WatchOptions::prev_kv`] was set and the pair existed and is not compacted.
    pub prev_kv: Option<KeyValue>,
}

impl Event {
    /// Whether this event created the key.
    pub fn is_create(&self) -> bool {
        self.kind == EventKind::Put && self.kv.create_revision == self.kv.mod_revision
    }

    fn from_wire(event: mvccpb::Event) -> Option<Self> {
        let kind = match event.r#type() {
            EventType::Put => EventKind::Put,
            EventType::Delete => EventKind::Delete,
        };
        Some(Event { kind, kv: event.kv?, prev_kv: event.prev_kv })
    }
}

/// Consecutive events from one watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The watch has delivered all events up to and including this revision. If a large revision is split across
    /// batches, only the last of them reports it.
    pub revision: i64,
    /// The events in revision order. Empty in a progress notification.
    pub events: Vec<Event>,
}

/// A [`Stream`] of event batches, created by [`Client::watch`]. Dropping it cancels the watch.
#[derive(Debug)]
pub struct Watch {
    batches: mpsc::Receiver<Batch>,
    end: Arc<Mutex<Option<Error>>>,
    created_revision: i64,
    /// Dropping this notifies the hub that the reader is gone.
    _alive: oneshot::Sender<()>,
}

impl Watch {
    /// The store's revision when the server confirmed the watch. A watch without a start revision reports all later
    /// changes.
    pub fn created_revision(&self) -> i64 {
        self.created_revision
    }

    /// Whether no batches will follow those that have already arrived.
    pub(crate) fn has_ended(&self) -> bool {
        self.batches.is_closed()
    }

    /// Waits for the next batch. Returns `None` after an error, or when the runtime shuts down.
    ///
    /// # Errors
    /// [`Error::WatchCompacted`] or [`Error::WatchCanceled`] if the server ends this watch, or [`Error::Rejected`] if
    /// it no longer accepts watches from this client.
    pub async fn next(&mut self) -> Option<Result<Batch, Error>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for Watch {
    type Item = Result<Batch, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match ready!(self.batches.poll_recv(context)) {
            Some(batch) => Poll::Ready(Some(Ok(batch))),
            None => Poll::Ready(self.end.lock().take().map(Err)),
        }
    }
}
