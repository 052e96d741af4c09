//! The Maintenance service.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::request::status::status as failure;
use crate::telemetry::metrics::Counter;
use crate::version;
use quorate_core::{Alarm, MemberId, Revision};
use quorate_node::{Downgrade, Error};
use quorate_proto::etcdserverpb as pb;
use std::time::Instant;
use tonic::Status;

/// etcd's error for a malformed downgrade target.
const WRONG_VERSION: &str = "etcdserver: wrong downgrade target version format";

pub async fn member_status(ctx: &RequestContext, _: pb::StatusRequest) -> Rpc<pb::StatusResponse> {
    let header = ctx.keyspace().header();
    let status = ctx.node.status();
    let mut errors = Vec::new();
    if status.leader.is_none() {
        errors.push(Error::NoLeader.to_string());
    }
    if ctx.is_early {
        errors.push(quorate_client::health::NOT_READY.to_owned());
    }
    errors.extend(ctx.keyspace().lost_cluster().map(|error| error.to_string()));
    // The trailing space is etcd's.
    errors.extend(status.alarms.iter().map(|alarm| format!("memberID:{} alarm:{} ", alarm.member, alarm.kind.name())));
    Ok(pb::StatusResponse {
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
    })
}

pub async fn alarm(ctx: &RequestContext, request: pb::AlarmRequest) -> Rpc<pb::AlarmResponse> {
    use pb::alarm_request::AlarmAction;
    let kind = convert::alarm_kind(request.alarm);
    let active = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => {
            // etcd sends this request through the log, so the response must include alarms raised earlier on any
            // member.
            let reply = ctx.node.alarms_linearizable().await.map_err(failure)?;
            let alarms = reply.body.into_iter().filter(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
            return Ok(pb::AlarmResponse {
                header: Some(convert::header(reply.header)),
                alarms: alarms.map(convert::alarm).collect(),
            });
        }
        Ok(AlarmAction::Activate) => true,
        Ok(AlarmAction::Deactivate) => false,
        Err(_) => return Err(Status::invalid_argument("etcdserver: invalid alarm action")),
    };
    // As in etcd, setting "no alarm" changes nothing.
    let Some(kind) = kind else {
        return Ok(pb::AlarmResponse { header: Some(convert::header(ctx.keyspace().header())), alarms: Vec::new() });
    };
    let alarm = Alarm { member: MemberId::new(request.member_id), kind };
    let reply = ctx.node.alarm_set(alarm, active).await.map_err(failure)?;
    Ok(pb::AlarmResponse {
        header: Some(convert::header(reply.header)),
        alarms: reply.body.into_iter().map(convert::alarm).collect(),
    })
}

/// As in etcd, the response has no header.
pub async fn defragment(ctx: &RequestContext, _: pb::DefragmentRequest) -> Rpc<pb::DefragmentResponse> {
    let start = Instant::now();
    ctx.metrics.defragmentations_started.increment();
    // Counts the end even if the client cancels and this future is dropped.
    let _ended = CountOnDrop(&ctx.metrics.defragmentations_ended);
    ctx.node.defragment().await.map_err(failure)?;
    ctx.metrics.defragmentations.observe(start.elapsed());
    Ok(pb::DefragmentResponse { header: None })
}

pub async fn hash(ctx: &RequestContext, _: pb::HashRequest) -> Rpc<pb::HashResponse> {
    let start = Instant::now();
    let reply = ctx.node.hash_kv(Revision::ZERO).await.map_err(failure)?;
    ctx.metrics.hashes.observe(start.elapsed());
    Ok(pb::HashResponse { header: Some(convert::header(reply.header)), hash: reply.body.hash })
}

pub async fn hash_kv(ctx: &RequestContext, request: pb::HashKvRequest) -> Rpc<pb::HashKvResponse> {
    let start = Instant::now();
    let revision = Revision::new(request.revision);
    let reply = match ctx.node.compaction_hash(revision).await.map_err(failure)? {
        Some(reply) => reply,
        None => ctx.node.hash_kv(revision).await.map_err(failure)?,
    };
    ctx.metrics.revision_hashes.observe(start.elapsed());
    Ok(pb::HashKvResponse {
        header: Some(convert::header(reply.header)),
        hash: reply.body.hash,
        compact_revision: compact_revision(reply.body.compact_revision),
        hash_revision: reply.body.hash_revision.get(),
    })
}

/// As in etcd, the response has no header.
pub async fn move_leader(ctx: &RequestContext, request: pb::MoveLeaderRequest) -> Rpc<pb::MoveLeaderResponse> {
    ctx.node.move_leader(MemberId::new(request.target_id)).await.map_err(failure)?;
    Ok(pb::MoveLeaderResponse { header: None })
}

pub async fn downgrade(ctx: &RequestContext, request: pb::DowngradeRequest) -> Rpc<pb::DowngradeResponse> {
    use pb::downgrade_request::DowngradeAction;
    let target = || version::parse(&request.version).ok_or_else(|| Status::invalid_argument(WRONG_VERSION));
    let downgrade = match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => Downgrade::Validate(target()?),
        Ok(DowngradeAction::Enable) => Downgrade::Enable(target()?),
        Ok(DowngradeAction::Cancel) => Downgrade::Cancel,
        Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
    };
    let reply = ctx.node.downgrade(downgrade).await.map_err(failure)?;
    Ok(pb::DowngradeResponse { header: Some(convert::header(reply.header)), version: reply.body.to_string() })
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
