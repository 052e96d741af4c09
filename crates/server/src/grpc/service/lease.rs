//! The Lease service.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::request::limits::Limit;
use crate::request::status::status;
use quorate_core::LeaseId;
use quorate_proto::etcdserverpb as pb;

pub async fn lease_grant(ctx: &RequestContext, request: pb::LeaseGrantRequest) -> Rpc<pb::LeaseGrantResponse> {
    // The count may miss grants in flight, but the request limit caps their number.
    if ctx.keyspace().lease_count() >= ctx.leases_max {
        return Err(Limit::Leases.rejection());
    }
    let reply = ctx.keyspace().lease_grant(LeaseId::new(request.id), request.ttl).await.map_err(status)?;
    let (id, ttl) = reply.body;
    Ok(pb::LeaseGrantResponse { header: Some(convert::header(reply.header)), id: id.get(), ttl, error: String::new() })
}

pub async fn lease_revoke(ctx: &RequestContext, request: pb::LeaseRevokeRequest) -> Rpc<pb::LeaseRevokeResponse> {
    let reply =
        ctx.execute(LeaseId::new(request.id), |keyspace, id| async move { keyspace.lease_revoke(id).await }).await?;
    Ok(pb::LeaseRevokeResponse { header: Some(convert::header(reply.header)) })
}

pub async fn lease_time_to_live(
    ctx: &RequestContext,
    request: pb::LeaseTimeToLiveRequest,
) -> Rpc<pb::LeaseTimeToLiveResponse> {
    let lease = LeaseId::new(request.id);
    let reply = ctx
        .execute(lease, |keyspace, lease| async move { keyspace.lease_time_to_live(lease, request.keys).await })
        .await?;
    Ok(convert::lease_time_to_live(reply))
}

pub async fn lease_leases(ctx: &RequestContext, _: pb::LeaseLeasesRequest) -> Rpc<pb::LeaseLeasesResponse> {
    let reply = ctx.execute((), |keyspace, ()| async move { keyspace.leases().await }).await?;
    Ok(pb::LeaseLeasesResponse {
        header: Some(convert::header(reply.header)),
        leases: reply.body.into_iter().map(|id| pb::LeaseStatus { id: id.get() }).collect(),
    })
}
