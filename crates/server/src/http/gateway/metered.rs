//! Charges the bytes that the WebSocket library has read, because it shows nothing of a message until that is complete.
//!
//! The library keeps the buffer of its longest message, so the charge never shrinks.

use crate::request::limits::Received;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The header of a client's ping or pong.
const CONTROL_HEADER_BYTES: usize = 6;

/// A socket whose reads fail once the current message does not fit in memory.
pub struct Metered<I> {
    socket: I,
    received: Received,
    message_bytes: usize,
}

impl<I> Metered<I> {
    pub fn new(socket: I, received: Received) -> Self {
        Self { socket, received, message_bytes: 0 }
    }

    /// Starts counting the next message.
    pub fn end_message(&mut self) {
        self.message_bytes = 0;
    }

    /// Discounts a ping or a pong, which may arrive within a message.
    pub fn end_control_frame(&mut self, payload_bytes: usize) {
        self.message_bytes = self.message_bytes.saturating_sub(CONTROL_HEADER_BYTES + payload_bytes);
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Metered<I> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { socket, received, message_bytes } = self.get_mut();
        let before = buf.filled().len();
        ready!(Pin::new(socket).poll_read(context, buf))?;
        *message_bytes += buf.filled().len() - before;
        Poll::Ready(received.grow_to(*message_bytes, false).map_err(io::Error::other))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Metered<I> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::limits::Payer;
    use quorate_node::budget::{Budget, Use};
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn the_longest_message_is_charged_and_one_that_does_not_fit_fails() {
        let budget = Budget::new(None).with_cap(Use::Requests, 100_000);
        let mut socket = Metered::new(tokio::io::repeat(0), Payer::internal(&budget).received(Use::Requests));
        for bytes in [60_000, 50_000] {
            socket.read_exact(&mut vec![0; bytes]).await.unwrap();
            socket.end_message();
        }
        assert_eq!(budget.used(Use::Requests), 60_000);
        assert!(socket.read_exact(&mut vec![0; 110_000]).await.is_err());
    }
}
