//! Sends the requests of `recovery_peer.proto`.

use super::picture::View;
use crate::common::ids::Recipient;
use crate::env::Env;
use crate::fleet::KeyspaceError;
use crate::peer::{Identity, PeerError, Peers, fleet_call};
use prost::Message;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{MemberAddress, RecoveryRequest, RecoveryResponse};
use quorate_proto::peer::request::Kind as PeerRequest;
use quorate_proto::peer::response::Kind as PeerResponse;
use std::sync::Arc;
use std::time::Duration;

/// How long a member may take to accept a connection. Some are expected to be lost.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// For a step that reads or writes a whole keyspace.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_hours(6);

pub(super) fn encode(step: Step) -> PeerRequest {
    PeerRequest::Recovery(RecoveryRequest { step: Some(step) }.encode_to_vec().into())
}

/// Calls a member of `cluster_id` without naming this one, which a member of another timeline may have removed.
pub(super) async fn call_at(
    env: &dyn Env,
    cluster_id: u64,
    urls: &[String],
    request: PeerRequest,
    timeout: Duration,
) -> Result<PeerResponse, PeerError> {
    let guest = Identity { cluster_id, ..Identity::default() };
    Peers::connect_once(env, &guest, urls, CONNECT_TIMEOUT, timeout)
        .await?
        .call(Recipient::DEFAULT, request, timeout)
        .await
}

/// Makes a member compare timelines, as any handshake from another timeline does.
pub(super) async fn alert(env: &dyn Env, member: &View, own_timeline: u64) {
    let guest = Identity {
        cluster_id: member.standing.cluster_id,
        timeline: Arc::new(own_timeline.into()),
        ..Identity::default()
    };
    // The next comparison tries again.
    drop(Peers::connect_once(env, &guest, &member.member.peer_urls, CONNECT_TIMEOUT, CONNECT_TIMEOUT).await);
}

/// Has another member of `cluster_id` execute a step.
pub(super) async fn call_peer(
    env: &dyn Env,
    cluster_id: u64,
    member: &MemberAddress,
    step: Step,
    timeout: Duration,
) -> Result<RecoveryResponse, KeyspaceError> {
    let response = call_at(env, cluster_id, &member.peer_urls, encode(step), timeout).await;
    if let Some(error) = response.as_ref().err().filter(|error| !matches!(error, PeerError::Failed(_))) {
        return Err(KeyspaceError::Placement(format!("member {}: {error}; run the command again", member.name)));
    }
    let mut response: RecoveryResponse = fleet_call::decode_as(response)?;
    response.rejection.take().map_or(Ok(response), |rejection| Err(KeyspaceError::from_rejection(rejection)))
}
