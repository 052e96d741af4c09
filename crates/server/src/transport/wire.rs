//! The byte stream between h2 and the socket. Paces and filters reads, enforces the ping policy, and records why the
//! server closed the connection, which h2 reports only to the client.

use super::error::Error;
use super::frame::{Splitter, TYPE_GOAWAY};
use super::inbound::InboundFilter;
use super::pings::{GoAway, Pings};
use crate::telemetry::close::CloseReason;
use h2::Reason;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A batch ends with the read that reaches this many frames.
const BATCH_FRAMES: usize = 512;
/// Reading stops after this many frames while writes are blocked, because each frame can queue a response inside h2.
const BACKLOG_FRAMES_MAX: usize = 32_768;
/// What such a response takes.
const BACKLOG_FRAME_BYTES: usize = 512;

/// State shared by a [`Wire`], which h2 owns, and the task that polls h2.
#[derive(Default)]
pub struct WireState {
    batch_frames: AtomicUsize,
    /// Frames read since h2 last wrote everything it had.
    backlog_frames: AtomicUsize,
    /// The received part of a header block.
    header_bytes: AtomicUsize,
    is_write_blocked: AtomicBool,
    violation: OnceLock<Error>,
}

impl WireState {
    /// Allows the next batch, waking the task if reading was paused. Returns the number of frames in the finished
    /// batch.
    pub fn finish_batch(&self, context: &Context<'_>) -> usize {
        let was_paused = self.is_paused();
        let frames = self.batch_frames.swap(0, Relaxed);
        if self.is_write_blocked.swap(false, Relaxed) {
            self.backlog_frames.fetch_add(frames, Relaxed);
        } else {
            self.backlog_frames.store(0, Relaxed);
        }
        if was_paused && !self.is_paused() {
            context.waker().wake_by_ref();
        }
        frames
    }

    /// The memory that unfinished headers and unsent frames take.
    pub fn buffered_bytes(&self) -> usize {
        self.header_bytes.load(Relaxed) + self.backlog_frames.load(Relaxed) * BACKLOG_FRAME_BYTES
    }

    /// The limit that closed the connection, if any.
    pub fn into_violation(self) -> Option<Error> {
        self.violation.into_inner()
    }

    fn is_paused(&self) -> bool {
        self.batch_frames.load(Relaxed) >= BATCH_FRAMES || self.backlog_frames.load(Relaxed) >= BACKLOG_FRAMES_MAX
    }

    fn track_write<T>(&self, write: Poll<T>) -> Poll<T> {
        if write.is_pending() {
            self.is_write_blocked.store(true, Relaxed);
        }
        write
    }

    fn record_goaway(&self, payload: &[u8]) {
        let Some((&[_, _, _, _, code @ ..], debug_data)) = payload.split_first_chunk::<8>() else { return };
        let code = Reason::from(u32::from_be_bytes(code));
        let debug_data = String::from_utf8_lossy(debug_data);
        let is_about_headers = debug_data.contains("header") || debug_data.contains("continuations");
        let reason = if is_about_headers { CloseReason::HeadersTooLarge } else { CloseReason::ProtocolError };
        if code != Reason::NO_ERROR {
            self.violation.get_or_init(|| Error::Limit(reason, format!("{code:?} {debug_data}").trim_end().to_owned()));
        }
    }
}

/// The server's end of an HTTP/2 connection.
pub struct Wire<'a, I> {
    inner: I,
    state: &'a WireState,
    inbound: InboundFilter,
    outbound: Splitter,
    /// The payload so far of a GOAWAY that h2 is writing.
    goaway_payload: Vec<u8>,
    pings: Pings,
    /// The GOAWAY for a ping violation, and the number of its bytes already written.
    ping_goaway: Option<(GoAway, usize)>,
}

impl<'a, I> Wire<'a, I> {
    /// Wraps a connection whose preface is still unread.
    pub fn new(inner: I, ping_min_time: Duration, state: &'a WireState) -> Self {
        Self {
            inner,
            state,
            inbound: InboundFilter::default(),
            outbound: Splitter::default(),
            goaway_payload: Vec::new(),
            pings: Pings::new(ping_min_time),
            ping_goaway: None,
        }
    }

    fn received(&mut self, bytes: &[u8]) {
        let mut frames = 0;
        self.inbound.push(bytes, |head| {
            frames += 1;
            if let Some(goaway) = self.pings.received(head) {
                self.ping_goaway.get_or_insert((goaway, 0));
                self.state.violation.get_or_init(too_many_pings);
            }
        });
        self.state.batch_frames.fetch_add(frames, Relaxed);
        self.state.header_bytes.store(self.inbound.withheld_bytes(), Relaxed);
    }

    fn sent(&mut self, mut bytes: &[u8]) {
        while let Some(fragment) = self.outbound.split(&mut bytes) {
            self.pings.sent(fragment.head);
            if fragment.head.kind == TYPE_GOAWAY {
                self.goaway_payload.extend_from_slice(fragment.bytes);
                if fragment.is_last {
                    self.state.record_goaway(&std::mem::take(&mut self.goaway_payload));
                }
            }
        }
    }
}

fn too_many_pings() -> Error {
    Error::Limit(CloseReason::TooManyPings, "the client pings too often".to_owned())
}

impl<I: AsyncWrite + Unpin> Wire<'_, I> {
    /// Writes the rest of the GOAWAY, then fails, which ends the connection.
    fn poll_ping_goaway(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        while let Some((frame, offset)) = &mut self.ping_goaway
            && *offset < frame.len()
        {
            match ready!(self.state.track_write(Pin::new(&mut self.inner).poll_write(context, &frame[*offset..])))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => *offset += written,
            }
        }
        Poll::Ready(Err(io::Error::other(too_many_pings())))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Wire<'_, I> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let start = buf.filled().len();
        while self.inbound.pop(buf) == 0 {
            if self.state.is_paused() {
                // `finish_batch` wakes the task.
                return Poll::Pending;
            }
            ready!(Pin::new(&mut self.inner).poll_read(context, buf))?;
            if buf.filled().len() == start {
                break;
            }
            self.received(&buf.filled()[start..]);
            buf.set_filled(start);
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Wire<'_, I> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut length = bytes.len();
        // h2 acknowledges the offending ping, so a write always follows a violation.
        if self.ping_goaway.is_some() {
            if self.outbound.is_between_frames() {
                return self.poll_ping_goaway(context);
            }
            length = length.min(self.outbound.missing_bytes());
        }
        let written = ready!(self.state.track_write(Pin::new(&mut self.inner).poll_write(context, &bytes[..length])))?;
        self.sent(&bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.state.track_write(Pin::new(&mut self.inner).poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.ping_goaway.is_some() {
            let first = slices.iter().find(|slice| !slice.is_empty());
            return self.poll_write(context, first.map_or(&[], |slice| slice));
        }
        let written = ready!(self.state.track_write(Pin::new(&mut self.inner).poll_write_vectored(context, slices)))?;
        let mut left = written;
        for slice in slices {
            let part = left.min(slice.len());
            self.sent(&slice[..part]);
            left -= part;
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const PREFACE_AND_SETTINGS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00";
    const PING: &[u8] = b"\x00\x00\x08\x06\x00\x00\x00\x00\x0012345678";
    const PONG: &[u8] = b"\x00\x00\x08\x06\x01\x00\x00\x00\x0012345678";
    /// A HEADERS frame on stream 5 with an arbitrary payload.
    const HEADERS: &[u8] = b"\x00\x00\x01\x01\x04\x00\x00\x00\x05\x82";
    const DATA: &[u8] = b"\x00\x00\x03\x00\x00\x00\x00\x00\x05abc";
    const GOAWAY: &[u8] = b"\x00\x00\x16\x07\x00\x00\x00\x00\x00\x00\x00\x00\x05\x00\x00\x00\x0btoo_many_pings";
    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn the_goaway_follows_the_partly_written_frame() {
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let state = WireState::default();
        let mut server = Wire::new(server, MINUTE, &state);
        let sent = [PREFACE_AND_SETTINGS, HEADERS, &PING.repeat(3)].concat();
        client.write_all(&sent).await.unwrap();
        server.read_exact(&mut vec![0; sent.len()]).await.unwrap();
        let (prefix, rest) = PONG.split_at(11);
        server.write_all(prefix).await.unwrap();
        client.write_all(PING).await.unwrap();
        server.read_exact(&mut [0; PING.len()]).await.unwrap();
        let error = server.write_all(&[rest, PONG].concat()).await.unwrap_err();
        assert!(error.to_string().contains("pings too often"), "{error}");
        drop(server);
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, [PONG, GOAWAY].concat());
    }

    #[test]
    fn reading_pauses_after_each_batch_and_while_the_client_does_not_read() {
        let input = [PREFACE_AND_SETTINGS, &DATA.repeat(2 * BACKLOG_FRAMES_MAX)].concat();
        let (_client, output) = tokio::io::duplex(1);
        let state = WireState::default();
        let mut server = Wire::new(tokio::io::join(&input[..], output), MINUTE, &state);
        let mut batch = |has_output: bool| {
            while let Some(Ok(1..)) = server.read(&mut [0; DATA.len()]).now_or_never() {}
            assert!(!has_output || server.write_all(PONG).now_or_never().is_none());
            state.finish_batch(&Context::from_waker(std::task::Waker::noop()))
        };
        for _ in 0..BACKLOG_FRAMES_MAX / BATCH_FRAMES {
            assert_eq!(batch(true), BATCH_FRAMES);
        }
        assert_eq!([batch(true), batch(false), batch(false)], [0, 0, BATCH_FRAMES]);
    }
}
