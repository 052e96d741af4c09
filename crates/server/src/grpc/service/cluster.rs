//! The Cluster service.

use super::Rpc;
use super::stubs::cluster_server::Cluster;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::status::status;
use quorate_core::MemberId;
use quorate_proto::etcdserverpb as pb;
use tonic::{Request, Response};

#[tonic::async_trait]
impl Cluster for RequestContext {
    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Rpc<pb::MemberListResponse> {
        let reply = self.members(request.into_inner().linearizable).await.map_err(status)?;
        Ok(Response::new(pb::MemberListResponse {
            header: Some(convert::cluster_header(reply.header)),
            members: convert::members(reply.body),
        }))
    }

    async fn member_add(&self, request: Request<pb::MemberAddRequest>) -> Rpc<pb::MemberAddResponse> {
        let request = request.into_inner();
        let reply = self.node.member_add(request.peer_urls, request.is_learner).await.map_err(status)?;
        let (member, members) = reply.body;
        Ok(Response::new(pb::MemberAddResponse {
            header: Some(convert::cluster_header(reply.header)),
            member: Some(convert::member(member)),
            members: convert::members(members),
        }))
    }

    async fn member_remove(&self, request: Request<pb::MemberRemoveRequest>) -> Rpc<pb::MemberRemoveResponse> {
        let reply = self.node.member_remove(MemberId::new(request.into_inner().id)).await.map_err(status)?;
        Ok(Response::new(pb::MemberRemoveResponse {
            header: Some(convert::cluster_header(reply.header)),
            members: convert::members(reply.body),
        }))
    }

    async fn member_update(&self, request: Request<pb::MemberUpdateRequest>) -> Rpc<pb::MemberUpdateResponse> {
        let request = request.into_inner();
        let reply = self.node.member_update(MemberId::new(request.id), request.peer_urls).await.map_err(status)?;
        Ok(Response::new(pb::MemberUpdateResponse {
            header: Some(convert::cluster_header(reply.header)),
            members: convert::members(reply.body),
        }))
    }

    async fn member_promote(&self, request: Request<pb::MemberPromoteRequest>) -> Rpc<pb::MemberPromoteResponse> {
        let reply = self.node.member_promote(MemberId::new(request.into_inner().id)).await.map_err(status)?;
        Ok(Response::new(pb::MemberPromoteResponse {
            header: Some(convert::cluster_header(reply.header)),
            members: convert::members(reply.body),
        }))
    }
}
