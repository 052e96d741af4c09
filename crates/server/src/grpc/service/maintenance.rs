//! The Maintenance service.

use super::Rpc;
use super::stubs::maintenance_server::Maintenance;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::status::status as failure;
use crate::telemetry::metrics::Counter;
use crate::version;
use quorate_core::{Alarm, MemberId, Revision};
use quorate_node::{Downgrade, Error};
use quorate_proto::etcdserverpb as pb;
use std::time::Instant;
use tonic::{Request, Response, Status};

/// etcd's error for a malformed downgrade target.
const WRONG_VERSION: &str = "etcdserver: wrong downgrade target version format";

#[tonic::async_trait]
impl Maintenance for RequestContext {
    async fn status(&self, _: Request<pb::StatusRequest>) -> Rpc<pb::StatusResponse> {
        let header = self.node.header();
        let status = self.node.status();
        let mut errors = Vec::new();
        if status.leader.is_none() {
            errors.push(Error::NoLeader.to_string());
        }
        if self.is_early {
            errors.push(quorate_client::health::NOT_READY.to_owned());
        }
        // The trailing space is etcd's.
        errors.extend(
            status.alarms.iter().map(|alarm| format!("memberID:{} alarm:{} ", alarm.member, alarm.kind.name())),
        );
        Ok(Response::new(pb::StatusResponse {
            header: Some(convert::header(header)),
            version: version::ETCD_SERVER.to_owned(),
            db_size: status.db_size_bytes,
            leader: status.leader.map_or(0, MemberId::get),
            raft_index: status.committed_index.get(),
            raft_term: status.term.get(),
            raft_applied_index: status.applied_index.get(),
            errors,
            db_size_in_use: status.db_size_in_use_bytes,
            is_learner: status.is_learner,
            storage_version: version::of_cluster(status.versions),
            db_size_quota: status.db_quota_bytes,
            downgrade_info: Some(pb::DowngradeInfo {
                enabled: status.versions.target.is_some(),
                target_version: status.versions.target.map_or_else(String::new, version::with_patch),
            }),
        }))
    }

    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Rpc<pb::AlarmResponse> {
        use pb::alarm_request::AlarmAction;
        let request = request.into_inner();
        let kind = convert::alarm_kind(request.alarm);
        let active = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                // etcd sends this request through the log, so the response must include alarms raised earlier on any
                // member.
                let reply = self.node.alarms_linearizable().await.map_err(failure)?;
                let alarms = reply.body.into_iter().filter(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
                return Ok(Response::new(pb::AlarmResponse {
                    header: Some(convert::header(reply.header)),
                    alarms: alarms.map(convert::alarm).collect(),
                }));
            }
            Ok(AlarmAction::Activate) => true,
            Ok(AlarmAction::Deactivate) => false,
            Err(_) => return Err(Status::invalid_argument("etcdserver: invalid alarm action")),
        };
        // As in etcd, setting "no alarm" changes nothing.
        let Some(kind) = kind else {
            return Ok(Response::new(pb::AlarmResponse {
                header: Some(convert::header(self.node.header())),
                alarms: Vec::new(),
            }));
        };
        let alarm = Alarm { member: MemberId::new(request.member_id), kind };
        let reply = self.node.alarm_set(alarm, active).await.map_err(failure)?;
        Ok(Response::new(pb::AlarmResponse {
            header: Some(convert::header(reply.header)),
            alarms: reply.body.into_iter().map(convert::alarm).collect(),
        }))
    }

    /// As in etcd, the response has no header.
    async fn defragment(&self, _: Request<pb::DefragmentRequest>) -> Rpc<pb::DefragmentResponse> {
        let start = Instant::now();
        self.metrics.defragmentations_started.increment();
        // Counts the end even if the client cancels and this future is dropped.
        let _ended = CountOnDrop(&self.metrics.defragmentations_ended);
        self.node.defragment().await.map_err(failure)?;
        self.metrics.defragmentations.observe(start.elapsed());
        Ok(Response::new(pb::DefragmentResponse { header: None }))
    }

    async fn hash(&self, _: Request<pb::HashRequest>) -> Rpc<pb::HashResponse> {
        let start = Instant::now();
        let reply = self.node.hash_kv(Revision::ZERO).await.map_err(failure)?;
        self.metrics.hashes.observe(start.elapsed());
        Ok(Response::new(pb::HashResponse { header: Some(convert::header(reply.header)), hash: reply.body.hash }))
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Rpc<pb::HashKvResponse> {
        let start = Instant::now();
        let revision = Revision::new(request.into_inner().revision);
        let reply = match self.node.compaction_hash(revision).await.map_err(failure)? {
            Some(reply) => reply,
            None => self.node.hash_kv(revision).await.map_err(failure)?,
        };
        self.metrics.revision_hashes.observe(start.elapsed());
        Ok(Response::new(pb::HashKvResponse {
            header: Some(convert::header(reply.header)),
            hash: reply.body.hash,
            compact_revision: compact_revision(reply.body.compact_revision),
            hash_revision: reply.body.hash_revision.get(),
        }))
    }

    /// As in etcd, the response has no header.
    async fn move_leader(&self, request: Request<pb::MoveLeaderRequest>) -> Rpc<pb::MoveLeaderResponse> {
        self.node.move_leader(MemberId::new(request.into_inner().target_id)).await.map_err(failure)?;
        Ok(Response::new(pb::MoveLeaderResponse { header: None }))
    }

    async fn downgrade(&self, request: Request<pb::DowngradeRequest>) -> Rpc<pb::DowngradeResponse> {
        use pb::downgrade_request::DowngradeAction;
        let request = request.into_inner();
        let target = || version::parse(&request.version).ok_or_else(|| Status::invalid_argument(WRONG_VERSION));
        let downgrade = match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Validate) => Downgrade::Validate(target()?),
            Ok(DowngradeAction::Enable) => Downgrade::Enable(target()?),
            Ok(DowngradeAction::Cancel) => Downgrade::Cancel,
            Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
        };
        let reply = self.node.downgrade(downgrade).await.map_err(failure)?;
        Ok(Response::new(pb::DowngradeResponse {
            header: Some(convert::header(reply.header)),
            version: reply.body.to_string(),
        }))
    }
}

/// Increments a counter when dropped.
struct CountOnDrop<'a>(&'a Counter);

impl Drop for CountOnDrop<'_> {
    fn drop(&mut self) {
        self.0.increment();
    }
}

/// etcd reports -1 if nothing has been compacted yet.
fn compact_revision(revision: Revision) -> i64 {
    if revision == Revision::ZERO { -1 } else { revision.get() }
}
