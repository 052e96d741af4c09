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
use super::{Handler, Socket, Transport};
use crate::config::Limits;
use crate::request::limits::{Limiter, Reservation};
use crate::transport::executor::InlineTasks;
use crate::transport::send_progress::ChunkedBody;
use crate::transport::{Body, InlineExecutor, SendProgress};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response};
use http_body::Body as _;
use hyper::rt::Executor;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;

/// Unread request bytes per stream.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Unread request bytes per connection.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// A connection leaves this many of `--max-concurrent-requests` to the others, or three quarters if that is fewer.
const RESERVED_REQUESTS: usize = 16_384;
/// The lowest stream limit that RFC 9113 recommends.
const ADVERTISED_STREAMS_MIN: u32 = 100;
/// How long a failed connection waits to send its last frames.
const LAST_FRAMES_TIMEOUT: Duration = Duration::from_secs(1);

/// Request extension: the connection has used up its share of `--max-concurrent-requests`, so the request needs an
/// [allowance](crate::request::class::Allowance).
#[derive(Clone, Copy)]
pub struct TooManyStreams;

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
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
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
        open: Arc::new(Limiter::new(request_share(limits))),
        progress: Arc::clone(transport.progress),
        executor: InlineExecutor::default(),
    });
    let mut requests = InlineTasks::new(streams.executor.clone());
    let mut pumps = FuturesUnordered::new();
    let mut overflow = Overflow::new();
    let mut stop = pin!(stop);
    let mut is_stopping = false;
    let mut batches = pin!(poll_fn(|context| {
        if !is_stopping && stop.as_mut().poll(context).is_ready() {
            is_stopping = true;
            connection.graceful_shutdown();
        }
        while let Poll::Ready(accepted) = connection.poll_accept(context) {
            let Some((request, sender)) = accepted.transpose().map_err(broken)? else { return Poll::Ready(Ok(())) };
            pumps.extend(streams.start(request, sender, &mut overflow, context));
        }
        overflow.finish_batch();
        if let Poll::Ready(Err(error)) = socket.poll_send(context) {
            return Poll::Ready(Err(Error::Broken(error.into())));
        }
        while let Poll::Ready(Some(())) = pumps.poll_next_unpin(context) {}
        if state.finish_batch(context) > 0 {
            keepalive.record_activity();
        }
        keepalive.poll(context).map(Err)
    }));
    poll_fn(|context| requests.poll_with(batches.as_mut(), context)).await
}

/// State shared by the streams of one connection.
struct Streams<H> {
    handler: Arc<H>,
    open: Arc<Limiter>,
    progress: Arc<SendProgress>,
    executor: InlineExecutor,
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
        let permit = Limiter::try_reserve(Arc::clone(&self.open), 1);
        if permit.is_none() {
            head.extensions.insert(TooManyStreams);
        }
        let is_head = head.method == Method::HEAD;
        let content_length = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let (body, pump) = RequestBody::http2(stream, content_length, context);
        // A body that is still arriving needs the connection's executor.
        let placement = if pump.is_none() && overflow.is_excess() {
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
        self.executor.execute(async move {
            if let Err(error) = streams.respond(placement, is_head, sender, permit).await {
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
        _permit: Option<Reservation<Arc<Limiter>>>,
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
        let stream = sender.send_response(Response::from_parts(head, ()), is_empty)?;
        if is_empty {
            Ok(())
        } else {
            send_body(ChunkedBody::new(body, Arc::clone(&self.progress), true), stream).await
        }
    }
}

async fn send_body(mut body: ChunkedBody, mut stream: SendStream<Bytes>) -> Result<(), h2::Error> {
    loop {
        let next = poll_fn(|context| match stream.poll_reset(context)? {
            Poll::Ready(reason) => Poll::Ready(Err(h2::Error::from(reason))),
            Poll::Pending => Pin::new(&mut body).poll_frame(context).map(Ok),
        });
        let Some(Ok(frame)) = next.await? else { return stream.send_data(Bytes::new(), true) };
        let data = match frame.into_data() {
            Ok(data) if data.is_empty() => continue,
            Ok(data) => data,
            Err(trailers) => return stream.send_trailers(trailers.into_trailers().unwrap_or_default()),
        };
        // h2 buffers whatever it is given, so wait until the client can receive more.
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            poll_fn(|context| stream.poll_capacity(context)).await.ok_or(Reason::CANCEL)??;
        }
        if body.is_end_stream() {
            return stream.send_data(data, true);
        }
        stream.send_data(data, false)?;
    }
}
