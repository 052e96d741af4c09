//! Sends a write that has read nothing before, such as a plain put, so that a lost response does not fail it.
//!
//! The write carries a request ID, which is [settled](super::commit) after a loss. If the write was not applied, it is
//! sent again. If it was, its response is rebuilt from the revision of the write.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use tokio::time::Instant;

use super::commit::{Committer, RequestId, Verdict};
use super::provider::mismatch;
use super::{AnyStore, Code, Error, GetOptions, Op, Txn};
use crate::kv::revision_of;

/// How long a revision serves for new IDs. A busy keyspace soon forgets the requests that followed it.
const REVISION_AGE_MAX: Duration = Duration::from_secs(2);

/// How long writes go without IDs, after one has needed that.
const PLAIN_PERIOD: Duration = Duration::from_secs(60);

/// An ID that is too old is replaced this often. The revision may have come from a member that lags.
const REPLACEMENTS_MAX: usize = 3;

/// The operations that leave room for the tag, under the default limit of 128.
const OPS_MAX: usize = 123;

/// What a client has learned for its next request ID. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Tracking(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The last one seen rather than the highest, because a restored keyspace may have gone back.
    revision: Option<(i64, Instant)>,
    /// Set if the server takes no IDs, or the user may not read what it writes.
    plain_until: Option<Instant>,
}

impl Tracking {
    fn is_plain(&self) -> bool {
        self.0.lock().plain_until.is_some_and(|until| Instant::now() < until)
    }

    fn record(&self, revision: i64) {
        self.0.lock().revision = Some((revision, Instant::now()));
    }

    async fn new_id(&self, store: &AnyStore, key: &[u8]) -> Result<RequestId, Error> {
        let recent = self.0.lock().revision.filter(|(_, seen)| seen.elapsed() < REVISION_AGE_MAX);
        if let Some((revision, _)) = recent {
            return Ok(RequestId::new(revision));
        }
        let read = GetOptions::new().serializable().count_only().request(key.to_vec());
        let revision = store.clone().send_range(read).await?.revision;
        self.record(revision);
        Ok(RequestId::new(revision))
    }
}

/// Whether the response of a transaction can be rebuilt from its revision: it puts keys and has at most one delete, or
/// else only reads.
pub(super) fn is_simple(txn: &pb::TxnRequest) -> bool {
    let count = |ops: &[pb::RequestOp], is_kind: fn(&Request) -> bool| {
        ops.iter().filter(|op| op.request.as_ref().is_some_and(is_kind)).count()
    };
    let puts = count(&txn.success, |op| matches!(op, Request::RequestPut(_)));
    let deletes = count(&txn.success, |op| matches!(op, Request::RequestDeleteRange(_)));
    let only_writes = !txn.success.is_empty() && puts + deletes == txn.success.len();
    let else_only_reads = count(&txn.failure, |op| matches!(op, Request::RequestRange(_))) == txn.failure.len();
    let fits = txn.compare.len().max(txn.success.len()).max(txn.failure.len()) <= OPS_MAX;
    only_writes && deletes <= 1 && else_only_reads && fits
}

/// A key of the request for its tag, or `None` if it is not to be tracked.
fn key_of(request: &Request) -> Option<&Bytes> {
    match request {
        Request::RequestPut(put) => Some(&put.key),
        Request::RequestDeleteRange(delete) => Some(&delete.key),
        Request::RequestTxn(txn) if is_simple(txn) => key_of(txn.success.first()?.request.as_ref()?),
        Request::RequestTxn(_) | Request::RequestRange(_) => None,
    }
}

pub(super) async fn write(store: &AnyStore, request: Request) -> Result<Response, Error> {
    let tracking = store.0.tracking().filter(|tracking| !tracking.is_plain());
    let (Some(tracking), Some(key)) = (tracking, key_of(&request).cloned()) else {
        return store.0.execute(request).await;
    };
    let is_lasting = match write_with_ids(store, tracking, &request, &key).await {
        // A tag needs the right to read its key.
        Err(Error::Rejected { code: Code::Unimplemented | Code::PermissionDenied, .. }) => true,
        // The tag may be what exceeds a limit, or no ID was recent enough.
        Err(Error::Rejected { code: Code::InvalidArgument | Code::OutOfRange, .. }) => false,
        outcome => return outcome,
    };
    let response = store.0.execute(request).await?;
    if is_lasting {
        tracking.0.lock().plain_until = Some(Instant::now() + PLAIN_PERIOD);
    }
    Ok(response)
}

async fn write_with_ids(
    store: &AnyStore,
    tracking: &Tracking,
    request: &Request,
    key: &[u8],
) -> Result<Response, Error> {
    let mut committer = Committer::new(store);
    let mut replacements = 0;
    loop {
        let id = tracking.new_id(store, key).await?;
        let is_patient = committer.is_patient(request.encoded_len());
        let outcome = match store.0.execute_with_id(request, id, is_patient) {
            Some(call) => call.await,
            None => execute_with_tag(store, request, id.write_tag(key, 0), is_patient).await,
        };
        match outcome {
            Ok(response) => {
                tracking.record(revision_of(header_of(&response)));
                return Ok(response);
            }
            Err(Error::Rejected { code: Code::OutOfRange, .. }) if replacements < REPLACEMENTS_MAX => {
                replacements += 1;
                tracking.0.lock().revision = None;
            }
            Err(Error::UnknownOutcome { code, message }) => {
                if let Verdict::Applied { revision } = committer.resolve(id, key, code, message.clone()).await? {
                    return rebuild(store, request, revision).await.ok_or(Error::UnknownOutcome { code, message });
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Fails as [`Provider::execute_with_id`](super::provider::Provider::execute_with_id) does.
async fn execute_with_tag(store: &AnyStore, request: &Request, tag: Op, is_patient: bool) -> Result<Response, Error> {
    let txn = match request {
        Request::RequestTxn(txn) => Txn { request: txn.clone() },
        single => Txn::new().then([Op::from(single.clone())]),
    };
    let tagged = txn.then([tag]).request;
    let call = match is_patient {
        true => store.0.execute(Request::RequestTxn(tagged)),
        false => store.0.execute_recoverable(tagged),
    };
    let Response::ResponseTxn(mut response) = call.await? else { return Err(mismatch()) };
    // A simple transaction has no other nested one, so a tag in the first place is a verdict.
    if let Some(Response::ResponseTxn(_)) = response.responses.first().and_then(|op| op.response.as_ref()) {
        return Err(match response.succeeded {
            true => Error::UnknownOutcome { code: Code::Aborted, message: "the request was already applied".into() },
            false => Error::Rejected { code: Code::OutOfRange, message: "the request ID is too old".into() },
        });
    }
    if response.succeeded {
        response.responses.pop();
    }
    match request {
        Request::RequestTxn(_) => Ok(Response::ResponseTxn(response)),
        _ => response.responses.pop().and_then(|op| op.response).ok_or_else(mismatch),
    }
}

fn header_of(response: &Response) -> Option<pb::ResponseHeader> {
    match response {
        Response::ResponseRange(response) => response.header,
        Response::ResponsePut(response) => response.header,
        Response::ResponseDeleteRange(response) => response.header,
        Response::ResponseTxn(response) => response.header,
    }
}

/// The response of a request that was applied. `None` if its revision is unknown, or what it replaced cannot be read.
async fn rebuild(store: &AnyStore, request: &Request, revision: Option<i64>) -> Option<Response> {
    let header = pb::ResponseHeader { revision: revision?, ..pb::ResponseHeader::default() };
    let Request::RequestTxn(txn) = request else { return rebuild_op(store, request, header).await };
    let mut responses = Vec::new();
    for op in &txn.success {
        responses.push(pb::ResponseOp { response: Some(rebuild_op(store, op.request.as_ref()?, header).await?) });
    }
    Some(Response::ResponseTxn(pb::TxnResponse { header: Some(header), succeeded: true, responses }))
}

async fn rebuild_op(store: &AnyStore, op: &Request, header: pb::ResponseHeader) -> Option<Response> {
    let revision = header.revision - 1;
    let read_before = |key: &Bytes, range_end: Bytes, count_only| {
        let range = pb::RangeRequest { key: key.clone(), range_end, revision, count_only, ..Default::default() };
        store.clone().send_range(range)
    };
    let header = Some(header);
    match op {
        Request::RequestPut(put) => {
            let prev_kv = match put.prev_kv {
                true => read_before(&put.key, Bytes::new(), false).await.ok()?.kvs.pop(),
                false => None,
            };
            Some(Response::ResponsePut(pb::PutResponse { header, prev_kv }))
        }
        Request::RequestDeleteRange(delete) => {
            let before = read_before(&delete.key, delete.range_end.clone(), !delete.prev_kv).await.ok()?;
            let response = pb::DeleteRangeResponse { header, deleted: before.count, prev_kvs: before.kvs };
            Some(Response::ResponseDeleteRange(response))
        }
        Request::RequestRange(_) | Request::RequestTxn(_) => None,
    }
}
