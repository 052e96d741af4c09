//! Serves gRPC, for every port, the JSON gateway and forwarded calls.
//!
//! A call takes a slot, waits while the member is [not ready](early), and is [routed](routing) to its keyspace. If it
//! is executed here, it passes through the tower layers in [`layer`], which include [`admission`]. A unary call then
//! reaches its handler in [`service`] directly, and a streaming call through [`stream`].

mod admission;
mod anonymous;
mod budget;
mod call;
mod context;
pub mod convert;
mod early;
pub mod findings;
mod layer;
mod leader_id;
mod member_urls;
mod message;
pub mod relay;
pub mod report;
mod request_keys;
mod rights;
mod routing;
mod rule;
mod service;
mod session;
mod state;
mod stream;
mod timeout;
mod tracker;
mod txn_scan;

use crate::request::headers::STATUS_HEADER;
use crate::request::method::{Kind, Method, unknown_method};
use crate::transport::Body;
pub use admission::{blame_lost_leader, take_slot};
pub use anonymous::{Seat, is_anonymous};
pub use budget::KeyspaceBudget;
use call::{Call, UnaryCall};
use futures::{FutureExt, StreamExt};
use http::{HeaderMap, HeaderValue, Request, Response};
pub use message::{
    Encoding, MessageReader, PREFIX_BYTES, Source, decode, encode, prefix, read_timeout_error, split_messages,
};
use quorate_node::DEFAULT_KEYSPACE;
use quorate_node::budget::{Charge, Use};
use routing::Routed;
pub use routing::{DialedAuthority, KEYSPACE_HEADER, Probed, probe, selected_keyspace, until_served};
pub use rule::Rule;
pub use session::LEADERLESS_TIMEOUTS_MAX;
pub use state::SharedState;
use std::sync::Arc;
pub use timeout::timeout;
use tonic::Status;
use tower::{ServiceBuilder, ServiceExt, service_fn};
pub use txn_scan::has_too_many_ops;

/// How far a message may exceed `max-request-bytes` before the transport rejects it, as in etcd.
pub const OVERHEAD_BYTES: usize = 512 << 10;

/// The memory of an open stream, beyond that of any call.
const STREAM_BYTES: usize = 4 << 10;

const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Whether a request is gRPC rather than plain HTTP.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(http::header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// A request on its way to the layers. Each `async fn` that it passes would otherwise hold two copies in its future.
type BoxedRequest = Box<Request<Source>>;

/// Serves one gRPC request.
pub fn serve(shared: Arc<SharedState>, request: Request<Source>) -> impl Future<Output = Response<Body>> {
    let selection = request.headers().get(KEYSPACE_HEADER).cloned();
    serve_boxed(shared, Box::new(request)).map(|mut response| {
        // Tells the client that this server has not ignored the metadata.
        response.headers_mut().extend(selection.map(|name| (KEYSPACE_HEADER, name)));
        response
    })
}

async fn serve_boxed(shared: Arc<SharedState>, mut request: BoxedRequest) -> Response<Body> {
    let parsed = method_of(&request).and_then(|method| Ok((method, routing::origin(&shared, &mut request)?)));
    let (method, origin) = match parsed {
        Ok(parsed) => parsed,
        Err(failure) => return reject(*request, &failure),
    };
    let keyspace = origin.as_ref().map_or(DEFAULT_KEYSPACE, |origin| &origin.keyspace);
    let mut budget = shared.budgets.of(keyspace);
    let has_room = admission::check_not_overloaded(&budget, method, &request);
    let slot = match has_room.and_then(|()| take_slot(&budget, method, request.extensions())) {
        Ok(slot) => slot,
        Err(failure) => return reject_at_limit(&shared, keyspace, *request, failure),
    };
    if let Some(wait) = early::wait(&shared, method, keyspace, &request)
        && let Err(failure) = wait.await
    {
        return reject(*request, &failure);
    }
    let mut selected = None;
    if let Some(origin) = &origin {
        // Boxed so that it does not enlarge the future of calls to the default keyspace.
        match Box::pin(routing::route(&shared, method, origin, request)).await {
            Routed::Here { request: returned, keyspace } => {
                request = returned;
                selected = keyspace;
            }
            Routed::Responded(response) => return hold_while_streaming(response, slot),
        }
        // Routing may have brought the catalog up to date.
        budget = shared.budgets.of(keyspace);
    }
    let seeks_leader = request.headers().contains_key(relay::LEADER_HEADER);
    let mut call = Call::parse(&shared, method, selected, budget, *request);
    if !method.rule().needs_authentication() && call.ctx.is_anonymous() {
        drop(slot);
        let seat = Seat::take(&call.ctx.budget, call.ctx.remote);
        call.ctx.seat = Some(Arc::clone(&seat));
        // Boxed so that it does not enlarge the future of every call.
        return Box::pin(seat.serve(execute(call, seeks_leader))).await;
    }
    hold_while_streaming(execute(call, seeks_leader).await, slot)
}

fn method_of(request: &Request<Source>) -> Result<Method, Status> {
    if request.method() != http::Method::POST {
        return Err(Status::internal(format!("http2: unexpected method {:?}", request.method().as_str())));
    }
    let path = request.uri().path();
    Method::from_path(path).ok_or_else(|| Status::unimplemented(unknown_method(path)))
}

fn reject_at_limit(shared: &SharedState, keyspace: &str, request: Request<Source>, failure: Status) -> Response<Body> {
    let failure = blame_lost_leader(shared, keyspace, failure);
    shared.metrics.count_if_limited(&failure);
    reject(request, &failure)
}

fn hold_while_streaming(response: Response<Body>, slot: Charge) -> Response<Body> {
    response.map(|body| match body {
        Body::Stream(items) => {
            let charges = (slot.budget().charge(Use::Buffers, STREAM_BYTES), slot);
            Body::Stream(Box::pin(items.inspect(move |_| {
                let _held = &charges;
            })))
        }
        complete => complete,
    })
}

async fn execute(call: Box<Call>, seeks_leader: bool) -> Response<Body> {
    // The client is looking for the leader, and has found it.
    let announces_leader = seeks_leader && call.ctx.system.leads();
    let service = ServiceBuilder::new()
        .layer_fn(layer::deadline)
        .layer_fn(layer::old_clients)
        .layer_fn(layer::authorization)
        .service(service_fn(dispatch));
    match service.oneshot(call).await {
        Ok(body) => {
            let mut response = ok_response(body);
            if announces_leader {
                response.headers_mut().insert(relay::LEADER_HEADER, HeaderValue::from_static("true"));
            }
            response
        }
        Err(failure) => error_response(&failure),
    }
}

async fn dispatch(call: Box<Call>) -> Result<Body, Status> {
    match call.method.kind() {
        Kind::Unary => {
            let service = ServiceBuilder::new()
                .layer_fn(layer::receive)
                .layer_fn(layer::admission)
                .layer_fn(layer::audit)
                .layer_fn(layer::size_limits)
                .layer_fn(layer::offload)
                .service(service_fn(|call: UnaryCall| service::call(call)));
            service.oneshot(call).await.map(Body::Unary)
        }
        // Boxed so that it does not enlarge the future of every unary call.
        Kind::ServerStream | Kind::Bidi => Box::pin(service::open_stream(*call)).await,
    }
}

/// Responds with an error, without reading the request.
pub fn reject(request: Request<Source>, failure: &Status) -> Response<Body> {
    let (head, body) = request.into_parts();
    body.drain_in_background(head.extensions.get());
    error_response(failure)
}

/// A trailers-only response that carries an error.
pub fn error_response(status: &Status) -> Response<Body> {
    let mut response = ok_response(Body::Empty);
    // This fails only for text that is invalid in a header, and the message is percent-encoded.
    if status.add_header(response.headers_mut()).is_err() {
        response.headers_mut().insert(STATUS_HEADER, HeaderValue::from_static("2"));
    }
    response
}

/// A response whose status follows its messages, in the trailers.
pub fn ok_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(http::header::CONTENT_TYPE, CONTENT_TYPE);
    response
}
