//! Recovers keyspaces and scales the cluster down.

use crate::api::Node;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::fleet::KeyspaceError;
use crate::recovery::keyspace_command;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::quorate_v1::ScaleDownRequest;
use quorate_proto::quorate_v1::{KeyspaceRecoverRequest, KeyspaceRecoverResponse, ScaleDownResponse};
use std::time::Duration;
use tokio::time::Instant;

/// How long a recovery waits for the keyspace to serve, and how often it looks.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
const RECOVERY_POLL: Duration = Duration::from_millis(200);

/// How long one call waits for a scale-down to end.
const SCALE_DOWN_WAIT: Duration = Duration::from_secs(2);

impl Node {
    /// Rebuilds a named keyspace that has lost its quorum from its most advanced surviving replica, and waits until it
    /// serves requests. If that takes long, its state is still `unavailable`.
    ///
    /// **Writes that the survivor had not received are lost.** A `dry_run` only describes the recovery.
    ///
    /// # Errors
    /// [`KeyspaceError::NotFound`]; [`KeyspaceError::Invalid`] if the keyspace has a quorum or no survivor; no leader
    /// of the default keyspace in time.
    pub async fn recover_keyspace(
        &self,
        request: KeyspaceRecoverRequest,
    ) -> Result<KeyspaceRecoverResponse, KeyspaceError> {
        self.check_manager().await?;
        let mut response = keyspace_command::recover_keyspace(&self.running().fleet, &request).await?;
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        while !request.dry_run && response.keyspace.is_none() {
            tokio::time::sleep(RECOVERY_POLL).await;
            let status = self.status_of(&request.name).await?;
            response.keyspace = Some(status).filter(|it| !it.is_unavailable() || Instant::now() >= deadline);
        }
        Ok(response)
    }

    /// Has the cluster drain these members and then remove them in this order, and returns the progress after at most
    /// two seconds. The cluster continues on its own, and promotes learners so that up to three voters remain.
    ///
    /// The list replaces that of an earlier call, so repeat it to follow the progress, or pass an empty one to cancel.
    /// Like the first keyspace, this needs every member to run a version with keyspaces.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`]; [`KeyspaceError::Invalid`] if no voter could remain; no leader in time.
    pub async fn scale_down(&self, leaving: &[MemberId]) -> Result<ScaleDownResponse, KeyspaceError> {
        self.check_manager().await?;
        let mut request = ScaleDownRequest::default();
        request.member_ids = leaving.iter().map(|id| id.get()).collect();
        let ids = request.member_ids.clone();
        let followed = async {
            self.fleet().submit(Kind::ScaleDown(request)).await?;
            let are_gone = || ids.iter().all(|id| membership::find(self.group(), MemberId::new(*id)).is_err());
            let mut changes = self.group().state.watch_membership();
            // After a timeout, the progress tells what is left.
            let _ = tokio::time::timeout(SCALE_DOWN_WAIT, changes.wait_for(|_| are_gone())).await;
            Ok(self.fleet().members.scale_down_progress(&ids).await?)
        };
        tokio::select! {
            progress = followed => progress,
            reason = self.stopped() => match reason {
                // Those before this member in the list were removed before it.
                Error::Removed(_) if leaving.last() == Some(&self.member_id()) => Ok(ScaleDownResponse::default()),
                reason => Err(reason.into()),
            },
        }
    }
}
