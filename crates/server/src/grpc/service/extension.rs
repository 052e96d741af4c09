//! Quorate's extensions to the etcd API.

use super::Rpc;
use super::stubs::quorate_server::Quorate;
use crate::grpc::context::RequestContext;
use crate::status::status;
use quorate_node::{MemberHealth, Work};
use quorate_proto::quorate_v1 as pb;
use tonic::{Request, Response};

#[tonic::async_trait]
impl Quorate for RequestContext {
    async fn cluster_health(&self, _: Request<pb::ClusterHealthRequest>) -> Rpc<pb::ClusterHealthResponse> {
        let members = self.node.cluster_health().await.map_err(status)?;
        Ok(Response::new(pb::ClusterHealthResponse {
            cluster_id: self.node.cluster_id().get(),
            member_id: self.node.member_id().get(),
            members: members.into_iter().map(member).collect(),
            // They name the listeners of other keyspaces.
            warnings: if self.is_tenant() { Vec::new() } else { self.security.warnings() },
        }))
    }

    async fn maintenance_progress(
        &self,
        _: Request<pb::MaintenanceProgressRequest>,
    ) -> Rpc<pb::MaintenanceProgressResponse> {
        let progress = self.node.maintenance_progress();
        let work = |work: Work| pb::Work { done: work.done, total: work.total };
        Ok(Response::new(pb::MaintenanceProgressResponse {
            defragmentation: progress.defragmentation.map(work),
            compaction: progress.compaction.map(work),
        }))
    }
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
        Err(reason) => pb::MemberHealth { errors: vec![reason], ..identity },
    }
}
