//! Routes a call to its keyspace: to this member's replica, or to a member that has one.
//!
//! INVARIANT(no-fallback): a call that selects a keyspace is executed in that keyspace or not at all.

mod forward;
mod origin;
mod probe;
mod tunnels;

pub use origin::{DialedAuthority, KEYSPACE_HEADER, selected_keyspace};
pub use probe::{Probed, probe, until_served};
pub use tunnels::Tunnels;

use super::{BoxedRequest, SharedState, Source, error_response, reject};
use crate::request::connection::{Connection, Scope};
use crate::request::method::Method;
use crate::request::status::keyspace_status;
use crate::telemetry::audit::{AuditGuard, Requester};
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
use tonic::{Code, Status};

/// Marks the response to a forwarded call that was not executed, so that another member can be tried.
const NOT_SERVED_HEADER: HeaderName = HeaderName::from_static("quorate-not-served");

/// How long a call waits for a replica that serves, and how often it looks for one.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(3);

/// The named keyspace that a call is executed in.
pub struct Selected {
    /// The keyspace, with full privileges.
    pub system: Node,
    /// Set if the connection selected it. Holds the URL that the client dialed, if that is known.
    pub client_urls: Option<Arc<[String]>>,
}

/// The result of routing a call.
pub(super) enum Routed {
    /// This member is to execute it, in the default keyspace unless `keyspace` is set.
    Here { request: BoxedRequest, keyspace: Option<Selected> },
    /// Another member has executed it, or none can.
    Responded(Response<Body>),
}

impl Routed {
    fn here(system: Node, origin: &Origin, request: BoxedRequest) -> Self {
        let is_named = origin.keyspace != DEFAULT_KEYSPACE;
        Self::Here { request, keyspace: is_named.then(|| Selected { system, client_urls: origin.client_urls.clone() }) }
    }
}

/// Reads which keyspace the call selects. Returns `None` for a call that needs no routing: it selects none, and this
/// member serves the default keyspace itself.
///
/// # Errors
/// The selection is invalid.
pub(super) fn origin(shared: &SharedState, request: &mut Request<Source>) -> Result<Option<Box<Origin>>, Status> {
    let has_selection = request.headers().contains_key(KEYSPACE_HEADER)
        || request.extensions().get::<Arc<Connection>>().is_some_and(|connection| connection.scope != Scope::Any);
    let forwards_default = shared.system.is_catalog_only() || shared.system.relieved_by().is_some();
    (has_selection || forwards_default).then(|| Origin::take(request).map(Box::new)).transpose()
}

/// Finds a replica that serves the call's keyspace, and forwards the call if that is on another member.
pub(super) async fn route(shared: &Arc<SharedState>, method: Method, origin: &Origin, request: BoxedRequest) -> Routed {
    match locate(shared, method, &origin.keyspace, origin.is_forwarded).await {
        Ok(Location::Here(system)) => Routed::here(system, origin, request),
        Ok(Location::Elsewhere(_)) if origin.is_forwarded => {
            let mut response = reject(*request, &unavailable(&origin.keyspace));
            response.headers_mut().insert(NOT_SERVED_HEADER, HeaderValue::from_static("true"));
            Routed::Responded(response)
        }
        // Boxed so that it does not enlarge the future of the calls that are executed here.
        Ok(Location::Elsewhere(members)) => Box::pin(forward_audited(shared, method, origin, *request, members))
            .await
            .unwrap_or_else(|failure| Routed::Responded(error_response(&failure))),
        Err(failure) => Routed::Responded(reject(*request, &failure)),
    }
}

enum Location {
    Here(Node),
    /// The members to try, in order.
    Elsewhere(Vec<MemberId>),
}

async fn locate(shared: &SharedState, method: Method, keyspace: &str, is_forwarded: bool) -> Result<Location, Status> {
    let elsewhere = |mut members: Vec<MemberId>| {
        // Different members start with different replicas, and each keeps to its choice.
        let first = shared.system.member_id().get().checked_rem(members.len() as u64).unwrap_or(0);
        members.rotate_left(first as usize);
        Location::Elsewhere(members)
    };
    // Every member has the default keyspace's members, users and alarms.
    let is_everywhere = keyspace == DEFAULT_KEYSPACE && !method.needs_data();
    let found = if is_everywhere { Ok(shared.system.clone()) } else { shared.system.find_keyspace(keyspace).await };
    match found {
        Ok(system) => match system.relieved_by() {
            Some(members) if method.suits_any_replica() => Ok(elsewhere(members)),
            Some(_) | None => Ok(Location::Here(system)),
        },
        Err(KeyspaceError::NotServedHere { members, .. }) => Ok(elsewhere(members)),
        // The sender's catalog may be newer than this member's.
        Err(KeyspaceError::NotFound(_) | KeyspaceError::Node(Error::NoLeader)) if is_forwarded => {
            Ok(Location::Elsewhere(Vec::new()))
        }
        Err(error) => Err(keyspace_status(error)),
    }
}

/// The member that executes a call audits it. This one does if no member has responded when the call ends.
async fn forward_audited(
    shared: &Arc<SharedState>,
    method: Method,
    origin: &Origin,
    request: Request<Source>,
    members: Vec<MemberId>,
) -> Result<Routed, Status> {
    let Some(audit) = shared.audit_log(method) else { return forward(shared, method, origin, request, members).await };
    let keyspace = (origin.keyspace != DEFAULT_KEYSPACE).then(|| origin.keyspace.clone());
    let requester = Requester { connection: request.extensions().get().cloned(), user: None, keyspace };
    let waiting = audit.guard(&requester, method, None);
    let routed = forward(shared, method, origin, request, members).await;
    let failure = routed.as_ref().err().filter(|failure| failure.code() != Code::ResourceExhausted).cloned();
    match failure {
        Some(failure) => waiting.end(None, (failure.code(), failure.message())).await,
        None => AuditGuard::dismiss(Some(waiting)),
    }
    routed
}

/// Forwards the call, until a member executes it or this one has a replica.
async fn forward(
    shared: &Arc<SharedState>,
    method: Method,
    origin: &Origin,
    request: Request<Source>,
    mut members: Vec<MemberId>,
) -> Result<Routed, Status> {
    let mut call = Forward::read(shared, method, origin, request).await?;
    let deadline = Instant::now() + REPLICA_TIMEOUT;
    let mut backoff = Backoff::URGENT;
    loop {
        for member in members {
            if let Some(response) = call.send(member).await? {
                return Ok(Routed::Responded(call.relay(response).await));
            }
        }
        if Instant::now() >= deadline || shared.stopping.is_cancelled() {
            return Err(unavailable(&origin.keyspace));
        }
        backoff.wait().await;
        members = match locate(shared, method, &origin.keyspace, origin.is_forwarded).await? {
            Location::Here(system) => return Ok(Routed::here(system, origin, call.into_local().into())),
            Location::Elsewhere(members) => members,
        };
    }
}

fn unavailable(keyspace: &str) -> Status {
    Status::unavailable(format!("quorate: no replica of keyspace {keyspace:?} is available"))
}
