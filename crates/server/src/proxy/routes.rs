//! The gRPC proxy's plain HTTP endpoints.

use super::grpc::{HEALTH_TIMEOUT, Proxy};
use crate::http::response::{self, Failure, HEALTHY};
use crate::http::{debug, metrics, with_gzip};
use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::any;
use http::{StatusCode, Uri};
use quorate_client::Error;
use std::sync::Arc;

pub(super) fn router(proxy: &Arc<Proxy>) -> Router {
    let mut router = Router::new()
        .route("/health", any(health))
        .route("/proxy/health", any(health))
        .route("/metrics", with_gzip(any(member_metrics)))
        .route("/proxy/metrics", with_gzip(any(proxy_metrics)));
    if proxy.options.enable_pprof {
        router = router.route(debug::PROFILE_PATH, any(profile));
    }
    router.fallback(response::not_found).with_state(Arc::clone(proxy))
}

async fn health(State(proxy): State<Arc<Proxy>>) -> Result<&'static str, Failure> {
    match proxy.members().with_timeout(HEALTH_TIMEOUT).get("a", None).await {
        // A rejection also shows that there is a leader, because the member checks that first.
        Ok(_) | Err(Error::Rejected { .. }) => Ok(HEALTHY),
        Err(error) => Err(Failure::unhealthy(&format!("GET ERROR:{error}"))),
    }
}

async fn member_metrics(State(proxy): State<Arc<Proxy>>) -> Result<Response, Failure> {
    let page = proxy.members().metrics().await;
    page.map(response::metrics).map_err(|error| Failure(StatusCode::BAD_GATEWAY, error.to_string()))
}

async fn proxy_metrics(State(proxy): State<Arc<Proxy>>) -> Response {
    response::metrics(metrics::render_proxy(&proxy.metrics, &proxy.budget))
}

async fn profile(State(proxy): State<Arc<Proxy>>, uri: Uri) -> (StatusCode, String) {
    debug::profile(&uri, &proxy.stopping).await
}
