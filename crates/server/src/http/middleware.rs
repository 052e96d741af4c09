//! Middleware and method routers that give axum the behaviour of etcd's HTTP server.

use super::response::failure;
use crate::config::Access;
use crate::request::connection::Connection;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{Extensions, HeaderMap, Method, StatusCode, Version, header};
use std::sync::Arc;
use std::time::Duration;
use tower_http::compression::{CompressionLayer, CompressionLevel};

/// Time limit for discarding the unread body of a request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Routes GET and HEAD to `handler`.
pub fn get_or_head<T: 'static, S: Clone + Send + Sync + 'static>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    any(method_not_allowed).get(handler)
}

/// Routes GET to `handler`. Unlike axum's `get`, it rejects HEAD.
pub fn get_only<T: 'static, S: Clone + Send + Sync + 'static>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    get_or_head(handler).head(method_not_allowed)
}

async fn method_not_allowed() -> impl IntoResponse {
    ([(header::ALLOW, "GET")], failure(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"))
}

/// Compresses the successful responses of `route` for clients that accept gzip. Errors stay readable.
pub fn with_gzip<S: Clone + Send + Sync + 'static>(route: MethodRouter<S>) -> MethodRouter<S> {
    let is_success = |status: StatusCode, _: Version, _: &HeaderMap, _: &Extensions| status.is_success();
    let gzip = CompressionLayer::new().quality(CompressionLevel::Fastest).compress_when(is_success);
    route.layer::<_, !>(gzip).layer(map_response(buffer_body))
}

/// Collects a streamed body, so that the response has a `Content-Length`.
async fn buffer_body(response: Response) -> Result<Response, StatusCode> {
    let (head, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    Ok(Response::from_parts(head, body.into()))
}

/// Adds etcd's CORS headers. tower-http's `CorsLayer` sends the allowed methods and headers only in preflight
/// responses, whereas etcd sends them in every response to an allowed origin and in no other.
pub async fn cors(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    let origin = request.headers().get(header::ORIGIN).cloned();
    let mut response = next.run(request).await;
    access.allow_origin(origin.as_ref(), &mut response);
    response
}

/// Enforces `--host-whitelist` on plaintext connections. TLS already prevents DNS rebinding.
pub async fn check_host(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    if !is_tls(request.extensions())
        && let Err((code, text)) = access.check_host(request.uri(), request.headers())
    {
        discard_body(request).await;
        return failure(code, &text).into_response();
    }
    next.run(request).await
}

/// Rejects a request whose origin is not allowed. CORS headers alone only hide the response: a browser sends a plain
/// POST to any origin without a preflight request.
pub async fn check_origin(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    let is_checked = !request.method().is_safe() || access.checks_reads();
    if is_checked && !access.admits_request(request.uri(), request.headers(), is_tls(request.extensions())) {
        discard_body(request).await;
        return failure(StatusCode::FORBIDDEN, "cross-origin request rejected; to allow it, add its Origin to --cors")
            .into_response();
    }
    next.run(request).await
}

/// Whether the request with these extensions arrived over TLS.
pub fn is_tls(extensions: &Extensions) -> bool {
    extensions.get::<Arc<Connection>>().is_some_and(|peer| peer.encrypted)
}

/// Responds to OPTIONS with an empty 200, except on `/leader`: OPTIONS is HAProxy's default check method.
pub async fn preflight(request: Request, next: Next) -> Response {
    if request.method() == Method::OPTIONS && request.uri().path() != "/leader" {
        discard_body(request).await;
        return Response::default();
    }
    next.run(request).await
}

/// [Drains](drain) the body of a request whose handler does not read it.
pub async fn discard_body(request: Request) -> Request {
    let (head, body) = request.into_parts();
    drain(body.into_data_stream()).await;
    Request::from_parts(head, Body::empty())
}

/// Discards the rest of a request body, because many clients read the response only after sending the whole request.
pub async fn drain(mut data: impl Stream<Item = Result<Bytes, impl Sized>> + Unpin) {
    let rest = async { while let Some(Ok(_)) = data.next().await {} };
    // A slower client may miss the response.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
}
