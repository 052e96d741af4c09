//! Splits a client's byte stream into JSON values, enforcing size and time limits.

use super::boundary::EndFinder;
use crate::grpc::{OVERHEAD_BYTES, SharedState, read_timeout_error};
use crate::http as plain_http;
use crate::request::limits::{Limit, Received};
use crate::transport::{READ_TIMEOUT, RequestBody};
use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use http_body_util::BodyExt;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// More whitespace than this counts as the beginning of a value.
const WHITESPACE_BYTES_MAX: usize = 2 << 10;

/// How long to wait for the end of the body once its value has been read.
const END_TIMEOUT: Duration = Duration::from_millis(50);

/// A cancel-safe reader of JSON values.
pub struct Input {
    source: BoxStream<'static, Result<Bytes, Status>>,
    /// Whether the source is a request body, which must be read to its end. A WebSocket has no such end.
    is_body: bool,
    buffer: BytesMut,
    end: EndFinder,
    bytes_max: usize,
    message_bytes_max: usize,
    /// The charge for the value that is being read or executed.
    received: Received,
    /// The deadline for the rest of a partly received value.
    deadline: Option<Instant>,
}

/// The size limit of a JSON value. It allows for base64, which adds a third, and for field names and whitespace.
pub fn bytes_max(shared: &SharedState) -> usize {
    2 * (shared.request_bytes_max + OVERHEAD_BYTES)
}

impl Input {
    /// Reads values from a request body.
    pub fn of_body(shared: &SharedState, received: Received, body: RequestBody) -> Self {
        let data = body.into_data_stream().map_err(|error| Status::new(Code::Cancelled, error.to_string()));
        Self { is_body: true, ..Self::new(shared, received, data) }
    }

    /// Reads values from a byte stream.
    pub fn new(
        shared: &SharedState,
        received: Received,
        source: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
    ) -> Self {
        Self {
            // The source may be polled again after it ends.
            source: source.fuse().boxed(),
            is_body: false,
            buffer: BytesMut::new(),
            end: EndFinder::default(),
            bytes_max: bytes_max(shared),
            message_bytes_max: shared.request_bytes_max + OVERHEAD_BYTES,
            received,
            deadline: None,
        }
    }

    /// Reads the value of a single-message request within [`READ_TIMEOUT`]. Returns `None` if the body is empty.
    ///
    /// # Errors
    /// Same as [`Input::next`].
    pub async fn single(&mut self) -> Result<Option<BytesMut>, Status> {
        match tokio::time::timeout(READ_TIMEOUT, self.next()).await {
            Ok(value) => value,
            Err(_) => Err(read_timeout_error()),
        }
    }

    /// Reads the next value without validating it. Returns `None` at the end of the input.
    ///
    /// # Errors
    /// Fails if the value exceeds a size limit or arrives too slowly.
    pub async fn next(&mut self) -> Result<Option<BytesMut>, Status> {
        // The previous value has been processed.
        self.received.shrink_to(self.buffer.len());
        // Time between calls does not count against the client.
        self.deadline = None;
        loop {
            // One message can hold millions of values, and nothing below yields while they are buffered.
            tokio::task::coop::consume_budget().await;
            if let Some(length) = self.end.find(&self.buffer) {
                return Ok(Some(self.take(length)));
            }
            if self.deadline.is_none() && (self.end.started || self.buffer.len() > WHITESPACE_BYTES_MAX) {
                self.deadline = Some(Instant::now() + READ_TIMEOUT);
            }
            let data = match self.deadline {
                Some(deadline) => {
                    let rest = self.received.wait_for_rest(self.source.next());
                    tokio::time::timeout_at(deadline, rest).await.map_err(|_| read_timeout_error())??
                }
                None => self.source.next().await,
            };
            match data {
                Some(data) => self.push(&data?)?,
                None if self.buffer.iter().all(u8::is_ascii_whitespace) => return Ok(None),
                None => return Ok(Some(self.take(self.buffer.len()))),
            }
        }
    }

    /// Waits briefly for the end of the body, without which an HTTP/1.1 connection cannot be reused. With chunked
    /// encoding, the terminator often arrives separately.
    ///
    /// Returns the charge, shrunk to `message_bytes`, for the caller to hold while the request executes.
    pub async fn end(mut self, message_bytes: usize) -> Received {
        self.received.shrink_to(message_bytes);
        if self.is_body {
            let rest = async { while let Some(Ok(_)) = self.source.next().await {} };
            let _ = tokio::time::timeout(END_TIMEOUT, rest).await;
        }
        self.received
    }

    /// Discards the rest of a rejected request.
    pub async fn drain(self) {
        let Self { source, is_body, buffer, received, .. } = self;
        drop((buffer, received));
        if is_body {
            plain_http::drain(source).await;
        }
    }

    fn push(&mut self, data: &[u8]) -> Result<(), Status> {
        let length = self.buffer.len() + data.len();
        if length > self.bytes_max {
            let max = self.message_bytes_max;
            let text = format!("grpc: received message larger than max ({} vs. {max})", length / 4 * 3);
            return Err(Limit::RequestBytes.annotate(Status::new(Code::ResourceExhausted, text)));
        }
        self.received.grow_to(length, false)?;
        self.buffer.extend_from_slice(data);
        Ok(())
    }

    fn take(&mut self, length: usize) -> BytesMut {
        self.end = EndFinder::default();
        let value = self.buffer.split_to(length);
        if length > WHITESPACE_BYTES_MAX && self.buffer.len() < length {
            // An idle stream must not keep the buffer of its largest value.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        value
    }
}
