//! Delays the HTTP/2 handshake while the member cannot serve the listener's keyspace.
//!
//! gRPC clients use a connection only once the server's SETTINGS have arrived, and send their calls to their other
//! endpoints meanwhile. Rejecting the calls would not do: etcd's Go client keeps such a connection in its rotation, and
//! does not retry a write. A client that sends a request without waiting has already chosen this member, and is served.

use super::error::Error;
use super::frame::{PREFACE, Splitter, TYPE_HEADERS};
use super::{Socket, Stream, Transport};
use tokio::time::timeout;

impl Transport<'_> {
    /// Returns the stream, with nothing consumed or sent, once `ready` resolves or the client begins a request. Returns
    /// `None` if `stop` resolves first or the connection ends.
    pub async fn hold(
        &self,
        stream: Box<dyn Stream>,
        ready: impl Future,
        stop: impl Future,
    ) -> Option<Box<dyn Stream>> {
        let mut socket = Socket::new(stream);
        let is_served = tokio::select! {
            biased;
            _ = ready => true,
            has_request = self.wait_for_request(&mut socket) => has_request,
            _ = stop => false,
        };
        if is_served { Some(Box::new(socket)) } else { None }
    }

    /// Returns `false` if the connection ends first.
    async fn wait_for_request(&self, socket: &mut Socket) -> bool {
        match timeout(self.limits.header_read_timeout, socket.starts_with(PREFACE)).await {
            Ok(Ok(true)) => socket.look_ahead_until(|bytes| has_headers(&bytes[PREFACE.len()..])).await.is_ok(),
            Ok(Ok(false)) => true,
            Ok(Err(_)) => false,
            Err(_) => {
                self.report(Err(Error::header_timeout()));
                false
            }
        }
    }
}

fn has_headers(mut frames: &[u8]) -> bool {
    let mut splitter = Splitter::default();
    std::iter::from_fn(|| splitter.split(&mut frames)).any(|fragment| fragment.head.kind == TYPE_HEADERS)
}
