//! Routes a call to its keyspace: to this member's replica, or to a member that has one.
//!
//! INVARIANT(no-fallback): a call that selects a keyspace is executed in that keyspace or not at all.

mod forward;
mod origin;
mod probe;
mod tunnels;

pub use origin::{DialedAuthority, KEYSPACE_HEADER, selected_keyspace};
pub use probe::{Probed, probe};
pub use tunnels::Tunnels;

use super::relay::LEADER_HEADER;
use super::{BoxedRequest, SharedState, Source, error_response, serve_locally};
use crate::request::connection::{Connection, Scope};
use crate::request::limits::rate_limit_rejection;
use crate::request::method::{Method, unknown_method};
use crate::request::status::keyspace_status;
use crate::transport::Body;
use forward::Forward;
use http::{HeaderName, HeaderValue, Request, Response};
use origin::Origin;
use quorate_core::MemberId;
use quorate_endpoint::Backoff;
use quorate_node::{DEFAULT_KEYSPACE, Error, KeyspaceError, Node};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// Marks the response to a forwarded call that was not executed, so that another member can be tried.
const NOT_SERVED_HEADER: HeaderName = HeaderName::from_static("quorate-not-served");

/// How long a call waits for a replica that serves, and how often it looks for one.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(3);

/// Request extension: the named keyspace that the call is executed in.
#[derive(Clone)]
pub struct Selected {
    /// The keyspace, with full privileges.
    pub system: Node,
    /// Set if the connection selected it. Holds the URL that the client dialed, if that is known.
    pub client_urls: Option<Arc<[String]>>,
}

/// Whether anything about the request selects a keyspace.
pub fn has_selection(request: &Request<Source>) -> bool {
    request.headers().contains_key(KEYSPACE_HEADER)
        || request.extensions().get::<Arc<Connection>>().is_some_and(|connection| connection.scope != Scope::Any)
}

/// Whether the client is looking for the leader of the request's keyspace, and has found it.
pub fn announces_leader(shared: &SharedState, request: &Request<Source>) -> bool {
    request.headers().contains_key(LEADER_HEADER)
        && request.extensions().get::<Selected>().map_or(&shared.system, |selected| &selected.system).leads()
}

/// Serves a request that selects a keyspace, or any request on a catalog-only member.
pub async fn serve(shared: Arc<SharedState>, request: BoxedRequest) -> Response<Body> {
    let selection = request.headers().get(KEYSPACE_HEADER).cloned();
    let mut response = serve_selected(shared, request).await;
    // Tells the client that this server has not ignored the metadata.
    response.headers_mut().extend(selection.map(|name| (KEYSPACE_HEADER, name)));
    response
}

async fn serve_selected(shared: Arc<SharedState>, mut request: BoxedRequest) -> Response<Body> {
    let origin = match Origin::take(&mut request) {
        Ok(origin) => origin,
        Err(failure) => return reject(*request, &failure),
    };
    let method = Method::from_path(request.uri().path());
    // Every member has the default keyspace's members, users and alarms.
    if origin.keyspace == DEFAULT_KEYSPACE && !method.is_some_and(Method::needs_data) {
        return serve_locally(shared, request).await;
    }
    match locate(&shared, &origin.keyspace, origin.is_forwarded).await {
        Ok(Location::Here(system)) => execute(shared, system, &origin, request).await,
        Ok(Location::Elsewhere(_)) if origin.is_forwarded => {
            let mut response = reject(*request, &unavailable(&origin.keyspace));
            response.headers_mut().insert(NOT_SERVED_HEADER, HeaderValue::from_static("true"));
            response
        }
        Ok(Location::Elsewhere(members)) => match method {
            // Boxed so that it does not enlarge the future of the calls that are executed here.
            Some(method) => Box::pin(route(shared, method, &origin, *request, members)).await,
            None => reject_unknown(*request),
        },
        Err(failure) => reject(*request, &failure),
    }
}

enum Location {
    Here(Node),
    /// The members to try, in order.
    Elsewhere(Vec<MemberId>),
}

async fn locate(shared: &SharedState, keyspace: &str, is_forwarded: bool) -> Result<Location, Status> {
    match shared.system.find_keyspace(keyspace).await {
        Ok(system) => Ok(Location::Here(system)),
        Err(KeyspaceError::NotServedHere { mut members, .. }) => {
            // Different members start with different replicas, and each keeps to its choice.
            let first = shared.system.member_id().get().checked_rem(members.len() as u64).unwrap_or(0);
            members.rotate_left(first as usize);
            Ok(Location::Elsewhere(members))
        }
        // The sender's catalog may be newer than this member's.
        Err(KeyspaceError::NotFound(_) | KeyspaceError::Node(Error::NoLeader)) if is_forwarded => {
            Ok(Location::Elsewhere(Vec::new()))
        }
        Err(error) => Err(keyspace_status(error)),
    }
}

async fn execute(shared: Arc<SharedState>, system: Node, origin: &Origin, mut request: BoxedRequest) -> Response<Body> {
    if origin.keyspace != DEFAULT_KEYSPACE {
        // Clients use these to connect, to check their endpoints, and to find out what exceeds the limit.
        let is_exempt = Method::from_path(request.uri().path()).is_some_and(|method| {
            matches!(
                method,
                Method::HealthCheck | Method::AuthStatus | Method::MemberList | Method::Status | Method::Top
            )
        });
        if !is_exempt && !system.admit_request() {
            return reject(*request, &rate_limit_rejection());
        }
        request.extensions_mut().insert(Selected { system, client_urls: origin.client_urls.clone() });
    }
    serve_locally(shared, request).await
}

/// Forwards the call, until a member executes it or this one has a replica.
async fn route(
    shared: Arc<SharedState>,
    method: Method,
    origin: &Origin,
    request: Request<Source>,
    mut members: Vec<MemberId>,
) -> Response<Body> {
    let deadline = Instant::now() + REPLICA_TIMEOUT;
    let routed = async {
        let mut call = Forward::read(&shared, method, origin, request).await?;
        let mut backoff = Backoff::URGENT;
        loop {
            for member in members {
                if let Some(response) = call.send(member).await? {
                    return Ok(call.relay(response).await);
                }
            }
            if Instant::now() >= deadline || shared.stopping.is_cancelled() {
                return Err(unavailable(&origin.keyspace));
            }
            backoff.wait().await;
            members = match locate(&shared, &origin.keyspace, origin.is_forwarded).await? {
                Location::Here(system) => {
                    return Ok(execute(shared.clone(), system, origin, call.into_local().into()).await);
                }
                Location::Elsewhere(members) => members,
            };
        }
    };
    routed.await.unwrap_or_else(|failure: Status| error_response(&failure))
}

fn unavailable(keyspace: &str) -> Status {
    Status::unavailable(format!("quorate: no replica of keyspace {keyspace:?} is available"))
}

fn reject_unknown(request: Request<Source>) -> Response<Body> {
    let failure = Status::unimplemented(unknown_method(request.uri().path()));
    reject(request, &failure)
}

/// Responds with an error, without reading the request.
pub fn reject(request: Request<Source>, failure: &Status) -> Response<Body> {
    let (head, body) = request.into_parts();
    body.drain_in_background(head.extensions.get());
    error_response(failure)
}
