//! Handles the calls that arrive before the member is [ready](crate::request::readiness). None of them reaches any data.

use super::{SharedState, Source, timeout};
use crate::auth::DirectCaller;
use crate::request::method::Method;
use crate::request::readiness::{NotReady, Readiness};
use crate::request::status::status;
use futures::future::BoxFuture;
use http::Request;
use quorate_node::{DEFAULT_KEYSPACE, Error};
use std::time::Duration;
use tonic::Status;

/// How long a call without a shorter deadline waits for a member that is catching up.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// If the call must wait for the member, returns that wait. Its method's [`Rule`](super::Rule) applies in any case.
pub fn wait<'a>(
    shared: &'a SharedState,
    method: Method,
    keyspace: &str,
    request: &Request<Source>,
) -> Option<BoxFuture<'a, Result<(), Status>>> {
    let NotReady(readiness) = request.extensions().get()?;
    if method.is_for_outages() && keyspace == DEFAULT_KEYSPACE && may_diagnose(shared, readiness, request) {
        return None;
    }
    Some(Box::pin(wait_until_ready(shared, readiness.clone(), timeout(request.headers()))))
}

fn may_diagnose(shared: &SharedState, readiness: &Readiness, request: &Request<Source>) -> bool {
    let node = &shared.system;
    let caller: Option<&DirectCaller> = request.extensions().get();
    if node.auth().enabled() || caller.is_some_and(|caller| caller.has_admin_certificate(&shared.member_common_names)) {
        return true;
    }
    if readiness.enables_auth {
        return false;
    }
    // A member that is empty or catching up may have yet to learn that authentication is on.
    let is_auth_known = !node.has_leader() && node.status().applied_index.get() > 0;
    is_auth_known || caller.is_some_and(|caller| caller.is_local)
}

/// Waits for a member that is catching up, for at most `limit`.
///
/// # Errors
/// etcd's "no leader", after which clients know that they can send the call elsewhere. A member that has no leader
/// fails at once.
async fn wait_until_ready(shared: &SharedState, readiness: Readiness, limit: Option<Duration>) -> Result<(), Status> {
    if shared.system.has_leader() {
        tokio::select! {
            () = readiness.wait() => {}
            () = shared.stopping.cancelled() => {}
            () = tokio::time::sleep(limit.unwrap_or(WAIT_MAX).min(WAIT_MAX)) => {}
        }
    }
    if readiness.is_ready() { Ok(()) } else { Err(status(Error::NoLeader)) }
}
