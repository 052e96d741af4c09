//! Rejects unknown methods, calls beyond `--max-concurrent-requests` and writes during an overload, and parses the
//! headers of the others.

use super::{Handler, backlog};
use crate::auth::Credentials;
use crate::grpc::call::Call;
use crate::grpc::context::RequestContext;
use crate::grpc::routing::Selected;
use crate::grpc::{BoxedRequest, Budget, Encoding, SharedState, Source, timeout};
use crate::request::connection::Connection;
use crate::request::headers::REQUIRES_LEADER_HEADER;
use crate::request::limits::{Limit, Limiter};
use crate::request::method::{Method, unknown_method};
use crate::request::readiness::NotReady;
use crate::telemetry::audit::Requester;
use crate::telemetry::metrics::client_api_minor;
use crate::transport::Body;
use http::Request;
use quorate_node::DEFAULT_KEYSPACE;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::Status;
use tower::{ServiceExt, service_fn};

pub fn admission(inner: impl Handler<Box<Call>, Body>) -> impl Handler<(Arc<SharedState>, BoxedRequest), Body> {
    service_fn(move |(shared, request): (Arc<SharedState>, BoxedRequest)| async move {
        if request.method() != http::Method::POST {
            return Err(Status::internal(format!("http2: unexpected method {:?}", request.method().as_str())));
        }
        let Some(method) = Method::from_path(request.uri().path()) else {
            let failure = Status::unimplemented(unknown_method(request.uri().path()));
            return reject(*request, failure);
        };
        let selected = request.extensions().get::<Selected>();
        let budget = shared.budgets.of(selected.map_or(DEFAULT_KEYSPACE, |it| it.system.keyspace_name()));
        let Some(_permit) = Limiter::try_reserve(&*budget.requests, 1) else {
            shared.metrics.count_rejection(Limit::Requests);
            return reject(*request, Limit::Requests.rejection());
        };
        // An overload leaves little CPU for rejections. A write joins the backlog only once it is authorized and read.
        if backlog::is_limited(method) && budget.backlog.is_full() {
            shared.metrics.count_rejection(Limit::Backlog);
            return reject(*request, Limit::Backlog.rejection());
        }
        let api_minor = client_api_minor(request.headers());
        shared.metrics.client_request(method.kind(), api_minor);
        let is_old_client = api_minor.is_some_and(|minor| minor < 6);
        inner.oneshot(parse(&shared, Arc::clone(&budget), method, is_old_client, *request)).await
    })
}

fn reject(request: Request<Source>, failure: Status) -> Result<Body, Status> {
    let (head, body) = request.into_parts();
    body.drain_in_background(head.extensions.get());
    Err(failure)
}

fn parse(
    shared: &Arc<SharedState>,
    budget: Arc<Budget>,
    method: Method,
    is_old_client: bool,
    request: Request<Source>,
) -> Box<Call> {
    let (mut head, body) = request.into_parts();
    let selected: Option<Selected> = head.extensions.remove();
    let keyspace = selected.as_ref().map(|selected| selected.system.keyspace_name().to_owned());
    let connection: Option<Arc<Connection>> = head.extensions.get().cloned();
    let password = if method.is_for_outages() { Credentials::password(&head.headers) } else { None };
    let credentials = password.unwrap_or_else(|| Credentials::of(&head.headers, connection.as_deref()));
    let mut ctx = RequestContext::new(Arc::clone(shared), credentials, selected, budget);
    if method.is_for_outages() {
        ctx.direct_caller = head.extensions.remove();
        ctx.is_early = head.extensions.get().is_some_and(|NotReady(readiness)| !readiness.is_ready());
    }
    Box::new(Call {
        ctx,
        method,
        requires_leader: head.headers.get(REQUIRES_LEADER_HEADER).is_some_and(|value| value == "true"),
        is_old_client,
        deadline: timeout(&head.headers).and_then(|timeout| Instant::now().checked_add(timeout)),
        encoding: Encoding::of(&head.headers),
        requester: Requester { connection, user: None, keyspace },
        executor: head.extensions.get().cloned(),
        span: shared.traces.as_ref().and_then(|traces| traces.begin(&head.headers, method)),
        body,
    })
}
