//! gRPC message framing: a one-byte compression flag, a four-byte length, then the message. Requests may be compressed
//! with gzip. Responses are never compressed.

use crate::request::limits::{Limit, Received};
use crate::transport::{InlineExecutor, READ_TIMEOUT, RequestBody};
use bytes::{BufMut, Bytes, BytesMut};
use flate2::read::GzDecoder;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use http::{HeaderMap, HeaderName};
use http_body::Body as _;
use http_body_util::BodyExt;
use hyper::rt::Executor as _;
use prost::Message;
use std::io::Read;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// Size of the prefix before each message.
pub const PREFIX_BYTES: usize = 5;

/// Time and size limits for draining a request after its response is ready.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_BYTES_MAX: usize = 64 << 10;

/// The client's encoding for compressed messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// gzip.
    Gzip,
    /// An unsupported encoding. Empty if the client specified none.
    Other(Box<str>),
}

impl Encoding {
    /// Reads the `grpc-encoding` header.
    pub fn of(headers: &HeaderMap) -> Self {
        const ENCODING_HEADER: HeaderName = HeaderName::from_static("grpc-encoding");
        let name = headers.get(ENCODING_HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if name == "gzip" { Self::Gzip } else { Self::Other(name.into()) }
    }

    /// Rejects unsupported encodings with grpc-go's errors.
    fn check(&self) -> Result<(), Status> {
        let Self::Other(name) = self else { return Ok(()) };
        if name.is_empty() || &**name == "identity" {
            return Err(Status::internal("grpc: compressed flag set with identity or empty encoding"));
        }
        let text = format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
        Err(Status::new(Code::Unimplemented, text))
    }
}

/// Where a request's bytes come from.
#[derive(Default)]
pub enum Source {
    /// Nothing is left to read.
    #[default]
    Empty,
    /// A client, over HTTP/2.
    Client(RequestBody),
    /// Complete frames, or an error, produced within the server. The mutex is never locked; it only makes sessions
    /// `Sync`.
    Local(Mutex<BoxStream<'static, Result<Bytes, Status>>>),
}

impl Source {
    /// A source of frames produced within the server.
    pub fn local(frames: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Self {
        // Fused because it may be polled again after it ends.
        Self::Local(Mutex::new(Box::pin(frames.fuse())))
    }

    /// A frame that has been read before. It is charged again, like one from a client.
    pub fn again(frame: Bytes) -> Self {
        Self::Client(RequestBody::Complete(Some(frame)))
    }

    /// The request's only message, if it has arrived with the headers and is not compressed.
    pub fn peek(&self) -> Option<&[u8]> {
        let Self::Client(RequestBody::Complete(Some(frame))) = self else { return None };
        split_messages(frame).next().filter(|_| frame.starts_with(&[0]))
    }

    /// Whether the whole request has been received.
    fn is_ended(&self) -> bool {
        match self {
            Self::Client(body) => body.is_end_stream(),
            Self::Empty | Self::Local(_) => true,
        }
    }

    /// Drains a request whose response is ready, with a timeout. Dropping it early would reset the stream, and many
    /// clients send END_STREAM in a separate frame some time after the message.
    pub async fn drain(mut self) {
        if self.is_ended() {
            return;
        }
        let mut left = DRAIN_BYTES_MAX;
        let rest = async {
            while let Some(Ok(data)) = self.data().await {
                match left.checked_sub(data.len()) {
                    Some(remaining) => left = remaining,
                    None => return,
                }
            }
        };
        // After the timeout, the stream is reset.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
    }

    /// Drains the request concurrently with its response.
    pub fn drain_in_background(self, executor: Option<&InlineExecutor>) {
        if let Some(executor) = executor.filter(|_| !self.is_ended()) {
            executor.execute(self.drain());
        }
    }

    /// The next bytes, `None` at the end. Cancel-safe.
    async fn data(&mut self) -> Option<Result<Bytes, Status>> {
        match self {
            Self::Empty => None,
            Self::Client(body) => loop {
                match body.frame().await? {
                    Ok(frame) => {
                        if let Ok(data) = frame.into_data() {
                            return Some(Ok(data));
                        }
                    }
                    Err(error) if error.is_discarded() => return Some(Err(Limit::Memory.rejection())),
                    Err(error) => return Some(Err(Status::new(Code::Cancelled, error.to_string()))),
                }
            },
            Self::Local(frames) => frames.get_mut().unwrap_or_else(PoisonError::into_inner).next().await,
        }
    }
}

/// Reads the messages of one request body.
///
/// A message is never a slice of the connection's receive buffer, so retaining a key or value pins at most its own
/// request in memory.
pub struct MessageReader {
    body: Source,
    /// The charge for the current message.
    received: Received,
    /// The deadline for the rest of a partially received message.
    deadline: Option<Instant>,
    message_bytes_max: usize,
    encoding: Encoding,
    buffer: Buffer,
}

/// Received bytes that have not been returned as a message yet.
#[derive(Default)]
struct Buffer {
    /// Rest of the last frame; empty while `partial` is not.
    frame: Bytes,
    /// The start of a message that spans frames.
    partial: BytesMut,
}

impl MessageReader {
    /// Reads `body`. A message stays charged until the next one is requested.
    pub fn new(body: Source, encoding: Encoding, received: Received, message_bytes_max: usize) -> Self {
        Self { body, received, deadline: None, message_bytes_max, encoding, buffer: Buffer::default() }
    }

    /// The next message, or `None` at the end. Cancel-safe: received bytes are kept for the next call.
    ///
    /// # Errors
    /// Fails if the message is too large, truncated or in an unsupported encoding, if the request is canceled or times
    /// out, or if the in-flight limit is reached.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // Restart a deadline that expired while the server was not reading, since that is not the client's fault.
        let now = Instant::now();
        self.deadline = self.deadline.map(|deadline| if deadline <= now { now + READ_TIMEOUT } else { deadline });
        loop {
            if let Some(message) = self.take_message()? {
                return Ok(Some(message));
            }
            let data = match self.deadline {
                Some(deadline) => {
                    let rest = self.received.wait_for_rest(self.body.data());
                    tokio::time::timeout_at(deadline, rest).await.map_err(|_| read_timeout_error())??
                }
                None => self.body.data().await,
            };
            match data {
                Some(Ok(data)) => self.buffer.push(data),
                Some(Err(failure)) => return Err(failure),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::new(Code::Internal, "grpc: the request ends within a message")),
            }
        }
    }

    /// Reads the only message of a unary request.
    pub async fn only(&mut self) -> Result<Bytes, Status> {
        // As in grpc-go, the response does not wait for the client to close its side.
        let message = match tokio::time::timeout(READ_TIMEOUT, self.next()).await {
            Ok(message) => message?,
            Err(_) => return Err(read_timeout_error()),
        };
        message.ok_or_else(|| Status::new(Code::Internal, "grpc: the request has no message"))
    }

    /// Takes the unread part of the body.
    pub fn take_body(&mut self) -> Source {
        std::mem::take(&mut self.body)
    }

    /// Returns a message that is already buffered, without waiting, so that callers can batch.
    pub fn take_message(&mut self) -> Result<Option<Bytes>, Status> {
        if self.deadline.is_none() {
            // Release the previous message's charge.
            self.received.shrink_to(0);
        }
        let Some(Prefix { compressed, length }) = self.buffer.prefix(self.message_bytes_max)? else { return Ok(None) };
        if compressed {
            self.encoding.check()?;
        }
        let is_complete = self.buffer.has(length);
        // The producer of a whole message within the server has charged it.
        if !is_complete || self.deadline.is_some() || !matches!(self.body, Source::Local(_)) {
            self.received.grow_to((self.buffer.bytes().len() - PREFIX_BYTES).min(length), is_complete)?;
        }
        let message = self.buffer.split(length);
        self.deadline = match message {
            Some(_) => None,
            None => self.deadline.or_else(|| Some(Instant::now() + READ_TIMEOUT)),
        };
        match message {
            Some(message) if compressed => self.decompress(&message).map(Some),
            message => Ok(message),
        }
    }

    /// Decompresses a message. To stop decompression bombs, the size in the gzip trailer is checked against the limits
    /// first.
    fn decompress(&mut self, compressed: &[u8]) -> Result<Bytes, Status> {
        let malformed =
            |cause: &str| Status::internal(format!("grpc: failed to decompress the received message: {cause}"));
        let (_, length) = compressed.split_last_chunk().ok_or_else(|| malformed("unexpected EOF"))?;
        let length = u32::from_le_bytes(*length) as usize;
        let max = self.message_bytes_max;
        if length > max {
            let text = format!("grpc: received message after decompression larger than max ({length} vs. {max})");
            return Err(Limit::RequestBytes.annotate(Status::new(Code::ResourceExhausted, text)));
        }
        self.received.grow_to(length, true)?;
        let mut message = Vec::with_capacity(length);
        let mut decompressed = GzDecoder::new(compressed).take(length as u64 + 1);
        decompressed.read_to_end(&mut message).map_err(|error| malformed(&error.to_string()))?;
        if message.len() == length {
            Ok(message.into())
        } else {
            Err(malformed("size does not match the gzip trailer"))
        }
    }
}

/// The error for a request that does not arrive in time.
pub fn read_timeout_error() -> Status {
    Status::new(Code::DeadlineExceeded, "grpc: the request did not arrive in time")
}

/// The decoded prefix of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Prefix {
    compressed: bool,
    /// The length on the wire, before decompression.
    length: usize,
}

impl Buffer {
    fn is_empty(&self) -> bool {
        self.frame.is_empty() && self.partial.is_empty()
    }

    fn bytes(&self) -> &[u8] {
        if self.partial.is_empty() { &self.frame } else { &self.partial }
    }

    fn push(&mut self, data: Bytes) {
        if self.is_empty() {
            self.frame = data;
        } else {
            self.partial.extend_from_slice(&std::mem::take(&mut self.frame));
            self.partial.extend_from_slice(&data);
        }
    }

    /// The prefix of the next message, once it has been received.
    fn prefix(&self, max: usize) -> Result<Option<Prefix>, Status> {
        let Some((prefix, _)) = self.bytes().split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let [compressed, length @ ..] = *prefix;
        let length = u32::from_be_bytes(length) as usize;
        if length > max {
            let text = format!("grpc: received message larger than max ({length} vs. {max})");
            return Err(Limit::RequestBytes.annotate(Status::new(Code::ResourceExhausted, text)));
        }
        Ok(Some(Prefix { compressed: compressed != 0, length }))
    }

    /// Whether a whole message of `length` bytes is buffered.
    fn has(&self, length: usize) -> bool {
        self.bytes().len() >= PREFIX_BYTES + length
    }

    /// Removes and returns the next message, of `length` bytes, if it is complete.
    fn split(&mut self, length: usize) -> Option<Bytes> {
        let end = PREFIX_BYTES + length;
        if !self.has(length) {
            // An announced length costs its sender nothing, so it is allocated only once a part has arrived.
            if self.bytes().len() >= end / 4 {
                self.partial.reserve(end - self.partial.len());
            }
            self.partial.extend_from_slice(&std::mem::take(&mut self.frame));
            None
        } else if self.partial.is_empty() {
            let message = Bytes::copy_from_slice(&self.frame[PREFIX_BYTES..end]);
            self.frame = self.frame.slice(end..);
            Some(message)
        } else {
            let message = self.partial.split_to(end).freeze().slice(PREFIX_BYTES..);
            // Copy the remainder so that it does not pin the large buffer.
            self.frame = Bytes::copy_from_slice(&std::mem::take(&mut self.partial));
            Some(message)
        }
    }
}

/// Decodes a message; the error is grpc-go's.
pub fn decode<M: Message + Default + 'static>(message: Bytes) -> Result<M, Status> {
    quorate_proto::decode(message)
        .map_err(|error| Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}")))
}

/// Appends a message with its prefix.
///
/// # Errors
/// As [`prefix`]. On error, `out` is unchanged.
pub fn encode<M: Message>(message: &M, out: &mut BytesMut) -> Result<(), Status> {
    let length = message.encoded_len();
    let prefix = prefix(length)?;
    out.reserve(PREFIX_BYTES + length);
    out.put_slice(&prefix);
    message.encode_raw(out);
    Ok(())
}

/// Encodes the prefix for a message of `length` bytes.
///
/// # Errors
/// Returns grpc-go's error for a message of 2 GiB or more.
pub fn prefix(length: usize) -> Result<[u8; PREFIX_BYTES], Status> {
    let Ok(framed) = i32::try_from(length) else {
        let text = format!("grpc: trying to send message larger than max ({length} vs. {})", i32::MAX);
        return Err(Status::new(Code::ResourceExhausted, text));
    };
    let [a, b, c, d] = framed.to_be_bytes();
    Ok([0, a, b, c, d])
}

/// Iterates over the messages in complete frames produced by [`encode`].
pub fn split_messages(mut frames: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let ([_, length @ ..], rest) = frames.split_first_chunk::<PREFIX_BYTES>()?;
        let (message, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        frames = rest;
        Some(message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::limits::Payer;
    use quorate_node::budget::{Budget, Use};

    fn received(budget: &Budget) -> Received {
        Payer::internal(budget).received(Use::Requests)
    }

    fn messages(frames: &[&[u8]], max: usize) -> Result<Vec<Vec<u8>>, String> {
        let mut buffer = Buffer::default();
        let mut messages = Vec::new();
        for frame in frames {
            buffer.push(Bytes::copy_from_slice(frame));
            while let Some(prefix) = buffer.prefix(max).map_err(|status| status.message().to_owned())? {
                let Some(message) = buffer.split(prefix.length) else { break };
                messages.push(message.to_vec());
            }
        }
        Ok(messages)
    }

    #[test]
    fn frame_boundaries_do_not_affect_messages() {
        let stream = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x02de";
        let expected = vec![b"abc".to_vec(), vec![], b"de".to_vec()];
        assert_eq!(messages(&[stream], 10).unwrap(), expected);
        for first in 0..stream.len() {
            for second in first..stream.len() {
                let frames = [&stream[..first], &stream[first..second], &stream[second..]];
                assert_eq!(messages(&frames, 10).unwrap(), expected, "cut at {first} and {second}");
            }
        }
    }

    #[test]
    fn oversized_message_is_rejected_by_its_prefix() {
        assert_eq!(messages(&[b"\0\0\0\0\x0b"], 10).unwrap_err(), "grpc: received message larger than max (11 vs. 10)");
    }

    /// Reads one message that has the compression flag set.
    async fn decompressed(compressed: &[u8], encoding: Encoding, max: usize) -> Result<Bytes, String> {
        let mut frame = BytesMut::from(&[1][..]);
        frame.put_u32(compressed.len() as u32);
        frame.extend_from_slice(compressed);
        let source = Source::local(futures::stream::iter([Ok(frame.freeze())]));
        let mut reader = MessageReader::new(source, encoding, received(&Budget::new(None)), max);
        let message = reader.next().await.map_err(|status| status.message().to_owned())?;
        Ok(message.expect("a message"))
    }

    #[tokio::test(start_paused = true)]
    async fn partial_message_times_out() {
        let partial = futures::stream::iter([Ok([&prefix(100_000).unwrap()[..], &[0; 5000]].concat().into())]);
        let budget = Budget::new(None);
        let source = Source::local(partial.chain(futures::stream::pending()));
        let mut reader = MessageReader::new(source, Encoding::Gzip, received(&budget), 100_000);
        // Cancel the read, as a stream's `select!` would.
        assert!(tokio::time::timeout(READ_TIMEOUT / 2, reader.next()).await.is_err());
        assert_eq!(budget.used(Use::Requests), 5000, "only what has arrived is charged");
        let start = Instant::now();
        assert_eq!(reader.next().await.unwrap_err().code(), Code::DeadlineExceeded);
        assert_eq!(start.elapsed(), READ_TIMEOUT / 2);
    }

    #[tokio::test]
    async fn a_small_message_that_spans_frames_is_read_at_the_inflight_limit() {
        let frames = [&b"\0\0\0\0\x02a"[..], b"b"].map(|frame| Ok(Bytes::from_static(frame)));
        let source = Source::local(futures::stream::iter(frames));
        let mut reader =
            MessageReader::new(source, Encoding::Gzip, received(&Budget::new(None).with_cap(Use::Requests, 0)), 10);
        assert_eq!(reader.only().await.unwrap(), "ab");
    }

    fn gzip(message: &[u8]) -> Vec<u8> {
        let mut compressed = Vec::new();
        flate2::read::GzEncoder::new(message, flate2::Compression::fast()).read_to_end(&mut compressed).unwrap();
        compressed
    }

    #[tokio::test]
    async fn decompresses_gzip_messages() {
        let message = vec![b'x'; 40_000];
        let compressed = gzip(&message);
        assert_eq!(decompressed(&compressed, Encoding::Gzip, 50_000).await.unwrap(), message);
        assert_eq!(decompressed(&gzip(b""), Encoding::Gzip, 50_000).await.unwrap(), "");
        let error = async |compressed: &[u8], encoding| decompressed(compressed, encoding, 39_999).await.unwrap_err();
        let too_large = "grpc: received message after decompression larger than max (40000 vs. 39999)";
        assert_eq!(error(&compressed, Encoding::Gzip).await, too_large);
        // A trailer that understates the size.
        let mut understated = compressed.clone();
        let end = understated.len() - 4;
        understated[end..].copy_from_slice(&100u32.to_le_bytes());
        assert!(error(&understated, Encoding::Gzip).await.contains("failed to decompress"));
        assert!(error(b"abc", Encoding::Gzip).await.contains("unexpected EOF"));
        let unknown = "grpc: Decompressor is not installed for grpc-encoding \"zstd\"";
        assert_eq!(error(&compressed, Encoding::Other("zstd".into())).await, unknown);
    }

    #[test]
    fn encode_round_trips() {
        let mut out = BytesMut::new();
        encode(&quorate_proto::etcdserverpb::LeaseGrantRequest { ttl: 5, id: 7 }, &mut out).unwrap();
        let message = messages(&[&out], 100).unwrap().remove(0);
        let request: quorate_proto::etcdserverpb::LeaseGrantRequest = decode(message.into()).unwrap();
        assert_eq!((request.ttl, request.id), (5, 7));
    }

    #[test]
    fn encode_rejects_messages_too_large_to_frame() {
        // The clones share one allocation.
        let kv = quorate_proto::mvccpb::KeyValue { value: vec![0; 1 << 20].into(), ..Default::default() };
        let response = quorate_proto::etcdserverpb::RangeResponse { kvs: vec![kv; 2048], ..Default::default() };
        let mut out = BytesMut::new();
        let error = encode(&response, &mut out).unwrap_err();
        assert_eq!(error.code(), Code::ResourceExhausted);
        let length = response.encoded_len();
        let text = format!("grpc: trying to send message larger than max ({length} vs. 2147483647)");
        assert_eq!((error.message(), out.len()), (text.as_str(), 0));
    }
}
