//! `quorate ui`: serves the web console on a loopback port, and makes its calls with the credentials of the CLI.
//!
//! A member's JSON gateway ignores the name in a client certificate, so this proxy converts each call to gRPC itself.
//! The members therefore need neither the console nor the gateway. [`access`] keeps everyone but the caller out.

mod access;
mod members;

use super::{Accepted, BoundedListener};
use crate::config::Limits;
use crate::error::StartError;
use crate::http::response::{self, Failure};
use crate::http::{JsonMethod, call_router, console_routes};
use crate::request::connection::Remote;
use crate::telemetry::close::CloseCounters;
use crate::transport::{Body, Handler, RequestBody, Transport};
use access::Access;
use axum::Router;
use axum::body::to_bytes;
use axum::extract::State;
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::post;
use http::{HeaderMap, Request, Response, StatusCode};
use members::Members;
use quorate_client::ConnectOptions;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use tonic::Status;

const CONNECTIONS_MAX: usize = 256;

/// The size limit of a JSON request. Members apply their own limit, 1.5 MiB by default.
const REQUEST_BYTES_MAX: usize = 32 << 20;

/// The web console on a loopback port, for the one user who has its [link](Self::link).
pub struct ConsoleProxy {
    listener: BoundedListener,
    address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    access: Arc<Access>,
    members: Members,
}

impl ConsoleProxy {
    /// Listens on `port` of 127.0.0.1, or on a free port if that is 0.
    ///
    /// `connect` must have no user. The name and password in `user` are used only in `keyspace`, which is empty for the
    /// default one, because each keyspace has its own users.
    ///
    /// # Errors
    /// Fails if the port cannot be bound, an option is invalid or the login fails.
    pub async fn bind(
        port: u16,
        endpoints: Vec<String>,
        connect: ConnectOptions,
        keyspace: String,
        user: Option<(String, String)>,
    ) -> Result<Self, StartError> {
        let listener = BoundedListener::open("port", &format!("127.0.0.1:{port}"), CONNECTIONS_MAX).await?;
        let address = listener.socket.local_addr().map_err(StartError::Process)?;
        let members = Members::connect(endpoints, connect, keyspace, user).await;
        let members = members.map_err(|failure| StartError::config(failure.message()))?;
        Ok(Self { listener, address, shared: Arc::new(Shared { access: Arc::new(Access::new()), members }) })
    }

    /// The address that signs one browser in. Once it has been used, this returns a new one.
    pub fn link(&self) -> String {
        let keyspace = self.shared.members.keyspace();
        let query = if keyspace.is_empty() { String::new() } else { format!("?keyspace={keyspace}") };
        format!("http://{}/ui/{query}#code={}", self.address, self.shared.access.code())
    }

    /// Waits until a browser has used the link.
    pub async fn link_used(&self) {
        self.shared.access.code_used().await;
    }

    /// Serves browsers until the future is dropped.
    pub async fn serve(&self) -> ! {
        let router = Router::new()
            .route(access::SESSION_PATH, post(open_session))
            .route("/ui/sign-out", post(sign_out))
            .route("/v3/{*method}", post(call))
            .merge(console_routes())
            .fallback(response::not_found)
            .layer(from_fn_with_state(Arc::clone(&self.shared.access), access::guard))
            .with_state(Arc::clone(&self.shared));
        tokio::select! {
            never = self.accept(router) => never,
            never = self.shared.members.probe() => never,
        }
    }

    async fn accept(&self, router: Router) -> ! {
        // Dropping the set closes the connections.
        let mut connections = tokio::task::JoinSet::new();
        loop {
            let accepted = self.listener.accept().await;
            while connections.try_join_next().is_some() {}
            connections.spawn(serve_connection(accepted, router.clone()));
        }
    }
}

async fn serve_connection(accepted: Accepted, router: Router) {
    let Accepted { stream, from, permit: _permit } = accepted;
    let transport = Transport {
        limits: &Limits::default(),
        remote: Remote::Tcp(from),
        common_name: None,
        closes: &CloseCounters::default(),
        account: &Arc::default(),
        is_tunnel: false,
    };
    transport.serve(Box::new(stream), Dispatcher(router), std::future::pending()).await;
}

struct Dispatcher(Router);

impl Handler for Dispatcher {
    async fn handle(&self, request: Request<RequestBody>) -> Response<Body> {
        call_router(&self.0, request).await
    }

    /// A browser never half-closes a connection that it still reads, so any call may be canceled then.
    fn is_long_running(&self, _: &str) -> bool {
        true
    }
}

async fn open_session(
    State(shared): State<Arc<Shared>>,
    headers: HeaderMap,
) -> Result<axum::response::Response, Failure> {
    let token = shared.access.redeem(&headers)?;
    let members = &shared.members;
    Ok(response::json(&json!({ "token": token, "keyspace": members.keyspace(), "user": members.user() })))
}

async fn sign_out(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> StatusCode {
    shared.access.sign_out(&headers);
    StatusCode::NO_CONTENT
}

async fn call(State(shared): State<Arc<Shared>>, request: axum::extract::Request) -> axum::response::Response {
    let (head, body) = request.into_parts();
    let json = to_bytes(body, REQUEST_BYTES_MAX).await;
    let Some(method) = JsonMethod::find(head.uri.path()) else {
        return Failure(StatusCode::NOT_FOUND, "Not Found".into()).into_response();
    };
    let json = json.map_err(|_| Status::invalid_argument("the request is incomplete or larger than 32 MiB"));
    let responses = match json.and_then(|json| method.request(&json)) {
        Ok(frame) => shared.members.call(&method, &head.headers, frame).await,
        Err(failure) => Err(failure),
    };
    match responses {
        Ok((first, rest)) => method.success(first, rest).into_response(),
        Err(failure) => method.failure(&failure).into_response(),
    }
}
