//! Executes the steps of `recovery_peer.proto`, which the member that runs an operator's command asks of the others.

pub(super) mod catalog;
pub(super) mod survivor;
pub(super) mod trash;

use super::rpc::{STEP_TIMEOUT, call_peer};
use super::views::own::OwnView;
use crate::common::error::{Context, Error};
use crate::common::settings::Settings;
use crate::env::blocking;
use crate::fleet::local_catalog::LocalCatalog;
use crate::fleet::{ArchiveAccess, KeyspaceError};
use crate::keyspace::Group;
use crate::replica::stored_replica_ids;
use crate::trash::Trash;
use bytes::Bytes;
use catalog::record_survivors;
use futures::future::BoxFuture;
use prost::Message;
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{MemberAddress, RecoveryRequest, RecoveryResponse, StuckReplica};
use std::sync::Arc;
use std::time::Duration;
use survivor::Participant;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use trash::TrashSteps;

/// Passes each step to the part of this member that executes it.
pub(crate) struct Steps {
    pub(super) config: Arc<Settings>,
    pub(super) cluster: Arc<Group>,
    pub(super) catalog: Arc<LocalCatalog>,
    pub(super) reconciler: Arc<Notify>,
    pub(super) archive: Arc<ArchiveAccess>,
    pub(super) trash: Arc<Trash>,
    pub(super) cluster_id: ClusterId,
    pub(super) own: Arc<OwnView>,
    pub(super) participant: Participant,
    pub(super) trash_steps: Arc<TrashSteps>,
}

impl Steps {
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
                Step::View(request) => response.view = Some(self.own.view(request.is_detailed)?),
                Step::Pause(request) => {
                    self.participant.begin_pause(request).await?;
                    response.view = Some(self.own.view(true)?);
                }
                Step::Resume(survivor) => self.participant.end_pause(survivor).await,
                Step::Fork(order) => Box::pin(self.participant.fork(*order)).await?,
                Step::Survivors(survivors) => {
                    Box::pin(record_survivors(&self.cluster, &self.catalog, &self.reconciler, &survivors)).await?;
                }
                Step::Fetch(request) => response.fetched = Box::pin(self.archive.fetch(&request)).await?,
                Step::ReleaseFetch(id) => blocking(|| self.archive.release(id)),
                Step::ListTrash(_) => {
                    let stored = blocking(|| stored_replica_ids(&self.config, self.cluster.state.env.as_ref()))?;
                    response.stored_replica_ids = stored.into_iter().collect();
                    let stuck = self.trash.stuck_replicas.lock().clone();
                    response.stuck_replicas = stuck.into_iter().map(|(id, error)| StuckReplica { id, error }).collect();
                    response.trash = self.trash.entries();
                }
                Step::RestoreTrash(request) => Box::pin(self.trash_steps.upload_entry(request)).await?,
                Step::PurgeTrash(id) => blocking(|| self.trash.purge(&id))?,
                Step::OfferTrash(offer) => Box::pin(self.trash_steps.accept_offer(*offer)).await?,
                Step::ReadOffer(id) => response.records = blocking(|| self.trash_steps.read_offer(id))?,
            }
            Ok(())
        };
        match executed.await {
            Ok(()) => Ok(response),
            // An error code would lose the text, and the caller's own node has not failed.
            Err(KeyspaceError::Node(Error::Fatal(text) | Error::Rebuild(text))) => {
                Err(KeyspaceError::Placement(format!("member {}: {text}", self.config.name)))
            }
            Err(error) => Err(error),
        }
    }

    /// Has a member of `cluster_id` execute a step. That may be this one.
    pub async fn call(
        &self,
        cluster_id: u64,
        member: &MemberAddress,
        step: Step,
        timeout: Duration,
    ) -> Result<RecoveryResponse, KeyspaceError> {
        if self.is_me(cluster_id, member) {
            let outcome = tokio::time::timeout(timeout, Box::pin(self.execute(step))).await;
            return outcome.unwrap_or(Err(Error::Timeout.into()));
        }
        call_peer(self.cluster.state.env.as_ref(), cluster_id, member, step, timeout).await
    }

    /// Has a member delete what it has fetched under `id`, without waiting for a peer. One that misses the request
    /// deletes it after a timeout.
    pub fn release_fetch(&self, cluster_id: u64, member: MemberAddress, id: u64) {
        if self.is_me(cluster_id, &member) {
            blocking(|| self.archive.release(id));
        } else if let Ok(runtime) = Handle::try_current() {
            let env = self.cluster.state.env.clone();
            let step = Step::ReleaseFetch(id);
            runtime.spawn(async move { call_peer(env.as_ref(), cluster_id, &member, step, STEP_TIMEOUT).await });
        }
    }

    fn is_me(&self, cluster_id: u64, member: &MemberAddress) -> bool {
        cluster_id == self.cluster_id.get() && member.id == self.cluster.state.member.get()
    }
}
