//! Sends calls to endpoints, with load balancing, deadlines, retries and authentication.
//!
//! A write is resent only if the previous attempt certainly was not processed.

use std::error::Error as _;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use quorate_endpoint::Backoff;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::client::Grpc;
use tonic::codegen::tokio_stream::Stream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::{ProstCodec, ProstDecoder};

use crate::auth::{Auth, Token, TokenBackoff};
use crate::codec::{self, Encoded, Verbatim, encode};
use crate::endpoints::{self, Backend, Endpoints, connect_any, prefer_leader};
use crate::error::{Verdict, classify, is_retryable_read, is_tls_rejection, is_token_error};
use crate::lookout::Lookout;
use crate::monitor::Monitor;
use crate::placement::{Placement, PlacementLookup};
use crate::selection::{Selection, UnsupportedEndpoints, is_unsupported};
use crate::store::provider::RequestId;
use crate::tls::Tls;
use crate::{ConnectOptions, Error};

/// The minimum time that a read attempt gets before the next endpoint is tried.
const ATTEMPT_MIN: Duration = Duration::from_millis(200);

/// The longest pause between two rounds over the endpoints, and so the most that a call adds to an election.
const ROUND_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Request metadata that a member repeats in its response if it is the leader. Calls rotate over the endpoints until
/// one does, so finding the leader takes no calls of its own.
const LEADER_METADATA: &str = "quorate-leader";

/// Request metadata that repeats the endpoint's address. A member trusts a caller on its own machine, and learns from
/// this whether a proxy there has relayed the call.
const DIALED_METADATA: &str = "quorate-dialed";

/// Request metadata with the ID of a put or a delete.
const REQUEST_ID_METADATA: &str = "quorate-request-id";

/// Whether a call is safe to repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Read-only or idempotent.
    Read,
    /// Must not be executed twice.
    Write,
    /// A write whose caller can resolve an unknown outcome, so it need not wait for a frozen server.
    RecoverableWrite,
}

/// An RPC method and its retry properties.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Method {
    pub(crate) path: &'static str,
    pub(crate) effect: Effect,
    /// Whether a member without a leader should reject the call.
    pub(crate) needs_leader: bool,
}

impl Method {
    /// Decodes a response, and ejects an endpoint that sent a malformed one. A write may then still have been applied.
    fn decode<Resp: Message + Default + 'static>(self, reply: Reply<Bytes>) -> Result<Resp, Error> {
        let decoded = codec::decode(reply.body).inspect_err(|_| reply.endpoint.failed());
        decoded.map_err(|status| match self.effect {
            Effect::Read => Error::rejected(&status),
            Effect::Write | Effect::RecoverableWrite => Error::unknown_outcome(&status),
        })
    }

    /// Whether a follower would have to ask the leader.
    fn is_faster_at_leader(self) -> bool {
        const PATHS: [&str; 6] = [
            "/etcdserverpb.KV/",
            "/quorate.Tracked/",
            "/etcdserverpb.Lease/",
            "/quorate.v1.Browse/",
            "/quorate.v1.Past/",
            "/quorate.v1.ChangeLog/",
        ];
        self.needs_leader && PATHS.iter().any(|prefix| self.path.starts_with(prefix))
    }

    /// Whether a member with authentication off may allow the call only from its own machine.
    fn may_need_local_caller(self) -> bool {
        const PATHS: [&str; 3] = ["/quorate.v1.Recovery/", "/quorate.v1.Keyspaces/", "/quorate.v1.Fleet/"];
        PATHS.iter().any(|prefix| self.path.starts_with(prefix))
    }

    /// Whether the call concerns the member that receives it, so that it must go to a configured endpoint.
    fn targets_member(self) -> bool {
        const PATHS: [&str; 3] =
            ["/etcdserverpb.Maintenance/", "/quorate.v1.Diagnostics/", "/quorate.v1.Quorate/MaintenanceProgress"];
        PATHS.iter().any(|prefix| self.path.starts_with(prefix))
    }
}

/// What every attempt of a call sends.
struct Payload {
    message: Bytes,
    request_id: Option<RequestId>,
}

impl Payload {
    fn of(message: impl Message) -> Self {
        Self { message: encode(message), request_id: None }
    }
}

/// A response, with the endpoint that sent it.
struct Reply<T> {
    endpoint: Arc<Backend>,
    body: T,
}

#[derive(Debug)]
pub(crate) struct Transport {
    pub(crate) options: Arc<ConnectOptions>,
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) keyspace: Option<Selection>,
    placement: Option<Arc<Placement>>,
    pub(crate) tls: Arc<Tls>,
    auth: Arc<Auth>,
    /// Held so that the tasks stop with the transport.
    pub(crate) lookups: JoinSet<()>,
    /// Watches the configured endpoints, from the first forwarded request on.
    pub(crate) monitor: OnceLock<Monitor>,
    /// Watches the endpoints for this client's own calls, from the first slow one on.
    pub(crate) lookout: Mutex<Option<Arc<Lookout>>>,
}

impl Transport {
    pub(crate) fn connect<S: AsRef<str>>(addresses: &[S], options: ConnectOptions) -> Result<Self, Error> {
        let keyspace = options.selection()?;
        if options.connector.is_some() && keyspace.as_ref().is_some_and(Selection::is_named) {
            let reason = "a custom connector hides reconnects, so keyspace support cannot be checked; use a dialer";
            return Err(Error::InvalidArgument(reason.into()));
        }
        let tls = Arc::new(Tls::new(&options)?);
        let list = addresses.iter().map(|address| Backend::new(address.as_ref(), &options, &tls).map(Arc::new));
        let endpoints = Arc::new(Endpoints::new(list.collect::<Result<_, _>>()?)?);
        let auth = Arc::new(Auth::new(options.user.clone()));
        let options = Arc::new(options);
        Ok(Transport {
            options,
            endpoints,
            keyspace,
            placement: None,
            tls,
            auth,
            lookups: JoinSet::new(),
            monitor: OnceLock::new(),
            lookout: Mutex::default(),
        })
    }

    /// Starts to prefer the replicas of a named keyspace, unless the options turn that off.
    pub(crate) fn follow_placement(&mut self) {
        if self.options.direct && self.keyspace.as_ref().is_some_and(Selection::is_named) {
            let placement = Arc::new(Placement::new(self.endpoints.clone()));
            let transport = self.with_endpoints(self.endpoints.clone());
            self.lookups.spawn(PlacementLookup { transport, placement: placement.clone() }.run());
            self.placement = Some(placement);
        }
    }

    /// The endpoints that a call of `method` can use.
    pub(crate) fn endpoints_for(&self, method: Method) -> Arc<Endpoints> {
        match &self.placement {
            Some(placement) if !method.targets_member() => placement.endpoints(),
            Some(_) | None => self.endpoints.clone(),
        }
    }

    /// Returns the configured endpoint at `address`, or else a new one.
    pub(crate) fn backend(&self, address: &str) -> Result<Arc<Backend>, Error> {
        let parsed = endpoints::parse(address, &self.tls)?;
        match self.endpoints.iter().find(|known| known.endpoint == parsed) {
            Some(known) => Ok(known.clone()),
            None => Backend::new(address, &self.options, &self.tls).map(Arc::new),
        }
    }

    /// Returns a transport that uses only `endpoint`, and shares its connection.
    pub(crate) fn pinned(&self, endpoint: Arc<Backend>) -> Result<Self, Error> {
        Ok(self.with_endpoints(Arc::new(Endpoints::new(vec![endpoint])?)))
    }

    /// Returns a transport that uses only `endpoints`, and shares this one's token.
    pub(crate) fn with_endpoints(&self, endpoints: Arc<Endpoints>) -> Self {
        Transport {
            options: self.options.clone(),
            endpoints,
            keyspace: self.keyspace.clone(),
            placement: None,
            tls: self.tls.clone(),
            auth: self.auth.clone(),
            lookups: JoinSet::new(),
            monitor: OnceLock::new(),
            lookout: Mutex::default(),
        }
    }

    /// Makes a unary call.
    pub(crate) async fn unary<Resp: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message,
        timeout: Duration,
    ) -> Result<Resp, Error> {
        method.decode(self.unary_encoded(method, Payload::of(request), timeout).await?)
    }

    /// Makes a unary call with a request ID in its metadata.
    pub(crate) async fn unary_with_id<Resp: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message,
        id: RequestId,
        timeout: Duration,
    ) -> Result<Resp, Error> {
        let payload = Payload { request_id: Some(id), ..Payload::of(request) };
        method.decode(self.unary_encoded(method, payload, timeout).await?)
    }

    /// Boxed, because every crate that awaits an unboxed future compiles its own copy of the code.
    fn unary_encoded(
        &self,
        method: Method,
        request: Payload,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Reply<Bytes>, Error>> {
        Box::pin(self.call::<Unary>(method, request, timeout))
    }

    /// Makes a unary call with the cached token, so that the password is not sent to an unchecked server.
    pub(crate) async fn unary_without_login<Resp: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message,
        timeout: Duration,
    ) -> Result<Resp, Error> {
        let token = self.auth.cached().flatten();
        let deadline = Instant::now() + timeout;
        method.decode(self.call_with::<Unary>(token.as_ref(), method, &Payload::of(request), deadline).await?)
    }

    /// Opens a server-streaming call. `timeout` applies only to opening it.
    pub(crate) async fn server_streaming<Resp: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message,
        timeout: Duration,
    ) -> Result<Streaming<Resp>, Error> {
        Ok(self.call::<ServerStream<Resp>>(method, Payload::of(request), timeout).await?.body)
    }

    /// Makes a call with the current token, and retries with a new token if it is rejected.
    async fn call<K: CallKind>(
        &self,
        method: Method,
        request: Payload,
        timeout: Duration,
    ) -> Result<Reply<K::Output>, Error> {
        let deadline = Instant::now() + timeout;
        let mut backoff = TokenBackoff::default();
        loop {
            // etcd and older members take the password for an invalid token, and need a login after all.
            let skips_login = self.sends_password(method) && !backoff.was_rejected();
            let token = if skips_login { self.auth.cached().flatten() } else { self.token(deadline).await? };
            let result = self.call_with::<K>(token.as_ref(), method, &request, deadline).await;
            let rejection = match &result {
                Err(Error::Rejected { message, .. }) if self.auth.has_user() && is_token_error(message) => message,
                Ok(_) | Err(_) => return result,
            };
            let Some(delay) = backoff.next() else { return result };
            self.auth.invalidate(token.as_ref());
            if Instant::now() + delay >= deadline {
                let text = format!("no token was accepted in time; last rejection: {rejection}");
                return Err(Error::unavailable(&Status::deadline_exceeded(text)));
            }
            sleep(delay.mul_f64(rand::random_range(0.5..=1.0))).await;
        }
    }

    /// Tries the endpoints in order until one responds, the failure is not retryable, or `deadline` passes.
    async fn call_with<K: CallKind>(
        &self,
        token: Option<&Token>,
        method: Method,
        payload: &Payload,
        deadline: Instant,
    ) -> Result<Reply<K::Output>, Error> {
        let mut attempts = Attempts::new(self, method, deadline);
        loop {
            let (endpoint, channel) = attempts.next().await?;
            let until = attempts.attempt_deadline();
            let mut request = self.request(method, payload.message.clone(), token, K::SENDS_DEADLINE.then_some(until));
            if let Some(RequestId { sent_after, nonce }) = payload.request_id {
                let mut id: MetadataValue<Ascii> = format!("{sent_after}:{nonce}").parse().expect("numbers are ASCII");
                // It is never sent again, so it should not displace other headers in HPACK's table.
                id.set_sensitive(true);
                request.metadata_mut().insert(REQUEST_ID_METADATA, id);
            }
            if attempts.seeks_leader {
                request.metadata_mut().insert(LEADER_METADATA, MetadataValue::from_static("true"));
            }
            self.name_dialed_address(method, &endpoint, &mut request);
            let attempt = async {
                let grpc = grpc(channel).await?;
                K::send(grpc, request, path(method.path)).await
            };
            // A second attempt on one endpoint waits, because its silence may be that of a slow network.
            let can_fail_over =
                method.effect != Effect::Write && attempts.endpoints.len() > 1 && !attempts.has_failed(&endpoint);
            let result = self.response(method, &endpoint, until, can_fail_over, pin!(attempt)).await;
            if attempts.seeks_leader {
                // After any rejection the others get calls again, because this member alone may be at a limit.
                endpoint.set_leader(result.as_ref().is_ok_and(|it| it.metadata().contains_key(LEADER_METADATA)));
            }
            if let Some(result) = attempts.handle_result(&endpoint, result) {
                return result.map(|response| Reply { endpoint, body: response.into_inner() });
            }
        }
    }

    /// Waits for `attempt` until `deadline`, or with `can_fail_over` only until it is time to leave the endpoint.
    async fn response<T>(
        &self,
        method: Method,
        endpoint: &Arc<Backend>,
        deadline: Instant,
        can_fail_over: bool,
        attempt: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            result = attempt => result,
            () = sleep_until(deadline) => Err(timed_out(endpoint)),
            () = self.time_to_leave(method, endpoint, Instant::now()), if can_fail_over => Err(timed_out(endpoint)),
        }
    }

    /// Opens a bidirectional stream without retries, and returns it with its endpoint. `timeout` applies only to
    /// opening it.
    ///
    /// `requests` must already hold a message, because many servers send no response headers before their first
    /// message.
    pub(crate) async fn bidirectional<Req, Resp>(
        &self,
        method: Method,
        requests: impl Stream<Item = Req> + Send + 'static,
        timeout: Duration,
    ) -> Result<(Arc<Backend>, Streaming<Resp>), Status>
    where
        Req: Message + 'static,
        Resp: Message + Default + 'static,
    {
        let deadline = Instant::now() + timeout;
        let token = self.token(deadline).await.map_err(|error| match error {
            Error::Rejected { code, message } => Status::new(code, message),
            other => Status::unavailable(other.to_string()),
        })?;
        let (endpoint, channel) = self.connect_once(method, deadline).await?;
        let mut request = self.request(method, requests, token.as_ref(), None);
        self.name_dialed_address(method, &endpoint, &mut request);
        let opening = async {
            let mut grpc = grpc(channel).await?;
            grpc.streaming(request, path(method.path), ProstCodec::default()).await
        };
        let can_fail_over = self.endpoints_for(method).len() > 1;
        match self.response(method, &endpoint, deadline, can_fail_over, pin!(opening)).await {
            Ok(response) => {
                endpoint.succeeded();
                Ok((endpoint, response.into_inner()))
            }
            Err(status) => {
                if is_token_error(status.message()) {
                    self.auth.invalidate(token.as_ref());
                } else if is_retryable_read(&status) {
                    endpoint.failed();
                }
                Err(status)
            }
        }
    }

    /// Finds a usable connection, dialing each endpoint at most once.
    async fn connect_once(&self, method: Method, deadline: Instant) -> Result<(Arc<Backend>, Channel), Status> {
        let endpoints = self.endpoints_for(method);
        let mut unsupported = UnsupportedEndpoints::default();
        let mut tried = Vec::new();
        let mut failure = Status::unavailable("no endpoints");
        loop {
            let candidates = endpoints.candidates(&tried);
            match timeout_at(deadline, connect_any(&candidates, |backend| Ok(backend.open()))).await {
                Ok(Some((backend, Ok(channel)))) => return Ok((backend, channel)),
                Ok(Some((backend, Err(status)))) => {
                    unsupported.record(&endpoints, &backend, &status)?;
                    tried.push(backend);
                    failure = status;
                }
                Ok(None) => return Err(failure),
                Err(_) => return Err(timed_out(&candidates[0])),
            }
        }
    }

    pub(crate) fn has_user(&self) -> bool {
        self.auth.has_user()
    }

    /// Forces the next call to log in again.
    pub(crate) fn invalidate_token(&self) {
        self.auth.invalidate_current();
    }

    /// Discards a token that a server has rejected, unless another call has already replaced it.
    pub(crate) fn reject_token(&self, token: Option<&Token>) {
        self.auth.invalidate(token);
    }

    /// Logs in if a user is configured and no token is cached.
    pub(crate) async fn log_in(&self) -> Result<(), Error> {
        let deadline = Instant::now() + self.options.timeout;
        if !self.options.is_for_outages() || !self.has_user() {
            return self.token(deadline).await.map(drop);
        }
        // A slow login continues until its deadline, because calls that need a leader still need its token.
        let transport = self.with_endpoints(self.endpoints.clone());
        let login = tokio::spawn(async move { transport.token(deadline).await });
        match tokio::time::timeout(self.options.connect_timeout, login).await {
            Ok(Ok(Err(error @ Error::Rejected { .. }))) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn sends_password(&self, method: Method) -> bool {
        !method.needs_leader && self.options.is_for_outages()
    }

    /// Returns the current token, logging in if necessary. `None` if the client has no user or authentication is
    /// disabled.
    pub(crate) async fn token(&self, deadline: Instant) -> Result<Option<Token>, Error> {
        const METHOD: Method =
            Method { path: "/etcdserverpb.Auth/Authenticate", effect: Effect::Read, needs_leader: true };
        if let Some(cached) = self.auth.cached() {
            return Ok(cached);
        }
        let login = match timeout_at(deadline, self.auth.begin_login()).await {
            Ok(login) => login,
            Err(_) => return Err(Error::unavailable(&Status::deadline_exceeded("login timed out"))),
        };
        // Another call may have logged in while this one waited for the lock.
        if let Some(cached) = self.auth.cached() {
            return Ok(cached);
        }
        let response = self.call_with::<Unary>(None, METHOD, &Payload::of(login.request()), deadline).await;
        login.finish(response.and_then(|response| METHOD.decode(response)))
    }

    fn request<Req>(
        &self,
        method: Method,
        message: Req,
        token: Option<&Token>,
        until: Option<Instant>,
    ) -> Request<Req> {
        let mut request = Request::new(message);
        if let Some(until) = until {
            request.set_timeout(until.saturating_duration_since(Instant::now()));
        }
        let metadata = request.metadata_mut();
        if let Some(keyspace) = &self.keyspace {
            keyspace.apply(metadata);
        }
        if let Some(token) = token {
            metadata.insert("token", token.value());
        }
        if self.sends_password(method)
            && let Some(basic) = self.auth.basic()
        {
            metadata.insert("authorization", basic);
        }
        if method.needs_leader && self.options.require_leader {
            metadata.insert("hasleader", MetadataValue::<Ascii>::from_static("true"));
        }
        request
    }

    /// Adds [`DIALED_METADATA`] to the calls that need it.
    fn name_dialed_address<Req>(&self, method: Method, endpoint: &Backend, request: &mut Request<Req>) {
        if (self.options.is_for_outages() || method.may_need_local_caller())
            && let Ok(dialed) = endpoint.endpoint.authority().parse()
        {
            request.metadata_mut().insert(DIALED_METADATA, dialed);
        }
    }
}

/// Abstracts over unary and server-streaming calls.
trait CallKind {
    /// A message, or a stream of messages.
    type Output: Send;
    /// Whether the deadline covers the whole call and is therefore sent to the server.
    const SENDS_DEADLINE: bool;

    fn send(
        grpc: Grpc<Channel>,
        request: Request<Bytes>,
        path: http::uri::PathAndQuery,
    ) -> impl Future<Output = Result<Response<Self::Output>, Status>> + Send;
}

struct Unary;

impl CallKind for Unary {
    type Output = Bytes;
    const SENDS_DEADLINE: bool = true;

    async fn send(
        mut grpc: Grpc<Channel>,
        request: Request<Bytes>,
        path: http::uri::PathAndQuery,
    ) -> Result<Response<Bytes>, Status> {
        grpc.unary(request, path, Encoded(|| Verbatim)).await
    }
}

struct ServerStream<Resp>(PhantomData<Resp>);

impl<Resp: Message + Default + 'static> CallKind for ServerStream<Resp> {
    type Output = Streaming<Resp>;
    const SENDS_DEADLINE: bool = false;

    async fn send(
        mut grpc: Grpc<Channel>,
        request: Request<Bytes>,
        path: http::uri::PathAndQuery,
    ) -> Result<Response<Streaming<Resp>>, Status> {
        grpc.server_streaming(request, path, Encoded(ProstDecoder::default)).await
    }
}

async fn grpc(channel: Channel) -> Result<Grpc<Channel>, Status> {
    // Range responses have no size limit.
    let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    Ok(grpc)
}

fn path(path: &'static str) -> http::uri::PathAndQuery {
    http::uri::PathAndQuery::from_static(path)
}

/// A client-side timeout. It has a source, like a transport error, because the server may have processed the request.
fn timed_out(endpoint: &Backend) -> Status {
    let mut status = Status::deadline_exceeded(format!("no response from {} before the deadline", endpoint.url));
    status.set_source(Arc::new(std::io::Error::from(std::io::ErrorKind::TimedOut)));
    status
}

/// The retry state of one call.
struct Attempts<'a> {
    transport: &'a Transport,
    endpoints: Arc<Endpoints>,
    method: Method,
    seeks_leader: bool,
    deadline: Instant,
    /// The endpoints tried in this round. After a round the call backs off, and then tries all endpoints again.
    tried: Vec<Arc<Backend>>,
    /// The URLs of the endpoints that failed in any round.
    failed: Vec<String>,
    unsupported: UnsupportedEndpoints,
    backoff: Backoff,
    /// The error to return if no attempt succeeds.
    best_error: Option<(ErrorRank, Error)>,
}

/// How well a failed attempt explains why the call failed, least informative first. For example, one unreachable member
/// does not explain why the others failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ErrorRank {
    /// The connection could not be opened, or it broke.
    Unreachable,
    /// The endpoint did not respond before the deadline.
    TimedOut,
    /// The endpoint rejected the connection with a reason.
    ConnectionRejected,
    /// The member responded with an error.
    ServerError,
}

impl<'a> Attempts<'a> {
    fn new(transport: &'a Transport, method: Method, deadline: Instant) -> Self {
        Attempts {
            transport,
            endpoints: transport.endpoints_for(method),
            method,
            seeks_leader: transport.options.direct && method.is_faster_at_leader(),
            deadline,
            tried: Vec::new(),
            failed: Vec::new(),
            unsupported: UnsupportedEndpoints::default(),
            backoff: Backoff::REQUEST.up_to(ROUND_PAUSE_MAX).with_jitter(rand::random()),
            best_error: None,
        }
    }

    /// Returns the next endpoint with a usable connection. Fails at the deadline, with no request in flight.
    async fn next(&mut self) -> Result<(Arc<Backend>, Channel), Error> {
        loop {
            if !self.failed.is_empty() {
                // The replicas may have moved.
                self.endpoints = self.transport.endpoints_for(self.method);
            }
            let mut candidates = self.endpoints.candidates(&self.tried);
            if self.seeks_leader {
                prefer_leader(&mut candidates);
            }
            // Endpoints that failed earlier in this round may recover before a pending connection opens.
            let until = self.deadline.min(Instant::now() + ROUND_PAUSE_MAX);
            match timeout_at(until, connect_any(&candidates, |backend| Ok(backend.open()))).await {
                Ok(Some((backend, channel))) => {
                    self.tried.push(backend.clone());
                    match channel {
                        Ok(channel) => return Ok((backend, channel)),
                        Err(status) => self.record_failure(&backend, &status)?,
                    }
                }
                Ok(None) => {
                    self.tried.clear();
                    self.backoff.wait().await;
                }
                Err(_) if until < self.deadline => self.tried.clear(),
                Err(_) => {
                    // A reconnect that the deadline cuts short must not hide why the earlier ones failed.
                    let pending = candidates.iter().find(|backend| !self.has_failed(backend));
                    if let Some((_, error)) = self.best_error.take_if(|_| pending.is_none()) {
                        return Err(error);
                    }
                    let backend = pending.unwrap_or(&candidates[0]);
                    self.record_failure(backend, &timed_out(backend))?;
                }
            }
        }
    }

    fn has_failed(&self, endpoint: &Backend) -> bool {
        self.failed.contains(&endpoint.url)
    }

    /// The deadline for an attempt on the endpoint that [`next`](Self::next) returned.
    fn attempt_deadline(&self) -> Instant {
        let others_left = self.tried.len() < self.endpoints.len();
        match self.method.effect {
            // Leave time for the other endpoints in case this one hangs.
            Effect::Read if others_left => {
                let left = self.deadline.saturating_duration_since(Instant::now());
                self.deadline.min(Instant::now() + ATTEMPT_MIN.max(left / 2))
            }
            Effect::Read | Effect::Write | Effect::RecoverableWrite => self.deadline,
        }
    }

    /// Handles the result of an attempt. Returns the result of the call, or `None` to try the next endpoint.
    fn handle_result<T>(&mut self, endpoint: &Backend, result: Result<T, Status>) -> Option<Result<T, Error>> {
        let status = match result {
            Ok(response) => {
                endpoint.succeeded();
                return Some(Ok(response));
            }
            Err(status) => status,
        };
        let verdict = classify(&status);
        let retryable = match (self.method.effect, verdict) {
            (_, Verdict::Rejected) => return Some(Err(Error::rejected(&status))),
            (_, Verdict::NotProcessed) => true,
            (Effect::Read, Verdict::Unknown) if is_retryable_read(&status) => true,
            (Effect::Read, Verdict::Unknown) => return Some(Err(Error::rejected(&status))),
            (Effect::Write | Effect::RecoverableWrite, Verdict::Unknown) => false,
        };
        endpoint.failed();
        tracing::debug!(endpoint = endpoint.url, path = self.method.path, %status, ?verdict, "attempt failed");
        if !retryable {
            return Some(Err(Error::unknown_outcome(&status)));
        }
        self.record_failure(endpoint, &status).err().map(Err)
    }

    /// Records a retryable failure. Returns the call's most informative error if there is no time to retry.
    fn record_failure(&mut self, endpoint: &Backend, status: &Status) -> Result<(), Error> {
        if !self.has_failed(endpoint) {
            self.failed.push(endpoint.url.clone());
        }
        self.unsupported.record(&self.endpoints, endpoint, status).map_err(|status| Error::rejected(&status))?;
        let failure = ranked_error(endpoint, status);
        // On a tie, keep the newer error.
        if self.best_error.as_ref().is_none_or(|(rank, _)| failure.0 >= *rank) {
            self.best_error = Some(failure);
        }
        // Retry only if the backoff ends before the deadline.
        let next_at = Instant::now() + self.backoff.delay();
        if next_at < self.deadline {
            return Ok(());
        }
        self.best_error.take().map_or(Ok(()), |(_, error)| Err(error))
    }
}

/// Converts a failed attempt to an error and ranks it.
fn ranked_error(endpoint: &Backend, status: &Status) -> (ErrorRank, Error) {
    if status.source().is_some() && (is_tls_rejection(status.message()) || is_unsupported(status)) {
        return (ErrorRank::ConnectionRejected, Error::connection_rejected(status, status.message().to_owned()));
    }
    let rank = match (status.source(), status.code()) {
        (None, _) => ErrorRank::ServerError,
        (Some(_), Code::DeadlineExceeded) => ErrorRank::TimedOut,
        (Some(_), _) => ErrorRank::Unreachable,
    };
    (rank, Error::unavailable_at(&endpoint.url, status))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::text;
    use std::assert_matches;

    const READ: Method = Method { path: "/etcdserverpb.KV/Range", effect: Effect::Read, needs_leader: true };

    #[tokio::test(start_paused = true)]
    async fn a_malformed_response_ejects_its_endpoint_and_leaves_the_outcome_of_a_write_unknown() {
        let transport = Transport::connect(&["127.0.0.1:1", "127.0.0.1:2"], ConnectOptions::new()).unwrap();
        let next_endpoint = || transport.endpoints.candidates(&[]).remove(0);
        let faulty = next_endpoint();
        let decode = |method: Method| {
            method.decode::<String>(Reply { endpoint: faulty.clone(), body: Bytes::from_static(b"\xff") })
        };
        assert_matches!(decode(READ), Err(Error::Rejected { code: Code::Internal, .. }));
        assert_matches!(decode(Method { effect: Effect::Write, ..READ }), Err(Error::UnknownOutcome { .. }));
        assert!((0..4).all(|_| next_endpoint().url != faulty.url));
    }

    fn connection_refused() -> Status {
        Status::from_error(Box::new(std::io::Error::from(std::io::ErrorKind::ConnectionRefused)))
    }

    /// Returns the error of a call whose attempts fail with `failures`, the last one at the deadline.
    async fn final_error(failures: &[fn(&Backend) -> Status]) -> Error {
        let transport = Transport::connect(&["127.0.0.1:1", "127.0.0.1:2"], ConnectOptions::new()).unwrap();
        let all = &transport.endpoints;
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut attempts = Attempts::new(&transport, READ, deadline);
        let (last, before) = failures.split_last().unwrap();
        for failure in before {
            let endpoint = all.candidates(&[]).remove(0);
            let failed = failure(&endpoint);
            assert!(attempts.handle_result::<()>(&endpoint, Err(failed)).is_none(), "the call should retry");
        }
        let endpoint = all.candidates(&[]).remove(0);
        tokio::time::advance(Duration::from_secs(60)).await;
        let failed = last(&endpoint);
        attempts.handle_result::<()>(&endpoint, Err(failed)).expect("the deadline has passed").unwrap_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_returns_the_most_informative_error_in_any_order() {
        let unreachable = |_: &Backend| connection_refused();
        let leaderless = |_: &Backend| Status::unavailable(text::NO_LEADER);
        let server_timeout = |_: &Backend| Status::unavailable("etcdserver: request timed out");
        let message = |error: Error| match error {
            Error::Unavailable { message, .. } => message,
            other => panic!("{other:?}"),
        };
        assert_eq!(message(final_error(&[leaderless, unreachable]).await), text::NO_LEADER);
        assert_eq!(message(final_error(&[unreachable, leaderless]).await), text::NO_LEADER);
        assert_eq!(message(final_error(&[timed_out, leaderless, unreachable]).await), text::NO_LEADER);
        let newest = message(final_error(&[leaderless, server_timeout, unreachable]).await);
        assert_eq!(newest, "etcdserver: request timed out", "the newest server error wins");
        let timeout = message(final_error(&[timed_out, unreachable]).await);
        assert!(timeout.starts_with("no response from"), "{timeout}");
        let refused = message(final_error(&[unreachable, unreachable]).await);
        assert!(refused.contains("connection refused"), "{refused}");
    }
}
