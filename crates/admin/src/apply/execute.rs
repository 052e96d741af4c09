//! Sends the requests of a plan's steps.

use quorate_client::raw::Auth;
use quorate_client::{Client, Code, Error as ClientError};
use quorate_proto::authpb::{Permission, UserAddOptions, permission::Type};
use quorate_proto::etcdserverpb as pb;
use rand::distr::{Alphanumeric, SampleString as _};

use super::cluster::{Session, unthrottled};
use super::desired::{Access, KeyRange, Scope, Secret};
use super::error::{is_denied, is_rejected, rejection};
use super::observe::{is_unused, wait_until_ready};
use super::step::{AuthOperation, Operation, Step};
use super::{Cluster, Error, RESCUE_USER_PREFIX, ROOT};

/// Executes the steps of one round.
pub(super) struct Executor<'a> {
    cluster: &'a Cluster,
    top: &'a Scope,
    /// The keyspace of the previous step, and its session. Steps are grouped by keyspace.
    session: Option<(String, Session)>,
}

impl<'a> Executor<'a> {
    pub fn new(cluster: &'a Cluster, top: &'a Scope) -> Self {
        Self { cluster, top, session: None }
    }

    /// Returns `false` if another run has already made the change.
    pub async fn run(&mut self, step: &Step<'_>) -> Result<bool, Error> {
        let cluster = self.cluster;
        let top = self.top;
        let keyspace = &step.change.keyspace;
        let name = &step.change.name;
        let failed = Error::during(format!("cannot apply \"{}\"", step.change));
        match &step.operation {
            Operation::CreateKeyspace { settings, root_password } => {
                let client = self.session(&cluster.keyspace, top).await?.client;
                let password = root_password.map(|Secret(password)| password.as_str());
                let response = client.keyspace_create(name, settings.clone().into(), password).await;
                wait_until_ready(&client, response.map_err(failed)?.keyspace.unwrap_or_default()).await?;
                Ok(true)
            }
            Operation::UpdateKeyspace { scope, settings } => {
                let client = self.session(&cluster.keyspace, top).await?.client;
                let mut updated = client.keyspace_update(name, settings.clone().into()).await;
                if updated.as_ref().is_err_and(ClientError::needs_own_root) {
                    let client = self.session(name, scope).await?.client;
                    updated = unthrottled(|| client.keyspace_update(name, settings.clone().into())).await;
                }
                updated.map_err(failed)?;
                Ok(true)
            }
            Operation::DeleteKeyspace { may_hold_data } => {
                let client = self.session(&cluster.keyspace, top).await?.client;
                delete_keyspace(&client, name, *may_hold_data).await.map_err(failed)
            }
            Operation::Auth { scope, operation } => {
                let session = self.session(keyspace, scope).await?;
                if ends_session(operation, session.user.as_ref() == Some(name)) {
                    self.session = None;
                }
                if matches!(operation, AuthOperation::EnableForCertificate) {
                    return match enable_for_certificate(cluster, keyspace, scope, &session.client).await {
                        Ok(true) => Ok(true),
                        Ok(false) => Err(Error::Refused(format!(
                            "authentication stays off in keyspace {keyspace}, because the server does not take the \
                             user from the certificate; start it with --client-cert-auth, or give root a password"
                        ))),
                        Err(error) => Err(failed(error)),
                    };
                }
                change_auth(&session.client.auth(), name, operation).await.map_err(failed)
            }
        }
    }

    async fn session(&mut self, keyspace: &str, scope: &Scope) -> Result<Session, Error> {
        if let Some((_, session)) = self.session.as_ref().filter(|(current, _)| current == keyspace) {
            return Ok(session.clone());
        }
        let session = self.cluster.log_in(keyspace, scope).await?;
        self.session = Some((keyspace.to_owned(), session.clone()));
        Ok(session)
    }
}

/// Whether the next step needs a new login. `is_own_user` says whether the operation concerns the session's user.
fn ends_session(operation: &AuthOperation<'_>, is_own_user: bool) -> bool {
    use AuthOperation::{Disable, Enable, EnableForCertificate, ReplaceUser, SetPassword};
    matches!(operation, Enable | EnableForCertificate | Disable)
        || (is_own_user && matches!(operation, SetPassword(_) | ReplaceUser { .. }))
}

async fn delete_keyspace(client: &Client, name: &str, may_hold_data: bool) -> Result<bool, ClientError> {
    // A client may have written since the plan was made. The next plan then refuses the deletion.
    if !may_hold_data && !is_unused(&client.keyspace_status(name).await?) {
        return Ok(false);
    }
    match client.keyspace_delete(name).await {
        Err(error) if error.code() == Some(Code::NotFound) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Turns authentication on when only a certificate can log in afterwards. Returns `false`, with authentication off
/// again, if the certificate is not accepted.
///
/// A server without `--client-cert-auth` ignores the common name, and no request reveals that while authentication is
/// off. So a temporary user with a random password holds the root role until the certificate has been tried.
async fn enable_for_certificate(
    cluster: &Cluster,
    keyspace: &str,
    scope: &Scope,
    client: &Client,
) -> Result<bool, ClientError> {
    let name = format!("{RESCUE_USER_PREFIX}{}", random_text(8));
    let password = Secret(random_text(32));
    let auth = client.auth();
    add_user(&auth, &name, Some(&password)).await?;
    grant_role(&auth, &name, ROOT).await?;
    // Authentication may be on even if this fails, so the certificate is tried in any case.
    let enabled = unthrottled(|| auth.auth_enable(pb::AuthEnableRequest {})).await;
    match cluster.connect_as_root(keyspace, scope, None).await {
        Ok(client) => {
            delete_user(&client.auth(), &name).await?;
            enabled.map(|_| true)
        }
        Err(error) => {
            let rescue = cluster.connect(keyspace, scope, Some((&name, &password))).await?.auth();
            unthrottled(|| rescue.auth_disable(pb::AuthDisableRequest {})).await?;
            delete_user(&auth, &name).await?;
            if is_denied(&error) { Ok(false) } else { Err(error) }
        }
    }
}

fn random_text(chars: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), chars)
}

async fn change_auth(auth: &Auth, name: &str, operation: &AuthOperation<'_>) -> Result<bool, ClientError> {
    match operation {
        AuthOperation::AddRole => {
            let request = pb::AuthRoleAddRequest { name: name.to_owned() };
            changed(unthrottled(|| auth.role_add(request.clone())).await, &[rejection::ROLE_EXISTS])
        }
        AuthOperation::DeleteRole => {
            let request = pb::AuthRoleDeleteRequest { role: name.to_owned() };
            changed(unthrottled(|| auth.role_delete(request.clone())).await, &[rejection::ROLE_NOT_FOUND])
        }
        AuthOperation::GrantPermission(range, access) => {
            let perm = Some(permission(range, *access));
            let request = pb::AuthRoleGrantPermissionRequest { name: name.to_owned(), perm };
            changed(unthrottled(|| auth.role_grant_permission(request.clone())).await, &[])
        }
        AuthOperation::RevokePermission(range) => {
            let KeyRange { key, range_end } = range.clone();
            let request = pb::AuthRoleRevokePermissionRequest { role: name.to_owned(), key, range_end };
            let result = unthrottled(|| auth.role_revoke_permission(request.clone())).await;
            changed(result, &[rejection::PERMISSION_NOT_GRANTED])
        }
        AuthOperation::AddUser(password) => add_user(auth, name, *password).await,
        AuthOperation::SetPassword(Secret(password)) => {
            let request = pb::AuthUserChangePasswordRequest {
                name: name.to_owned(),
                password: password.clone(),
                ..Default::default()
            };
            changed(unthrottled(|| auth.user_change_password(request.clone())).await, &[])
        }
        AuthOperation::ReplaceUser { password, roles } => {
            delete_user(auth, name).await?;
            add_user(auth, name, *password).await?;
            for role in roles {
                grant_role(auth, name, role).await?;
            }
            Ok(true)
        }
        AuthOperation::DeleteUser => delete_user(auth, name).await,
        AuthOperation::GrantRole(role) => grant_role(auth, name, role).await,
        AuthOperation::RevokeRole(role) => {
            let request = pb::AuthUserRevokeRoleRequest { name: name.to_owned(), role: role.clone() };
            changed(unthrottled(|| auth.user_revoke_role(request.clone())).await, &[rejection::ROLE_NOT_GRANTED])
        }
        AuthOperation::Enable | AuthOperation::EnableForCertificate => {
            changed(unthrottled(|| auth.auth_enable(pb::AuthEnableRequest {})).await, &[])
        }
        AuthOperation::Disable => changed(unthrottled(|| auth.auth_disable(pb::AuthDisableRequest {})).await, &[]),
    }
}

async fn add_user(auth: &Auth, name: &str, password: Option<&Secret>) -> Result<bool, ClientError> {
    let request = pb::AuthUserAddRequest {
        name: name.to_owned(),
        password: password.map(|Secret(password)| password.clone()).unwrap_or_default(),
        options: Some(UserAddOptions { no_password: password.is_none() }),
        ..Default::default()
    };
    changed(unthrottled(|| auth.user_add(request.clone())).await, &[rejection::USER_EXISTS])
}

async fn delete_user(auth: &Auth, name: &str) -> Result<bool, ClientError> {
    let request = pb::AuthUserDeleteRequest { name: name.to_owned() };
    changed(unthrottled(|| auth.user_delete(request.clone())).await, &[rejection::USER_NOT_FOUND])
}

async fn grant_role(auth: &Auth, name: &str, role: &str) -> Result<bool, ClientError> {
    let request = pb::AuthUserGrantRoleRequest { user: name.to_owned(), role: role.to_owned() };
    changed(unthrottled(|| auth.user_grant_role(request.clone())).await, &[])
}

/// `already_done` lists the rejections which mean that the request was not needed.
fn changed<T>(result: Result<T, ClientError>, already_done: &[&str]) -> Result<bool, ClientError> {
    match result {
        Ok(_) => Ok(true),
        Err(error) if is_rejected(&error, already_done) => Ok(false),
        Err(error) => Err(error),
    }
}

fn permission(range: &KeyRange, access: Access) -> Permission {
    let perm_type = match access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    Permission { perm_type: perm_type.into(), key: range.key.clone(), range_end: range.range_end.clone() }
}
