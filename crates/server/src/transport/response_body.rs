//! The body of every response: gRPC's messages and trailers, or plain HTTP.

use crate::request::headers::STATUS_HEADER;
use bytes::Bytes;
use futures::Stream;
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;

/// An item of a streaming response.
pub enum StreamItem {
    /// One or more encoded messages.
    Messages(Bytes),
    /// The final status. No item follows it.
    End(Result<(), Status>),
}

/// A response body.
pub enum Body {
    /// An empty or finished body.
    Empty,
    /// A complete HTTP body.
    Full(Bytes),
    /// The encoded message of a unary response.
    Unary(Bytes),
    /// Only the OK trailers remain to be sent.
    Trailers,
    /// A stream of gRPC messages.
    Stream(Pin<Box<dyn Stream<Item = StreamItem> + Send>>),
    /// A streaming HTTP body without trailers.
    Plain(Pin<Box<dyn Stream<Item = Bytes> + Send>>),
}

fn trailers_ok() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(STATUS_HEADER, const { HeaderValue::from_static("0") });
    trailers
}

fn trailers(result: Result<(), Status>) -> HeaderMap {
    match result {
        Ok(()) => trailers_ok(),
        Err(status) => {
            let mut trailers = HeaderMap::with_capacity(2);
            // This fails only for an invalid header value, which percent-encoding should rule out.
            if status.add_header(&mut trailers).is_err() {
                trailers.insert(STATUS_HEADER, HeaderValue::from_static("2"));
            }
            trailers
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let this = &mut *self;
        let frame = match std::mem::replace(this, Self::Empty) {
            Self::Empty => return Poll::Ready(None),
            Self::Full(bytes) => Frame::data(bytes),
            Self::Unary(message) => {
                *this = Self::Trailers;
                Frame::data(message)
            }
            Self::Trailers => Frame::trailers(trailers_ok()),
            Self::Stream(mut stream) => {
                let item = match stream.as_mut().poll_next(context) {
                    Poll::Ready(item) => item,
                    Poll::Pending => {
                        *this = Self::Stream(stream);
                        return Poll::Pending;
                    }
                };
                match item {
                    Some(StreamItem::Messages(messages)) => {
                        *this = Self::Stream(stream);
                        Frame::data(messages)
                    }
                    Some(StreamItem::End(result)) => Frame::trailers(trailers(result)),
                    None => Frame::trailers(trailers_ok()),
                }
            }
            Self::Plain(mut stream) => match stream.as_mut().poll_next(context) {
                Poll::Ready(Some(bytes)) => {
                    *this = Self::Plain(stream);
                    Frame::data(bytes)
                }
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => {
                    *this = Self::Plain(stream);
                    return Poll::Pending;
                }
            },
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Full(bytes) => bytes.is_empty(),
            Self::Unary(_) | Self::Trailers | Self::Stream(_) | Self::Plain(_) => false,
        }
    }

    fn size_hint(&self) -> http_body::SizeHint {
        match self {
            Self::Empty => http_body::SizeHint::with_exact(0),
            Self::Full(bytes) => http_body::SizeHint::with_exact(bytes.len() as u64),
            // gRPC needs no `content-length`, so omitting it saves bytes.
            Self::Unary(_) | Self::Trailers | Self::Stream(_) | Self::Plain(_) => http_body::SizeHint::default(),
        }
    }
}
