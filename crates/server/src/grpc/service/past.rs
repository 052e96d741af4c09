//! The services `quorate.v1.Past` and `ChangeLog`: the revision at a time, the list of changes, and reads of the backup.

use super::Rpc;
use crate::grpc::context::RequestContext;
use quorate_proto::quorate_v1 as pb;
use tonic::Status;

pub async fn revision_at(ctx: &RequestContext, request: pb::RevisionAtRequest) -> Rpc<pb::RevisionAtResponse> {
    ctx.execute(request.time_millis, |keyspace, time| async move { keyspace.revision_at(time).await }).await
}

pub async fn changes(ctx: &RequestContext, request: pb::ChangesRequest) -> Rpc<pb::ChangesResponse> {
    ctx.execute(request, |keyspace, request| async move { keyspace.changes(request).await }).await
}

pub async fn archive_diff(ctx: &RequestContext, request: pb::DiffRequest) -> Rpc<pb::DiffResponse> {
    let outcome = ctx.execute(request, |keyspace, request| async move { keyspace.archive_diff(request).await }).await?;
    outcome.map_err(|refusal| Status::failed_precondition(refusal.to_string()))
}

pub async fn archive_read(ctx: &RequestContext, request: pb::ArchiveReadRequest) -> Rpc<pb::ArchiveReadResponse> {
    let outcome = ctx.execute(request, |keyspace, request| async move { keyspace.archive_read(request).await }).await?;
    outcome.map_err(|refusal| Status::failed_precondition(refusal.to_string()))
}
