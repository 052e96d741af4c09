//! Request bodies.
//!
//! h2 spends about 256 bytes on each unread DATA frame, and Go clients send every lease renewal in a frame of its own.
//! A [`Pump`] therefore moves frames into a compact buffer as they arrive. Flow-control credit is returned only when
//! the handler reads, so the HTTP/2 windows limit the memory of a stalled stream whatever its frame sizes.

use super::frame::PAYLOAD_BYTES_MAX;
use crate::request::limits::{Account, Hold};
use bytes::{Bytes, BytesMut};
use futures::task::AtomicWaker;
use h2::{FlowControl, Reason, RecvStream};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use quorate_node::budget::COVERED_BYTES_MAX;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The error of a body that was discarded for lack of memory.
const DISCARDED: Reason = Reason::ENHANCE_YOUR_CALM;

/// The body of a request. Trailers of HTTP/2 requests are discarded.
pub enum RequestBody {
    /// An HTTP/1 body.
    Http1(Incoming),
    /// An HTTP/2 body of at most one frame that arrived with its headers, as in most unary calls.
    Complete(Option<Bytes>),
    /// Any other HTTP/2 body.
    Streaming(Reader),
    /// One of the above, after an axum router has erased its type. The mutex only makes it `Sync`.
    Routed(Mutex<axum::body::Body>),
}

/// The client canceled the request, or the connection failed.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// Over HTTP/1.
    #[error(transparent)]
    Http1(#[from] hyper::Error),
    /// Over HTTP/2.
    #[error(transparent)]
    Http2(#[from] h2::Error),
    /// Over either, behind an axum router.
    #[error(transparent)]
    Routed(#[from] axum::Error),
}

impl BodyError {
    /// Whether the server has discarded the request for lack of memory.
    pub fn is_discarded(&self) -> bool {
        matches!(self, Self::Http2(error) if error.reason() == Some(DISCARDED) && !error.is_remote())
    }
}

impl RequestBody {
    /// Wraps `stream`. The connection must poll the returned pump after every batch of frames.
    pub(super) fn http2(
        mut stream: RecvStream,
        content_length: Option<u64>,
        account: &Arc<Account>,
        context: &mut Context<'_>,
    ) -> (Self, Option<Pump>) {
        let mut buffer = Buffer::default();
        match stream.poll_data(context) {
            Poll::Ready(None) => return (Self::Complete(None), None),
            Poll::Ready(Some(Ok(data))) => {
                // tonic, for one, ends a request with an empty frame.
                let more = (!stream.is_end_stream()).then(|| stream.poll_data(context));
                let more = if let Some(Poll::Ready(Some(Ok(more)))) = more { more } else { Bytes::new() };
                if more.is_empty() && stream.is_end_stream() {
                    release(stream.flow_control(), data.len());
                    return (Self::Complete(Some(data)), None);
                }
                buffer.push(data);
                buffer.push(more);
            }
            // The pump receives the same error.
            Poll::Ready(Some(Err(_))) | Poll::Pending => {}
        }
        buffer.hold = Some(account.hold(buffer.bytes));
        let channel = Arc::new(Channel { buffer: Mutex::new(buffer), ..Channel::default() });
        let reader = Reader {
            channel: Arc::clone(&channel),
            flow: stream.flow_control().clone(),
            remaining_bytes: content_length,
        };
        (Self::Streaming(reader), Some(Pump { stream, channel }))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Http1(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            Self::Complete(data) => Poll::Ready(data.take().map(|data| Ok(Frame::data(data)))),
            Self::Streaming(reader) => reader.poll_chunk(context).map_ok(Frame::data).map_err(Into::into),
            Self::Routed(body) => Pin::new(body.get_mut()).poll_frame(context).map_err(Into::into),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Routed(body) => body.lock().is_end_stream(),
            Self::Complete(data) => data.is_none(),
            Self::Streaming(reader) => {
                let buffer = reader.channel.buffer.lock();
                buffer.is_closed && buffer.error.is_none() && buffer.chunks.is_empty() && buffer.partial.is_empty()
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Routed(body) => body.lock().size_hint(),
            Self::Complete(data) => SizeHint::with_exact(data.as_ref().map_or(0, Bytes::len) as u64),
            Self::Streaming(reader) => reader.remaining_bytes.map(SizeHint::with_exact).unwrap_or_default(),
        }
    }
}

fn release(flow: &mut FlowControl, bytes: usize) {
    // Fails only if h2 has reclaimed the credit itself.
    let _ = flow.release_capacity(bytes);
}

#[derive(Default)]
struct Channel {
    buffer: Mutex<Buffer>,
    reader: AtomicWaker,
    pump: AtomicWaker,
}

/// Unread bytes, in chunks no larger than a frame.
#[derive(Default)]
struct Buffer {
    chunks: VecDeque<Bytes>,
    /// Small frames that follow `chunks`, concatenated.
    partial: BytesMut,
    bytes: usize,
    hold: Option<Hold>,
    /// The body has ended or the reader is gone.
    is_closed: bool,
    error: Option<h2::Error>,
}

impl Buffer {
    fn set_bytes(&mut self, bytes: usize) {
        self.bytes = bytes;
        if let Some(hold) = &mut self.hold {
            hold.resize(bytes);
        }
    }

    fn push(&mut self, data: Bytes) {
        self.set_bytes(self.bytes + data.len());
        if self.partial.len() + data.len() > PAYLOAD_BYTES_MAX {
            self.chunks.push_back(std::mem::take(&mut self.partial).freeze());
        }
        if self.partial.is_empty() && data.len() >= PAYLOAD_BYTES_MAX / 2 {
            self.chunks.push_back(data);
        } else {
            self.partial.extend_from_slice(&data);
        }
    }

    fn pop(&mut self) -> Option<Bytes> {
        let partial = &mut self.partial;
        let chunk =
            self.chunks.pop_front().or_else(|| (!partial.is_empty()).then(|| std::mem::take(partial).freeze()))?;
        self.set_bytes(self.bytes - chunk.len());
        Some(chunk)
    }
}

/// The handler's end of a streaming body.
pub struct Reader {
    channel: Arc<Channel>,
    flow: FlowControl,
    remaining_bytes: Option<u64>,
}

impl Reader {
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let mut buffer = self.channel.buffer.lock();
        if let Some(chunk) = buffer.pop() {
            release(&mut self.flow, chunk.len());
            self.remaining_bytes = self.remaining_bytes.map(|bytes| bytes.saturating_sub(chunk.len() as u64));
            Poll::Ready(Some(Ok(chunk)))
        } else if buffer.is_closed {
            Poll::Ready(buffer.error.take().map(Err))
        } else {
            self.channel.reader.register(context.waker());
            Poll::Pending
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut buffer = self.channel.buffer.lock();
        buffer.is_closed = true;
        while let Some(chunk) = buffer.pop() {
            release(&mut self.flow, chunk.len());
        }
        self.channel.pump.wake();
    }
}

/// Moves one stream's frames from h2 to its [`Reader`], until the body ends or the reader is dropped.
pub(super) struct Pump {
    stream: RecvStream,
    channel: Arc<Channel>,
}

impl Future for Pump {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { stream, channel } = self.get_mut();
        channel.pump.register(context.waker());
        let mut buffer = channel.buffer.lock();
        while !buffer.is_closed {
            if buffer.bytes > COVERED_BYTES_MAX && buffer.hold.as_ref().is_some_and(|hold| hold.account().is_flooded())
            {
                while let Some(chunk) = buffer.pop() {
                    release(stream.flow_control(), chunk.len());
                }
                buffer.is_closed = true;
                buffer.error = Some(DISCARDED.into());
                channel.reader.wake();
                break;
            }
            match ready!(stream.poll_data(context)) {
                Some(Ok(data)) => buffer.push(data),
                Some(Err(error)) => (buffer.is_closed, buffer.error) = (true, Some(error)),
                None => buffer.is_closed = true,
            }
            channel.reader.wake();
        }
        Poll::Ready(())
    }
}

impl Drop for Pump {
    /// Fails the body, so that a reader in another task does not wait on a closed connection.
    fn drop(&mut self) {
        let mut buffer = self.channel.buffer.lock();
        if !std::mem::replace(&mut buffer.is_closed, true) {
            buffer.error = Some(Reason::CANCEL.into());
            self.channel.reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn frames_are_coalesced_in_order(
            lengths in proptest::collection::vec(prop_oneof![9 => 0..20_usize, 1 => 0..=PAYLOAD_BYTES_MAX], 0..200),
        ) {
            let frames: Vec<Bytes> = lengths.iter().zip(0..).map(|(length, byte)| vec![byte; *length].into()).collect();
            let mut buffer = Buffer::default();
            frames.iter().for_each(|frame| buffer.push(frame.clone()));
            let chunks: Vec<Bytes> = std::iter::from_fn(|| buffer.pop()).collect();
            prop_assert!(chunks.concat() == frames.concat());
            prop_assert!(chunks.iter().all(|chunk| chunk.len() <= PAYLOAD_BYTES_MAX));
            prop_assert!(chunks.len() <= 1 + 4 * frames.concat().len() / PAYLOAD_BYTES_MAX);
        }
    }
}
