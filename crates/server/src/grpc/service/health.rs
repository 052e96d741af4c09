//! The standard gRPC health service. As in etcd, the service name is "". `Check` also takes [`VOTER_SERVICE`].
//!
//! In the default keyspace it is serving as long as the process runs, also as in etcd. A named keyspace is serving
//! while the replica that executes its calls has a leader and no CORRUPT alarm. The check never waits for a quorum,
//! because the Rust client makes it on every new connection.
//!
//! tonic-health is not used because its `Watch` fails for an unknown service, where the protocol and etcd report
//! `SERVICE_UNKNOWN`.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, Refusal, ResponseStream, body};
use crate::transport::Body;
use quorate_client::VOTER_SERVICE;
use quorate_core::AlarmKind;
use quorate_node::DEFAULT_KEYSPACE;
use quorate_proto::health as pb;
use quorate_proto::health::health_check_response::ServingStatus;
use std::time::Duration;
use tonic::Status;

/// How often `Watch` checks a named keyspace.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

pub async fn check(ctx: &RequestContext, request: pb::HealthCheckRequest) -> Rpc<pb::HealthCheckResponse> {
    let status = match request.service.as_str() {
        VOTER_SERVICE if ctx.system.rejects_as_learner() => ServingStatus::NotServing,
        "" | VOTER_SERVICE => serving_status(ctx)?,
        _ => return Err(Status::not_found("unknown service")),
    };
    Ok(pb::HealthCheckResponse { status: status as i32 })
}

/// Fails once the replica has stopped serving, so that the client's next call is routed to another.
fn serving_status(ctx: &RequestContext) -> Result<ServingStatus, Status> {
    let node = &ctx.system;
    if node.keyspace_name() == DEFAULT_KEYSPACE {
        return Ok(ServingStatus::Serving);
    }
    if !node.is_replica_serving() {
        return Err(crate::request::status::status(quorate_node::Error::Stopped));
    }
    let is_corrupt = node.alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);
    let works = node.has_leader() && !node.is_stalled() && !is_corrupt;
    Ok(if works { ServingStatus::Serving } else { ServingStatus::NotServing })
}

/// Sends the serving status, and again whenever it changes.
pub async fn watch(session: Session, request: pb::HealthCheckRequest) -> Result<Body, Refusal> {
    Ok(body(HealthResponses { session, is_known_service: request.service.is_empty(), sent: None }))
}

struct HealthResponses {
    session: Session,
    is_known_service: bool,
    sent: Option<ServingStatus>,
}

impl ResponseStream for HealthResponses {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        let Session { ctx, end, .. } = &mut self.session;
        let can_change = self.is_known_service && ctx.system.keyspace_name() != DEFAULT_KEYSPACE;
        loop {
            let status = if self.is_known_service { serving_status(ctx)? } else { ServingStatus::ServiceUnknown };
            if self.sent.replace(status) != Some(status) {
                out.push(&pb::HealthCheckResponse { status: status as i32 });
                return Ok(true);
            }
            tokio::select! {
                biased;
                failure = end.reached(ctx) => return Err(failure),
                () = tokio::time::sleep(WATCH_INTERVAL), if can_change => {}
            }
        }
    }
}
