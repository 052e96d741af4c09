//! Passes each request on a client connection to gRPC or to an axum router. gRPC requests never go through axum.

use super::{StartupGate, debug, drain, gateway, response};
use crate::auth::DirectCaller;
use crate::grpc::{self, SharedState};
use crate::request::connection::{Connection, Scope};
use crate::request::limits::{Account, Limit, Load, Payer};
use crate::request::readiness::{NotReady, Readiness};
use crate::transport::listener::Serves;
use crate::transport::{Body, ConnectionPermit, Handler, RequestBody};
use axum::Router;
use axum::body::{HttpBody, to_bytes};
use futures::StreamExt;
use futures::future::{BoxFuture, ready};
use http::{Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use quorate_node::budget::CALL_BYTES;
use std::net::SocketAddr;
use std::sync::Arc;
use tower::ServiceExt;

/// Dispatches the requests of one connection.
pub struct Dispatcher {
    pub gate: Arc<StartupGate>,
    pub serves: Serves,
    pub peer: Arc<Connection>,
    pub permit: Arc<ConnectionPermit>,
    pub account: Arc<Account>,
    /// `--keyspace-domain`, if the connection uses TLS.
    pub keyspace_domain: Option<Arc<str>>,
    /// Set if the connection was opened before the member was ready, and its listener depends on that.
    pub readiness: Option<Readiness>,
    /// The listener's address, or `None` for a Unix socket.
    pub listener: Option<SocketAddr>,
}

impl Dispatcher {
    /// Whether the request is for the host name of another keyspace than its connection's. A browser or a proxy may
    /// reuse a connection for every name in its certificate.
    fn is_misdirected(&self, request: &Request<RequestBody>) -> bool {
        let named = self.keyspace_domain.as_ref().and_then(|domain| Scope::of_host(request.uri().host()?, domain));
        named.is_some_and(|named| named != self.peer.scope)
    }

    /// Serves a request that is not gRPC. The gateway charges its own to their keyspaces, and this charges all others.
    fn serve_http<'a>(
        &'a self,
        shared: &'a SharedState,
        router: &'a Router,
        request: Request<RequestBody>,
    ) -> BoxFuture<'a, Response<Body>> {
        let is_gateway = gateway::owns(request.uri().path());
        Box::pin(async move {
            let payer = Payer::of(&shared.budgets.total, request.extensions());
            if self.account.is_heavy() && (payer.budget.is_low() || !is_gateway && payer.is_out_of_response_memory()) {
                shared.metrics.count_rejection(Limit::Memory);
                return response::failure(StatusCode::TOO_MANY_REQUESTS, "too many requests (--memory-mib)");
            }
            let _call = self.account.hold(CALL_BYTES);
            call_router(router, request).await.map(|body| match body {
                Body::Full(bytes) if !is_gateway => Body::Full(payer.track(bytes)),
                body => body,
            })
        })
    }
}

impl Handler for Dispatcher {
    async fn handle(&self, mut request: Request<RequestBody>) -> Response<Body> {
        request.extensions_mut().insert(Arc::clone(&self.peer));
        if request.version() == Version::HTTP_11 {
            request.extensions_mut().insert(Arc::clone(&self.permit));
        }
        let is_grpc = request.version() == Version::HTTP_2 && grpc::is_grpc(request.headers());
        let Some(running) = self.gate.running.get() else {
            if is_grpc && self.serves != Serves::Metrics {
                let failure = self.gate.rejection(request.uri().path());
                return grpc::reject(request.map(grpc::Source::Client), &failure);
            }
            return call_router(&self.gate.starting, request).await;
        };
        self.account.open(&running.shared.budgets.total);
        request.extensions_mut().insert(Arc::clone(&self.account));
        if self.is_misdirected(&request) {
            let _call = self.account.hold(CALL_BYTES);
            drain(request.into_body().into_data_stream()).await;
            let text = "quorate: the request's host and the TLS server name select different keyspaces";
            return if is_grpc {
                grpc::error_response(&tonic::Status::failed_precondition(text))
            } else {
                response::failure(StatusCode::MISDIRECTED_REQUEST, text)
            };
        }
        // A gRPC call may still have an allowance.
        if !is_grpc && request.extensions().get() == Some(&Load::Excessive) {
            running.shared.metrics.count_rejection(Limit::Requests);
            return response::too_many_requests();
        }
        let not_ready = self.readiness.as_ref().filter(|readiness| !readiness.is_ready()).cloned().map(NotReady);
        // Other calls do not need it, and should not pay for it.
        if (not_ready.is_some() || !is_grpc || request.uri().path().starts_with("/quorate.v1."))
            && let Some(caller) = DirectCaller::of(&request, &self.peer, self.listener)
        {
            request.extensions_mut().insert(caller);
        }
        if let Some(not_ready) = not_ready {
            request.extensions_mut().insert(not_ready);
        }
        let routers = match self.peer.scope {
            Scope::Any => &running.cluster,
            Scope::Tunnel if !is_grpc => return call_router(&running.tunnel, request).await,
            Scope::Keyspace(_) | Scope::Tunnel => &running.tenant,
        };
        match (is_grpc, self.serves) {
            (true, Serves::All | Serves::Grpc) => {
                grpc::serve(Arc::clone(&running.shared), request.map(grpc::Source::Client)).await
            }
            (false, Serves::All | Serves::Http) => self.serve_http(&running.shared, &routers.client, request).await,
            (false, Serves::Metrics) => self.serve_http(&running.shared, &routers.monitoring, request).await,
            (true, Serves::Http | Serves::Metrics) | (false, Serves::Grpc) => {
                let _call = self.account.hold(CALL_BYTES);
                drain(request.into_body().into_data_stream()).await;
                let mut response = Response::new(Body::Empty);
                *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
                response
            }
        }
    }

    fn spare_runtime(&self) -> Option<&tokio::runtime::Handle> {
        self.gate.running.get()?.shared.lists.handle()
    }

    fn is_long_running(&self, path: &str) -> bool {
        gateway::is_long_running(path) || path == debug::PROFILE_PATH
    }
}

/// Serves `request` with `router`. The future is boxed so that it does not enlarge the future of every gRPC call.
///
/// A body of known length is sent whole, and any other is streamed until it ends or fails. Single buffers and stream
/// items are not copied, so they keep the memory reservations that they own.
pub fn call_router(router: &Router, request: Request<RequestBody>) -> BoxFuture<'static, Response<Body>> {
    let response = router.clone().oneshot(request);
    Box::pin(async move {
        let Ok(response) = response.await;
        let (head, body) = response.into_parts();
        let body = match body.size_hint().exact() {
            Some(0) => Body::Empty,
            Some(_) => match to_bytes(body, usize::MAX).await {
                Ok(bytes) => Body::Full(bytes),
                Err(error) => return response::failure(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
            },
            None => Body::Plain(Box::pin(body.into_data_stream().scan((), |(), item| ready(item.ok())))),
        };
        Response::from_parts(head, body)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;
    use bytes::Bytes;

    #[tokio::test]
    async fn bodies_pass_through_a_router_without_copying_or_buffering() {
        static DATA: &[u8] = b"data";
        let endless = || futures::stream::iter([Bytes::from_static(DATA)]).chain(futures::stream::pending());
        let router = Router::new()
            .route("/full", get(async || Response::new(Body::Full(Bytes::from_static(DATA)))))
            .route("/stream", get(move || ready(Response::new(Body::Plain(Box::pin(endless()))))));
        for (path, length) in [("/full", Some(4)), ("/stream", None)] {
            let request = Request::get(path).body(RequestBody::Complete(None)).unwrap();
            let mut body = call_router(&router, request).await.into_body();
            assert_eq!(body.size_hint().exact(), length, "{path}");
            let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
            assert_eq!(data.as_ptr(), DATA.as_ptr(), "{path}");
        }
    }
}
