//! Serves one HTTP/2 connection with the h2 crate.
//!
//! By default h2 protects its memory by closing connections that accumulate small DATA frames or reset streams.
//! Ordinary gRPC clients do both, so those limits are off and backpressure replaces them: frames are read in batches,
//! and new streams and DATA frames are taken out of h2 after each batch. hyper exposes neither the settings nor the
//! flow control that this needs.

use super::coalescer::Coalescer;
use super::error::Error;
use super::keepalive::Keepalive;
use super::overflow::Overflow;
use super::request_body::{Pump, RequestBody};
use super::wire::{Wire, WireState};
use super::{Handler, Socket, Transport, head_bytes};
use crate::config::Limits;
use crate::request::limits::{Account, Direction, Hold, Load, OpenStream};
use crate::transport::executor::InlineTasks;
use crate::transport::{Body, CHUNK_BYTES, InlineExecutor};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method, Request, Response};
use http_body::Body as _;
use hyper::rt::Executor;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;

/// Unread request bytes per stream.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Unread request bytes per connection.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// The most that HTTP/2 allows. In a tunnel, a few stalled streams would otherwise stop the requests of all other
/// clients. The member [discards](Account::is_flooded) unread requests instead, once they take too much memory.
const TUNNEL_WINDOW_BYTES: u32 = i32::MAX as u32;
/// A connection leaves this many of `--max-concurrent-requests` to the others, or three quarters if that is fewer.
const RESERVED_REQUESTS: usize = 16_384;
/// The lowest stream limit that RFC 9113 recommends.
const ADVERTISED_STREAMS_MIN: u32 = 100;
/// A request is charged only once it runs, so a connection accepts no more while this many have yet to begin.
const UNSTARTED_MAX: usize = 96;
/// The task of a stream that waits for its client, with a small response.
const STALLED_STREAM_BYTES: usize = 8 << 10;
/// A shorter wait is ordinary flow control, during which little is [read ahead](ReadAhead).
const READ_AHEAD_DELAY: Duration = Duration::from_millis(100);
/// The status of a stream that has given way.
const NOT_READ: &str = "quorate: the response was not read, and the member needs its memory";
/// How long a failed connection waits to send its last frames.
const LAST_FRAMES_TIMEOUT: Duration = Duration::from_secs(1);

/// Response extension: the bytes that pile up behind the body while its client does not read.
#[derive(Clone, Copy)]
pub struct ReadAhead(pub usize);

pub async fn serve(transport: &Transport<'_>, socket: Socket, handler: Arc<impl Handler>, stop: impl Future) {
    let socket = Coalescer::new(socket);
    let state = WireState::default();
    let result = drive(transport, &socket, &state, handler, stop).await;
    transport.report(state.into_violation().map_or(result, Err));
    // The client may be gone.
    let _ = tokio::time::timeout(LAST_FRAMES_TIMEOUT, poll_fn(|context| socket.poll_send(context))).await;
    socket.into_inner().linger().await;
}

fn request_share(limits: &Limits) -> usize {
    limits.requests_max.saturating_sub(RESERVED_REQUESTS).max(limits.requests_max / 4).max(1)
}

/// Clients queue calls silently at the advertised limit, forever if the open streams are watches. Unless the operator
/// lowers it, it is well above the connection's share, so that excess calls arrive and get an error.
fn advertised_streams(limits: &Limits) -> u32 {
    let ceiling = request_share(limits).saturating_mul(2).min(i32::MAX as usize) as u32;
    let ceiling = ceiling.max(ADVERTISED_STREAMS_MIN);
    match limits.streams_per_connection_max {
        0 => ceiling,
        configured => configured.min(ceiling),
    }
}

async fn drive(
    transport: &Transport<'_>,
    socket: &Coalescer<Socket>,
    state: &WireState,
    handler: Arc<impl Handler>,
    stop: impl Future,
) -> Result<(), Error> {
    let limits = transport.limits;
    let broken = |error: h2::Error| Error::Broken(error.into());
    let handshake = Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(if transport.is_tunnel { TUNNEL_WINDOW_BYTES } else { CONNECTION_WINDOW_BYTES })
        .max_concurrent_streams(advertised_streams(limits))
        .max_header_list_size(limits.header_bytes_max)
        .data_frame_budget(usize::MAX)
        .max_pending_accept_reset_streams(usize::MAX)
        .max_local_error_reset_streams(None)
        .handshake(Wire::new(socket, limits.keepalive_min_time, state));
    let mut connection = handshake.await.map_err(broken)?;
    let mut keepalive = Keepalive::new(connection.ping_pong().expect("taken only once"), limits);
    let streams = Arc::new(Streams {
        handler,
        streams_max: request_share(limits),
        account: Arc::clone(transport.account),
        executor: InlineExecutor::default(),
        unstarted: AtomicUsize::new(0),
    });
    let mut requests = InlineTasks::new(streams.executor.clone());
    let mut pumps = FuturesUnordered::new();
    let mut overflow = Overflow::new();
    let mut stop = pin!(stop);
    let mut is_stopping = false;
    let mut buffered = transport.account.hold(0);
    let mut batches = pin!(poll_fn(|context| {
        if !is_stopping && stop.as_mut().poll(context).is_ready() {
            is_stopping = true;
            connection.graceful_shutdown();
        }
        let has_room = || streams.unstarted.load(Relaxed) < UNSTARTED_MAX;
        while has_room()
            && let Poll::Ready(accepted) = connection.poll_accept(context)
        {
            let Some((request, sender)) = accepted.transpose().map_err(broken)? else { return Poll::Ready(Ok(())) };
            pumps.extend(streams.start(request, sender, &mut overflow, context));
        }
        overflow.finish_batch();
        if let Poll::Ready(Err(error)) = socket.poll_send(context) {
            return Poll::Ready(Err(Error::Broken(error.into())));
        }
        while let Poll::Ready(Some(())) = pumps.poll_next_unpin(context) {}
        if !has_room() {
            context.waker().wake_by_ref();
        } else if state.finish_batch(context) > 0 {
            keepalive.record_activity();
        }
        buffered.resize(state.buffered_bytes());
        keepalive.poll(context).map(Err)
    }));
    poll_fn(|context| requests.poll_with(batches.as_mut(), context)).await
}

/// State shared by the streams of one connection.
struct Streams<H> {
    handler: Arc<H>,
    streams_max: usize,
    account: Arc<Account>,
    executor: InlineExecutor,
    unstarted: AtomicUsize,
}

/// Where a request is handled.
enum Placement {
    /// On the connection's task. Boxed because the stream's future would hold three copies.
    Inline(Box<Request<RequestBody>>),
    Spawned(oneshot::Receiver<Response<Body>>),
}

impl<H: Handler> Streams<H> {
    fn start(
        self: &Arc<Self>,
        request: Request<RecvStream>,
        mut sender: SendResponse<Bytes>,
        overflow: &mut Overflow,
        context: &mut Context<'_>,
    ) -> Option<Pump> {
        // After a stall, the socket is full of calls that have already timed out.
        if sender.poll_reset(context).is_ready() {
            return None;
        }
        let (mut head, stream) = request.into_parts();
        let permit = self.account.open_stream(self.streams_max);
        let head_bytes = head_bytes(&head.uri, &head.headers);
        let head_hold = (head_bytes > 0).then(|| self.account.hold(head_bytes));
        if permit.is_none() {
            head.extensions.insert(Load::Excessive);
        }
        let is_head = head.method == Method::HEAD;
        let content_length = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let (body, pump) = RequestBody::http2(stream, content_length, &self.account, context);
        // A body that is still arriving needs the connection's executor.
        let placement = if pump.is_none() && overflow.is_excess(&*self.handler) {
            let handler = Arc::clone(&self.handler);
            let request = Request::from_parts(head, body);
            Placement::Spawned(overflow.spawn(async move { handler.handle(request).await }))
        } else {
            if pump.is_some() {
                head.extensions.insert(self.executor.clone());
            }
            Placement::Inline(Box::new(Request::from_parts(head, body)))
        };
        let streams = Arc::clone(self);
        self.unstarted.fetch_add(1, Relaxed);
        self.executor.execute(async move {
            streams.unstarted.fetch_sub(1, Relaxed);
            if let Err(error) = streams.respond(placement, is_head, sender, (permit, head_hold)).await {
                tracing::trace!(%error, "stream ended early");
            }
        });
        pump
    }

    async fn respond(
        &self,
        placement: Placement,
        is_head: bool,
        mut sender: SendResponse<Bytes>,
        _held: (Option<OpenStream>, Option<Hold>),
    ) -> Result<(), h2::Error> {
        let response = async {
            match placement {
                Placement::Inline(request) => Ok(self.handler.handle(*request).await),
                Placement::Spawned(response) => response.await.map_err(|_| Reason::INTERNAL_ERROR),
            }
        };
        let (mut head, body) = tokio::select! {
            biased;
            response = response => response?.into_parts(),
            reset = poll_fn(|context| sender.poll_reset(context)) => return Err(reset?.into()),
        };
        if let Body::Full(bytes) = &body {
            head.headers.insert(CONTENT_LENGTH, bytes.len().into());
        }
        let is_empty = is_head || body.is_end_stream();
        let ReadAhead(read_ahead_bytes) = head.extensions.remove().unwrap_or(ReadAhead(0));
        let stream = sender.send_response(Response::from_parts(head, ()), is_empty)?;
        if is_empty { Ok(()) } else { send_body(body, stream, &self.account, read_ahead_bytes).await }
    }
}

/// Sends a response, and gives h2 no more than the client can receive. What a stalled client leaves unsent thus stays
/// with the stream's task, which can give it up.
async fn send_body(
    mut body: Body,
    mut stream: SendStream<Bytes>,
    account: &Arc<Account>,
    read_ahead_bytes: usize,
) -> Result<(), h2::Error> {
    let is_grpc = matches!(body, Body::Unary(_) | Body::Stream(_));
    loop {
        let next = poll_fn(|context| match stream.poll_reset(context)? {
            Poll::Ready(reason) => Poll::Ready(Err(h2::Error::from(reason))),
            Poll::Pending => Pin::new(&mut body).poll_frame(context).map(Ok),
        });
        let Some(Ok(frame)) = next.await? else { return stream.send_data(Bytes::new(), true) };
        let mut data = match frame.into_data() {
            Ok(data) => data,
            Err(trailers) => return stream.send_trailers(trailers.into_trailers().unwrap_or_default()),
        };
        while !data.is_empty() {
            stream.reserve_capacity(data.len().min(CHUNK_BYTES));
            let must_wait = stream.capacity() == 0 || account.is_blocked();
            // Boxed so that it does not enlarge the future of every call.
            if must_wait && !Box::pin(wait_for_room(&mut stream, account, read_ahead_bytes)).await? {
                return give_way(stream, is_grpc);
            }
            account.advance();
            let part = data.split_to(data.len().min(stream.capacity()));
            if data.is_empty() && body.is_end_stream() {
                return stream.send_data(part, true);
            }
            stream.send_data(part, false)?;
        }
    }
}

/// Returns `false` if the stream must give way before the client can receive more.
async fn wait_for_room(
    stream: &mut SendStream<Bytes>,
    account: &Arc<Account>,
    read_ahead_bytes: usize,
) -> Result<bool, h2::Error> {
    // The call's own charge may have ended with its handler.
    let mut hold = account.hold(STALLED_STREAM_BYTES);
    let room = async {
        account.unblocked().await;
        while stream.capacity() == 0 {
            poll_fn(|context| stream.poll_capacity(context)).await.ok_or(Reason::CANCEL)??;
        }
        Ok(true)
    };
    let read_ahead = async {
        tokio::time::sleep(READ_AHEAD_DELAY).await;
        hold.resize(STALLED_STREAM_BYTES + read_ahead_bytes);
        std::future::pending::<!>().await
    };
    tokio::select! {
        biased;
        room = account.wait_for_client(Direction::Send, room) => room.unwrap_or(Ok(false)),
        never = read_ahead, if read_ahead_bytes > 0 => match never {},
    }
}

/// Ends a stalled stream. gRPC clients get `Unavailable`, after which they resume their watches.
fn give_way(mut stream: SendStream<Bytes>, is_grpc: bool) -> Result<(), h2::Error> {
    let mut trailers = HeaderMap::new();
    if is_grpc && Status::unavailable(NOT_READ).add_header(&mut trailers).is_ok() {
        return stream.send_trailers(trailers);
    }
    stream.send_reset(Reason::INTERNAL_ERROR);
    Ok(())
}
