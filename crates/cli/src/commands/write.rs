//! Sends the request of `put` or `del`, with its condition if it has one.

use bytes::Bytes;
use quorate_client::Db;
use quorate_client::store::Store;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeResponse, PutResponse, RangeRequest, RequestOp, TxnRequest};

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::go_compat::quote;
use crate::output::Reply;

/// The revision at which a key must have been written last. 0 stands for a missing key.
pub(super) struct Condition {
    pub key: Bytes,
    pub revision: i64,
}

/// Sends a write, and prints its response. If the response is lost, this asks the cluster what became of the write.
pub(super) async fn send(
    context: &Context,
    db: &Db,
    request: Request,
    condition: Option<Condition>,
) -> Result<(), CliError> {
    let store = db.to_any();
    let Some(condition) = condition else { return print(context, Some(store.write(request).await?)) };
    let Response::ResponseTxn(mut txn) = store.write(condition.guard(request)).await? else {
        return print(context, None);
    };
    let header = txn.header;
    match txn.responses.pop().and_then(|op| op.response) {
        Some(Response::ResponseRange(current)) => {
            Err(condition.conflict(current.kvs.first().map(|kv| kv.mod_revision)))
        }
        // The header of an operation has only the revision.
        Some(Response::ResponsePut(put)) => context.print(Reply::Put(&PutResponse { header, ..put })),
        Some(Response::ResponseDeleteRange(delete)) => {
            context.print(Reply::Delete(&DeleteRangeResponse { header, ..delete }))
        }
        other => print(context, other),
    }
}

fn print(context: &Context, response: Option<Response>) -> Result<(), CliError> {
    match response {
        Some(Response::ResponsePut(put)) => context.print(Reply::Put(&put)),
        Some(Response::ResponseDeleteRange(delete)) => context.print(Reply::Delete(&delete)),
        Some(Response::ResponseRange(_) | Response::ResponseTxn(_)) | None => {
            Err(CliError::failed("the response does not match the request"))
        }
    }
}

impl Condition {
    fn guard(&self, request: Request) -> Request {
        let compare = Compare {
            key: self.key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(self.revision)),
            ..Compare::default()
        };
        let read = RangeRequest { key: self.key.clone(), keys_only: true, ..RangeRequest::default() };
        Request::RequestTxn(TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp { request: Some(request) }],
            failure: vec![RequestOp { request: Some(Request::RequestRange(read)) }],
        })
    }

    fn conflict(&self, current_revision: Option<i64>) -> CliError {
        let state = match current_revision {
            None => "does not exist".to_owned(),
            Some(current) if self.revision == 0 => format!("already exists, at revision {current}"),
            Some(current) => format!("is at revision {current}, not {}", self.revision),
        };
        CliError::new(Exit::Conflict, format!("key {} {state}; nothing was changed", quote(&self.key)))
    }
}
