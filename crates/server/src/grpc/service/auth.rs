//! The Auth service: users, roles, permissions, tokens.

use super::Rpc;
use super::stubs::auth_server::Auth;
use crate::auth::imported;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::status::{rejected, status};
use quorate_core::auth::PasswordHash;
use quorate_core::{AuthCommand, Rejection};
use quorate_node::{Error, Header};
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status};

/// Maximum login attempts. A login is retried if the password changes during verification.
const LOGIN_ATTEMPTS: usize = 3;

async fn change(ctx: &RequestContext, command: AuthCommand) -> Result<Option<pb::ResponseHeader>, Status> {
    let reply = ctx.node.auth_change(command).await.map_err(status)?;
    Ok(Some(convert::header(reply.header)))
}

#[tonic::async_trait]
impl Auth for RequestContext {
    async fn auth_enable(&self, _: Request<pb::AuthEnableRequest>) -> Rpc<pb::AuthEnableResponse> {
        Ok(Response::new(pb::AuthEnableResponse { header: change(self, AuthCommand::Enable).await? }))
    }

    async fn auth_disable(&self, _: Request<pb::AuthDisableRequest>) -> Rpc<pb::AuthDisableResponse> {
        Ok(Response::new(pb::AuthDisableResponse { header: change(self, AuthCommand::Disable).await? }))
    }

    async fn auth_status(&self, _: Request<pb::AuthStatusRequest>) -> Rpc<pb::AuthStatusResponse> {
        let reply = self.system.auth_linearizable().await.map_err(status)?;
        Ok(Response::new(pb::AuthStatusResponse {
            header: Some(convert::header(reply.header)),
            enabled: reply.body.enabled(),
            auth_revision: reply.body.revision(),
        }))
    }

    async fn authenticate(&self, request: Request<pb::AuthenticateRequest>) -> Rpc<pb::AuthenticateResponse> {
        let request = request.into_inner();
        // Linearizable, so that a client that just enabled authentication through another member can log in here.
        let auth = self.system.auth_linearizable().await.map_err(status)?;
        if !auth.body.enabled() {
            return Err(rejected(Rejection::AuthNotEnabled));
        }
        let mut outcome = Err(Error::Rejected(Rejection::AuthOldRevision));
        for _ in 0..LOGIN_ATTEMPTS {
            outcome = login(self, &request).await?;
            if !matches!(outcome, Err(Error::Rejected(Rejection::AuthOldRevision))) {
                break;
            }
        }
        match outcome {
            Ok((header, token)) => {
                self.metrics.logins.increment();
                Ok(Response::new(pb::AuthenticateResponse { header: Some(convert::header(header)), token }))
            }
            Err(error) => {
                self.metrics.logins_failed.increment();
                Err(status(error))
            }
        }
    }

    async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> Rpc<pb::AuthUserAddResponse> {
        let request = request.into_inner();
        if request.name.is_empty() {
            return Err(rejected(Rejection::UserEmpty));
        }
        let no_password = request.options.is_some_and(|options| options.no_password);
        let password =
            if no_password { None } else { Some(password(self, request.password, &request.hashed_password).await?) };
        Ok(Response::new(pb::AuthUserAddResponse {
            header: change(self, AuthCommand::UserAdd { user: request.name, password }).await?,
        }))
    }

    async fn user_delete(&self, request: Request<pb::AuthUserDeleteRequest>) -> Rpc<pb::AuthUserDeleteResponse> {
        Ok(Response::new(pb::AuthUserDeleteResponse {
            header: change(self, AuthCommand::UserDelete { user: request.into_inner().name }).await?,
        }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Rpc<pb::AuthUserChangePasswordResponse> {
        let request = request.into_inner();
        let password = password(self, request.password, &request.hashed_password).await?;
        let command = AuthCommand::UserChangePassword { user: request.name, password };
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header: change(self, command).await? }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Rpc<pb::AuthUserGrantRoleResponse> {
        let request = request.into_inner();
        let command = AuthCommand::UserGrantRole { user: request.user, role: request.role };
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header: change(self, command).await? }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Rpc<pb::AuthUserRevokeRoleResponse> {
        let request = request.into_inner();
        let command = AuthCommand::UserRevokeRole { user: request.name, role: request.role };
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header: change(self, command).await? }))
    }

    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Rpc<pb::AuthUserGetResponse> {
        let request = request.into_inner();
        let reply = self.node.auth_linearizable().await.map_err(status)?;
        reply.body.check_user_get(self.node.caller(), &request.name).map_err(rejected)?;
        match reply.body.users().get(&request.name) {
            Some(user) => Ok(Response::new(pb::AuthUserGetResponse {
                header: Some(convert::header(reply.header)),
                roles: user.roles.iter().cloned().collect(),
            })),
            None => Err(rejected(Rejection::UserNotFound)),
        }
    }

    async fn user_list(&self, _: Request<pb::AuthUserListRequest>) -> Rpc<pb::AuthUserListResponse> {
        let reply = self.node.auth_linearizable().await.map_err(status)?;
        reply.body.check_root(self.node.caller()).map_err(rejected)?;
        Ok(Response::new(pb::AuthUserListResponse {
            header: Some(convert::header(reply.header)),
            users: reply.body.users().keys().cloned().collect(),
        }))
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> Rpc<pb::AuthRoleAddResponse> {
        Ok(Response::new(pb::AuthRoleAddResponse {
            header: change(self, AuthCommand::RoleAdd { role: request.into_inner().name }).await?,
        }))
    }

    async fn role_delete(&self, request: Request<pb::AuthRoleDeleteRequest>) -> Rpc<pb::AuthRoleDeleteResponse> {
        Ok(Response::new(pb::AuthRoleDeleteResponse {
            header: change(self, AuthCommand::RoleDelete { role: request.into_inner().role }).await?,
        }))
    }

    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Rpc<pb::AuthRoleGetResponse> {
        let request = request.into_inner();
        let reply = self.node.auth_linearizable().await.map_err(status)?;
        reply.body.check_role_get(self.node.caller(), &request.role).map_err(rejected)?;
        match reply.body.roles().get(&request.role) {
            Some(role) => Ok(Response::new(pb::AuthRoleGetResponse {
                header: Some(convert::header(reply.header)),
                perm: convert::permissions(&request.role, role),
            })),
            None => Err(rejected(Rejection::RoleNotFound)),
        }
    }

    async fn role_list(&self, _: Request<pb::AuthRoleListRequest>) -> Rpc<pb::AuthRoleListResponse> {
        let reply = self.node.auth_linearizable().await.map_err(status)?;
        reply.body.check_root(self.node.caller()).map_err(rejected)?;
        Ok(Response::new(pb::AuthRoleListResponse {
            header: Some(convert::header(reply.header)),
            roles: reply.body.roles().keys().cloned().collect(),
        }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Rpc<pb::AuthRoleGrantPermissionResponse> {
        let request = request.into_inner();
        let permission = request.perm.ok_or_else(|| rejected(Rejection::PermissionNotGiven))?;
        let permission = convert::permission(permission)?;
        let command = AuthCommand::RoleGrantPermission { role: request.name, permission };
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header: change(self, command).await? }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Rpc<pb::AuthRoleRevokePermissionResponse> {
        let request = request.into_inner();
        let range = quorate_core::KeyRange::from_wire(request.key, request.range_end);
        let command = AuthCommand::RoleRevokePermission { role: request.role, range };
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header: change(self, command).await? }))
    }
}

/// Verifies the password, even for an unknown user, and issues a token.
async fn login(
    ctx: &RequestContext,
    request: &pb::AuthenticateRequest,
) -> Result<Result<(Header, String), Error>, Status> {
    let auth = ctx.system.auth();
    let user = auth.users().get(&request.name);
    let hash = user.and_then(|user| user.password.clone());
    let is_correct = ctx.budget.passwords.verify(hash, request.password.clone()).await?;
    Ok(match user {
        Some(user) if user.password.is_none() => Err(Error::Rejected(Rejection::NoPasswordUser)),
        Some(_) if is_correct => ctx.tokens.issue(&ctx.system, &request.name, &auth).await?,
        Some(_) | None => Err(Error::Rejected(Rejection::AuthFailed)),
    })
}

/// Hashes the password, or imports the hash if the client sent one instead.
async fn password(ctx: &RequestContext, password: String, hashed: &str) -> Result<PasswordHash, Status> {
    if password.is_empty() && !hashed.is_empty() { imported(hashed) } else { ctx.budget.passwords.hash(password).await }
}
