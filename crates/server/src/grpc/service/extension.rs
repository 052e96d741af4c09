//! Quorate's extensions to the etcd API.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::request::status::status;
use quorate_node::{MemberHealth, Work};
use quorate_proto::quorate_v1 as pb;

pub async fn cluster_health(ctx: &RequestContext, _: pb::ClusterHealthRequest) -> Rpc<pb::ClusterHealthResponse> {
    let members = ctx.node.cluster_health().await.map_err(status)?;
    Ok(pb::ClusterHealthResponse {
        cluster_id: ctx.node.cluster_id().get(),
        member_id: ctx.node.member_id().get(),
        members: members.into_iter().map(member).collect(),
        // They name the listeners of other keyspaces.
        warnings: if ctx.is_tenant() { Vec::new() } else { ctx.security.warnings() },
    })
}

pub async fn maintenance_progress(
    ctx: &RequestContext,
    _: pb::MaintenanceProgressRequest,
) -> Rpc<pb::MaintenanceProgressResponse> {
    let progress = ctx.node.maintenance_progress();
    let work = |work: Work| pb::Work { done: work.done, total: work.total };
    Ok(pb::MaintenanceProgressResponse {
        defragmentation: progress.defragmentation.map(work),
        compaction: progress.compaction.map(work),
    })
}

pub fn member(health: MemberHealth) -> pb::MemberHealth {
    let identity = pb::MemberHealth {
        id: health.id.get(),
        name: health.name,
        is_learner: health.is_learner,
        ..pb::MemberHealth::default()
    };
    match health.state {
        Ok(state) => pb::MemberHealth {
            is_leader: state.is_leader,
            raft_term: state.term.get(),
            applied_index: state.applied_index.get(),
            committed_index: state.committed_index.get(),
            revision: state.revision.get(),
            compacted_revision: state.compacted.get(),
            db_size: state.db_size_bytes,
            engine: state.engine,
            errors: state.errors,
            ..identity
        },
        Err(reason) => pb::MemberHealth { errors: vec![reason.to_string()], ..identity },
    }
}
