//! A byte stream with lookahead and a lingering close, which notices when its client stops reading.

use crate::request::limits::{Account, Hold};
use bytes::{Buf, BytesMut};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;

/// Lingering ends once the client has been silent for this long.
const LINGER_IDLE: Duration = Duration::from_secs(1);
/// Lingering ends after this long even if the client keeps sending.
const LINGER_MAX: Duration = Duration::from_secs(3);
const LOOKAHEAD_BYTES_MAX: usize = 4 << 10;

/// The write buffers of HTTP and TLS, which are full while the socket accepts nothing.
const BLOCKED_BYTES: usize = 192 << 10;

/// A TCP, Unix, TLS or simulated connection.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<I: AsyncRead + AsyncWrite + Unpin + Send> Stream for I {}

/// A stream whose next bytes can be inspected without consuming them.
pub struct Socket {
    stream: Box<dyn Stream>,
    lookahead: BytesMut,
    buffers: Option<Hold>,
    is_write_pending: bool,
}

impl Socket {
    /// Wraps `stream`.
    pub fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream, lookahead: BytesMut::new(), buffers: None, is_write_pending: false }
    }

    /// Tells `account` whenever writes begin or cease to wait.
    pub fn reporting_to(self, account: &Arc<Account>) -> Self {
        Self { buffers: Some(account.hold(0)), ..self }
    }

    fn report<T>(&mut self, write: Poll<T>) -> Poll<T> {
        let is_blocked = write.is_pending();
        if let Some(buffers) = self.buffers.as_mut().filter(|buffers| buffers.account().is_blocked() != is_blocked) {
            buffers.resize(if is_blocked { BLOCKED_BYTES } else { 0 });
            buffers.account().set_blocked(is_blocked);
        }
        write
    }

    /// Whether the unread bytes start with `prefix`. Returns at the first mismatch.
    pub async fn starts_with(&mut self, prefix: &[u8]) -> io::Result<bool> {
        while self.lookahead.len() < prefix.len() && prefix.starts_with(&self.lookahead) {
            if poll_fn(|context| self.poll_lookahead(context)).await? == 0 {
                break;
            }
        }
        Ok(self.lookahead.starts_with(prefix))
    }

    /// Waits until `is_enough` accepts the unread bytes, or the lookahead is full. Fails if the input ends first.
    pub(super) async fn look_ahead_until(&mut self, is_enough: impl Fn(&[u8]) -> bool) -> io::Result<()> {
        while self.lookahead.len() < LOOKAHEAD_BYTES_MAX && !is_enough(&self.lookahead) {
            if poll_fn(|context| self.poll_lookahead(context)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Ready once the client has closed its side. Must be polled by the task that reads the socket.
    pub(super) fn poll_eof(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.lookahead.len() < LOOKAHEAD_BYTES_MAX {
            match ready!(self.poll_lookahead(context)) {
                Ok(0) | Err(_) => return Poll::Ready(()),
                // The reader may be waiting for these bytes.
                Ok(_) => context.waker().wake_by_ref(),
            }
        }
        Poll::Pending
    }

    fn poll_lookahead(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut bytes = [0; 256];
        let mut buf = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buf))?;
        self.lookahead.extend_from_slice(buf.filled());
        Poll::Ready(Ok(buf.filled().len()))
    }

    /// Closes the write side, then discards input until the client closes too.
    ///
    /// Input on a closed socket triggers a TCP reset. The client's next write then fails before it has read the last
    /// responses and the GOAWAY, so it cannot know which requests were executed.
    pub(super) async fn linger(mut self) {
        let drain = async {
            // The write side is usually closed already.
            let _ = self.stream.shutdown().await;
            let mut discarded = vec![0; 4 << 10];
            while let Ok(Ok(1..)) = timeout(LINGER_IDLE, self.stream.read(&mut discarded)).await {}
        };
        let _ = timeout(LINGER_MAX, drain).await;
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.lookahead.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buf);
        }
        let length = self.lookahead.len().min(buf.remaining());
        buf.put_slice(&self.lookahead[..length]);
        self.lookahead.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.is_write_pending = write.is_pending();
        self.report(write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.is_write_pending = write.is_pending();
        self.report(write)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut self.stream).poll_flush(context);
        // hyper also flushes while a write still waits, and without TLS that always succeeds.
        if flush.is_pending() || !self.is_write_pending { self.report(flush) } else { flush }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn lingering_is_limited_for_silent_and_for_busy_clients() {
        for (write_interval, expected) in [(LINGER_MAX, LINGER_IDLE), (LINGER_IDLE / 2, LINGER_MAX)] {
            let (mut client, server) = tokio::io::duplex(64);
            tokio::spawn(async move {
                while client.write_all(b"x").await.is_ok() {
                    sleep(write_interval).await;
                }
            });
            let start = Instant::now();
            Socket::new(Box::new(server)).linger().await;
            assert_eq!(start.elapsed(), expected);
        }
    }
}
