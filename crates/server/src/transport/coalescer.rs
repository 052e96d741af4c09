//! Combines the frames that h2 writes into few socket writes.
//!
//! h2 flushes after every DATA frame of more than 256 bytes, which costs a system call for each response. Here a flush
//! does nothing, and the connection sends the buffered frames once h2 has no more.

use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Once this much is buffered, further writes wait until it is sent.
const BUFFER_BYTES: usize = 64 << 10;

/// Enough for all frames of a small response, which h2 writes separately.
const RESERVE_BYTES_MIN: usize = 1 << 10;

/// A stream with a write buffer. h2 reads and writes through a shared reference, and the owner calls
/// [`poll_send`](Self::poll_send).
pub struct Coalescer<I>(Mutex<State<I>>);

struct State<I> {
    stream: I,
    buffer: Vec<u8>,
    /// The part of `buffer` that the stream has accepted.
    sent_bytes: usize,
}

impl<I: AsyncWrite + Unpin> Coalescer<I> {
    pub fn new(stream: I) -> Self {
        Self(Mutex::new(State { stream, buffer: Vec::new(), sent_bytes: 0 }))
    }

    /// Sends everything written so far.
    pub fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_drain(context))?;
        // Idle connections keep no buffer.
        state.buffer = Vec::new();
        Pin::new(&mut state.stream).poll_flush(context)
    }

    pub fn into_inner(self) -> I {
        self.0.into_inner().stream
    }
}

impl<I: AsyncWrite + Unpin> State<I> {
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent_bytes < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer[self.sent_bytes..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent_bytes += written,
            }
        }
        self.buffer.clear();
        self.sent_bytes = 0;
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for &Coalescer<I> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(context, buf)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for &Coalescer<I> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        if state.buffer.len() >= BUFFER_BYTES {
            ready!(state.poll_drain(context))?;
        }
        // A client may allow frames of any size, so take only a part of a large one.
        let length = slices.iter().map(|slice| slice.len()).sum::<usize>().min(BUFFER_BYTES);
        let reserve_bytes = if state.buffer.is_empty() { length.max(RESERVE_BYTES_MIN) } else { length };
        state.buffer.reserve(reserve_bytes);
        let mut left = length;
        for slice in slices {
            let part = left.min(slice.len());
            state.buffer.extend_from_slice(&slice[..part]);
            left -= part;
        }
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.0.lock().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::future::poll_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn writes_are_held_until_sent_and_a_stalled_client_limits_them() {
        let (mut client, server) = tokio::io::duplex(1000);
        let coalescer = Coalescer::new(server);
        let mut writer = &coalescer;
        for frame in [b"one", b"two"] {
            writer.write_all(frame).await.unwrap();
            writer.flush().await.unwrap();
        }
        assert_eq!(coalescer.0.lock().buffer.capacity(), RESERVE_BYTES_MIN, "the buffer grows once");
        let mut received = [0; 16];
        assert!(client.read(&mut received).now_or_never().is_none());
        poll_fn(|context| coalescer.poll_send(context)).await.unwrap();
        assert_eq!(client.read(&mut received).await.unwrap(), 6);

        let large: Vec<u8> = (0..10 * BUFFER_BYTES).map(|index| (index % 251) as u8).collect();
        let accepted = writer.write(&large).await.unwrap();
        assert_eq!(accepted, BUFFER_BYTES);
        assert!(writer.write(&large[accepted..]).now_or_never().is_none());
        let send_rest = async {
            writer.write_all(&large[accepted..]).await.unwrap();
            writer.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        tokio::join!(send_rest, client.read_to_end(&mut received)).1.unwrap();
        assert!(received == large);
    }
}
