//! Routes a call to its keyspace: to this member's replica or to another's, as
//! [one rule](quorate_node::LocalKeyspace::route) decides.
//!
//! INVARIANT(no-fallback): a call that selects a keyspace is executed in that keyspace or not at all.

mod forward;
mod origin;
mod plan;
mod probe;
mod stay;
mod tunnels;

pub use origin::{DialedAuthority, KEYSPACE_HEADER, selected_keyspace};
pub use plan::Plan;
pub use probe::{Probed, probe, until_served};
pub use stay::{Stay, StreamStay, hand_back, handed_back};
pub use tunnels::Tunnels;

use super::{BoxedRequest, SharedState, Source, error_response, reject};
use crate::request::connection::{Connection, Scope};
use crate::request::method::Method;
use crate::request::status::keyspace_status;
use crate::telemetry::audit::{AuditGuard, Requester};
use crate::transport::Body;
use forward::Forward;
use http::{HeaderName, HeaderValue, Request, Response};
use origin::Hop;
pub(super) use origin::Origin;
use plan::{call_timeout, refusal_status};
use quorate_core::MemberId;
use quorate_endpoint::Backoff;
use quorate_node::budget::Charge;
use quorate_node::serving::{Demand, Others, Refusal, Route};
use quorate_node::{DEFAULT_KEYSPACE, Error, KeyspaceError, Node};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// Marks the response to a forwarded call that was not executed, so that another member can be tried.
const NOT_SERVED_HEADER: HeaderName = HeaderName::from_static("quorate-not-served");

/// How long a call waits for a replica that serves.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(3);

/// etcd's Go client repeats a call at once, up to 100 times. Without a quorum, this makes those last for its timeout.
const SEND_AWAY_DELAY: Duration = Duration::from_millis(100);

/// The named keyspace that a call is executed in.
pub struct Selected {
    /// The keyspace, with full privileges.
    pub system: Node,
    /// Set if the connection selected it. Holds the URL that the client dialed, if that is known.
    pub client_urls: Option<Arc<[String]>>,
}

/// The result of routing a call.
pub(super) enum Routed {
    /// This member is to execute it, in the default keyspace unless `keyspace` is set. With a `refusal`, it only records
    /// the call, and fails it.
    Here { request: BoxedRequest, keyspace: Option<Selected>, refusal: Option<Box<Status>> },
    /// Another member has executed it, or none can.
    Responded(Response<Body>),
}

impl Routed {
    fn here(system: Node, origin: &Origin, request: BoxedRequest, refusal: Option<Status>) -> Self {
        if let Some(hop) = &origin.hop {
            hop.revive_token(&system, request.headers());
        }
        let is_named = origin.keyspace != DEFAULT_KEYSPACE;
        let keyspace = is_named.then(|| Selected { system, client_urls: origin.client_urls.clone() });
        Self::Here { request, keyspace, refusal: refusal.map(Box::new) }
    }
}

/// Reads which keyspace the call selects. Returns `None` if it selects none, and this member has the default keyspace.
///
/// # Errors
/// The selection is invalid.
pub(super) fn origin(shared: &SharedState, request: &mut Request<Source>) -> Result<Option<Box<Origin>>, Status> {
    let has_selection = request.headers().contains_key(KEYSPACE_HEADER)
        || request.extensions().get::<Arc<Connection>>().is_some_and(|connection| connection.scope != Scope::Any);
    (has_selection || shared.system.is_catalog_only()).then(|| Origin::take(request).map(Box::new)).transpose()
}

/// Finds the replica that serves the call, and forwards the call if that is on another member.
pub(super) async fn route(
    shared: &Arc<SharedState>,
    plan: Plan,
    origin: &Origin,
    request: BoxedRequest,
    slot: &mut Option<Charge>,
) -> Routed {
    match locate(shared, plan.method, &origin.keyspace, origin.hop.is_some()).await {
        Ok(Location::Here(system)) if system.local().route(plan.demand, plan.others) == Route::Here => {
            Routed::here(system, origin, request, None)
        }
        Ok(Location::Elsewhere(_)) if origin.hop.is_some() => decline(origin, *request),
        // Boxed so that it does not enlarge the future of the calls that are executed here.
        Ok(_) => Box::pin(search_audited(shared, plan, origin, *request, slot))
            .await
            .unwrap_or_else(|failure| Routed::Responded(error_response(&failure))),
        Err(failure) => Routed::Responded(reject(*request, &failure)),
    }
}

/// Gives a forwarded call back to its sender.
fn decline(origin: &Origin, request: Request<Source>) -> Routed {
    let mut response = reject(request, &unavailable(&origin.keyspace));
    response.headers_mut().insert(NOT_SERVED_HEADER, HeaderValue::from_static("true"));
    Routed::Responded(response)
}

enum Location {
    /// This member has a replica, which need not be fit.
    Here(Node),
    /// These members should have one.
    Elsewhere(Vec<MemberId>),
}

impl Location {
    fn route(&self, shared: &SharedState, plan: &Plan, demand: Demand, others: Others) -> Route {
        match self {
            Self::Here(system) => system.local().route(demand, others),
            Self::Elsewhere(_) => shared.system.local().route_without_replica(demand, others, plan.began.elapsed()),
        }
    }

    /// The other members with a replica, in the order in which they are tried.
    fn others(&self, shared: &SharedState, keyspace: &str, is_last_resort: bool) -> Vec<MemberId> {
        let mut members = match self {
            Self::Here(system) => system.local().other_replicas(),
            Self::Elsewhere(members) => members.clone(),
        };
        // Different members start with different replicas, and each keeps to its choice.
        let first = shared.system.member_id().get().checked_rem(members.len() as u64).unwrap_or(0);
        members.rotate_left(first as usize);
        shared.system.rank_targets(keyspace, &mut members, is_last_resort);
        members
    }
}

async fn locate(shared: &SharedState, method: Method, keyspace: &str, is_forwarded: bool) -> Result<Location, Status> {
    // Every member has the default keyspace's members, users and alarms.
    let is_everywhere = keyspace == DEFAULT_KEYSPACE && !method.needs_data();
    let found = if is_everywhere { Ok(shared.system.clone()) } else { shared.system.find_keyspace(keyspace).await };
    match found {
        Ok(system) => Ok(Location::Here(system)),
        Err(KeyspaceError::NotServedHere { members, .. }) => Ok(Location::Elsewhere(members)),
        // The sender's catalog may be newer than this member's.
        Err(KeyspaceError::NotFound(_) | KeyspaceError::Node(Error::NoLeader)) if is_forwarded => {
            Ok(Location::Elsewhere(Vec::new()))
        }
        Err(error) => Err(keyspace_status(error)),
    }
}

/// The member that executes a call audits it. This one does if no member has responded when the call ends.
async fn search_audited(
    shared: &Arc<SharedState>,
    plan: Plan,
    origin: &Origin,
    request: Request<Source>,
    slot: &mut Option<Charge>,
) -> Result<Routed, Status> {
    let Some(audit) = shared.audit_log(plan.method) else { return search(shared, plan, origin, request, slot).await };
    let keyspace = (origin.keyspace != DEFAULT_KEYSPACE).then(|| origin.keyspace.clone());
    let requester = Requester { connection: request.extensions().get().cloned(), user: None, keyspace };
    let waiting = audit.guard(&requester, plan.method, None);
    let routed = search(shared, plan, origin, request, slot).await;
    let failure = routed.as_ref().err().filter(|failure| failure.code() != Code::ResourceExhausted).cloned();
    match failure {
        Some(failure) => waiting.end(None, (failure.code(), failure.message())).await,
        None => AuditGuard::dismiss(Some(waiting)),
    }
    routed
}

/// Follows the rule, until a member executes the call or it is refused.
async fn search(
    shared: &Arc<SharedState>,
    mut plan: Plan,
    origin: &Origin,
    request: Request<Source>,
    slot: &mut Option<Charge>,
) -> Result<Routed, Status> {
    let call = Forward::read(shared, plan.method, origin, request, slot).await;
    let mut call = call.inspect_err(|failure| shared.metrics.count_if_limited(failure))?;
    plan.began += call.upload_time;
    let demand = plan.demand_of(call.message());
    let deadline = (plan.began + call_timeout(shared.system.config())).min(Instant::now() + REPLICA_TIMEOUT);
    let mut backoff = Backoff::URGENT;
    let mut tried = Others::Untried;
    loop {
        let location = locate(shared, plan.method, &origin.keyspace, origin.hop.is_some()).await?;
        let is_kept_here = matches!(location, Location::Here(_)) && plan.others == Others::Declined;
        let route = location.route(shared, &plan, demand, if is_kept_here { Others::Declined } else { tried });
        if route == Route::Refuse(Refusal::SendAway) {
            tokio::time::sleep(SEND_AWAY_DELAY).await;
        }
        match (route, location) {
            (Route::Here, Location::Here(system)) => {
                return Ok(Routed::here(system, origin, call.into_local().into(), None));
            }
            (Route::Refuse(refusal), Location::Here(system)) => {
                return Ok(Routed::here(system, origin, call.into_local().into(), Some(refusal_status(refusal))));
            }
            (Route::Refuse(refusal), Location::Elsewhere(_)) => return Err(refusal_status(refusal)),
            (Route::Elsewhere | Route::LastResort, _) if origin.hop.is_some() => {
                return Ok(decline(origin, call.into_local()));
            }
            (Route::Elsewhere | Route::LastResort, location) => {
                let is_last_resort = route == Route::LastResort;
                let replica = if let Location::Here(system) = &location { Some(system) } else { None };
                for member in location.others(shared, &origin.keyspace, is_last_resort) {
                    let hop = Hop::new(plan.began.elapsed(), is_last_resort, replica, call.headers());
                    if let Some(response) = call.send(member, origin, hop).await? {
                        return Ok(Routed::Responded(call.relay(response).await));
                    }
                }
                tried = if is_last_resort { Others::Exhausted } else { Others::Declined };
            }
            (Route::Wait | Route::Here, _) => {
                if Instant::now() >= deadline || shared.stopping.is_cancelled() {
                    return Err(unavailable(&origin.keyspace));
                }
                backoff.wait().await;
                tried = Others::Untried;
            }
        }
    }
}

fn unavailable(keyspace: &str) -> Status {
    Status::unavailable(format!("quorate: no replica of keyspace {keyspace:?} is available"))
}
