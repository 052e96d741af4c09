//! The `quorate.v1.Fleet` service.

use super::Rpc;
use super::stubs::fleet_server::Fleet;
use crate::grpc::context::RequestContext;
use crate::status::keyspace_status;
use quorate_core::MemberId;
use quorate_proto::quorate_v1 as pb;
use tonic::{Request, Response};

#[tonic::async_trait]
impl Fleet for RequestContext {
    async fn keyspace_recover(&self, request: Request<pb::KeyspaceRecoverRequest>) -> Rpc<pb::KeyspaceRecoverResponse> {
        self.node.recover_keyspace(request.into_inner()).await.map(Response::new).map_err(keyspace_status)
    }

    async fn scale_down(&self, request: Request<pb::ScaleDownRequest>) -> Rpc<pb::ScaleDownResponse> {
        let leaving: Vec<_> = request.into_inner().member_ids.into_iter().map(MemberId::new).collect();
        self.node.scale_down(&leaving).await.map(Response::new).map_err(keyspace_status)
    }
}
