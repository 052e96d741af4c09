//! The `quorate.v1.Recovery` service.

use super::Rpc;
use super::keyspace_guard::Trashed;
use crate::auth::DirectCaller;
use crate::grpc::context::RequestContext;
use crate::request::status::keyspace_status;
use quorate_node::KeyspaceRestore;
use quorate_proto::quorate_v1 as pb;
use tonic::Status;

pub async fn recover(ctx: &RequestContext, request: pb::RecoverRequest) -> Rpc<pb::RecoverResponse> {
    if !request.dry_run {
        check_administrator(ctx)?;
    }
    ctx.node.recover(request).await.map_err(keyspace_status)
}

pub async fn trash_list(ctx: &RequestContext, _: pb::TrashListRequest) -> Rpc<pb::TrashListResponse> {
    ctx.node.trash().await.map_err(keyspace_status)
}

pub async fn trash_restore(ctx: &RequestContext, request: pb::TrashRestoreRequest) -> Rpc<pb::TrashRestoreResponse> {
    let pb::TrashRestoreRequest { id, name, settings, root_password, .. } = request;
    let mut restore = KeyspaceRestore::default();
    restore.settings = ctx.checked(settings)?;
    ctx.check_trashed(Trashed::Ids(std::slice::from_ref(&id))).await?;
    if !root_password.is_empty() {
        restore.root_password = Some(ctx.budget.passwords.hash(root_password).await?);
    }
    let mut response = pb::TrashRestoreResponse::default();
    response.keyspace = Some(ctx.node.restore_from_trash(&id, &name, restore).await.map_err(keyspace_status)?);
    Ok(response)
}

pub async fn trash_purge(ctx: &RequestContext, request: pb::TrashPurgeRequest) -> Rpc<pb::TrashPurgeResponse> {
    // This member may not know that the others have turned authentication on.
    if ctx.is_early || !ctx.system.has_leader() {
        check_administrator(ctx)?;
    }
    ctx.check_trashed(Trashed::Ids(&request.ids)).await?;
    ctx.node.purge_trash(&request.ids).await.map_err(keyspace_status)
}

pub async fn keyspace_undelete(
    ctx: &RequestContext,
    mut request: pb::KeyspaceUndeleteRequest,
) -> Rpc<pb::KeyspaceUndeleteResponse> {
    request.settings = Some(ctx.checked(request.settings)?);
    let ids = std::slice::from_ref(&request.id);
    ctx.check_trashed(if request.id.is_empty() { Trashed::Named(&request.name) } else { Trashed::Ids(ids) }).await?;
    ctx.node.undelete_keyspace_with(request).await.map_err(keyspace_status)
}

/// While authentication is on, the call has a user, and the method's rule has already required the root role.
fn check_administrator(ctx: &RequestContext) -> Result<(), Status> {
    let is_trusted = |caller: &DirectCaller| caller.is_local || caller.has_admin_certificate(&ctx.member_common_names);
    if ctx.user().is_some() || ctx.direct_caller.as_ref().is_some_and(is_trusted) {
        return Ok(());
    }
    Err(Status::permission_denied(
        "quorate: authentication is off, so this needs a direct connection to a member: from its own `quorate` binary \
         to an address in its --listen-client-urls (127.0.0.1 for 0.0.0.0), or with --client-cert-auth and a \
         certificate for root",
    ))
}
