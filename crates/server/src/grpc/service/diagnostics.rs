//! The `quorate.v1.Diagnostics` service, which reports on this member only.

use super::Rpc;
use super::stubs::diagnostics_server::Diagnostics;
use crate::grpc::context::RequestContext;
use crate::grpc::report;
use crate::status::status;
use quorate_proto::quorate_v1 as pb;
use tonic::{Request, Response};

#[tonic::async_trait]
impl Diagnostics for RequestContext {
    async fn member_zone(&self, _: Request<pb::MemberZoneRequest>) -> Rpc<pb::MemberZoneResponse> {
        let id = self.node.member_id();
        let members = self.node.members(false).await.map_err(status)?.body;
        let mut response = pb::MemberZoneResponse::default();
        response.member_id = id.get();
        response.zone = self.node.zone().unwrap_or_default().to_owned();
        response.is_learner = members.iter().any(|member| member.id == id && member.is_learner);
        Ok(Response::new(response))
    }

    async fn member_report(&self, _: Request<pb::MemberReportRequest>) -> Rpc<pb::MemberReportResponse> {
        report::collect(self).await.map(Response::new)
    }
}
