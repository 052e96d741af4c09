//! Serves one HTTP/1 connection with hyper.
//!
//! Tools such as `nc` close their write side after the request and still expect a response. The server cannot
//! distinguish that from a disconnect, so end of input cancels only requests that would otherwise never end.

use super::error::Error;
use super::{Handler, RequestBody, Socket, Transport, head_bytes};
use crate::telemetry::close::CloseReason;
use crate::transport::chunked::ChunkedBody;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The smallest read buffer that hyper accepts.
const BUFFER_BYTES_MIN: usize = 8 << 10;

pub async fn serve(transport: &Transport<'_>, socket: Socket, handler: Arc<impl Handler>, stop: impl Future) {
    let socket = Arc::new(Mutex::new(socket));
    transport.report(drive(transport, &socket, handler, stop).await);
    // After an upgrade the WebSocket still holds the socket.
    if let Some(socket) = Arc::into_inner(socket) {
        socket.into_inner().linger().await;
    }
}

async fn drive(
    transport: &Transport<'_>,
    socket: &Arc<Mutex<Socket>>,
    handler: Arc<impl Handler>,
    stop: impl Future,
) -> Result<(), Error> {
    let has_request = AtomicBool::new(false);
    let is_long_running = AtomicBool::new(false);
    let service = service_fn(|request: Request<Incoming>| {
        has_request.store(true, Relaxed);
        is_long_running.store(handler.is_long_running(request.uri().path()), Relaxed);
        let handler = Arc::clone(&handler);
        let head = transport.account.hold(head_bytes(request.uri(), request.headers()));
        async move {
            let _head = head;
            let response = handler.handle(request.map(RequestBody::Http1)).await;
            Ok::<_, !>(response.map(ChunkedBody::new))
        }
    });
    let io = SharedSocket { socket: Arc::clone(socket) };
    let connection = Builder::new()
        .half_close(true)
        // hyper's timeout would also close connections that are idle between requests.
        .header_read_timeout(None)
        .max_buf_size((transport.limits.header_bytes_max as usize).max(BUFFER_BYTES_MIN))
        .serve_connection(TokioIo::new(io), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let mut stop = pin!(stop);
    let mut header_timeout = pin!(tokio::time::sleep(transport.limits.header_read_timeout));
    let mut is_stopping = false;
    poll_fn(|context| {
        if let Poll::Ready(result) = connection.as_mut().poll(context) {
            return Poll::Ready(result.map_err(classify));
        }
        if !has_request.load(Relaxed) && header_timeout.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(Error::header_timeout()));
        }
        if !is_stopping && stop.as_mut().poll(context).is_ready() {
            is_stopping = true;
            connection.as_mut().graceful_shutdown();
            context.waker().wake_by_ref();
        }
        if is_long_running.load(Relaxed) { socket.lock().poll_eof(context).map(Ok) } else { Poll::Pending }
    })
    .await
}

fn classify(error: hyper::Error) -> Error {
    if error.is_parse_too_large() {
        Error::Limit(CloseReason::HeadersTooLarge, error.to_string())
    } else if error.is_parse() {
        Error::Limit(CloseReason::ProtocolError, error.to_string())
    } else {
        Error::Broken(error.into())
    }
}

/// hyper's handle to the socket.
struct SharedSocket {
    socket: Arc<Mutex<Socket>>,
}

impl AsyncRead for SharedSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.lock()).poll_read(context, buf)
    }
}

impl AsyncWrite for SharedSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.socket.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.socket.lock()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.lock()).poll_shutdown(context)
    }
}
