//! The KV service: range, put, delete, txn and compact. Locks and elections use it too.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::grpc::convert;
use crate::request::status::{delete_too_large, rejected, response_dropped, status, write_too_large};
use crate::request::tracked::not_executed;
use bytes::Bytes;
use quorate_core::request_id::Tag;
use quorate_core::{Op, Revision, Txn, TxnReply, check_delete, check_put};
use quorate_node::{Error, LocalKeyspace, WithHeader};
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

pub async fn put(ctx: &RequestContext, request: pb::PutRequest) -> Rpc<pb::PutResponse> {
    let put = convert::put_request(request);
    check_put(&put).map_err(rejected)?;
    let tag = tag(ctx, &put.key);
    convert::to_put_response(without_tag(ctx, execute_txn(ctx, single_op_txn(Op::Put(put), tag)).await?)?)
}

pub async fn compact(ctx: &RequestContext, request: pb::CompactionRequest) -> Rpc<pb::CompactionResponse> {
    let reply = ctx.keyspace().compact(Revision::new(request.revision), request.physical).await.map_err(status)?;
    Ok(pb::CompactionResponse { header: Some(convert::header(reply.header)) })
}

/// Reads a range.
pub async fn range(ctx: &RequestContext, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
    let request = convert::range_request(request)?;
    let reply = ctx.execute(request, |keyspace, request| async move { keyspace.range(request).await }).await?;
    Ok(convert::range_response(convert::header(reply.header), reply.body))
}

/// Deletes keys.
pub async fn delete_range(
    ctx: &RequestContext,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Status> {
    let delete = convert::delete_request(request);
    check_delete(&delete).map_err(rejected)?;
    let tag = tag(ctx, delete.range.start());
    convert::to_delete_response(without_tag(ctx, execute_txn(ctx, single_op_txn(Op::DeleteRange(delete), tag)).await?)?)
}

fn single_op_txn(op: Op, tag: Option<Op>) -> Txn {
    Txn { compares: Vec::new(), success: std::iter::once(op).chain(tag).collect(), failure: Vec::new() }
}

/// The operation that carries the call's request ID, if it has one.
fn tag(ctx: &RequestContext, key: &Bytes) -> Option<Op> {
    ctx.request_id.map(|id| Tag::Write { id, ticket: None }.to_op(key.clone()))
}

fn without_tag(ctx: &RequestContext, mut reply: WithHeader<TxnReply>) -> Result<WithHeader<TxnReply>, Status> {
    if ctx.request_id.is_some() {
        reply.body.responses.pop();
    }
    // A verdict consists of the tag alone.
    if reply.body.responses.is_empty() { Err(not_executed(reply.body.succeeded)) } else { Ok(reply) }
}

/// Runs a transaction.
pub async fn txn(ctx: &RequestContext, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
    let txn = convert::txn_request(request, ctx.txn_ops_max)?;
    Ok(convert::to_txn_response(execute_txn(ctx, txn).await?))
}

/// Executes a transaction. Puts and deletes also go through here.
async fn execute_txn(ctx: &RequestContext, txn: Txn) -> Result<WithHeader<TxnReply>, Status> {
    // Once it has written, it can no longer be rejected.
    let returns_values = writes_and_returns_values(&txn);
    if returns_values {
        ctx.admission().wait_for_response_room().await?;
    }
    let is_write = !txn.is_read_only();
    let is_plain_delete = !returns_values && txn.success.iter().any(|op| matches!(op, Op::DeleteRange(_)));
    let too_large = if is_plain_delete { delete_too_large } else { write_too_large };
    let call = |keyspace: LocalKeyspace, txn| async move {
        match keyspace.execute_or_drop_reply(txn).await {
            Err(Error::AnswerTooLarge { bytes_max, .. }) if is_write => Ok(Err(too_large(bytes_max))),
            outcome => outcome.map(Ok),
        }
    };
    let WithHeader { header, body } = ctx.execute(txn, call).await??;
    Ok(WithHeader { header, body: body.ok_or_else(response_dropped)? })
}

fn writes_and_returns_values(txn: &Txn) -> bool {
    [&txn.success, &txn.failure].iter().any(|ops| ops.iter().any(is_write) && ops.iter().any(returns_values))
}

fn is_write(op: &Op) -> bool {
    match op {
        Op::Range(_) => false,
        Op::Put(_) | Op::DeleteRange(_) => true,
        Op::Txn(txn) => !txn.is_read_only(),
    }
}

fn returns_values(op: &Op) -> bool {
    match op {
        Op::Range(_) => true,
        Op::Put(put) => put.prev_kv,
        Op::DeleteRange(delete) => delete.prev_kv,
        Op::Txn(txn) => txn.success.iter().chain(&txn.failure).any(returns_values),
    }
}

/// Whether the transaction modified anything. One that only read, for example because its compare failed, had no
/// effect.
pub fn has_changed(response: &pb::TxnResponse) -> bool {
    use pb::response_op::Response;
    response.responses.iter().any(|op| match &op.response {
        None | Some(Response::ResponseRange(_)) => false,
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseDeleteRange(delete)) => delete.deleted > 0,
        Some(Response::ResponseTxn(txn)) => has_changed(txn),
    })
}
