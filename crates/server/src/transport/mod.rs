//! Serves HTTP/1 and HTTP/2 on an accepted connection, for members and for the gRPC proxy.
//!
//! A burst from a client meets backpressure instead of closing its connection. Every connection that a limit does close
//! is logged and counted.

mod authority;
mod chunked;
mod coalescer;
mod error;
mod executor;
mod frame;
mod hold;
mod http1;
mod http2;
mod huffman;
mod inbound;
mod keepalive;
pub mod listener;
mod overflow;
mod permit;
mod pings;
mod request_body;
mod response_body;
mod socket;
#[cfg(test)]
mod tests;
pub mod tls;
mod wire;

pub use chunked::CHUNK_BYTES;
pub use executor::{InlineExecutor, poll_on_wake};
pub use http2::ReadAhead;
pub use permit::ConnectionPermit;
pub use request_body::RequestBody;
pub use response_body::{Body, StreamItem};
pub use socket::{Socket, Stream};

use crate::config::Limits;
use crate::request::connection::Remote;
use crate::request::limits::Account;
use crate::telemetry::close::CloseCounters;
use error::Error;
use futures::future::maybe_done;
use http::{HeaderMap, Request, Response, Uri};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time limit for receiving a unary request, or the rest of any partly received message. Without it, incomplete
/// requests would hold their permits forever.
pub const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a stopping server waits for a client that has just connected.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(1);

/// Responds to the requests of one connection.
pub trait Handler: Send + Sync + 'static {
    /// Responds to one request. The future is dropped if the client cancels.
    fn handle(&self, request: Request<RequestBody>) -> impl Future<Output = Response<Body>> + Send;

    /// Whether a request for `path` may run until its client disconnects. A half-close cancels only such HTTP/1
    /// requests.
    fn is_long_running(&self, path: &str) -> bool;

    /// Takes the [excess](overflow) of a busy connection whose own runtime has only one worker.
    fn spare_runtime(&self) -> Option<&tokio::runtime::Handle> {
        None
    }
}

/// The settings and accounting of one connection.
pub struct Transport<'a> {
    /// Sizes and timeouts.
    pub limits: &'a Limits,
    /// The client's address, for the log.
    pub remote: Remote,
    /// The name in the client's certificate, for the log.
    pub common_name: Option<Arc<str>>,
    /// Counts the connection if a limit closes it.
    pub closes: &'a CloseCounters,
    /// Counts what the connection holds.
    pub account: &'a Arc<Account>,
    /// Whether it carries the calls of many clients, which another member forwards.
    pub is_tunnel: bool,
}

impl Transport<'_> {
    /// Serves `stream` until it closes. Once `stop` resolves, requests in flight finish and the connection closes
    /// gracefully.
    pub async fn serve(&self, stream: Box<dyn Stream>, handler: impl Handler, stop: impl Future<Output = ()>) {
        // All connections wait on the same token; polling it for every request would contend on its lock.
        let mut stop = pin!(maybe_done(poll_on_wake(stop)));
        let mut socket = Socket::new(stream).reporting_to(self.account);
        let is_http2 = timeout(self.limits.header_read_timeout, socket.starts_with(frame::PREFACE));
        match finish_handshake(is_http2, stop.as_mut()).await {
            Some(Ok(Ok(true))) => http2::serve(self, socket, Arc::new(handler), stop).await,
            Some(Ok(Ok(false))) => http1::serve(self, socket, Arc::new(handler), stop).await,
            Some(Ok(Err(error))) => self.report(Err(Error::Broken(error.into()))),
            Some(Err(_)) => self.report(Err(Error::header_timeout())),
            None => {}
        }
    }

    fn report(&self, result: Result<(), Error>) {
        match result {
            Ok(()) => {}
            Err(Error::Limit(reason, detail)) => self.closes.record(self.remote, reason, &detail),
            Err(Error::Broken(error)) => {
                let common_name = self.common_name.as_deref();
                tracing::debug!(remote = %self.remote, common_name, error, "connection ended with an error");
            }
        }
    }
}

/// Runs `handshake`, giving up shortly after `stop`. The client may have sent a request already, and closing the socket
/// at once would leave its outcome unknown.
pub async fn finish_handshake<F: Future>(handshake: F, stop: impl Future) -> Option<F::Output> {
    let expired = async {
        stop.await;
        sleep(HANDSHAKE_GRACE).await;
    };
    tokio::select! {
        biased;
        output = handshake => Some(output),
        () = expired => None,
    }
}

/// The memory of a request's head beyond what its call is charged. Handlers may copy it once.
fn head_bytes(uri: &Uri, headers: &HeaderMap) -> usize {
    const FIELD_BYTES: usize = 64;
    const COVERED_BYTES: usize = 2 << 10;
    let fields: usize = headers.iter().map(|(name, value)| FIELD_BYTES + name.as_str().len() + value.len()).sum();
    2 * (fields + uri.path_and_query().map_or(0, |path| path.as_str().len())).saturating_sub(COVERED_BYTES)
}
