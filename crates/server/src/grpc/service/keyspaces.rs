//! The `quorate.v1.Keyspaces` service.

use super::Rpc;
use super::keyspace_guard::{Change, Trashed};
use crate::grpc::context::RequestContext;
use crate::request::status::{keyspace_status, rejected};
use quorate_core::auth::PasswordHash;
use quorate_core::{MemberId, Rejection};
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceError};
use quorate_proto::quorate_v1 as pb;
use rand::distr::{Alphanumeric, SampleString};
use tonic::Status;

/// The length of a generated password, which gives 142 bits of entropy.
const PASSWORD_CHARS: usize = 24;

pub async fn keyspace_create(
    ctx: &RequestContext,
    request: pb::KeyspaceCreateRequest,
) -> Rpc<pb::KeyspaceCreateResponse> {
    let pb::KeyspaceCreateRequest { name, settings, root_password, .. } = request;
    let settings = ctx.checked(settings)?;
    let mut response = pb::KeyspaceCreateResponse::default();
    let (hash, generated) = ctx.root_password(root_password, &settings).await?;
    response.root_password = generated;
    response.keyspace = Some(ctx.node.create_keyspace(&name, settings, hash).await.map_err(keyspace_status)?);
    Ok(response)
}

pub async fn keyspace_update(
    ctx: &RequestContext,
    request: pb::KeyspaceUpdateRequest,
) -> Rpc<pb::KeyspaceUpdateResponse> {
    let settings = request.settings.unwrap_or_default();
    let mut only_quota = pb::KeyspaceSettings::default();
    only_quota.quota_bytes = settings.quota_bytes;
    // A script may set the quota after a restore, without knowing the passwords in the backup.
    let manager = if settings == only_quota && ctx.node.keyspace_name() == DEFAULT_KEYSPACE {
        ctx.node.clone()
    } else {
        ctx.manager_of(&request.name, Change::Manage).await?
    };
    let updated = manager.update_keyspace_with_id(&request.name, request.cluster_id, ctx.validated(settings)?).await;
    let mut response = pb::KeyspaceUpdateResponse::default();
    response.keyspace = Some(updated.map_err(keyspace_status)?);
    Ok(response)
}

pub async fn keyspace_delete(
    ctx: &RequestContext,
    request: pb::KeyspaceDeleteRequest,
) -> Rpc<pb::KeyspaceDeleteResponse> {
    let manager = ctx.manager_of(&request.name, Change::Manage).await?;
    // Without a running keyspace of that name, a purge erases the deleted ones.
    if request.purge() && matches!(manager.in_keyspace(&request.name), Err(KeyspaceError::NotFound(_))) {
        ctx.check_trashed(Trashed::Named(&request.name)).await?;
    }
    manager.delete_keyspace_with(request).await.map_err(keyspace_status)
}

pub async fn keyspace_list(ctx: &RequestContext, request: pb::KeyspaceListRequest) -> Rpc<pb::KeyspaceListResponse> {
    if !request.new_names.is_empty() {
        ctx.node.check_new_keyspace_names(&request.new_names).await.map_err(keyspace_status)?;
    }
    let keyspaces = match request.name.as_str() {
        "" => ctx.node.keyspaces().await,
        name => ctx.node.keyspace_status(name).await.map(|status| vec![status]),
    };
    let mut response = pb::KeyspaceListResponse::default();
    response.keyspaces = keyspaces.map_err(keyspace_status)?;
    Ok(response)
}

pub async fn member_drain(ctx: &RequestContext, request: pb::MemberDrainRequest) -> Rpc<pb::MemberDrainResponse> {
    let progress = ctx.node.set_draining(MemberId::new(request.member_id), !request.cancel).await;
    progress.map_err(keyspace_status)
}

impl RequestContext {
    /// Hashes the root password of a new keyspace. If there is none and one is needed, generates and returns it.
    pub(super) async fn root_password(
        &self,
        given: String,
        settings: &pb::KeyspaceSettings,
    ) -> Result<(Option<PasswordHash>, String), Status> {
        if !given.is_empty() {
            return Ok((Some(self.budget.passwords.hash(given).await?), String::new()));
        }
        if settings.open() || !self.system.auth().enabled() {
            return Ok((None, String::new()));
        }
        let generated = Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
        Ok((Some(self.budget.passwords.hash(generated.clone()).await?), generated))
    }

    /// Validates what the node cannot, once the caller is known to be allowed.
    pub(super) fn checked(&self, settings: Option<pb::KeyspaceSettings>) -> Result<pb::KeyspaceSettings, Status> {
        if self.node.keyspace_name() != DEFAULT_KEYSPACE {
            return Err(rejected(Rejection::PermissionDenied));
        }
        self.validated(settings.unwrap_or_default())
    }

    fn validated(&self, settings: pb::KeyspaceSettings) -> Result<pb::KeyspaceSettings, Status> {
        if !settings.backup_url().is_empty() {
            check_backup_url(settings.backup_url())
                .map_err(|why| Status::invalid_argument(format!("quorate: invalid backup URL: {why}")))?;
        }
        let asks_for_certificates = self.security.clients.as_ref().is_some_and(|tls| tls.requires_certificates());
        if !settings.client_ca().is_empty() && !asks_for_certificates {
            let text = "quorate: a client CA has no effect unless the members run with TLS and --client-cert-auth";
            return Err(Status::failed_precondition(text));
        }
        Ok(settings)
    }
}

#[cfg(feature = "backup")]
fn check_backup_url(url: &str) -> Result<(), String> {
    let url = url.parse::<quorate_backup::BackupUrl>().map_err(|error| error.to_string())?;
    quorate_backup::BackupOptions::new(url).check().map_err(|error| error.to_string())
}

#[cfg(not(feature = "backup"))]
fn check_backup_url(_: &str) -> Result<(), String> {
    Err("this server was built without the `backup` feature".into())
}
