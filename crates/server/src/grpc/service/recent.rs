//! The `quorate.v1.Recent` service: the events and the traffic that all members remember, collected by one.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::grpc::report::is_cluster_admin;
use crate::request::status::status;
use quorate_proto::quorate_v1 as pb;

pub async fn events(ctx: &RequestContext, request: pb::EventsRequest) -> Rpc<pb::EventsResponse> {
    ctx.system.recent_events(&request, is_cluster_admin(ctx)).await.map_err(status)
}

pub async fn traffic(ctx: &RequestContext, request: pb::TrafficRequest) -> Rpc<pb::TrafficResponse> {
    ctx.system.recent_traffic(&request).await.map_err(status)
}
