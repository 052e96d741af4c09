//! Serves gRPC. A call is [routed](routing) to its keyspace, and passes through the tower layers in [`layer`]. A
//! unary call then reaches its handler in [`service`] directly, and a streaming call through [`stream`].

mod budget;
mod call;
mod context;
pub mod convert;
mod early;
pub mod findings;
mod layer;
mod member_urls;
mod message;
pub mod relay;
pub mod report;
mod request_keys;
mod response_memory;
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
use crate::request::method::Kind;
use crate::request::readiness::NotReady;
use crate::transport::Body;
pub use budget::Budget;
use call::{Call, UnaryCall};
use http::{HeaderMap, HeaderValue, Request, Response};
pub use message::{
    Encoding, MessageReader, PREFIX_BYTES, Source, decode, encode, prefix, read_timeout_error, split_messages,
};
pub use response_memory::track_response;
pub use routing::reject;
pub use routing::{DialedAuthority, KEYSPACE_HEADER, Probed, probe, selected_keyspace};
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

const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Whether a request is gRPC rather than plain HTTP.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(http::header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// A request on its way to the layers. Each `async fn` that it passes would otherwise hold two copies in its future.
type BoxedRequest = Box<Request<Source>>;

/// Serves one gRPC request.
pub fn serve(shared: Arc<SharedState>, request: Request<Source>) -> impl Future<Output = Response<Body>> {
    serve_boxed(shared, Box::new(request))
}

async fn serve_boxed(shared: Arc<SharedState>, request: BoxedRequest) -> Response<Body> {
    if let Some(NotReady(readiness)) = request.extensions().get().cloned()
        && !early::is_allowed(&shared, &readiness, &request)
    {
        let limit = timeout(request.headers());
        if let Err(failure) = Box::pin(early::wait_until_ready(&shared, &readiness, limit)).await {
            return reject(*request, &failure);
        }
    }
    if routing::has_selection(&request) || shared.system.is_catalog_only() {
        // Boxed so that it does not enlarge the future of calls to the default keyspace.
        return Box::pin(routing::serve(shared, request)).await;
    }
    serve_locally(shared, request).await
}

async fn serve_locally(shared: Arc<SharedState>, request: BoxedRequest) -> Response<Body> {
    let announces_leader = routing::announces_leader(&shared, &request);
    let service = ServiceBuilder::new()
        .layer_fn(layer::admission)
        .layer_fn(layer::deadline)
        .layer_fn(layer::old_clients)
        .layer_fn(layer::authorization)
        .service(service_fn(dispatch));
    match service.oneshot((shared, request)).await {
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
                .layer_fn(layer::audit)
                .layer_fn(layer::size_limits)
                .layer_fn(layer::backlog)
                .layer_fn(layer::offload)
                .service(service_fn(|call: UnaryCall| service::call(call)));
            service.oneshot(call).await.map(Body::Unary)
        }
        // Boxed so that it does not enlarge the future of every unary call.
        Kind::ServerStream | Kind::Bidi => Box::pin(service::open_stream(*call)).await,
    }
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
