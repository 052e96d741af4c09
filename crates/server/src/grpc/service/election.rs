//! The Election service. The candidate with the oldest key under the election's name is the leader, and that key holds
//! its proclaimed value.

use super::Rpc;
use super::concurrency::{Waiter, Watch, created_at, keys_of, oldest, op, rewrite, session};
use super::kv;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::grpc::leader_id::with_leader;
use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, Refusal, ResponseStream, body};
use crate::request::status::unknown;
use crate::transport::Body;
use bytes::Bytes;
use pb::request_op::Request::RequestDeleteRange;
use quorate_core::{Change, KeyRange, Record, Rejection};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use tonic::Status;

fn leader_key(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

pub async fn campaign(ctx: &RequestContext, request: CampaignRequest) -> Rpc<CampaignResponse> {
    let CampaignRequest { name, lease, value } = request;
    let waiter = Waiter::join(ctx, name.clone(), lease, value).await.map_err(unknown)?;
    match waiter.wait(ctx).await? {
        Some(_) => {
            let key = waiter.key.clone();
            let leader = LeaderKey { name, key, rev: waiter.revision, lease: waiter.lease };
            let header = Some(waiter.header);
            waiter.keep();
            Ok(CampaignResponse { header, leader: Some(leader) })
        }
        // The key was deleted with its lease. etcd wrongly reports a won election in this case.
        None => Err(Status::unknown(Rejection::LeaseNotFound.to_string())),
    }
}

pub async fn proclaim(ctx: &RequestContext, request: ProclaimRequest) -> Rpc<ProclaimResponse> {
    let leader = leader_key(request.leader)?;
    let lease = session(ctx, leader.lease).await.map_err(unknown)?.lease;
    match rewrite(ctx, &leader.key, leader.rev, lease, request.value).await.map_err(unknown)? {
        Some(header) => Ok(ProclaimResponse { header: Some(header) }),
        None => Err(Status::unknown("election: not leader")),
    }
}

pub async fn leader(ctx: &RequestContext, request: LeaderRequest) -> Rpc<LeaderResponse> {
    let response = kv::range(ctx, oldest(&request.name)).await.map_err(unknown)?;
    match response.kvs.into_iter().next() {
        Some(kv) => Ok(LeaderResponse { header: response.header, kv: Some(kv) }),
        None => Err(Status::unknown("election: no leader")),
    }
}

/// As in etcd, this succeeds even if the caller is not the leader.
pub async fn resign(ctx: &RequestContext, request: ResignRequest) -> Rpc<ResignResponse> {
    let leader = leader_key(request.leader)?;
    let delete = pb::DeleteRangeRequest { key: leader.key.clone(), ..Default::default() };
    let request = pb::TxnRequest {
        compare: vec![created_at(&leader.key, leader.rev)],
        success: vec![op(RequestDeleteRange(delete))],
        failure: Vec::new(),
    };
    let response = kv::txn(ctx, request).await.map_err(unknown)?;
    Ok(ResignResponse { header: response.header })
}

/// Streams the current leader and every later change.
pub async fn observe(session: Session, request: LeaderRequest) -> Result<Body, Refusal> {
    Ok(body(Observer { session, name: request.name, phase: Phase::Start }))
}

struct Observer {
    session: Session,
    name: Bytes,
    phase: Phase,
}

enum Phase {
    /// The first lookup, which is linearizable.
    Start,
    /// The leader's key was deleted. This member has applied the deletion, so a local read finds the successor.
    Lookup,
    /// There is no leader. The first key to be put wins.
    Vacant(Watch),
    /// There is a leader, whose key may be updated or deleted.
    Following(Watch),
}

impl ResponseStream for Observer {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        while out.messages == 0 {
            let Session { ctx, end, .. } = &mut self.session;
            let is_start = matches!(self.phase, Phase::Start);
            tokio::select! {
                biased;
                outcome = step(ctx, &self.name, &mut self.phase, out) => outcome.map_err(unknown)?,
                failure = end.reached(ctx) => return Err(failure),
            }
            if is_start {
                *ctx = ctx.outliving_token();
                end.rights.add_read(ctx, 0, keys_of(&self.name));
            }
        }
        Ok(true)
    }
}

/// Advances by one phase or one batch of events. It may be canceled only if it is not called again.
async fn step(ctx: &RequestContext, name: &Bytes, phase: &mut Phase, out: &mut Outbox) -> Result<(), Status> {
    *phase = match phase {
        Phase::Start => find_leader(ctx, name, false, out).await?,
        Phase::Lookup => find_leader(ctx, name, true, out).await?,
        Phase::Vacant(watch) => match watch.next().await? {
            None => Phase::Lookup,
            Some((_, records)) => {
                let Some(kv) = records.into_iter().find_map(Record::into_key_value) else { return Ok(()) };
                let key = kv.key.clone();
                let revision = kv.mod_revision.get();
                send(ctx, revision, convert::key_value(kv), out);
                follow(ctx, key, revision)
            }
        },
        Phase::Following(watch) => match watch.next().await? {
            None => Phase::Lookup,
            Some((revision, records)) => {
                for record in records {
                    match record.change {
                        Change::Put { .. } => {
                            if let Some(kv) = record.into_key_value() {
                                send(ctx, revision, convert::key_value(kv), out);
                            }
                        }
                        Change::Delete => {
                            *phase = Phase::Lookup;
                            return Ok(());
                        }
                    }
                }
                return Ok(());
            }
        },
    };
    Ok(())
}

async fn find_leader(
    ctx: &RequestContext,
    name: &Bytes,
    serializable: bool,
    out: &mut Outbox,
) -> Result<Phase, Status> {
    let ctx = &ctx.reauthenticate().await?;
    let response = kv::range(ctx, pb::RangeRequest { serializable, ..oldest(name) }).await?;
    let revision = response.header.unwrap_or_default().revision;
    Ok(match response.kvs.into_iter().next() {
        Some(kv) => {
            let key = kv.key.clone();
            send(ctx, revision, kv, out);
            follow(ctx, key, revision)
        }
        None => Phase::Vacant(Watch::after(ctx, revision, [keys_of(name)], false)),
    })
}

fn follow(ctx: &RequestContext, key: Bytes, seen: i64) -> Phase {
    Phase::Following(Watch::after(ctx, seen, [KeyRange::Single(key)], false))
}

fn send(ctx: &RequestContext, revision: i64, kv: KeyValue, out: &mut Outbox) {
    let header = pb::ResponseHeader { revision, ..convert::header(ctx.keyspace().header()) };
    out.push(&LeaderResponse { header: Some(with_leader(header, ctx.keyspace())), kv: Some(kv) });
}
