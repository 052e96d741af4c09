//! Forwards HTTP/2 requests without decoding them, for proxies.
//!
//! A request goes to a second endpoint only if the first certainly did not process it, or if it is [`Movable`].

use std::collections::btree_map::{BTreeMap, Entry};
use std::error::Error as _;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Limited, StreamBody};
use parking_lot::Mutex;
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_check_response::ServingStatus;
use quorate_proto::health::health_client::HealthClient;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower_service::Service;

use crate::auth::TokenBackoff;
use crate::connection::{Connection, State};
use crate::endpoints::{self, Backend, connect_any};
use crate::error::{Verdict, classify, describe, is_retryable_read, is_token_error};
use crate::monitor::Monitor;
use crate::transport::Transport;
use crate::{Client, Error};

/// The size limit for a `/metrics` response.
const METRICS_BYTES_MAX: usize = 16 << 20;

/// How much of an HTTP error's body its message quotes.
const REASON_CHARS_MAX: usize = 200;

/// How much unread response data a server may send on one stream.
const STREAM_WINDOW_BYTES: u32 = 96 << 10;

/// How long an endpoint is ejected after it fails to respond to a probe. Halved if it responds that it is unavailable.
const PROBE_EJECTION: Duration = Duration::from_secs(10);

/// A service name for gRPC health checks. Unlike with "", a learner that rejects most calls is not serving. The check
/// needs no credentials.
pub const VOTER_SERVICE: &str = "quorate.voter";

/// An extension of a request to [`Client::forward`], which says that the request changes nothing.
///
/// If its server freezes, such a request goes to another one, or its response ends with [`Code::Unavailable`]. Any
/// other request keeps waiting, because the server may still execute it.
#[derive(Clone, Copy, Debug)]
pub struct Movable;

/// The dedicated upstream connections of one proxied client. See [`Client::forward`].
///
/// Servers limit, throttle and close whole connections, so clients that shared one would affect each other. A lane
/// sends all requests to one endpoint while that endpoint is healthy. Dropping the lane closes its connections, even
/// with requests in flight.
#[derive(Debug)]
pub struct Lane {
    /// The index of the preferred endpoint, modulo the number of endpoints.
    preferred: usize,
    /// Keyed by endpoint URL.
    connections: Mutex<BTreeMap<String, Connection>>,
    alive: watch::Sender<()>,
}

impl Default for Lane {
    fn default() -> Self {
        Self { preferred: rand::random::<u16>().into(), connections: Mutex::default(), alive: watch::Sender::default() }
    }
}

impl Lane {
    fn open(&self, backend: &Backend, transport: &Transport) -> Result<State, Status> {
        let mut connections = self.connections.lock();
        let connection = match connections.entry(backend.url.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let connection =
                    endpoints::connection(&backend.endpoint, &transport.options, &transport.tls, |settings| {
                        settings
                            .initial_stream_window_size(STREAM_WINDOW_BYTES)
                            .executor(LaneExecutor(self.alive.subscribe()))
                    });
                entry.insert(connection.map_err(|error| Status::internal(error.to_string()))?)
            }
        };
        Ok(backend.open_connection(connection))
    }
}

/// Runs a lane's connection tasks until the lane is dropped. Otherwise a task blocked on flow control would keep its
/// connection open forever.
struct LaneExecutor(watch::Receiver<()>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for LaneExecutor {
    fn execute(&self, task: F) {
        let mut alive = self.0.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = task => {}
                _ = alive.changed() => {}
            }
        });
    }
}

impl Client {
    /// Forwards a request unchanged, without this client's token or timeout. Returns when the response headers arrive.
    /// A client with a keyspace adds its selection, and rejects a request that selects another.
    ///
    /// Each endpoint is tried at most once. `request` is called for each attempt, and returns `None` if the request
    /// cannot be replayed.
    ///
    /// While there are requests, the endpoints are probed. Those that lag behind the others, have no leader or are
    /// learners are tried last.
    ///
    /// # Errors
    /// The server's status if the response headers contain an error, or [`Code::Unavailable`] if the connection fails.
    pub async fn forward(
        &self,
        lane: &Lane,
        mut request: impl FnMut() -> Option<Request<Body>>,
    ) -> Result<Response<Body>, Status> {
        let mut tried = Vec::new();
        let mut rejection = None;
        let mut connect_error = None;
        loop {
            let candidates = self.candidates(lane, &tried).await;
            let connecting = connect_any(&candidates, |backend| lane.open(backend, &self.transport));
            let Some((endpoint, channel)) = connecting.await else { break };
            let status = match channel {
                Ok(channel) => {
                    let Some(mut request) = request() else { break };
                    if let Some(keyspace) = &self.transport.keyspace {
                        keyspace.apply_to_forwarded(request.headers_mut())?;
                    }
                    let sent = if request.extensions().get::<Movable>().is_some() {
                        send_until(self.frozen(&endpoint), channel, request).await
                    } else {
                        Some(send(channel, request).await)
                    };
                    let status = match sent {
                        Some(Ok(response)) => return Ok(response),
                        Some(Err(status)) => status,
                        None => {
                            connect_error = Some(frozen_error());
                            tried.push(endpoint);
                            continue;
                        }
                    };
                    // Other failures may be caused by one caller's short deadline, so they do not eject the endpoint.
                    if classify(&status) == Verdict::NotProcessed {
                        endpoint.failed();
                    }
                    status
                }
                Err(status) => status,
            };
            let transport_error =
                status.source().map(|_| Status::unavailable(format!("{}: {}", endpoint.url, describe(&status))));
            match (classify(&status), transport_error) {
                (Verdict::NotProcessed, Some(transport_error)) => connect_error = Some(transport_error),
                (Verdict::NotProcessed, None) => rejection = Some(status),
                (Verdict::Rejected | Verdict::Unknown, transport_error) => {
                    return Err(transport_error.unwrap_or(status));
                }
            }
            tried.push(endpoint);
        }
        // Prefer a server's rejection: one unreachable member does not explain why the others failed.
        Err(rejection.or(connect_error).unwrap_or_else(|| Status::unavailable("there is no request to send")))
    }

    /// The endpoints that are not in `tried`, best first. The first has been probed lately.
    async fn candidates(&self, lane: &Lane, tried: &[Arc<Backend>]) -> Vec<Arc<Backend>> {
        let monitor = self.monitor();
        loop {
            let mut candidates = self.transport.endpoints.candidates_from(lane.preferred, tried);
            candidates.sort_by_cached_key(|endpoint| monitor.is_lagging(self.index_of(endpoint)));
            match candidates.first() {
                Some(first) if monitor.settle(self.index_of(first)).await => {}
                Some(_) | None => return candidates,
            }
        }
    }

    fn frozen(&self, endpoint: &Arc<Backend>) -> BoxFuture<'static, ()> {
        Box::pin(self.monitor().clone().frozen(self.index_of(endpoint)))
    }

    fn index_of(&self, endpoint: &Arc<Backend>) -> usize {
        let position = self.transport.endpoints.iter().position(|known| Arc::ptr_eq(known, endpoint));
        position.expect("requests are forwarded only to configured endpoints")
    }

    fn monitor(&self) -> &Monitor {
        self.transport.monitor.get_or_init(|| {
            let endpoints: Vec<_> = self.transport.endpoints.iter().cloned().collect();
            Monitor::new(self.endpoints(), move |index| {
                let endpoint = endpoints[index].clone();
                Box::pin(async move { probe(&endpoint).await != Probed::Unreachable })
            })
        })
    }

    /// Runs `call` with this client's token, for the `token` header of a request that it
    /// [forwards](Client::forward). There is none without a user, or while authentication is off.
    ///
    /// If a server rejects the token, it has not executed the request. This then logs in and runs `call` again.
    ///
    /// # Errors
    /// The last error of `call`, or that of the login.
    pub async fn with_token<T, F>(&self, call: impl Fn(Option<HeaderValue>) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut backoff = TokenBackoff::default();
        loop {
            let token = self.transport.token(Instant::now() + self.timeout).await;
            let token =
                token.map_err(|error| Status::new(error.code().unwrap_or(Code::Internal), error.to_string()))?;
            let header = token.as_ref().and_then(|token| HeaderValue::from_bytes(token.value().as_bytes()).ok());
            let rejection = match call(header).await {
                Err(status) if is_token_error(status.message()) => status,
                result => return result,
            };
            let Some(delay) = backoff.next() else { return Err(rejection) };
            self.transport.reject_token(token.as_ref());
            tokio::time::sleep(delay).await;
        }
    }

    /// Makes the next call log in again, if this client has a user.
    pub fn discard_token(&self) {
        self.transport.invalidate_token();
    }

    /// Checks that each endpoint responds within this client's timeout, has a leader and is not a learner. Endpoints
    /// that fail are tried last for up to 10 s, or until they pass a probe.
    pub async fn probe(&self) {
        self.probe_and_count().await;
    }

    /// Like [`probe`](Client::probe), and returns how many endpoints passed.
    pub async fn probe_and_count(&self) -> usize {
        let probes = self.transport.endpoints.iter().map(|endpoint| async move {
            let probed = tokio::time::timeout(self.timeout, probe(endpoint)).await;
            probed.inspect_err(|_| endpoint.eject(PROBE_EJECTION)) == Ok(Probed::Serving)
        });
        join_all(probes).await.into_iter().filter(|passed| *passed).count()
    }

    /// Fetches `/metrics` from one endpoint, in the Prometheus text format. The request uses HTTP/2, over which etcd
    /// serves metrics only with TLS.
    ///
    /// # Errors
    /// [`Error::Unavailable`] on a timeout, an HTTP error or a response larger than 16 MiB.
    pub async fn metrics(&self) -> Result<String, Error> {
        self.page("/metrics").await
    }

    /// Fetches a page of one endpoint's HTTP server, such as `/health`. Fails like [`metrics`](Client::metrics).
    #[doc(hidden)]
    pub async fn page(&self, path: &str) -> Result<String, Error> {
        let page = async {
            let lane = Lane::default();
            let response = self.forward(&lane, || Request::get(path).body(Body::empty()).ok()).await?;
            let status = response.status();
            let body =
                Limited::new(response.into_body(), METRICS_BYTES_MAX).collect().await.map_err(Status::from_error)?;
            let text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
            if !status.is_success() {
                let reason: String = text.lines().next().unwrap_or_default().chars().take(REASON_CHARS_MAX).collect();
                return Err(Status::unavailable(format!("{path} returned {status}: {reason}")));
            }
            Ok(text)
        };
        let timed_out = |_| Err(Status::deadline_exceeded(format!("{path} request timed out")));
        tokio::time::timeout(self.timeout, page)
            .await
            .unwrap_or_else(timed_out)
            .map_err(|status| Error::unavailable(&status))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Probed {
    Serving,
    /// It has responded, but has no leader or is a learner.
    NotServing,
    Unreachable,
}

/// Checks an endpoint, and ejects it unless it is serving.
async fn probe(endpoint: &Backend) -> Probed {
    let probed = match check_health(endpoint).await {
        Err(status) if status.source().is_some() => Probed::Unreachable,
        Err(status) if is_retryable_read(&status) => Probed::NotServing,
        Ok(ServingStatus::NotServing) => Probed::NotServing,
        // etcd and earlier versions do not know the service, but check for a leader first.
        Ok(_) | Err(_) => Probed::Serving,
    };
    match probed {
        Probed::Serving => endpoint.succeeded(),
        Probed::NotServing => endpoint.eject(PROBE_EJECTION / 2),
        Probed::Unreachable => endpoint.eject(PROBE_EJECTION),
    }
    probed
}

async fn check_health(endpoint: &Backend) -> Result<ServingStatus, Status> {
    let mut request = tonic::Request::new(HealthCheckRequest { service: VOTER_SERVICE.to_owned() });
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    HealthClient::new(endpoint.open().ready().await?).check(request).await.map(|response| response.get_ref().status())
}

/// Like [`send`], but returns `None` if the server freezes before it responds. If it freezes later, the body fails.
async fn send_until(
    mut frozen: BoxFuture<'static, ()>,
    channel: Channel,
    request: Request<Body>,
) -> Option<Result<Response<Body>, Status>> {
    let sent = tokio::select! {
        biased;
        sent = send(channel, request) => sent,
        () = &mut frozen => return None,
    };
    let until_frozen = |body: Body| {
        let frames = stream::unfold((body, frozen.fuse()), |(mut body, mut frozen)| async move {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame?,
                () = &mut frozen => Err(frozen_error()),
            };
            Some((frame, (body, frozen)))
        });
        Body::new(StreamBody::new(frames.fuse()))
    };
    Some(sent.map(|response| response.map(until_frozen)))
}

fn frozen_error() -> Status {
    Status::unavailable("the member has stopped responding")
}

async fn send(mut channel: Channel, request: Request<Body>) -> Result<Response<Body>, Status> {
    let failed = |error: tonic::transport::Error| Status::from_error(Box::new(error));
    poll_fn(|context| channel.poll_ready(context)).await.map_err(failed)?;
    let response = channel.call(request).await.map_err(failed)?;
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => Err(status),
        Some(_) | None => Ok(response),
    }
}
