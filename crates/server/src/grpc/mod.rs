//! Serves gRPC, for every port, the JSON gateway and forwarded calls.
//!
//! A call takes a slot, waits while the member is [not ready](early), and is [routed](routing) to its keyspace. If it
//! is executed here, it passes through the tower layers in [`layer`], which include [`admission`]. A unary call then
//! reaches its handler in [`service`] directly, and a streaming call through [`stream`]. A call that is withdrawn from
//! this member's replica while it waits there is routed again.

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
pub mod limit_usage;
mod member_urls;
mod message;
mod outcome;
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
use crate::request::method::{Kind, Method};
use crate::request::tracked;
use crate::transport::Body;
pub use admission::{blame_lost_leader, take_slot};
pub use anonymous::{Seat, Standing, is_anonymous};
pub use budget::KeyspaceBudget;
use call::{Call, UnaryCall};
use futures::StreamExt;
use http::{HeaderMap, HeaderValue, Request, Response};
pub use message::{
    Encoding, MessageReader, PREFIX_BYTES, Source, decode, encode, prefix, read_timeout_error, split_messages,
};
use outcome::Outcome;
use quorate_node::DEFAULT_KEYSPACE;
use quorate_node::budget::{Charge, Use};
use quorate_node::serving::{Attempt, Route};
pub use routing::{DialedAuthority, KEYSPACE_HEADER, Probed, probe, selected_keyspace, until_served};
use routing::{Origin, Plan, Routed};
pub use rule::Rule;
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
    let request = Box::new(request);
    async move {
        let mut outcome = Outcome::default();
        let mut response = serve_boxed(shared, request, &mut outcome).await;
        outcome.count(response.headers());
        // Tells the client that this server has not ignored the metadata.
        response.headers_mut().extend(selection.map(|name| (KEYSPACE_HEADER, name)));
        response
    }
}

async fn serve_boxed(shared: Arc<SharedState>, mut request: BoxedRequest, counted: &mut Outcome) -> Response<Body> {
    let parsed = method_of(&request).and_then(|method| Ok((method, routing::origin(&shared, &mut request)?)));
    let (method, mut origin) = match parsed {
        Ok(parsed) => parsed,
        Err(failure) => return reject(*request, &failure),
    };
    let keyspace = keyspace_of(origin.as_deref());
    let mut budget = shared.budgets.of(keyspace);
    if origin.as_ref().is_none_or(|origin| origin.hop.is_none()) {
        counted.expect(&budget, method);
    }
    let has_room = admission::check_not_overloaded(&budget, method, &request);
    let mut slot = match has_room.and_then(|()| take_slot(&budget, method, request.extensions())) {
        Ok(slot) => Some(slot),
        Err(failure) => return reject_at_limit(&shared, keyspace, *request, failure),
    };
    if let Some(wait) = early::wait(&shared, method, keyspace, &request)
        && let Err(failure) = wait.await
    {
        return reject(*request, &failure);
    }
    let mut plan = Plan::new(method, request.headers(), origin.as_ref().and_then(|origin| origin.hop.as_ref()));
    loop {
        if origin.is_none() && shared.system.local().route(plan.demand, plan.others) != Route::Here {
            match Origin::take(&mut request) {
                Ok(taken) => origin = Some(Box::new(taken)),
                Err(failure) => return reject(*request, &failure),
            }
        }
        let mut selected = None;
        let mut refused = None;
        if let Some(origin) = &origin {
            // Boxed so that it does not enlarge the future of calls to the default keyspace.
            match Box::pin(routing::route(&shared, plan, origin, request, &mut slot)).await {
                Routed::Here { request: returned, keyspace, refusal } => {
                    request = returned;
                    selected = keyspace;
                    refused = refusal;
                }
                Routed::Responded(response) => return hold_while_streaming(response, slot),
            }
            // Routing may have brought the catalog up to date.
            budget = shared.budgets.of(&origin.keyspace);
        }
        let node = selected.as_ref().map_or(&shared.system, |selected| &selected.system);
        // The client is looking for the leader, and has found it.
        let announces_leader = request.headers().contains_key(relay::LEADER_HEADER) && node.leads();
        let mut call = Call::parse(&shared, plan, selected, refused, Arc::clone(&budget), &mut request);
        // A tunnel carries the calls of many clients.
        let account =
            call.ctx.payer.account.as_ref().filter(|_| origin.as_ref().is_none_or(|origin| origin.hop.is_none()));
        let needs_check = !method.rule().needs_authentication() || Standing::of(&budget, account) == Standing::Doubted;
        let is_anonymous = needs_check && call.ctx.is_anonymous();
        let seat = is_anonymous.then(|| Seat::take(&call.ctx.budget, call.ctx.remote));
        let outcome = match &seat {
            Some(seat) => {
                slot = None;
                call.ctx.seat = Some(Arc::clone(seat));
                // Boxed so that it does not enlarge the future of every call.
                Box::pin(seat.unless_evicted(execute(call))).await.flatten()
            }
            None => execute(call).await,
        };
        match outcome {
            Ok(body) => {
                let mut response = ok_response(body);
                if announces_leader {
                    response.headers_mut().insert(relay::LEADER_HEADER, HeaderValue::from_static("true"));
                }
                return match seat {
                    Some(seat) => seat.keep_while_streaming(response),
                    None => hold_while_streaming(response, slot),
                };
            }
            Err(failure) => match routing::handed_back(&failure) {
                Some(body) => *request.body_mut() = body,
                None => return error_response(&failure),
            },
        }
        plan.was_withdrawn = true;
        if slot.is_none() {
            match take_slot(&budget, method, request.extensions()) {
                Ok(taken) => slot = Some(taken),
                Err(failure) => return reject_at_limit(&shared, keyspace_of(origin.as_deref()), *request, failure),
            }
        }
    }
}

fn keyspace_of(origin: Option<&Origin>) -> &str {
    origin.map_or(DEFAULT_KEYSPACE, |origin| &origin.keyspace)
}

fn method_of(request: &Request<Source>) -> Result<Method, Status> {
    if request.method() != http::Method::POST {
        return Err(Status::internal(format!("http2: unexpected method {:?}", request.method().as_str())));
    }
    tracked::method_of(request.uri().path(), request.headers())
}

fn reject_at_limit(shared: &SharedState, keyspace: &str, request: Request<Source>, failure: Status) -> Response<Body> {
    let failure = blame_lost_leader(shared, keyspace, failure);
    shared.metrics.count_if_limited(&failure);
    reject(request, &failure)
}

fn hold_while_streaming(response: Response<Body>, slot: Option<Charge>) -> Response<Body> {
    let Some(slot) = slot else { return response };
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

fn execute(call: Box<Call>) -> impl Future<Output = Result<Body, Status>> {
    let service = ServiceBuilder::new()
        .layer_fn(layer::deadline)
        .layer_fn(layer::old_clients)
        .layer_fn(layer::authorization)
        .service(service_fn(dispatch));
    Attempt::scope(call.stay.as_ref().map(|stay| stay.attempt.clone()), service.oneshot(call))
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
