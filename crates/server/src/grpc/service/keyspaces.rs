//! The `quorate.v1.Keyspaces` service.

use super::Rpc;
use super::stubs::keyspaces_server::Keyspaces;
use crate::grpc::context::RequestContext;
use crate::status::{keyspace_status, rejected};
use quorate_core::auth::PasswordHash;
use quorate_core::{MemberId, Rejection};
use quorate_node::DEFAULT_KEYSPACE;
use quorate_proto::quorate_v1 as pb;
use rand::distr::{Alphanumeric, SampleString};
use tonic::{Request, Response, Status};

/// The length of a generated password, which gives 142 bits of entropy.
const PASSWORD_CHARS: usize = 24;

#[tonic::async_trait]
impl Keyspaces for RequestContext {
    async fn keyspace_create(&self, request: Request<pb::KeyspaceCreateRequest>) -> Rpc<pb::KeyspaceCreateResponse> {
        let pb::KeyspaceCreateRequest { name, settings, root_password, .. } = request.into_inner();
        let settings = self.checked(settings)?;
        let mut response = pb::KeyspaceCreateResponse::default();
        let (hash, generated) = self.root_password(root_password).await?;
        response.root_password = generated;
        response.keyspace = Some(self.node.create_keyspace(&name, settings, hash).await.map_err(keyspace_status)?);
        Ok(Response::new(response))
    }

    async fn keyspace_update(&self, request: Request<pb::KeyspaceUpdateRequest>) -> Rpc<pb::KeyspaceUpdateResponse> {
        let request = request.into_inner();
        let updated = self.node.update_keyspace(&request.name, self.checked(request.settings)?).await;
        let mut response = pb::KeyspaceUpdateResponse::default();
        response.keyspace = Some(updated.map_err(keyspace_status)?);
        Ok(Response::new(response))
    }

    async fn keyspace_delete(&self, request: Request<pb::KeyspaceDeleteRequest>) -> Rpc<pb::KeyspaceDeleteResponse> {
        self.node.delete_keyspace(&request.into_inner().name).await.map_err(keyspace_status)?;
        Ok(Response::new(pb::KeyspaceDeleteResponse::default()))
    }

    async fn keyspace_list(&self, request: Request<pb::KeyspaceListRequest>) -> Rpc<pb::KeyspaceListResponse> {
        let keyspaces = match request.into_inner().name.as_str() {
            "" => self.node.keyspaces().await,
            name => self.node.keyspace_status(name).await.map(|status| vec![status]),
        };
        let mut response = pb::KeyspaceListResponse::default();
        response.keyspaces = keyspaces.map_err(keyspace_status)?;
        Ok(Response::new(response))
    }

    async fn member_drain(&self, request: Request<pb::MemberDrainRequest>) -> Rpc<pb::MemberDrainResponse> {
        let request = request.into_inner();
        let progress = self.node.set_draining(MemberId::new(request.member_id), !request.cancel).await;
        progress.map(Response::new).map_err(keyspace_status)
    }
}

impl RequestContext {
    /// Hashes the root password of a new keyspace. If there is none and one is needed, generates and returns it.
    pub(super) async fn root_password(&self, given: String) -> Result<(Option<PasswordHash>, String), Status> {
        if !given.is_empty() {
            return Ok((Some(self.budget.passwords.hash(given).await?), String::new()));
        }
        if !self.system.auth().enabled() {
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
        let settings = settings.unwrap_or_default();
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
