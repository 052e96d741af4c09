//! The Auth service: users, roles, permissions, tokens.

use super::Rpc;
use crate::auth::imported;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::request::status::{rejected, status};
use quorate_core::auth::PasswordHash;
use quorate_core::{AuthCommand, Rejection};
use quorate_node::{Error, Header};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quorate_v1::{SignOutRequest, SignOutResponse};
use tonic::Status;

/// Maximum login attempts. A login is retried if the password changes during verification.
const LOGIN_ATTEMPTS: usize = 3;

async fn change(ctx: &RequestContext, command: AuthCommand) -> Result<Option<pb::ResponseHeader>, Status> {
    let reply = ctx.node.auth_change(command).await.map_err(status)?;
    Ok(Some(convert::header(reply.header)))
}

pub async fn auth_enable(ctx: &RequestContext, _: pb::AuthEnableRequest) -> Rpc<pb::AuthEnableResponse> {
    ctx.check_none_left_open().await?;
    Ok(pb::AuthEnableResponse { header: change(ctx, AuthCommand::Enable).await? })
}

pub async fn auth_disable(ctx: &RequestContext, _: pb::AuthDisableRequest) -> Rpc<pb::AuthDisableResponse> {
    Ok(pb::AuthDisableResponse { header: change(ctx, AuthCommand::Disable).await? })
}

pub async fn auth_status(ctx: &RequestContext, _: pb::AuthStatusRequest) -> Rpc<pb::AuthStatusResponse> {
    let reply = ctx.system.auth_linearizable().await.map_err(status)?;
    Ok(pb::AuthStatusResponse {
        header: Some(convert::header(reply.header)),
        enabled: reply.body.enabled(),
        auth_revision: reply.body.revision(),
    })
}

pub async fn authenticate(ctx: &RequestContext, request: pb::AuthenticateRequest) -> Rpc<pb::AuthenticateResponse> {
    // Linearizable, so that a client that just enabled authentication through another member can log in here.
    if !ctx.system.auth_linearizable().await.map_err(status)?.body.enabled() {
        return Err(rejected(Rejection::AuthNotEnabled));
    }
    let mut outcome = Err(Error::Rejected(Rejection::AuthOldRevision));
    for _ in 0..LOGIN_ATTEMPTS {
        outcome = login(ctx, &request).await?;
        if !matches!(outcome, Err(Error::Rejected(Rejection::AuthOldRevision))) {
            break;
        }
    }
    match outcome {
        Ok((header, token)) => {
            ctx.metrics.logins.increment();
            Ok(pb::AuthenticateResponse { header: Some(convert::header(header)), token })
        }
        Err(error) => {
            ctx.metrics.logins_failed.increment();
            Err(status(error))
        }
    }
}

pub async fn user_add(ctx: &RequestContext, request: pb::AuthUserAddRequest) -> Rpc<pb::AuthUserAddResponse> {
    if request.name.is_empty() {
        return Err(rejected(Rejection::UserEmpty));
    }
    let no_password = request.options.is_some_and(|options| options.no_password);
    let password =
        if no_password { None } else { Some(password(ctx, request.password, &request.hashed_password).await?) };
    Ok(pb::AuthUserAddResponse { header: change(ctx, AuthCommand::UserAdd { user: request.name, password }).await? })
}

pub async fn user_delete(ctx: &RequestContext, request: pb::AuthUserDeleteRequest) -> Rpc<pb::AuthUserDeleteResponse> {
    Ok(pb::AuthUserDeleteResponse { header: change(ctx, AuthCommand::UserDelete { user: request.name }).await? })
}

pub async fn user_change_password(
    ctx: &RequestContext,
    request: pb::AuthUserChangePasswordRequest,
) -> Rpc<pb::AuthUserChangePasswordResponse> {
    let password = password(ctx, request.password, &request.hashed_password).await?;
    let command = AuthCommand::UserChangePassword { user: request.name, password };
    Ok(pb::AuthUserChangePasswordResponse { header: change(ctx, command).await? })
}

pub async fn user_grant_role(
    ctx: &RequestContext,
    request: pb::AuthUserGrantRoleRequest,
) -> Rpc<pb::AuthUserGrantRoleResponse> {
    let command = AuthCommand::UserGrantRole { user: request.user, role: request.role };
    Ok(pb::AuthUserGrantRoleResponse { header: change(ctx, command).await? })
}

pub async fn user_revoke_role(
    ctx: &RequestContext,
    request: pb::AuthUserRevokeRoleRequest,
) -> Rpc<pb::AuthUserRevokeRoleResponse> {
    let command = AuthCommand::UserRevokeRole { user: request.name, role: request.role };
    Ok(pb::AuthUserRevokeRoleResponse { header: change(ctx, command).await? })
}

pub async fn user_get(ctx: &RequestContext, request: pb::AuthUserGetRequest) -> Rpc<pb::AuthUserGetResponse> {
    let reply = ctx.node.auth_linearizable().await.map_err(status)?;
    reply.body.check_user_get(ctx.node.caller(), &request.name).map_err(rejected)?;
    match reply.body.users().get(&request.name) {
        Some(user) => Ok(pb::AuthUserGetResponse {
            header: Some(convert::header(reply.header)),
            roles: user.roles.iter().cloned().collect(),
        }),
        None => Err(rejected(Rejection::UserNotFound)),
    }
}

pub async fn user_list(ctx: &RequestContext, _: pb::AuthUserListRequest) -> Rpc<pb::AuthUserListResponse> {
    let reply = ctx.node.auth_linearizable().await.map_err(status)?;
    reply.body.check_root(ctx.node.caller()).map_err(rejected)?;
    Ok(pb::AuthUserListResponse {
        header: Some(convert::header(reply.header)),
        users: reply.body.users().keys().cloned().collect(),
    })
}

pub async fn role_add(ctx: &RequestContext, request: pb::AuthRoleAddRequest) -> Rpc<pb::AuthRoleAddResponse> {
    Ok(pb::AuthRoleAddResponse { header: change(ctx, AuthCommand::RoleAdd { role: request.name }).await? })
}

pub async fn role_delete(ctx: &RequestContext, request: pb::AuthRoleDeleteRequest) -> Rpc<pb::AuthRoleDeleteResponse> {
    Ok(pb::AuthRoleDeleteResponse { header: change(ctx, AuthCommand::RoleDelete { role: request.role }).await? })
}

pub async fn role_get(ctx: &RequestContext, request: pb::AuthRoleGetRequest) -> Rpc<pb::AuthRoleGetResponse> {
    let reply = ctx.node.auth_linearizable().await.map_err(status)?;
    reply.body.check_role_get(ctx.node.caller(), &request.role).map_err(rejected)?;
    match reply.body.roles().get(&request.role) {
        Some(role) => Ok(pb::AuthRoleGetResponse {
            header: Some(convert::header(reply.header)),
            perm: convert::permissions(&request.role, role),
        }),
        None => Err(rejected(Rejection::RoleNotFound)),
    }
}

pub async fn role_list(ctx: &RequestContext, _: pb::AuthRoleListRequest) -> Rpc<pb::AuthRoleListResponse> {
    let reply = ctx.node.auth_linearizable().await.map_err(status)?;
    reply.body.check_root(ctx.node.caller()).map_err(rejected)?;
    Ok(pb::AuthRoleListResponse {
        header: Some(convert::header(reply.header)),
        roles: reply.body.roles().keys().cloned().collect(),
    })
}

pub async fn role_grant_permission(
    ctx: &RequestContext,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Rpc<pb::AuthRoleGrantPermissionResponse> {
    let permission = request.perm.ok_or_else(|| rejected(Rejection::PermissionNotGiven))?;
    let permission = convert::permission(permission)?;
    let command = AuthCommand::RoleGrantPermission { role: request.name, permission };
    Ok(pb::AuthRoleGrantPermissionResponse { header: change(ctx, command).await? })
}

pub async fn role_revoke_permission(
    ctx: &RequestContext,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Rpc<pb::AuthRoleRevokePermissionResponse> {
    let range = quorate_core::KeyRange::from_wire(request.key, request.range_end);
    let command = AuthCommand::RoleRevokePermission { role: request.role, range };
    Ok(pb::AuthRoleRevokePermissionResponse { header: change(ctx, command).await? })
}

pub async fn sign_out(ctx: &RequestContext, _: SignOutRequest) -> Rpc<SignOutResponse> {
    if !ctx.system.auth().enabled() {
        return Err(rejected(Rejection::AuthNotEnabled));
    }
    let mut response = SignOutResponse::default();
    if let Some(token) = ctx.simple_token() {
        response.is_revoked = ctx.system.token_revoke(token).await.map_err(status)?;
    }
    Ok(response)
}

/// Verifies the password, even for an unknown user, and issues a token.
async fn login(
    ctx: &RequestContext,
    request: &pb::AuthenticateRequest,
) -> Result<Result<(Header, String), Error>, Status> {
    let Some((auth, is_correct)) = ctx.check_password(&request.name, &request.password).await? else {
        return Ok(Err(Error::Rejected(Rejection::AuthOldRevision)));
    };
    Ok(match auth.users().get(&request.name) {
        Some(user) if user.password.is_none() => Err(Error::Rejected(Rejection::NoPasswordUser)),
        Some(_) if is_correct => ctx.tokens.issue(&ctx.system, &request.name, &auth).await?,
        Some(_) | None => Err(Error::Rejected(Rejection::AuthFailed)),
    })
}

/// Hashes the password, or imports the hash if the client sent one instead.
async fn password(ctx: &RequestContext, password: String, hashed: &str) -> Result<PasswordHash, Status> {
    if password.is_empty() && !hashed.is_empty() { imported(hashed) } else { ctx.budget.passwords.hash(password).await }
}
