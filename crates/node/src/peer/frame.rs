//! Peer protocol framing: length, CRC-32C and body. An invalid frame closes the connection.

use crate::env::{ByteStream, large_values};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The first bytes on a connection, in each direction.
pub(super) const PREFACE: &[u8; 8] = b"QUORATE1";

/// First bytes of an autopilot call.
pub(super) const AUTOPILOT_PREFACE: &[u8; 8] = b"QUORATEA";

/// Maximum frame size. An append holds a few MiB of entries, or one entry of up to the request limit plus overhead.
pub(super) const FRAME_BYTES_MAX: usize = 2 * crate::common::config::REQUEST_BYTES_MAX;

const HEADER_BYTES: usize = 8;

/// Set in the length of a frame whose body is compressed.
const COMPRESSED_FLAG: u32 = 1 << 31;

/// A frame that fits in one packet is not compressed.
const COMPRESSED_BYTES_MIN: usize = 1400;

const COMPRESSION_LEVEL: i32 = 1;

/// Maximum size of a plain HTTP request's headers.
const HTTP_HEAD_BYTES_MAX: usize = 8 << 10;

/// Appends a message as a frame.
pub(super) fn encode(message: &impl Message, out: &mut BytesMut) {
    encode_compressed(message, false, out);
}

/// As [`encode`]. With `may_compress`, compresses a large body if that saves an eighth of it.
pub(super) fn encode_compressed(message: &impl Message, may_compress: bool, out: &mut BytesMut) {
    let length = message.encoded_len();
    out.reserve(HEADER_BYTES + length);
    out.put_bytes(0, HEADER_BYTES);
    let body_at = out.len();
    let compresses = may_compress && length >= COMPRESSED_BYTES_MIN;
    let run = if compresses { large_values::run_compression } else { large_values::run };
    run(length, || {
        message.encode(out).unwrap_or_else(|e| unreachable!("a BytesMut grows as needed: {e}"));
        let mut length_field = length as u32;
        if compresses && let Some(compressed) = quorate_compression::compress(&[], &out[body_at..], COMPRESSION_LEVEL) {
            out.truncate(body_at);
            out.put_slice(&compressed);
            length_field = compressed.len() as u32 | COMPRESSED_FLAG;
        }
        let crc = crc32c::crc32c(&out[body_at..]);
        let mut header = &mut out[body_at - HEADER_BYTES..body_at];
        header.put_u32_le(length_field);
        header.put_u32_le(crc);
    });
}

fn decompress(body: &[u8], bytes_max: usize) -> io::Result<Bytes> {
    let length = quorate_compression::plain_bytes(body).filter(|length| *length <= bytes_max);
    let length = length.ok_or_else(|| invalid("a compressed peer frame is invalid or too large"))?;
    let plain = large_values::run_compression(length, || quorate_compression::decompress(body, length, None));
    Ok(plain.map_err(|error| invalid(&format!("cannot decompress a peer frame: {error}")))?.into())
}

/// Writes and flushes frames. Without the flush, TLS could buffer the end of a frame, leaving each side waiting for the
/// other.
pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), frames: &[u8]) -> io::Result<()> {
    stream.write_all(frames).await?;
    stream.flush().await
}

/// Reads frames from one direction of a connection.
pub(super) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
    /// Bytes read since the last call to [`take_received`](Self::take_received).
    received: usize,
    /// Not before the handshake, so that a stranger cannot make a few bytes take up much memory.
    pub accepts_compressed: bool,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(stream: R) -> Self {
        Self { stream, buffer: BytesMut::with_capacity(64 << 10), received: 0, accepts_compressed: false }
    }

    /// Ends the framing and joins both directions again. Bytes that were read ahead come first.
    pub(super) fn into_stream(self, write: impl AsyncWrite + Send + Unpin + 'static) -> Box<dyn ByteStream>
    where
        R: Send + 'static,
    {
        Box::new(tokio::io::join(AsyncReadExt::chain(io::Cursor::new(self.buffer.to_vec()), self.stream), write))
    }

    /// Returns the number of bytes read since the last call.
    pub(super) fn take_received(&mut self) -> usize {
        std::mem::take(&mut self.received)
    }

    /// Returns the request if the client speaks plain HTTP. Reads all of it, because closing a socket with unread data
    /// resets the connection and discards the response.
    pub(super) async fn http_request(&mut self) -> io::Result<Option<Bytes>> {
        self.fill_preface().await?;
        if !self.buffer.starts_with(b"GET ") {
            return Ok(None);
        }
        while !self.buffer.ends_with(b"\r\n\r\n") {
            if self.buffer.len() > HTTP_HEAD_BYTES_MAX {
                return Err(invalid("HTTP request headers are too long"));
            }
            self.fill().await?;
        }
        Ok(Some(self.buffer.split().freeze()))
    }

    /// Whether the connection starts with the preface of HTTP/2, as that of a gRPC client does.
    pub(super) async fn is_http2(&mut self) -> io::Result<bool> {
        self.fill_preface().await?;
        Ok(self.buffer.starts_with(b"PRI "))
    }

    /// Discards what arrives until the connection ends.
    pub(super) async fn drain(&mut self) {
        while self.fill().await.is_ok() {
            self.buffer.clear();
        }
    }

    /// Consumes the preface of an autopilot call, if that is what the connection starts with.
    pub(super) async fn autopilot_preface(&mut self) -> io::Result<bool> {
        self.fill_preface().await?;
        let found = self.buffer.starts_with(AUTOPILOT_PREFACE);
        if found {
            self.buffer.advance(AUTOPILOT_PREFACE.len());
        }
        Ok(found)
    }

    async fn fill_preface(&mut self) -> io::Result<()> {
        while self.buffer.len() < PREFACE.len() {
            self.fill().await?;
        }
        Ok(())
    }

    /// Reads the preface.
    pub(super) async fn preface(&mut self) -> io::Result<()> {
        self.fill_preface().await?;
        if self.buffer.split_to(PREFACE.len()).as_ref() == PREFACE {
            Ok(())
        } else {
            Err(invalid("the peer does not speak Quorate's peer protocol (is this a client port?)"))
        }
    }

    /// Reads the next message. Cancel-safe, because partial frames stay in the buffer.
    pub(super) async fn next<M: Message + Default>(&mut self) -> io::Result<M> {
        self.next_within(FRAME_BYTES_MAX).await
    }

    /// As [`next`](Self::next), with a lower size limit.
    pub(super) async fn next_within<M: Message + Default>(&mut self, bytes_max: usize) -> io::Result<M> {
        let body = self.next_body(bytes_max).await?;
        M::decode(body).map_err(|e| invalid(&format!("cannot decode a peer frame: {e}")))
    }

    async fn next_body(&mut self, bytes_max: usize) -> io::Result<Bytes> {
        loop {
            if let Some(header) = self.buffer.get(..HEADER_BYTES) {
                let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
                let is_compressed = self.accepts_compressed && length & COMPRESSED_FLAG != 0;
                let length = if is_compressed { length & !COMPRESSED_FLAG } else { length } as usize;
                let crc = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
                if length > bytes_max {
                    return Err(invalid(&format!("peer frame has {length} bytes; the limit is {bytes_max}")));
                }
                if self.buffer.len() >= HEADER_BYTES + length {
                    let _ = self.buffer.split_to(HEADER_BYTES);
                    let body = self.buffer.split_to(length).freeze();
                    if large_values::run(length, || crc32c::crc32c(&body)) != crc {
                        return Err(invalid("peer frame checksum mismatch"));
                    }
                    return if is_compressed { decompress(&body, bytes_max) } else { Ok(body) };
                }
                self.buffer.reserve(HEADER_BYTES + length - self.buffer.len());
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> io::Result<()> {
        if self.buffer.capacity() - self.buffer.len() < 4096 {
            self.buffer.reserve(64 << 10);
        }
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            bytes => {
                self.received += bytes;
                Ok(())
            }
        }
    }
}

pub(super) fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::peer as pb;

    fn hello() -> pb::Hello {
        pb::Hello {
            cluster_id: 1,
            member_id: 2,
            data_dir_id: 3,
            protocol_version: 1,
            to_member_id: 4,
            ..pb::Hello::default()
        }
    }

    #[test]
    fn golden_frame() {
        let mut out = BytesMut::new();
        encode(&hello(), &mut out);
        assert_eq!(&out[..4], &[10, 0, 0, 0], "length, little endian");
        assert_eq!(&out[8..], &[0x08, 1, 0x10, 2, 0x18, 3, 0x20, 1, 0x28, 4]);
        assert_eq!(&out[4..8], crc32c::crc32c(&out[8..]).to_le_bytes());
    }

    #[tokio::test]
    async fn frames_survive_any_split_and_bit_flips_are_detected() {
        let mut bytes = BytesMut::new();
        bytes.put_slice(PREFACE);
        encode(&hello(), &mut bytes);
        encode(&hello(), &mut bytes);
        for chunk in 1..bytes.len() {
            let stream = chunked_reader(&bytes, chunk);
            let mut reader = FrameReader::new(stream);
            reader.preface().await.unwrap();
            assert_eq!(reader.next::<pb::Hello>().await.unwrap(), hello());
            assert_eq!(reader.next::<pb::Hello>().await.unwrap(), hello());
            assert_eq!(reader.next::<pb::Hello>().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        }
        for at in 0..26 * 8 {
            let mut flipped = bytes.clone();
            flipped[at / 8] ^= 1 << (at % 8);
            let mut reader = FrameReader::new(flipped.as_ref());
            let result = async {
                reader.preface().await?;
                reader.next::<pb::Hello>().await
            };
            assert!(result.await.is_err(), "bit {at} was flipped without an error");
        }
    }

    #[tokio::test]
    async fn a_compressed_frame_is_read_only_after_the_handshake_and_within_the_limit() {
        let message = pb::Forward { batch: vec![7; 100_000].into(), term: 1 };
        let mut frame = BytesMut::new();
        encode_compressed(&message, true, &mut frame);
        assert!(frame.len() < 100);
        for (accepts_compressed, bytes_max, is_read) in
            [(true, 200_000, true), (true, 1000, false), (false, 200_000, false)]
        {
            let mut reader = FrameReader { accepts_compressed, ..FrameReader::new(frame.as_ref()) };
            assert_eq!(reader.next_within::<pb::Forward>(bytes_max).await.ok(), is_read.then(|| message.clone()));
        }
    }

    /// A message that cannot be encoded until another task has run.
    struct Waiting {
        inner: pb::Forward,
        has_run: parking_lot::Mutex<std::sync::mpsc::Receiver<()>>,
    }

    impl Message for Waiting {
        fn encode_raw(&self, out: &mut impl BufMut) {
            self.has_run.lock().recv_timeout(std::time::Duration::from_secs(30)).expect("the other task is blocked");
            self.inner.encode_raw(out);
        }

        fn merge_field(
            &mut self,
            tag: u32,
            wire_type: prost::encoding::WireType,
            input: &mut impl Buf,
            context: prost::encoding::DecodeContext,
        ) -> Result<(), prost::DecodeError> {
            self.inner.merge_field(tag, wire_type, input, context)
        }

        fn encoded_len(&self) -> usize {
            self.inner.encoded_len()
        }

        fn clear(&mut self) {
            self.inner.clear();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn heartbeats_do_not_wait_for_the_compression_of_a_full_entry() {
        let task = tokio::spawn(async {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            let inner = pb::Forward { batch: vec![7; 1 << 20].into(), term: 1 };
            let mut frame = BytesMut::new();
            encode_compressed(&Waiting { inner, has_run: receiver.into() }, true, &mut frame);
            frame.len()
        });
        assert!(task.await.unwrap() < 1000);
    }

    fn chunked_reader(bytes: &[u8], chunk: usize) -> impl AsyncRead + Unpin + use<> {
        let (mut write, read) = tokio::io::duplex(chunk);
        let bytes = bytes.to_vec();
        tokio::spawn(async move {
            let _ = AsyncWriteExt::write_all(&mut write, &bytes).await;
        });
        read
    }
}
