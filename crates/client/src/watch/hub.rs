//! Multiplexes all watches of a client over one stream, and moves them to another endpoint when it fails.
//!
//! Watches never block each other. A watch with a full buffer is canceled on the server, and recreated from its
//! [`Cursor`] once the reader catches up.

use std::collections::{HashMap, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::cursor::Cursor;
use super::{Batch, Binding, Event, unavailable};
use crate::Error;
use crate::auth::TokenBackoff;
use crate::endpoints::Backend;
use crate::error::{is_token_error, text};
use crate::kv::revision_of;
use crate::raw::Watches;
use crate::selection::{is_unknown_keyspace, is_unsupported};
use crate::transport::Transport;

/// The capacity of the command queue. When it is full, callers wait.
const COMMANDS_MAX: usize = 64;

/// The capacity of the stream's request channel. Further requests wait in the outbox, at most a few per watch.
const REQUESTS_MAX: usize = 32;

/// Appears in a cancel reason, in grpc-go's format, when the member is temporarily unable to authorize the watch.
const UNAVAILABLE: &str = "code = Unavailable";

/// The watch id of responses that apply to all watches on the stream.
const ALL_WATCHES: i64 = -1;

pub(crate) enum Command {
    Create(Create),
    Progress,
}

/// A request to create a watch.
pub(crate) struct Create {
    pub(crate) request: WatchCreateRequest,
    pub(crate) binding: Binding,
    pub(crate) batches: mpsc::Sender<Batch>,
    /// Resolves when the reader is dropped.
    pub(crate) reader: oneshot::Receiver<()>,
    /// The error that ended the watch. Set before `batches` is dropped.
    pub(crate) end: Arc<Mutex<Option<Error>>>,
    /// Receives the store's revision at the first confirmation.
    pub(crate) confirm: oneshot::Sender<Result<i64, Error>>,
}

/// Starts a hub task, which ends when all command senders and all watches have been dropped.
pub(crate) fn start(transport: Arc<Transport>) -> mpsc::Sender<Command> {
    let (sender, commands) = mpsc::channel(COMMANDS_MAX);
    tokio::spawn(Hub::new(transport, commands).run());
    sender
}

/// Identifies a watch within the hub. Its id on the stream changes each time it is recreated.
type Key = u64;

struct Watch {
    create: WatchCreateRequest,
    cursor: Cursor,
    binding: Binding,
    /// That of the first confirmation.
    cluster_id: Option<u64>,
    batches: mpsc::Sender<Batch>,
    end: Arc<Mutex<Option<Error>>>,
    confirm: Option<oneshot::Sender<Result<i64, Error>>>,
    state: WatchState,
    /// Covers the token rejections since the last confirmation.
    token_backoff: TokenBackoff,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WatchState {
    /// A create request is in flight, or will be sent when a stream opens.
    Pending,
    /// Active on the stream with this id.
    Live(i64),
    /// Removed from the stream because its buffer is full.
    Paused,
}

/// The state of the gRPC stream.
enum StreamState {
    /// No watch needs a stream.
    Idle,
    /// The stream failed and will be reopened at this time.
    Waiting(Instant),
    Opening(BoxFuture<'static, Opened>, mpsc::Sender<WatchRequest>),
    Open(Arc<Backend>, Box<Streaming<WatchResponse>>, mpsc::Sender<WatchRequest>),
}

type Opened = Result<(Arc<Backend>, Streaming<WatchResponse>), Status>;

/// An event that the hub handles.
enum Input {
    Command(Command),
    /// All command senders have been dropped.
    NoMoreCommands,
    /// A watch's reader has been dropped.
    Dropped(Key),
    /// A paused watch's buffer is at least half empty.
    Drained(Key),
    /// The backoff has elapsed.
    Retry,
    Opened(Opened),
    Response(WatchResponse),
    /// The stream can accept a request.
    Writable,
    Lost(Status),
}

struct Hub {
    transport: Arc<Transport>,
    commands: mpsc::Receiver<Command>,
    commands_ended: bool,
    watches: HashMap<Key, Watch>,
    /// The active watches, by their id on the stream.
    live: HashMap<i64, Key>,
    /// Unconfirmed create requests, oldest first. The server responds to them in order.
    creating: VecDeque<(i64, Key)>,
    outbox: VecDeque<WatchRequest>,
    stream_state: StreamState,
    /// `None` until a stream fails, because the first retry is immediate.
    backoff: Option<Backoff>,
    /// The time of the last response, or of the create request that started the current wait for confirmations.
    last_activity: Instant,
    /// The last key and stream id assigned. Ids are never reused, so a late event for a canceled watch cannot be
    /// attributed to its replacement.
    last_key: Key,
    last_id: i64,
    dropped: FuturesUnordered<BoxFuture<'static, Key>>,
    drained: FuturesUnordered<BoxFuture<'static, Key>>,
}

impl Hub {
    fn new(transport: Arc<Transport>, commands: mpsc::Receiver<Command>) -> Self {
        Hub {
            transport,
            commands,
            commands_ended: false,
            watches: HashMap::new(),
            live: HashMap::new(),
            creating: VecDeque::new(),
            outbox: VecDeque::new(),
            stream_state: StreamState::Idle,
            backoff: None,
            last_activity: Instant::now(),
            last_key: 0,
            last_id: 0,
            dropped: FuturesUnordered::new(),
            drained: FuturesUnordered::new(),
        }
    }

    async fn run(mut self) {
        while !(self.commands_ended && self.watches.is_empty()) {
            let input = self.next_input().await;
            self.handle(input);
        }
    }

    async fn next_input(&mut self) -> Input {
        let awaits_confirmation = matches!(self.stream_state, StreamState::Open(..)) && !self.creating.is_empty();
        let confirmation_deadline = self.last_activity + self.attempt_timeout();
        let endpoint = match &self.stream_state {
            StreamState::Open(endpoint, ..) => Some(endpoint.clone()),
            StreamState::Idle | StreamState::Waiting(_) | StreamState::Opening(..) => None,
        };
        tokio::select! {
            command = self.commands.recv(), if !self.commands_ended => match command {
                Some(command) => Input::Command(command),
                None => Input::NoMoreCommands,
            },
            Some(key) = self.dropped.next() => Input::Dropped(key),
            Some(key) = self.drained.next() => Input::Drained(key),
            input = self.stream_state.next_input(!self.outbox.is_empty()) => input,
            () = time_to_leave(&self.transport, endpoint, self.last_activity) => {
                Input::Lost(Status::deadline_exceeded("the server has stopped responding"))
            }
            // With a single endpoint, there is no other to fail over to.
            () = sleep_until(confirmation_deadline), if awaits_confirmation && self.can_fail_over() => {
                Input::Lost(Status::deadline_exceeded("timed out waiting for a watch confirmation"))
            }
        }
    }

    /// The timeout for one endpoint. It leaves time to try another before the caller's timeout.
    fn attempt_timeout(&self) -> Duration {
        self.transport.options.timeout / if self.can_fail_over() { 2 } else { 1 }
    }

    fn can_fail_over(&self) -> bool {
        self.transport.endpoints_for(Watches::WATCH).len() > 1
    }

    fn handle(&mut self, input: Input) {
        if matches!(input, Input::Opened(_) | Input::Response(_)) {
            self.last_activity = Instant::now();
        }
        match input {
            Input::Command(Command::Create(create)) => self.add(create),
            Input::Command(Command::Progress) => self.request_progress(),
            Input::NoMoreCommands => self.commands_ended = true,
            Input::Dropped(key) => self.remove(key),
            Input::Drained(key) => self.resume(key),
            Input::Retry => self.open(),
            Input::Opened(Ok((endpoint, stream))) => {
                if let StreamState::Opening(_, requests) = std::mem::replace(&mut self.stream_state, StreamState::Idle)
                {
                    self.stream_state = StreamState::Open(endpoint, Box::new(stream), requests);
                }
            }
            Input::Opened(Err(status)) => self.on_stream_error(&status),
            Input::Response(response) => self.on_response(response),
            Input::Writable => self.write(),
            Input::Lost(status) => self.fail_over(&status),
        }
    }

    fn add(&mut self, create: Create) {
        self.last_key += 1;
        let key = self.last_key;
        self.dropped.push(Box::pin(async move {
            // Resolves when the reader drops the sender.
            let _ = create.reader.await;
            key
        }));
        let watch = Watch {
            cursor: Cursor::new(create.request.start_revision),
            create: create.request,
            binding: create.binding,
            cluster_id: None,
            batches: create.batches,
            end: create.end,
            confirm: Some(create.confirm),
            state: WatchState::Pending,
            token_backoff: TokenBackoff::default(),
        };
        self.watches.insert(key, watch);
        self.activate(key);
    }

    /// Creates a watch on the stream, opening the stream if necessary.
    fn activate(&mut self, key: Key) {
        match self.stream_state {
            StreamState::Idle => self.open(),
            // All pending watches are created when the stream reopens.
            StreamState::Waiting(_) => {}
            StreamState::Opening(..) | StreamState::Open(..) => self.send_create(key),
        }
    }

    fn send_create(&mut self, key: Key) {
        let Some(watch) = self.watches.get_mut(&key) else { return };
        self.last_id += 1;
        watch.cursor.restart();
        watch.state = WatchState::Pending;
        let start_revision = watch.cursor.start_revision();
        let request = WatchCreateRequest { watch_id: self.last_id, start_revision, ..watch.create.clone() };
        if self.creating.is_empty() {
            self.last_activity = Instant::now();
        }
        self.creating.push_back((self.last_id, key));
        self.outbox.push_back(request_of(RequestUnion::CreateRequest(request)));
    }

    fn send_cancel(&mut self, id: i64) {
        self.outbox.push_back(request_of(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })));
    }

    fn request_progress(&mut self) {
        let request = request_of(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        // One queued progress request is enough.
        if matches!(self.stream_state, StreamState::Open(..)) && !self.outbox.contains(&request) {
            self.outbox.push_back(request);
        }
    }

    fn open(&mut self) {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let transport = self.transport.clone();
        let timeout = self.attempt_timeout();
        let requests = ReceiverStream::new(requests);
        let opened = async move { transport.bidirectional(Watches::WATCH, requests, timeout).await };
        self.stream_state = StreamState::Opening(Box::pin(opened), sender);
        let mut pending_keys: Vec<Key> =
            self.watches.iter().filter(|(_, watch)| watch.state != WatchState::Paused).map(|(key, _)| *key).collect();
        // Oldest first, so that the order of confirmations is deterministic.
        pending_keys.sort_unstable();
        pending_keys.into_iter().for_each(|key| self.send_create(key));
    }

    fn write(&mut self) {
        let (StreamState::Opening(_, requests) | StreamState::Open(_, _, requests)) = &self.stream_state else {
            return;
        };
        while let Some(request) = self.outbox.pop_front() {
            if let Err(mpsc::error::TrySendError::Full(request)) = requests.try_send(request) {
                self.outbox.push_front(request);
                return;
            }
        }
    }

    /// Ejects the current endpoint and moves all watches to another.
    fn fail_over(&mut self, status: &Status) {
        if let StreamState::Open(endpoint, ..) = &self.stream_state {
            endpoint.failed();
        }
        self.on_stream_error(status);
    }

    /// Handles a failed stream. Reconnects unless the error is permanent.
    fn on_stream_error(&mut self, status: &Status) {
        tracing::debug!(%status, watches = self.watches.len(), "watch stream lost");
        if is_permanent(status, self.transport.has_user()) {
            let error = Error::rejected(status);
            let keys: Vec<Key> = self.watches.keys().copied().collect();
            keys.into_iter().for_each(|key| self.end(key, error.clone()));
        }
        let delay = self.backoff.as_mut().map_or(Duration::ZERO, Backoff::advance);
        self.restart(delay);
    }

    /// Drops the stream, and schedules a new one if any watch needs it.
    fn restart(&mut self, delay: Duration) {
        let is_broken = |_: &Key, watch: &mut Watch| watch.binding == Binding::Stream && watch.confirm.is_none();
        for (_, watch) in self.watches.extract_if(is_broken) {
            *watch.end.lock() = Some(unavailable("the watch stream was lost"));
        }
        self.live.clear();
        self.creating.clear();
        self.outbox.clear();
        for watch in self.watches.values_mut().filter(|watch| watch.state != WatchState::Paused) {
            watch.state = WatchState::Pending;
        }
        self.stream_state = match self.watches.is_empty() {
            true => StreamState::Idle,
            false => StreamState::Waiting(Instant::now() + delay),
        };
        self.backoff.get_or_insert_with(|| Backoff::REQUEST.with_jitter(rand::random()));
    }

    fn on_response(&mut self, response: WatchResponse) {
        if response.created {
            self.on_created(response);
        } else if response.canceled {
            // An unknown id means that this acknowledges the hub's own cancel request.
            if let Some(key) = self.live.remove(&response.watch_id) {
                self.end(key, cancel_error(response));
            }
        } else if response.watch_id == ALL_WATCHES {
            let revision = revision_of(response.header);
            let keys: Vec<Key> = self.live.values().copied().collect();
            keys.into_iter().for_each(|key| self.on_progress(key, revision, true));
        } else if let Some(key) = self.live.get(&response.watch_id).copied() {
            match response.events.is_empty() {
                true => self.on_progress(key, revision_of(response.header), false),
                false => self.on_events(key, response),
            }
        }
    }

    fn on_created(&mut self, response: WatchResponse) {
        // Fall back to request order: a server may assign its own ids, and rejections carry no usable id.
        let index = self.creating.iter().position(|(id, _)| *id == response.watch_id);
        let Some((_, key)) = self.creating.remove(index.unwrap_or(0)) else {
            return self.on_stream_error(&Status::internal("unexpected watch confirmation"));
        };
        if response.canceled {
            if response.cancel_reason.contains(UNAVAILABLE) {
                self.fail_over(&Status::unavailable(response.cancel_reason));
            } else if !self.try_with_new_token(key, &response) {
                self.end(key, cancel_error(response));
            }
            return;
        }
        if self.creating.is_empty() {
            // Reset only when all watches are confirmed. Otherwise a member that accepts some watches and rejects
            // others would be retried without backoff.
            self.backoff = None;
        }
        let Some(watch) = self.watches.get_mut(&key) else {
            // The watch was dropped while its request was in flight.
            return self.send_cancel(response.watch_id);
        };
        let revision = revision_of(response.header);
        // A proxy may leave the ID out.
        let cluster_id = response.header.map(|header| header.cluster_id).filter(|id| *id != 0);
        if watch.binding != Binding::None && cluster_id.is_some_and(|id| *watch.cluster_id.get_or_insert(id) != id) {
            // As after a compaction, the reader has to list its keys again.
            self.send_cancel(response.watch_id);
            return self.end(key, Error::WatchCompacted { compact_revision: revision });
        }
        watch.cursor.created(revision);
        watch.state = WatchState::Live(response.watch_id);
        watch.token_backoff = TokenBackoff::default();
        self.live.insert(response.watch_id, key);
        if let Some(confirm) = watch.confirm.take() {
            // If the caller timed out, the reader has also been dropped and the watch will be removed.
            let _ = confirm.send(Ok(revision));
        }
    }

    /// Retries a rejected watch if the token may be stale, which some servers report as "permission denied". The token
    /// is sent when the stream opens, so this needs a new stream. Returns whether the watch will be retried.
    fn try_with_new_token(&mut self, key: Key, response: &WatchResponse) -> bool {
        let reason = &response.cancel_reason;
        let Some(watch) = self.watches.get_mut(&key).filter(|_| self.transport.has_user()) else { return false };
        let may_be_stale = is_token_error(reason)
            || (reason.ends_with(text::PERMISSION_DENIED) && !watch.token_backoff.was_rejected());
        let Some(delay) = may_be_stale.then(|| watch.token_backoff.next()).flatten() else { return false };
        self.transport.invalidate_token();
        self.restart(delay);
        true
    }

    fn on_progress(&mut self, key: Key, revision: i64, requested: bool) {
        let Some(watch) = self.watches.get_mut(&key) else { return };
        watch.cursor.progress(revision);
        if requested || watch.create.progress_notify {
            // Drop the progress notification if the buffer is full.
            let _ = watch.batches.try_send(Batch { revision: watch.cursor.complete_revision(), events: Vec::new() });
        }
    }

    fn on_events(&mut self, key: Key, response: WatchResponse) {
        let Some(watch) = self.watches.get_mut(&key) else { return };
        if watch.batches.capacity() == 0 {
            // The cursor does not advance, so the server resends these events when the watch resumes.
            return self.pause(key);
        }
        let events = watch.cursor.advance(response.events, response.fragment);
        let events: Vec<Event> = events.into_iter().filter_map(Event::from_wire).collect();
        if !events.is_empty() {
            // Capacity was checked above. If the reader is gone, the watch is about to be removed.
            let _ = watch.batches.try_send(Batch { revision: watch.cursor.complete_revision(), events });
        }
    }

    fn pause(&mut self, key: Key) {
        let Some(watch) = self.watches.get_mut(&key) else { return };
        let state = std::mem::replace(&mut watch.state, WatchState::Paused);
        let batches = watch.batches.clone();
        self.drained.push(Box::pin(async move {
            // Wait for half of the buffer, so that the watch does not pause after every batch. An error means that the
            // reader was dropped, which `Input::Dropped` handles.
            let _ = batches.reserve_many(batches.max_capacity().div_ceil(2)).await;
            key
        }));
        self.cancel_on_server(state);
    }

    fn resume(&mut self, key: Key) {
        if let Some(watch) = self.watches.get_mut(&key) {
            watch.state = WatchState::Pending;
            self.activate(key);
        }
    }

    /// Ends a watch and reports `error` to its reader.
    fn end(&mut self, key: Key, error: Error) {
        let Some(watch) = self.watches.remove(&key) else { return };
        match watch.confirm {
            Some(confirm) => drop(confirm.send(Err(error))),
            None => *watch.end.lock() = Some(error),
        }
        self.close_if_unused();
    }

    /// Removes a watch whose reader was dropped.
    fn remove(&mut self, key: Key) {
        if let Some(watch) = self.watches.remove(&key) {
            self.cancel_on_server(watch.state);
            self.close_if_unused();
        }
    }

    fn cancel_on_server(&mut self, state: WatchState) {
        match state {
            WatchState::Live(id) => {
                self.live.remove(&id);
                self.send_cancel(id);
            }
            // If a create request is in flight, `on_created` cancels the watch when the confirmation arrives.
            WatchState::Pending | WatchState::Paused => {}
        }
    }

    fn close_if_unused(&mut self) {
        if self.watches.is_empty() {
            self.live.clear();
            self.creating.clear();
            self.outbox.clear();
            self.stream_state = StreamState::Idle;
        }
    }
}

impl StreamState {
    async fn next_input(&mut self, wants_to_write: bool) -> Input {
        match self {
            StreamState::Idle => pending().await,
            StreamState::Waiting(until) => {
                sleep_until(*until).await;
                Input::Retry
            }
            StreamState::Opening(opened, requests) => tokio::select! {
                opened = opened => Input::Opened(opened),
                // The other branch reports a closed channel.
                Ok(_) = requests.reserve(), if wants_to_write => Input::Writable,
            },
            StreamState::Open(_, stream, requests) => tokio::select! {
                message = stream.message() => match message {
                    Ok(Some(response)) => Input::Response(response),
                    Ok(None) => Input::Lost(Status::unavailable("stream ended")),
                    Err(status) => Input::Lost(status),
                },
                Ok(_) = requests.reserve(), if wants_to_write => Input::Writable,
            },
        }
    }
}

async fn time_to_leave(transport: &Transport, endpoint: Option<Arc<Backend>>, last_activity: Instant) {
    match endpoint {
        Some(endpoint) => transport.time_to_leave(Watches::WATCH, &endpoint, last_activity).await,
        None => pending().await,
    }
}

fn request_of(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}

fn cancel_error(response: WatchResponse) -> Error {
    match response.compact_revision {
        0 => Error::WatchCanceled { reason: response.cancel_reason },
        compact_revision => Error::WatchCompacted { compact_revision },
    }
}

/// Whether the server rejected the stream for a reason that applies to every endpoint.
fn is_permanent(status: &Status, has_user: bool) -> bool {
    let sent_by_server = std::error::Error::source(status).is_none();
    let renewable = has_user && is_token_error(status.message());
    let rejected = matches!(
        status.code(),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented
    );
    sent_by_server && (rejected || is_unknown_keyspace(status) || is_unsupported(status)) && !renewable
}

#[cfg(test)]
mod tests;
