//! The `quorate.v1.Fleet` service.

use super::Rpc;
use super::keyspace_guard::Change;
use crate::grpc::context::RequestContext;
use crate::request::status::keyspace_status;
use quorate_core::MemberId;
use quorate_proto::quorate_v1 as pb;

pub async fn keyspace_recover(
    ctx: &RequestContext,
    request: pb::KeyspaceRecoverRequest,
) -> Rpc<pb::KeyspaceRecoverResponse> {
    let manager =
        if request.dry_run { ctx.node.clone() } else { ctx.manager_of(&request.name, Change::Recover).await? };
    manager.recover_keyspace(request).await.map_err(keyspace_status)
}

pub async fn scale_down(ctx: &RequestContext, request: pb::ScaleDownRequest) -> Rpc<pb::ScaleDownResponse> {
    let leaving: Vec<_> = request.member_ids.into_iter().map(MemberId::new).collect();
    ctx.node.scale_down(&leaving).await.map_err(keyspace_status)
}
