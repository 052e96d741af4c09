//! Passes large HTTP/1 responses to hyper in chunks, because it may copy whatever it is given.

use crate::transport::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// The most bytes passed to a connection at a time.
pub const CHUNK_BYTES: usize = 64 << 10;

/// A response body that yields large parts in chunks.
///
/// Gateway lines are not split, because some clients parse each HTTP chunk as one JSON value.
pub struct ChunkedBody {
    body: Body,
    /// The unsent remainder of the current part.
    rest: Bytes,
}

impl ChunkedBody {
    /// Wraps `body`.
    pub fn new(body: Body) -> Self {
        Self { body, rest: Bytes::new() }
    }
}

impl http_body::Body for ChunkedBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let this = &mut *self;
        if this.rest.is_empty() {
            let is_split = !matches!(this.body, Body::Plain(_));
            let Some(Ok(frame)) = ready!(Pin::new(&mut this.body).poll_frame(context)) else {
                return Poll::Ready(None);
            };
            match frame.into_data() {
                Ok(data) if is_split => this.rest = data,
                Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let length = this.rest.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(this.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.rest.is_empty() { self.body.size_hint() } else { SizeHint::default() }
    }
}
