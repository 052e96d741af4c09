//! The `quorate.v1.Diagnostics` service, which reports on this member only.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::grpc::report;
use crate::request::status::status;
use quorate_proto::quorate_v1 as pb;

pub async fn member_zone(ctx: &RequestContext, _: pb::MemberZoneRequest) -> Rpc<pb::MemberZoneResponse> {
    let id = ctx.node.member_id();
    let members = ctx.node.members(false).await.map_err(status)?.body;
    let mut response = pb::MemberZoneResponse::default();
    response.member_id = id.get();
    response.zone = ctx.node.zone().unwrap_or_default().to_owned();
    response.is_learner = members.iter().any(|member| member.id == id && member.is_learner);
    Ok(response)
}

pub async fn member_report(ctx: &RequestContext, _: pb::MemberReportRequest) -> Rpc<pb::MemberReportResponse> {
    report::collect(ctx).await
}
