//! Conversions between etcd's protobuf messages and the core types. Keys and values are moved, never copied.

use crate::request::status::rejected;
use bytes::Bytes;
use quorate_core::auth::{Access, Permission, ROOT_ROLE, Role};
use quorate_core::{Alarm, AlarmKind, KeyRange, OpReply, RangeRequest, Rejection, Revision, Txn, TxnReply};
use quorate_node::wire::{self, delete_response, put_response};
use quorate_node::{Header, Member, WithHeader};
use quorate_proto::authpb;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

pub use wire::{
    delete_request, event, header, key_value, lease_time_to_live, put_request, range_response, to_txn_response,
    watch_create,
};

/// As [`wire::range_request`].
pub fn range_request(request: pb::RangeRequest) -> Result<RangeRequest, Status> {
    wire::range_request(request).map_err(rejected)
}

/// As [`wire::txn_request`].
pub fn txn_request(request: pb::TxnRequest, ops_max: usize) -> Result<Txn, Status> {
    wire::txn_request(request, ops_max).map_err(rejected)
}

/// Converts an alarm type. Returns `None` for etcd's `NONE` and for unknown values.
pub fn alarm_kind(alarm: i32) -> Option<AlarmKind> {
    match pb::AlarmType::try_from(alarm) {
        Ok(pb::AlarmType::Nospace) => Some(AlarmKind::NoSpace),
        Ok(pb::AlarmType::Corrupt) => Some(AlarmKind::Corrupt),
        Ok(pb::AlarmType::None) | Err(_) => None,
    }
}

/// Converts the header of a Cluster service response, which has no revision.
pub fn cluster_header(full: Header) -> pb::ResponseHeader {
    header(Header { revision: Revision::ZERO, ..full })
}

/// Builds a put response from the reply to its single-operation transaction.
///
/// # Errors
/// [`unexpected`] if the reply is for another operation.
pub fn to_put_response(reply: WithHeader<TxnReply>) -> Result<pb::PutResponse, Status> {
    match single_reply(reply.body)? {
        OpReply::Put { prev_kv, .. } => Ok(put_response(header(reply.header), prev_kv)),
        OpReply::Range { .. } | OpReply::DeleteRange { .. } | OpReply::Txn(_) => Err(unexpected()),
    }
}

/// Builds a delete response from the reply to its single-operation transaction.
///
/// # Errors
/// [`unexpected`] if the reply is for another operation.
pub fn to_delete_response(reply: WithHeader<TxnReply>) -> Result<pb::DeleteRangeResponse, Status> {
    match single_reply(reply.body)? {
        OpReply::DeleteRange { deleted, prev_kvs, .. } => Ok(delete_response(header(reply.header), deleted, prev_kvs)),
        OpReply::Range { .. } | OpReply::Put { .. } | OpReply::Txn(_) => Err(unexpected()),
    }
}

fn single_reply(mut reply: TxnReply) -> Result<OpReply, Status> {
    reply.responses.pop().ok_or_else(unexpected)
}

/// The internal error for a reply that violates the node's contract.
fn unexpected() -> Status {
    Status::internal("the node's response does not match the request")
}

/// Converts a member.
pub fn member(member: Member) -> pb::Member {
    pb::Member {
        id: member.id.get(),
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        is_learner: member.is_learner,
    }
}

/// Converts a permission to be granted.
///
/// # Errors
/// Fails on an unknown permission type.
pub fn permission(permission: authpb::Permission) -> Result<Permission, Status> {
    let access = match authpb::permission::Type::try_from(permission.perm_type) {
        Ok(authpb::permission::Type::Read) => Access::Read,
        Ok(authpb::permission::Type::Write) => Access::Write,
        Ok(authpb::permission::Type::Readwrite) => Access::ReadWrite,
        Err(_) => return Err(rejected(Rejection::InvalidAuthManagement)),
    };
    Ok(Permission { range: KeyRange::from_wire(permission.key, permission.range_end), access })
}

/// Lists a role's permissions. As in etcd 3.6, the root role is shown with full access, whatever it was granted.
pub fn permissions(name: &str, role: &Role) -> Vec<authpb::Permission> {
    if name == ROOT_ROLE {
        let kind = authpb::permission::Type::Readwrite;
        return vec![authpb::Permission { perm_type: kind as i32, key: Bytes::new(), range_end: b"\0"[..].into() }];
    }
    role.permissions.iter().map(permission_to_wire).collect()
}

fn permission_to_wire(permission: &Permission) -> authpb::Permission {
    let kind = match permission.access {
        Access::Read => authpb::permission::Type::Read,
        Access::Write => authpb::permission::Type::Write,
        Access::ReadWrite => authpb::permission::Type::Readwrite,
    };
    authpb::Permission {
        perm_type: kind as i32,
        key: permission.range.start().clone(),
        range_end: permission.range.wire_end(),
    }
}

/// Converts a member list.
pub fn members(members: Vec<Member>) -> Vec<pb::Member> {
    members.into_iter().map(member).collect()
}

/// Converts an alarm.
pub fn alarm(alarm: Alarm) -> pb::AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    };
    pb::AlarmMember { member_id: alarm.member.get(), alarm: kind as i32 }
}

#[cfg(test)]
mod tests;
