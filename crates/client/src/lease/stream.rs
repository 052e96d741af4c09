//! Multiplexes the renewals of all of a client's leases over one keep-alive stream.
//!
//! A stream per lease would exhaust the server's stream limit and then block every other call on the connection.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use quorate_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::endpoints::Backend;
use crate::raw::Lease;
use crate::transport::Transport;

/// The limit for renewals in flight on a stream, and for those queued behind them. Beyond that, callers wait.
const RENEWALS_MAX: usize = 8192;

/// A handle to the client's keep-alive stream. Clones share the stream, which closes with the last handle that used it.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedStream {
    current: Arc<Mutex<Weak<Stream>>>,
    held: Option<Arc<Stream>>,
}

#[derive(Debug)]
struct Stream {
    renewals: mpsc::Sender<Renewal>,
    /// Set once the stream is open.
    endpoint: Arc<OnceLock<Arc<Backend>>>,
}

struct Renewal {
    id: i64,
    /// Dropped without a result if the renewal should be resent on a new stream at once.
    reply: oneshot::Sender<Result<i64, Status>>,
}

impl SharedStream {
    /// Renews a lease and returns its TTL in seconds. After an error, the next renewal opens a new stream.
    pub(crate) async fn renew(
        &mut self,
        transport: &Arc<Transport>,
        id: i64,
        deadline: Instant,
    ) -> Result<i64, Status> {
        loop {
            let stream = self.current_or_open(transport, deadline);
            self.held = Some(stream.clone());
            let exchange = async {
                let (reply, result) = oneshot::channel();
                stream.renewals.send(Renewal { id, reply }).await.ok()?;
                result.await.ok()
            };
            let status = match timeout_at(deadline, exchange).await {
                Ok(Some(Ok(ttl_seconds))) => return Ok(ttl_seconds),
                Ok(Some(Err(status))) => status,
                Ok(None) if Instant::now() < deadline => continue,
                Ok(None) | Err(_) => Status::deadline_exceeded("lease renewal timed out"),
            };
            let mut current = self.current.lock();
            if current.as_ptr() == Arc::as_ptr(&stream) {
                *current = Weak::new();
                if let Some(endpoint) = stream.endpoint.get().filter(|_| status.code() != Code::PermissionDenied) {
                    endpoint.failed();
                }
            }
            return Err(status);
        }
    }

    fn current_or_open(&self, transport: &Arc<Transport>, deadline: Instant) -> Arc<Stream> {
        let mut current = self.current.lock();
        if let Some(stream) = current.upgrade().filter(|stream| !stream.renewals.is_closed()) {
            return stream;
        }
        let (renewals, queued) = mpsc::channel(RENEWALS_MAX);
        let stream = Arc::new(Stream { renewals, endpoint: Arc::default() });
        let transport = transport.clone();
        let endpoint = stream.endpoint.clone();
        tokio::spawn(Driver { transport, endpoint, queued, in_flight: VecDeque::new() }.run(deadline));
        *current = Arc::downgrade(&stream);
        stream
    }
}

/// The task behind one stream. Ends when the stream fails or its last handle is dropped.
struct Driver {
    transport: Arc<Transport>,
    endpoint: Arc<OnceLock<Arc<Backend>>>,
    queued: mpsc::Receiver<Renewal>,
    in_flight: VecDeque<Renewal>,
}

impl Driver {
    async fn run(mut self, open_deadline: Instant) {
        let Err(status) = self.exchange(open_deadline).await else { return };
        self.queued.close();
        // Responses come in order, so a denial concerns only the oldest renewal.
        let affected = if status.code() == Code::PermissionDenied { 1 } else { usize::MAX };
        let queued = std::iter::from_fn(|| self.queued.try_recv().ok());
        for renewal in self.in_flight.drain(..).chain(queued).take(affected) {
            // The caller may have timed out.
            let _ = renewal.reply.send(Err(status.clone()));
        }
    }

    async fn exchange(&mut self, open_deadline: Instant) -> Result<(), Status> {
        let Some(first) = self.queued.recv().await else { return Ok(()) };
        let (requests, receiver) = mpsc::channel(RENEWALS_MAX);
        // etcd sends its response headers only after a request.
        self.send(&requests, first);
        let timeout = open_deadline.saturating_duration_since(Instant::now());
        let (endpoint, mut responses) =
            self.transport.bidirectional(Lease::KEEP_ALIVE, ReceiverStream::new(receiver), timeout).await?;
        self.endpoint.get_or_init(|| endpoint.clone());
        let transport = self.transport.clone();
        let mut waiting_since = Instant::now();
        loop {
            let is_waiting = !self.in_flight.is_empty();
            let has_capacity = self.in_flight.len() < RENEWALS_MAX;
            tokio::select! {
                biased;
                response = responses.message() => {
                    self.deliver(response?.ok_or_else(|| Status::unavailable("stream ended"))?);
                    waiting_since = Instant::now();
                }
                () = transport.time_to_leave(Lease::KEEP_ALIVE, &endpoint, waiting_since), if is_waiting => {
                    return Err(Status::deadline_exceeded("the server has stopped responding"));
                }
                renewal = self.queued.recv(), if has_capacity => match renewal {
                    Some(renewal) => {
                        if !is_waiting {
                            waiting_since = Instant::now();
                        }
                        self.send(&requests, renewal);
                    }
                    None => return Ok(()),
                },
            }
        }
    }

    fn send(&mut self, requests: &mpsc::Sender<LeaseKeepAliveRequest>, renewal: Renewal) {
        // The channel holds all renewals in flight. If it is closed, the responses report why.
        let _ = requests.try_send(LeaseKeepAliveRequest { id: renewal.id });
        self.in_flight.push_back(renewal);
    }

    fn deliver(&mut self, response: LeaseKeepAliveResponse) {
        // Normally the first one, but a proxy may reorder responses.
        let index = self.in_flight.iter().position(|renewal| renewal.id == response.id);
        if let Some(renewal) = index.and_then(|index| self.in_flight.remove(index)) {
            // The caller may have timed out.
            let _ = renewal.reply.send(Ok(response.ttl));
        }
    }
}
