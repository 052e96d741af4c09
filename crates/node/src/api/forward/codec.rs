//! Converts callers, transactions, replies and errors to and from the messages of `forward.proto`.

use super::Failure;
use crate::api::Header;
use crate::api::kv::{Event, EventKind};
use crate::common::error::{Context, Error};
use crate::common::error_code;
use crate::keyspace::watch::WatchCreate;
use bytes::Bytes;
use quorate_core::codec::{BatchEncoder, decode_batch};
use quorate_core::{
    Caller, ClusterId, Command, KeyValue, LeaseId, MemberId, OpReply, RangeReply, Rejection, Revision, Term, Txn,
    TxnReply,
};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::{ResponseHeader, TxnResponse, WatchCreateRequest};
use quorate_proto::fleet_v1::call_error::Kind as ErrorKind;
use quorate_proto::fleet_v1::{CallError, CallReply, CallingUser, ReplySize, call};
use quorate_proto::mvccpb;

/// The rejections that a call on keys, leases or watches can get.
const REJECTIONS: &[Rejection] = &[
    Rejection::EmptyKey,
    Rejection::KeyNotFound,
    Rejection::ValueProvided,
    Rejection::LeaseProvided,
    Rejection::TooManyOps,
    Rejection::DuplicateKey,
    Rejection::InvalidSortOption,
    Rejection::Compacted,
    Rejection::FutureRevision,
    Rejection::NoSpace,
    Rejection::Corrupt,
    Rejection::LeaseNotFound,
    Rejection::LeaseExists,
    Rejection::LeaseTtlTooLarge,
    Rejection::RequestTooLarge,
    Rejection::UserEmpty,
    Rejection::UserNotFound,
    Rejection::PermissionDenied,
    Rejection::InvalidAuthToken,
    Rejection::AuthOldRevision,
];

pub(super) fn caller_to_pb(caller: &Caller) -> Option<call::Caller> {
    match caller {
        Caller::Anonymous => None,
        Caller::System => Some(call::Caller::IsSystem(true)),
        Caller::User { name, auth_revision } => {
            Some(call::Caller::User(CallingUser { name: name.to_string(), auth_revision: *auth_revision }))
        }
    }
}

pub(super) fn caller(caller: Option<call::Caller>) -> Caller {
    match caller {
        None | Some(call::Caller::IsSystem(false)) => Caller::Anonymous,
        Some(call::Caller::IsSystem(true)) => Caller::System,
        Some(call::Caller::User(user)) => Caller::User { name: user.name.into(), auth_revision: user.auth_revision },
    }
}

pub(in crate::api) fn txn_to_pb(txn: Txn) -> Bytes {
    let mut encoder = BatchEncoder::new(MemberId::new(0), 0);
    // The call names the real caller.
    encoder.push(&Caller::Anonymous, &Command::Txn(txn));
    encoder.finish()
}

pub(super) fn txn(encoded: Bytes) -> Result<Txn, Error> {
    let mut batch = decode_batch(encoded).context("cannot decode a forwarded transaction")?;
    let Some(Command::Txn(txn)) = batch.requests.pop().map(|request| request.command) else {
        return Err(Error::NotCapable);
    };
    Ok(txn)
}

pub(in crate::api) fn txn_reply(encoded: Bytes) -> Result<TxnReply, Error> {
    Ok(nested_reply(quorate_proto::decode(encoded).context("cannot decode the reply to a forwarded transaction")?))
}

fn nested_reply(response: TxnResponse) -> TxnReply {
    let revision = |header: Option<ResponseHeader>| Revision::new(header.unwrap_or_default().revision);
    let key_values = |kvs: Vec<mvccpb::KeyValue>| kvs.into_iter().map(key_value).collect();
    let responses = response.responses.into_iter().filter_map(|op| op.response).map(|op| match op {
        Response::ResponseRange(range) => OpReply::Range {
            revision: revision(range.header),
            reply: RangeReply { kvs: key_values(range.kvs), more: range.more, count: range.count },
        },
        Response::ResponsePut(put) => {
            OpReply::Put { revision: revision(put.header), prev_kv: put.prev_kv.map(key_value) }
        }
        Response::ResponseDeleteRange(delete) => OpReply::DeleteRange {
            revision: revision(delete.header),
            deleted: delete.deleted,
            prev_kvs: key_values(delete.prev_kvs),
        },
        Response::ResponseTxn(txn) => OpReply::Txn(nested_reply(txn)),
    });
    TxnReply { succeeded: response.succeeded, responses: responses.collect() }
}

pub(super) fn key_value(kv: mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        create_revision: Revision::new(kv.create_revision),
        mod_revision: Revision::new(kv.mod_revision),
        version: kv.version,
        lease: LeaseId::new(kv.lease),
        value: kv.value,
    }
}

pub(in crate::api) fn event(event: mvccpb::Event) -> Event {
    let kind = match event.r#type() {
        mvccpb::event::EventType::Put => EventKind::Put,
        mvccpb::event::EventType::Delete => EventKind::Delete,
    };
    Event { kind, kv: key_value(event.kv.unwrap_or_default()), prev_kv: event.prev_kv.map(key_value) }
}

pub(in crate::api) fn watch_to_pb(create: &WatchCreate) -> WatchCreateRequest {
    let filters = [create.no_put.then_some(FilterType::Noput), create.no_delete.then_some(FilterType::Nodelete)];
    WatchCreateRequest {
        key: create.range.start().clone(),
        range_end: create.range.wire_end(),
        start_revision: create.start_revision.get(),
        filters: filters.into_iter().flatten().map(Into::into).collect(),
        prev_kv: create.prev_kv,
        ..WatchCreateRequest::default()
    }
}

pub(super) fn header(reply: &CallReply) -> Header {
    let header = reply.header.unwrap_or_default();
    Header {
        cluster_id: ClusterId::new(header.cluster_id),
        member_id: MemberId::new(header.member_id),
        revision: Revision::new(header.revision),
        raft_term: Term::new(header.raft_term),
    }
}

fn error_reply(kind: ErrorKind) -> CallReply {
    CallReply { error: Some(CallError { kind: Some(kind) }), ..CallReply::default() }
}

pub(super) fn not_served() -> CallReply {
    error_reply(ErrorKind::IsNotServed(true))
}

pub(super) fn failed(error: &Error) -> CallReply {
    error_reply(match error {
        Error::Rejected(rejection) => ErrorKind::Rejection(rejection.to_string()),
        Error::AnswerTooLarge { bytes, bytes_max } => {
            ErrorKind::TooLarge(ReplySize { bytes: *bytes as u64, bytes_max: *bytes_max as u64 })
        }
        other => ErrorKind::Code(error_code::to_code(other)),
    })
}

/// An error that this version does not know leaves the outcome unknown. So does a replica that has stopped or failed,
/// which must not look like a failure of the caller's own node.
pub(super) fn outcome(reply: CallReply) -> Result<CallReply, Failure> {
    let Some(error) = reply.error else { return Ok(reply) };
    let is_overload = |error: &Error| matches!(error, Error::TooManyWaiting | Error::TooManyProposalBytes);
    let definite = match error.kind {
        Some(ErrorKind::IsNotServed(_)) => return Err(Failure::NotServed),
        Some(ErrorKind::Rejection(text)) => {
            REJECTIONS.iter().find(|rejection| rejection.to_string() == text).copied().map(Error::Rejected)
        }
        Some(ErrorKind::TooLarge(size)) => {
            Some(Error::AnswerTooLarge { bytes: size.bytes as usize, bytes_max: size.bytes_max as usize })
        }
        Some(ErrorKind::Code(code)) => error_code::from_code(code).filter(is_overload),
        None => None,
    };
    Err(definite.map_or(Failure::Unknown(Error::Timeout), Failure::Final))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_changed_nothing_are_final() {
        let limits = [Error::TooManyWaiting, Error::AnswerTooLarge { bytes: 2, bytes_max: 1 }];
        for error in REJECTIONS.iter().copied().map(Error::Rejected).chain(limits) {
            assert_eq!(outcome(failed(&error)), Err(Failure::Final(error)));
        }
        for error in [Error::LeaderChanged, Error::TimeoutLeaderFailure, Error::Stopped, Error::Fatal("disk".into())] {
            assert_eq!(outcome(failed(&error)), Err(Failure::Unknown(Error::Timeout)), "{error}");
        }
    }
}
