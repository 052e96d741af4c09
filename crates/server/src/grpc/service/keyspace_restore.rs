//! The KeyspaceRestore stream. The first response accepts the restore, and the second reports its result.

use super::keyspace_guard::Change;
use crate::grpc::decode;
use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, ResponseStream, body};
use crate::request::method::Method;
use crate::request::status::keyspace_status;
use crate::telemetry::audit::outcome;
use crate::transport::Body;
use bytes::Bytes;
use quorate_node::{KeyspaceRestore, KeyspaceUpload, Replaced};
use quorate_proto::quorate_v1::{KeyspaceRestoreRequest, KeyspaceRestoreResponse};
use std::sync::Arc;
use tonic::Status;

pub fn keyspace_restore(session: Session) -> Body {
    body(Restore { session, stage: Stage::Starting })
}

struct Restore {
    session: Session,
    stage: Stage,
}

enum Stage {
    Starting,
    /// With the first request, for the audit log.
    Accepted(Box<Accepted>, Bytes),
    Done,
}

struct Accepted {
    upload: KeyspaceUpload,
    /// Empty if the client gave a password, or none is needed.
    generated_password: String,
}

impl Restore {
    /// A client that is dropped may close its side cleanly, so only `is_last` ends the file.
    async fn next_message(&mut self) -> Result<Bytes, Status> {
        let message = self.session.next_request().await?;
        let message = message.ok_or_else(|| Status::invalid_argument("quorate: the upload ended before `is_last`"))?;
        self.session.tracker.received(&message);
        Ok(message)
    }

    async fn accept(&mut self, message: Bytes) -> Result<Accepted, Status> {
        let request: KeyspaceRestoreRequest = decode(message)?;
        let Some(start) = request.start.filter(|_| request.data.is_empty() && !request.is_last) else {
            return Err(Status::invalid_argument("quorate: the first request must have `start` and nothing else"));
        };
        let ctx = &self.session.ctx;
        let mut restore = KeyspaceRestore::default();
        restore.settings = ctx.checked(start.settings)?;
        restore.revision_bump = start.revision_bump;
        restore.skip_hash_check = start.skip_hash_check;
        restore.may_exceed_quota = start.may_exceed_quota;
        let (hash, generated_password) = ctx.root_password(start.root_password, &restore.settings).await?;
        restore.root_password = hash;
        let upload = if start.is_migration {
            let replaced = Replaced { cluster_id: start.replaces_cluster_id, revision: start.replaces_revision };
            if replaced.cluster_id != 0 {
                ctx.manager_of(&start.name, Change::Replace).await?;
            }
            ctx.node.begin_migration(&start.name, restore, Some(replaced).filter(|it| it.cluster_id != 0)).await
        } else {
            ctx.node.begin_keyspace_restore(&start.name, restore).await
        };
        Ok(Accepted { upload: upload.map_err(keyspace_status)?, generated_password })
    }

    async fn receive(&mut self, accepted: Accepted) -> Result<KeyspaceRestoreResponse, Status> {
        let Accepted { mut upload, generated_password } = accepted;
        loop {
            let request: KeyspaceRestoreRequest = decode(self.next_message().await?)?;
            if request.start.is_some() {
                return Err(Status::invalid_argument("quorate: only the first request may have `start`"));
            }
            upload.write(&request.data).await.map_err(keyspace_status)?;
            if request.is_last {
                break;
            }
        }
        // The upload may have taken long, and this member may have missed the caller's deletion.
        self.session.ctx.outliving_token().authorize(Method::KeyspaceRestore).await?;
        let restored = tokio::select! {
            restored = upload.finish() => restored.map_err(keyspace_status)?,
            failure = self.session.end.reached(&self.session.ctx) => return Err(failure),
        };
        let mut response = KeyspaceRestoreResponse::default();
        response.keyspace = Some(restored.status);
        response.has_backup_auth = restored.has_backup_auth;
        if !restored.has_backup_auth {
            response.root_password = generated_password;
        }
        Ok(response)
    }
}

impl ResponseStream for Restore {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        let shared = Arc::clone(self.session.ctx.shared());
        let requester = self.session.tracker.requester.clone();
        let audit = shared.audit_log(Method::KeyspaceRestore);
        match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Starting => {
                let message = self.next_message().await?;
                let accepted = self.accept(message.clone()).await;
                if let Some(audit) = audit.filter(|_| accepted.is_err()) {
                    audit.record(&requester, Method::KeyspaceRestore, Some(message.clone()), outcome(&accepted)).await;
                }
                self.stage = Stage::Accepted(Box::new(accepted?), message);
                out.push(&KeyspaceRestoreResponse::default());
            }
            Stage::Accepted(accepted, message) => {
                let guard = audit.map(|audit| audit.guard(&requester, Method::KeyspaceRestore, Some(message)));
                let response = self.receive(*accepted).await;
                if let Some(guard) = guard {
                    guard.end(None, outcome(&response)).await;
                }
                out.push(&response?);
            }
            Stage::Done => return Ok(false),
        }
        Ok(true)
    }
}
