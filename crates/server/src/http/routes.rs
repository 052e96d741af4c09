//! The routers of a running member.

use super::middleware::{check_host, check_origin, cors, discard_body, get_only, get_or_head, preflight, with_gzip};
use super::response::{self, failure, not_found};
use super::{console, debug, gateway, health, metrics};
use crate::grpc::SharedState;
use crate::request::connection::{Connection, Scope};
use crate::transport::RequestBody;
use crate::version;
use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::middleware::{from_fn, from_fn_with_state, map_request};
use axum::response::{IntoResponse, Response};
use http::{StatusCode, Uri, header};
use quorate_node::DEFAULT_KEYSPACE;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Who is at the other end of a connection.
#[derive(Clone, Copy)]
pub enum Audience {
    /// The connection can reach every keyspace.
    Cluster,
    /// The connection is bound to one keyspace, and must learn nothing about the others or the member's configuration.
    Tenant,
}

/// The routers for one [`Audience`].
pub struct Routers {
    pub client: Router,
    pub monitoring: Router,
}

impl Routers {
    pub fn new(shared: &Arc<SharedState>, audience: Audience, with_console: bool) -> Self {
        Self { client: client(shared, audience, with_console), monitoring: monitoring(shared, audience) }
    }
}

/// Builds the router of the tunnels, on which other members forward health probes.
pub fn tunnel(shared: &Arc<SharedState>) -> Router {
    health::routes().fallback(not_found).layer(map_request(discard_body)).with_state(Arc::clone(shared))
}

/// Builds the router of the client listeners.
fn client(shared: &Arc<SharedState>, audience: Audience, with_console: bool) -> Router {
    let access = Arc::new(shared.access.clone());
    let console = if with_console { console::routes() } else { Router::new() };
    endpoints(shared, audience)
        .merge(console)
        .fallback(gateway_or_unmatched)
        .layer(from_fn(preflight))
        .layer(from_fn_with_state(Arc::clone(&access), check_origin))
        .layer(from_fn_with_state(Arc::clone(&access), check_host))
        .layer(from_fn_with_state(access, cors))
        .with_state(Arc::clone(shared))
}

/// Builds the router of the metrics listeners. As in etcd, it does not check the host: these endpoints offer nothing
/// that a malicious page could use.
fn monitoring(shared: &Arc<SharedState>, audience: Audience) -> Router {
    endpoints(shared, audience)
        .fallback(unmatched)
        .layer(from_fn(preflight))
        .layer(from_fn_with_state(Arc::new(shared.access.clone()), cors))
        .with_state(Arc::clone(shared))
}

/// The routes that both kinds of listener serve. None of them reads a request body.
fn endpoints(shared: &SharedState, audience: Audience) -> Router<Arc<SharedState>> {
    let router = match audience {
        Audience::Cluster => debug::routes(shared.pprof).route("/metrics", with_gzip(get_or_head(metrics))),
        Audience::Tenant => Router::new().route("/metrics", with_gzip(get_or_head(tenant_metrics))),
    };
    router.route("/version", get_only(version)).merge(health::routes()).route_layer(map_request(discard_body))
}

async fn version(State(shared): State<Arc<SharedState>>) -> Response {
    response::version(&version::of_cluster(shared.system.status().versions))
}

/// Renders on another thread, because asking a network file system for its size can hang.
async fn metrics(State(shared): State<Arc<SharedState>>) -> Response {
    static THREADS: Semaphore = Semaphore::const_new(4);
    let permit = THREADS.acquire().await;
    let render = move || {
        let _permit = permit;
        response::metrics(metrics::render(&shared))
    };
    response::in_background(render).await.into_response()
}

/// The page is empty unless the keyspace has a replica here. Another replica's counters would jump whenever forwarding
/// chose a different one.
async fn tenant_metrics(
    State(shared): State<Arc<SharedState>>,
    Extension(connection): Extension<Arc<Connection>>,
) -> Response {
    let replica = match &connection.scope {
        Scope::Keyspace(name) if **name == *DEFAULT_KEYSPACE => Some(shared.system.clone()),
        // A replica that does not serve has metrics too.
        Scope::Keyspace(name) => {
            let replicas = shared.system.local_replicas().into_iter();
            replicas.map(|(_, replica)| replica).rfind(|replica| replica.keyspace_name() == &**name)
        }
        Scope::Any | Scope::Tunnel => None,
    };
    response::metrics(replica.map(|replica| replica.replica_metrics().encode()).unwrap_or_default())
}

/// The gateway matches its own paths, including the unknown ones under its prefixes.
async fn gateway_or_unmatched(State(shared): State<Arc<SharedState>>, request: Request) -> Response {
    if shared.gateway && gateway::owns(request.uri().path()) {
        gateway::serve(&shared, request.map(|body| RequestBody::Routed(body.into()))).await.into_response()
    } else {
        unmatched(request).await
    }
}

async fn unmatched(request: Request) -> Response {
    let request = discard_body(request).await;
    let Some(location) = without_double_slash(request.uri()).map(str::to_owned) else { return not_found().await };
    ([(header::LOCATION, location)], failure(StatusCode::MOVED_PERMANENTLY, "Moved Permanently")).into_response()
}

/// Corrects `//health` and the like, which etcd redirects. Scripts produce them from an endpoint with a trailing slash.
fn without_double_slash(uri: &Uri) -> Option<&str> {
    let endpoint = uri.path().strip_prefix("//")?.split('/').next()?;
    let is_known = matches!(endpoint, "version" | "metrics" | "health" | "livez" | "readyz" | "leader");
    uri.path_and_query()?.as_str().strip_prefix('/').filter(|_| is_known)
}
