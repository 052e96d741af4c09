//! The `quorate.v1.Recovery` service.

use super::Rpc;
use super::stubs::recovery_server::Recovery;
use crate::auth::DirectCaller;
use crate::grpc::context::RequestContext;
use crate::status::keyspace_status;
use quorate_node::KeyspaceRestore;
use quorate_proto::quorate_v1 as pb;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Recovery for RequestContext {
    async fn recover(&self, request: Request<pb::RecoverRequest>) -> Rpc<pb::RecoverResponse> {
        let request = request.into_inner();
        if !request.dry_run {
            check_administrator(self)?;
        }
        self.node.recover(request).await.map(Response::new).map_err(keyspace_status)
    }

    async fn trash_list(&self, _: Request<pb::TrashListRequest>) -> Rpc<pb::TrashListResponse> {
        self.node.trash().await.map(Response::new).map_err(keyspace_status)
    }

    async fn trash_restore(&self, request: Request<pb::TrashRestoreRequest>) -> Rpc<pb::TrashRestoreResponse> {
        let pb::TrashRestoreRequest { id, name, settings, root_password, .. } = request.into_inner();
        let mut restore = KeyspaceRestore::default();
        restore.settings = self.checked(settings)?;
        if !root_password.is_empty() {
            restore.root_password = Some(self.budget.passwords.hash(root_password).await?);
        }
        let mut response = pb::TrashRestoreResponse::default();
        response.keyspace = Some(self.node.restore_from_trash(&id, &name, restore).await.map_err(keyspace_status)?);
        Ok(Response::new(response))
    }

    async fn trash_purge(&self, request: Request<pb::TrashPurgeRequest>) -> Rpc<pb::TrashPurgeResponse> {
        // This member may not know that the others have turned authentication on.
        if self.is_early || !self.system.has_leader() {
            check_administrator(self)?;
        }
        let mut response = pb::TrashPurgeResponse::default();
        response.purged = self.node.purge_trash(&request.into_inner().ids).await.map_err(keyspace_status)?;
        Ok(Response::new(response))
    }
}

/// While authentication is on, the call has a user, and the method's rule has already required the root role.
fn check_administrator(ctx: &RequestContext) -> Result<(), Status> {
    let is_trusted = |caller: &DirectCaller| caller.is_local || caller.has_admin_certificate(&ctx.member_common_names);
    if ctx.user().is_some() || ctx.direct_caller.as_ref().is_some_and(is_trusted) {
        return Ok(());
    }
    Err(Status::permission_denied(
        "quorate: authentication is off, so this needs a direct connection to a member: on its machine, to a loopback \
         address or Unix socket in its --listen-client-urls, or with --client-cert-auth and a certificate for root",
    ))
}
