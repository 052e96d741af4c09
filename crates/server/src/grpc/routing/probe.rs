//! Asks the replica that would execute a keyspace's calls: for an HTTP health probe, or before a handshake.

use super::origin::Origin;
use super::tunnels::Lane;
use super::{KEYSPACE_HEADER, Location, Plan, Routed, locate, route, tunnels, unavailable};
use crate::grpc::{SharedState, Source, prefix};
use crate::request::method::Method;
use bytes::Bytes;
use futures::stream;
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Limited};
use quorate_core::MemberId;
use quorate_endpoint::Backoff;
use quorate_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// How long a probe looks for a replica. Load balancers give up sooner than clients do.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);

const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The result of routing a probe.
pub enum Probed {
    /// This member's replica, which the caller checks.
    Here(Node),
    /// The response of another member's replica.
    Relayed(Response<Bytes>),
    /// The replica runs a version that takes no probes through a tunnel, and has served a linearizable read instead.
    ReadSucceeded,
}

/// Routes the probe of `uri` for a named keyspace. One that `is_forwarded` is not forwarded again.
///
/// # Errors
/// The keyspace does not exist, no replica is available, or the read of [`Probed::ReadSucceeded`] has failed.
pub async fn probe(shared: &Arc<SharedState>, keyspace: &str, uri: &Uri, is_forwarded: bool) -> Result<Probed, Status> {
    let deadline = Instant::now() + REPLICA_TIMEOUT;
    let mut backoff = Backoff::URGENT;
    loop {
        let members = match locate(shared, Method::HealthCheck, keyspace, is_forwarded).await? {
            Location::Here(node) => return Ok(Probed::Here(node)),
            Location::Elsewhere(_) if is_forwarded => {
                let mut response = Response::new(Bytes::new());
                *response.status_mut() = StatusCode::MISDIRECTED_REQUEST;
                return Ok(Probed::Relayed(response));
            }
            elsewhere @ Location::Elsewhere(_) => elsewhere.others(shared, keyspace, true),
        };
        for member in members {
            let Some(response) = send(shared, member, keyspace, uri).await else { continue };
            match response.status() {
                StatusCode::MISDIRECTED_REQUEST => {}
                StatusCode::UNSUPPORTED_MEDIA_TYPE => return read(shared, keyspace).await,
                _ => return Ok(Probed::Relayed(response)),
            }
        }
        if Instant::now() >= deadline {
            return Err(unavailable(keyspace));
        }
        backoff.wait().await;
    }
}

/// `None` if the member does not respond.
async fn send(shared: &SharedState, member: MemberId, keyspace: &str, uri: &Uri) -> Option<Response<Bytes>> {
    let mut sender = tunnels::sender(shared, member, Lane::Common).await?;
    let request = Request::get(format!("http://member{}", uri.path_and_query()?)).header(KEYSPACE_HEADER, keyspace);
    let (head, body) = sender.send_request(request.body(UnsyncBoxBody::default()).ok()?).await.ok()?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.ok()?;
    Some(Response::from_parts(head, body.to_bytes()))
}

/// `AuthStatus` is the only linearizable read that needs no credentials.
async fn read(shared: &Arc<SharedState>, keyspace: &str) -> Result<Probed, Status> {
    Ok(call(shared, keyspace, Method::AuthStatus).await?.map_or(Probed::ReadSucceeded, Probed::Here))
}

/// Resolves once routing finds a replica for the keyspace's calls, here or on a member that responds. That needs no
/// quorum. It also resolves if the keyspace does not exist, which the client should learn.
pub async fn until_served(shared: &Arc<SharedState>, keyspace: &str) {
    let mut backoff = Backoff::REQUEST;
    while call(shared, keyspace, Method::HealthCheck).await.is_err_and(|failure| failure.code() == Code::Unavailable) {
        backoff.wait().await;
    }
}

/// Routes a call with an empty request. Returns this member's replica if it has one, without executing the call.
async fn call(shared: &Arc<SharedState>, keyspace: &str, method: Method) -> Result<Option<Node>, Status> {
    let empty_message = Bytes::copy_from_slice(&prefix(0)?);
    let mut request = Request::new(Source::local(stream::iter([Ok(empty_message)])));
    let name = HeaderValue::from_str(keyspace).map_err(|error| Status::internal(error.to_string()))?;
    request.headers_mut().insert(KEYSPACE_HEADER, name);
    let origin = Origin::take(&mut request)?;
    let plan = Plan::new(method, request.headers(), None);
    match Box::pin(route(shared, plan, &origin, Box::new(request), &mut None)).await {
        Routed::Here { keyspace, .. } => Ok(Some(keyspace.map_or_else(|| shared.system.clone(), |named| named.system))),
        Routed::Responded(response) => Status::from_header_map(response.headers()).map_or(Ok(None), Err),
    }
}
