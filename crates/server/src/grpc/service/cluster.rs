//! The Cluster service.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::request::status::status;
use quorate_core::MemberId;
use quorate_proto::etcdserverpb as pb;
use std::time::Duration;
use tokio::time::Instant;

/// The part of a call's deadline that is kept for the removal itself, or half if that is less.
const REMOVAL_RESERVE: Duration = Duration::from_secs(3);

pub async fn member_list(ctx: &RequestContext, request: pb::MemberListRequest) -> Rpc<pb::MemberListResponse> {
    let reply = ctx.members(request.linearizable).await.map_err(status)?;
    Ok(pb::MemberListResponse {
        header: Some(convert::cluster_header(reply.header)),
        members: convert::members(reply.body),
    })
}

pub async fn member_add(ctx: &RequestContext, request: pb::MemberAddRequest) -> Rpc<pb::MemberAddResponse> {
    let reply = ctx.node.member_add(request.peer_urls, request.is_learner).await.map_err(status)?;
    let (member, members) = reply.body;
    Ok(pb::MemberAddResponse {
        header: Some(convert::cluster_header(reply.header)),
        member: Some(convert::member(member)),
        members: convert::members(members),
    })
}

pub async fn member_remove(ctx: &RequestContext, request: pb::MemberRemoveRequest) -> Rpc<pb::MemberRemoveResponse> {
    let id = MemberId::new(request.id);
    // A short deadline cuts the member's drain delay short, so that the call does not fail because of it.
    let remaining = ctx.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
    let limit = remaining - REMOVAL_RESERVE.min(remaining / 2);
    if let Ok(drained) = tokio::time::timeout(limit, ctx.node.drain_before_removal(id)).await {
        drained.map_err(status)?;
    }
    let reply = ctx.node.member_remove(id).await.map_err(status)?;
    Ok(pb::MemberRemoveResponse {
        header: Some(convert::cluster_header(reply.header)),
        members: convert::members(reply.body),
    })
}

pub async fn member_update(ctx: &RequestContext, request: pb::MemberUpdateRequest) -> Rpc<pb::MemberUpdateResponse> {
    let reply = ctx.node.member_update(MemberId::new(request.id), request.peer_urls).await.map_err(status)?;
    Ok(pb::MemberUpdateResponse {
        header: Some(convert::cluster_header(reply.header)),
        members: convert::members(reply.body),
    })
}

pub async fn member_promote(ctx: &RequestContext, request: pb::MemberPromoteRequest) -> Rpc<pb::MemberPromoteResponse> {
    let reply = ctx.node.member_promote(MemberId::new(request.id)).await.map_err(status)?;
    Ok(pb::MemberPromoteResponse {
        header: Some(convert::cluster_header(reply.header)),
        members: convert::members(reply.body),
    })
}
