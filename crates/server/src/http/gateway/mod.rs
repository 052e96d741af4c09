//! etcd's JSON gateway, which exposes each API method as `POST /v3/...`.
//!
//! JSON requests are converted to gRPC and go through the regular dispatch, so limits, authentication, metrics and
//! errors are the same. The conversion is driven by the protobuf descriptors, with no code per message.
//!
//! A request is one JSON object, or a sequence of them for a client-streaming method. A response is one object, or for
//! a stream one `{"result": ...}` line per message, followed by `{"error": ...}` if the stream fails.

mod boundary;
mod decode;
mod encode;
mod error;
mod input;
mod json_method;
mod lines;
mod metered;
mod reply;
mod routes;
mod scalar;
#[cfg(test)]
mod tests;
mod websocket;

pub use json_method::JsonMethod;

use crate::auth::Credentials;
use crate::auth::GATEWAY_HEADER;
use crate::grpc::{self, KeyspaceBudget, SharedState, Source, Standing};
use crate::http as plain_http;
use crate::request::connection::{Connection, Remote};
use crate::request::headers::TIMEOUT_HEADER;
use crate::request::limits::{Payer, Received};
use crate::request::method::Method as GrpcMethod;
use crate::transport::{Body, RequestBody, StreamItem};
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header, request};
use http_body_util::BodyExt;
use input::Input;
use prost_reflect::MessageDescriptor;
use quorate_node::DEFAULT_KEYSPACE;
use quorate_node::budget::Charge;
use routes::Route;
use std::sync::Arc;
use std::time::Instant;
use tonic::{Code, Status};

/// Headers with this prefix are forwarded as gRPC metadata, with the prefix removed.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// etcd's error for a client that relies on its certificate's common name.
const CERTIFICATE_IGNORED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected";

/// Whether `path` belongs to the gateway.
pub fn owns(path: &str) -> bool {
    routes::strip_prefix(path).is_some()
}

/// Whether a request for `path` may run until its client disconnects. A login waits for its password check without a
/// deadline, so those of clients that have given up would keep all later ones waiting.
pub fn is_long_running(path: &str) -> bool {
    matches!(
        routes::strip_prefix(path),
        Some("/watch" | "/lock/lock" | "/election/campaign" | "/election/observe" | "/auth/authenticate")
    )
}

/// Serves one request whose path the gateway [owns].
pub async fn serve(shared: &Arc<SharedState>, request: Request<RequestBody>) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    match route(shared, &mut head) {
        Routed::Call(call) => {
            let input = Input::of_body(shared, call.received(), body);
            call.respond(input).await
        }
        Routed::Response(response) => {
            plain_http::drain(body.into_data_stream()).await;
            response
        }
    }
}

/// The result of routing a request by its head.
enum Routed {
    Call(Call),
    /// The response does not depend on the request body.
    Response(Response<Body>),
}

fn route(shared: &Arc<SharedState>, head: &mut request::Parts) -> Routed {
    let suffix = routes::strip_prefix(head.uri.path()).unwrap_or_default();
    if suffix.is_empty() {
        return Routed::Response(reply::moved(&format!("{}/", head.uri.path())));
    }
    let Some(route) = routes::find(suffix) else {
        return Routed::Response(reply::text(StatusCode::NOT_FOUND));
    };
    if relies_on_certificate(shared, head, route.path) {
        return Routed::Response(plain_http::failure(StatusCode::BAD_REQUEST, CERTIFICATE_IGNORED));
    }
    if websocket::is_upgrade_request(head) {
        return Routed::Response(websocket::upgrade(shared, route, head));
    }
    if head.method != Method::POST {
        return Routed::Response(reply::text(StatusCode::METHOD_NOT_ALLOWED));
    }
    Call::new(shared, route, head).map_or_else(|failure| Routed::Response(reply::failure(&failure)), Routed::Call)
}

/// Whether the request needs a user but is identified only by its client certificate, which the gateway ignores.
///
/// etcd also rejects such requests when they carry a token, which locks these clients out of its gateway entirely.
fn relies_on_certificate(shared: &SharedState, head: &request::Parts, path: &str) -> bool {
    let connection = head.extensions.get::<Arc<Connection>>();
    let has_token = [header::AUTHORIZATION.as_str(), "grpc-metadata-token", "sec-websocket-protocol"]
        .iter()
        .any(|name| head.headers.contains_key(*name));
    connection.is_some_and(|connection| connection.common_name.is_some())
        && !has_token
        && GrpcMethod::from_path(path).is_some_and(|method| method.rule() != grpc::Rule::Open)
        && is_auth_enabled(shared, head)
}

/// Whether the request's keyspace has authentication on. False without a local replica; the remote one then decides.
fn is_auth_enabled(shared: &SharedState, head: &request::Parts) -> bool {
    let keyspace = metadata(&head.headers).ok().and_then(|it| grpc::selected_keyspace(&it, head.extensions.get()));
    match keyspace.as_deref() {
        None | Some(DEFAULT_KEYSPACE) => shared.system.auth().enabled(),
        Some(name) => shared.system.in_keyspace(name).is_ok_and(|keyspace| keyspace.auth().enabled()),
    }
}

/// A gateway request to be dispatched as gRPC.
struct Call {
    shared: Arc<SharedState>,
    keyspace: String,
    budget: Arc<KeyspaceBudget>,
    standing: Standing,
    route: Route,
    metadata: HeaderMap,
    extensions: Extensions,
    /// The start of the client's timeout.
    start: Instant,
}

impl Call {
    fn new(shared: &Arc<SharedState>, route: Route, head: &mut request::Parts) -> Result<Self, Status> {
        let metadata = metadata(&head.headers)?;
        // The extensions identify the client's connection.
        let mut extensions = std::mem::take(&mut head.extensions);
        let host = || head.headers.get(header::HOST)?.as_bytes().try_into().ok();
        if let Some(authority) = head.uri.authority().cloned().or_else(host) {
            extensions.insert(grpc::DialedAuthority(authority));
        }
        let keyspace = grpc::selected_keyspace(&metadata, extensions.get());
        let keyspace = keyspace.unwrap_or_else(|| DEFAULT_KEYSPACE.to_owned());
        let budget = shared.budgets.of(&keyspace);
        let standing = match shared.system.in_keyspace(&keyspace) {
            Ok(node) if grpc::is_anonymous(&shared.tokens, &node, &Credentials::of(&metadata, None)) => {
                Standing::Doubted
            }
            Ok(_) => Standing::Trusted,
            Err(_) => Standing::of(&budget, extensions.get()),
        };
        Ok(Self {
            shared: Arc::clone(shared),
            keyspace,
            budget,
            standing,
            route,
            metadata,
            extensions,
            start: Instant::now(),
        })
    }

    fn take_slot(&self) -> Result<Charge, Status> {
        let method = GrpcMethod::from_path(self.route.path).unwrap_or(GrpcMethod::Reflection);
        grpc::take_slot(&self.budget, method, &self.extensions).map_err(|failure| self.count_failure(failure))
    }

    fn payer(&self) -> Payer {
        Payer::of(&self.budget, &self.extensions)
    }

    fn received(&self) -> Received {
        self.standing.received(&self.payer())
    }

    /// Reads the first value of the request, and is charged meanwhile. After that, the gRPC call is.
    async fn read_first<T>(&self, read: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let value = if self.standing == Standing::Doubted {
            grpc::Seat::take(&self.budget, Remote::of(self.extensions.get())).unless_evicted(read).await.flatten()
        } else {
            let _slot = self.take_slot()?;
            read.await
        };
        value.map_err(|failure| self.count_failure(failure))
    }

    fn count_failure(&self, failure: Status) -> Status {
        let failure = grpc::blame_lost_leader(&self.shared, &self.keyspace, failure);
        self.shared.metrics.count_if_limited(&failure);
        failure
    }

    async fn respond(self, input: Input) -> Response<Body> {
        if self.route.method.is_server_streaming() { self.stream(input).await } else { self.unary(input).await }
    }

    async fn unary(self, mut input: Input) -> Response<Body> {
        let message = match self.single_message(&mut input).await {
            Ok(message) => message,
            Err(failure) => {
                input.drain().await;
                return reply::failure(&failure);
            }
        };
        let _received = input.end(message.len()).await;
        let response_type = self.route.method.output();
        let payer = self.payer();
        match self.call(Source::local(futures::stream::iter([Ok(message)]))).await {
            Ok(Body::Unary(message)) => {
                let mut json = Vec::with_capacity(message.len() * 2);
                for wire in grpc::split_messages(&message) {
                    encode::append(&encode::Message(&response_type, wire), &mut json);
                }
                drop(message);
                // The request may have had effects, so the larger JSON is counted in place of the message but never
                // rejected.
                reply::success(Body::Full(payer.track(json.into())))
            }
            // Unary methods produce no other kind of body.
            Ok(_) => reply::failure(&Status::internal("expected a unary response")),
            Err(failure) => reply::failure(&failure),
        }
    }

    /// Reads the only message of a request. An empty body means the default message.
    async fn single_message(&self, input: &mut Input) -> Result<Bytes, Status> {
        let json = self.read_first(input.single()).await?;
        encode_frame(self.route.method.input(), json.as_deref().unwrap_or(b"{}"))
    }

    async fn stream(self, mut input: Input) -> Response<Body> {
        let response_type = self.route.method.output();
        let payer = self.payer();
        let source = if self.route.method.is_client_streaming() {
            match self.requests(input).await {
                Ok(source) => source,
                Err(failure) => return reply::failure(&failure),
            }
        } else {
            match self.single_message(&mut input).await {
                Ok(message) => Source::local(futures::stream::iter([Ok(message)])),
                Err(failure) => {
                    input.drain().await;
                    return reply::failure(&failure);
                }
            }
        };
        match self.call(source).await {
            // The first stream item determines the HTTP status.
            Ok(Body::Stream(mut messages)) => match messages.next().await {
                Some(StreamItem::Messages(first)) => reply::success(lines::body(payer, response_type, first, messages)),
                Some(StreamItem::End(Ok(()))) | None => reply::no_messages(),
                Some(StreamItem::End(Err(failure))) => reply::stream_failure(&failure),
            },
            Ok(_) => reply::stream_failure(&Status::internal("expected a streaming response")),
            Err(failure) => reply::stream_failure(&failure),
        }
    }

    /// Returns the messages of a client stream. The first is validated before any response is sent.
    ///
    /// As in etcd, a later invalid message ends the request stream while responses to earlier ones continue. A
    /// disconnect ends both.
    async fn requests(&self, mut input: Input) -> Result<Source, Status> {
        let method = self.route.method.clone();
        let first = self.read_first(input.next()).await;
        let encode = |json: BytesMut| encode_frame(method.input(), &json).map_err(|e| Status::unknown(e.message()));
        let first = match first.and_then(|json| json.map(encode).transpose()) {
            Ok(first) => first,
            Err(failure) => {
                input.drain().await;
                return Err(failure);
            }
        };
        let rest = futures::stream::unfold((input, method), |(mut input, method)| async move {
            let frame = match input.next().await {
                Ok(json) => Ok(encode_frame(method.input(), &json?).ok()?),
                Err(failure) => Err(failure),
            };
            Some((frame, (input, method)))
        });
        Ok(Source::local(futures::stream::iter(first.map(Ok)).chain(rest)))
    }

    /// Dispatches the gRPC request and returns its response body.
    async fn call(self, source: Source) -> Result<Body, Status> {
        // Time spent reading the request counts toward the deadline.
        if grpc::timeout(&self.metadata).is_some_and(|timeout| self.start.elapsed() >= timeout) {
            return Err(Status::deadline_exceeded("context deadline exceeded"));
        }
        let mut request = Request::new(source);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = http::Uri::from_static(self.route.path);
        *request.headers_mut() = self.metadata;
        *request.extensions_mut() = self.extensions;
        let response = grpc::serve(self.shared, request).await;
        match Status::from_header_map(response.headers()) {
            Some(failure) if failure.code() != Code::Ok => Err(failure),
            Some(_) | None => Ok(response.into_body()),
        }
    }
}

/// Converts a JSON message to a gRPC frame.
fn encode_frame(descriptor: MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    let message = decode::message(descriptor, json).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let prefix = grpc::prefix(message.len()).map_err(|failure| Status::invalid_argument(failure.message()))?;
    Ok([&prefix[..], &message].concat().into())
}

/// Builds the gRPC metadata from the prefixed headers, the token, the keyspace and the timeout.
fn metadata(headers: &HeaderMap) -> Result<HeaderMap, Status> {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX) else { continue };
        if let Ok(name) = HeaderName::try_from(name) {
            metadata.append(name, value.clone());
        }
    }
    if let Some(token) = headers.get(header::AUTHORIZATION) {
        metadata.insert(header::AUTHORIZATION, token.clone());
    }
    for keyspace in headers.get_all(grpc::KEYSPACE_HEADER) {
        metadata.append(grpc::KEYSPACE_HEADER, keyspace.clone());
    }
    metadata.remove(TIMEOUT_HEADER);
    if let Some(timeout) = headers.get(TIMEOUT_HEADER) {
        if grpc::timeout(headers).is_none() {
            let text = String::from_utf8_lossy(timeout.as_bytes()).into_owned();
            return Err(Status::invalid_argument(format!("invalid grpc-timeout: {text}")));
        }
        metadata.insert(TIMEOUT_HEADER, timeout.clone());
    }
    let accept = headers.get(header::ACCEPT).cloned().unwrap_or(HeaderValue::from_static("*/*"));
    metadata.insert(GATEWAY_HEADER, accept);
    Ok(metadata)
}
