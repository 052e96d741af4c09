//! Sends and serves the requests of `recovery_peer.proto`.

use super::Recovery;
use super::picture::View;
use crate::common::error::{Context, Error};
use crate::common::ids::Recipient;
use crate::env::{Env, blocking};
use crate::fleet::KeyspaceError;
use crate::peer::{Identity, PeerError, Peers, fleet_call};
use crate::replica::stored_replica_ids;
use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{MemberAddress, RecoveryRequest, RecoveryResponse};
use quorate_proto::peer::request::Kind as PeerRequest;
use quorate_proto::peer::response::Kind as PeerResponse;
use std::sync::Arc;
use std::time::Duration;

/// How long a member may take to accept a connection. Some are expected to be lost.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// For a step that reads or writes a whole keyspace.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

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

impl Recovery {
    /// Serves an encoded request from a peer.
    pub async fn serve(&self, request: Bytes) -> Result<Bytes, Error> {
        let request = RecoveryRequest::decode(request).context("cannot decode a recovery request")?;
        let response = match self.execute(request.step.ok_or(Error::NotCapable)?).await {
            Ok(response) => response,
            Err(error) => RecoveryResponse { rejection: Some(error.into_rejection()?), ..Default::default() },
        };
        Ok(response.encode_to_vec().into())
    }

    fn execute(&self, step: Step) -> BoxFuture<'_, Result<RecoveryResponse, KeyspaceError>> {
        // Unboxed, this would be compiled again in each crate that awaits it.
        Box::pin(self.dispatch(step))
    }

    async fn dispatch(&self, step: Step) -> Result<RecoveryResponse, KeyspaceError> {
        let mut response = RecoveryResponse::default();
        let executed = async {
            match step {
                Step::View(request) => response.view = Some(self.view(request.is_detailed)?),
                Step::Pause(request) => {
                    self.begin_pause(request).await?;
                    response.view = Some(self.view(true)?);
                }
                Step::Resume(survivor) => self.end_pause(survivor).await,
                Step::Fork(order) => Box::pin(self.fork(*order)).await?,
                Step::Survivors(survivors) => _ = Box::pin(self.record_survivors(&survivors.choices)).await?,
                Step::Fetch(request) => response.fetched = Box::pin(self.fleet.fetch(&request)).await?,
                Step::ListTrash(_) => {
                    let stored = blocking(|| stored_replica_ids(&self.fleet.config, self.fleet.env().as_ref()))?;
                    response.stored_replica_ids = stored.into_iter().collect();
                    response.trash = self.fleet.trash.entries();
                }
                Step::RestoreTrash(request) => Box::pin(self.upload_entry(request)).await?,
                Step::PurgeTrash(id) => blocking(|| self.fleet.trash.purge(&id))?,
                Step::OfferTrash(offer) => Box::pin(self.accept_offer(*offer)).await?,
                Step::ReadOffer(id) => response.records = blocking(|| self.read_offer(id))?,
            }
            Ok(())
        };
        match executed.await {
            Ok(()) => Ok(response),
            // An error code would lose the text, and the caller's own node has not failed.
            Err(KeyspaceError::Node(Error::Fatal(text) | Error::Rebuild(text))) => {
                Err(KeyspaceError::Placement(format!("member {}: {text}", self.fleet.config.name)))
            }
            Err(error) => Err(error),
        }
    }

    /// Has a member of `cluster_id` execute a step. That may be this one.
    pub(super) async fn call(
        &self,
        cluster_id: u64,
        member: &MemberAddress,
        step: Step,
        timeout: Duration,
    ) -> Result<RecoveryResponse, KeyspaceError> {
        if cluster_id == self.identity.cluster_id.get() && member.id == self.fleet.me() {
            let outcome = tokio::time::timeout(timeout, Box::pin(self.execute(step))).await;
            return outcome.unwrap_or(Err(Error::Timeout.into()));
        }
        self.call_peer(cluster_id, member, step, timeout).await
    }

    pub(super) async fn call_peer(
        &self,
        cluster_id: u64,
        member: &MemberAddress,
        step: Step,
        timeout: Duration,
    ) -> Result<RecoveryResponse, KeyspaceError> {
        let response = call_at(self.fleet.env().as_ref(), cluster_id, &member.peer_urls, encode(step), timeout).await;
        if let Some(error) = response.as_ref().err().filter(|error| !matches!(error, PeerError::Failed(_))) {
            return Err(KeyspaceError::Placement(format!("member {}: {error}; run the command again", member.name)));
        }
        let mut response: RecoveryResponse = fleet_call::decode_as(response)?;
        response.rejection.take().map_or(Ok(response), |rejection| Err(KeyspaceError::from_rejection(rejection)))
    }
}
