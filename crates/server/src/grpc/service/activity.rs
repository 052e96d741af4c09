//! The `quorate.v1.Activity` service: the sources of the load on all members, collected by one.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::request::status::status;
use crate::telemetry::activity::combine;
use prost::Message;
use quorate_proto::quorate_v1::{TopRequest, TopResponse};

pub async fn top(ctx: &RequestContext, _: TopRequest) -> Rpc<TopResponse> {
    let mut response = ctx.budgets.activity(ctx.system.keyspace_name());
    let members = ctx.system.cluster_activity().await.map_err(status)?;
    for (member, encoded) in members.into_iter().filter(|(member, _)| member.id != ctx.system.member_id()) {
        let merged = member.state.map_err(|error| error.to_string()).and_then(|_| {
            let encoded = encoded.ok_or("it is starting, or runs a version that does not count its load")?;
            response.merge(encoded).map_err(|error| error.to_string())
        });
        if let Err(reason) = merged {
            let name = if member.name.is_empty() { format!("{:x}", member.id.get()) } else { member.name };
            response.problems.push(format!("member {name} is left out: {reason}"));
        }
    }
    combine(&mut response);
    Ok(response)
}
