//! Ends an open connection when its remote side is no longer trusted.
//!
//! The stream itself fails, so this reaches whatever owns it by then, such as a WebSocket that has outlived its HTTP
//! connection.

use parking_lot::Mutex;
use rustls::CertificateError;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::AbortHandle;

/// A stream whose reads and writes fail once it has been revoked.
#[doc(hidden)]
#[derive(Debug)]
pub struct Revocable<I> {
    stream: I,
    watcher: Option<Watcher>,
}

/// The task that waits for the revocation. It ends with the stream.
#[derive(Debug)]
struct Watcher {
    state: Arc<Mutex<State>>,
    task: AbortHandle,
}

#[derive(Debug, Default)]
struct State {
    is_revoked: bool,
    reader: Option<Waker>,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<I> Revocable<I> {
    /// Revokes `stream` when `revoked` resolves. Without that, the stream is passed through.
    pub fn new(stream: I, revoked: Option<impl Future<Output = ()> + Send + 'static>) -> Self {
        let watcher = revoked.map(|revoked| {
            let state = Arc::<Mutex<State>>::default();
            let shared = Arc::clone(&state);
            let task = tokio::spawn(async move {
                revoked.await;
                let before = std::mem::replace(&mut *shared.lock(), State { is_revoked: true, reader: None });
                if let Some(reader) = before.reader {
                    reader.wake();
                }
            });
            Watcher { state, task: task.abort_handle() }
        });
        Self { stream, watcher }
    }

    /// Fails after the revocation. Until then, it remembers to wake `reader`, so that an idle connection closes too.
    fn check(&self, reader: Option<&Waker>) -> io::Result<()> {
        let Some(watcher) = &self.watcher else { return Ok(()) };
        let mut state = watcher.state.lock();
        if state.is_revoked {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the remote certificate is no longer trusted",
            ));
        }
        if let Some(reader) = reader {
            state.reader.get_or_insert_with(|| reader.clone()).clone_from(reader);
        }
        Ok(())
    }
}

/// Whether a verification failed because of a revocation list. No other failure ends an open connection, so that a
/// mistake in a CA file does not cut off a running cluster.
pub(crate) fn is_revocation<T>(verdict: &Result<T, rustls::Error>) -> bool {
    matches!(verdict, Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)))
}

impl<I: AsyncRead + Unpin> AsyncRead for Revocable<I> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(Some(context.waker()))?;
        Pin::new(&mut self.stream).poll_read(context, buf)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Revocable<I> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(None)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(None)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
