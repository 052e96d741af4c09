//! Extracts the subject of a request for the audit log: keys, leases, members and users, but never values or passwords.

use crate::request::method::Method;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::{Span, authpb, quorate_v1};
use quorate_proto::{v3electionpb as electionpb, v3lockpb as lockpb};
use serde_json::{Map, Value, json};

/// Maximum keys and ranges per line. The number omitted is logged as `more_ranges`.
const RANGES_MAX: usize = 256;
/// Longer keys are truncated, and their full length is logged.
const KEY_BYTES_MAX: usize = 1024;

type Line = Map<String, Value>;

/// Whether a method only reads keys or status. Snapshot is excluded because it exports the whole database, and
/// ArchiveDiff and ArchiveRead because they read what was compacted.
pub fn is_read_only(method: Method) -> bool {
    match method {
        Method::Range
        | Method::RangeStream
        | Method::Watch
        | Method::LeaseKeepAlive
        | Method::LeaseTimeToLive
        | Method::LeaseLeases
        | Method::MemberList
        | Method::Status
        | Method::Hash
        | Method::HashKv
        | Method::AuthStatus
        | Method::UserGet
        | Method::UserList
        | Method::RoleGet
        | Method::RoleList
        | Method::HealthCheck
        | Method::HealthWatch
        | Method::Reflection
        | Method::ReflectionAlpha
        | Method::Leader
        | Method::Observe
        | Method::ClusterHealth
        | Method::MaintenanceProgress
        | Method::MemberZone
        | Method::MemberReport
        | Method::ClusterOverview
        | Method::Top
        | Method::Events
        | Method::Traffic
        | Method::List
        | Method::History
        | Method::Diff
        | Method::Changes
        | Method::RevisionAt
        | Method::Usage
        | Method::TrashList
        | Method::KeyspaceList => true,
        Method::Put
        | Method::PutWithTtl
        | Method::Txn
        | Method::DeleteRange
        | Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::Compact
        | Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::Alarm
        | Method::Defragment
        | Method::ArchiveDiff
        | Method::ArchiveRead
        | Method::Snapshot
        | Method::MoveLeader
        | Method::Downgrade
        | Method::Authenticate
        | Method::SignOut
        | Method::AuthEnable
        | Method::AuthDisable
        | Method::UserAdd
        | Method::UserDelete
        | Method::UserChangePassword
        | Method::UserGrantRole
        | Method::UserRevokeRole
        | Method::RoleAdd
        | Method::RoleDelete
        | Method::RoleGrantPermission
        | Method::RoleRevokePermission
        | Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Resign
        | Method::KeyspaceCreate
        | Method::KeyspaceRestore
        | Method::KeyspaceUpdate
        | Method::KeyspaceDelete
        | Method::KeyspaceRecover
        | Method::ScaleDown
        | Method::Recover
        | Method::TrashRestore
        | Method::KeyspaceUndelete
        | Method::TrashPurge
        | Method::MemberDrain => false,
    }
}

/// Adds the request's subject to `line`. Adds nothing if the request cannot be decoded.
pub fn describe(method: Method, message: Bytes, line: &mut Line) {
    // A malformed request has already been rejected, and the line's outcome shows that.
    let _ = try_describe(method, message, line);
}

fn try_describe(method: Method, message: Bytes, line: &mut Line) -> Result<(), prost::DecodeError> {
    match method {
        Method::Range | Method::RangeStream => {
            let request = pb::RangeRequest::decode(message)?;
            ranges(line, vec![Op::of("range", request.key, request.range_end)]);
        }
        Method::Put => ranges(line, vec![Op::put(pb::PutRequest::decode(message)?)]),
        Method::DeleteRange => {
            let request = pb::DeleteRangeRequest::decode(message)?;
            ranges(line, vec![Op::of("delete", request.key, request.range_end)]);
        }
        Method::Txn => {
            let mut ops = Vec::new();
            txn(quorate_proto::decode(message)?, &mut ops);
            ranges(line, ops);
        }
        Method::Watch => {
            if let Some(pb::watch_request::RequestUnion::CreateRequest(create)) =
                pb::WatchRequest::decode(message)?.request_union
            {
                ranges(line, vec![Op::of("watch", create.key, create.range_end)]);
            }
        }
        Method::List => prefix(line, "list", quorate_v1::ListRequest::decode(message)?.prefix),
        Method::Diff => prefix(line, "diff", quorate_v1::DiffRequest::decode(message)?.prefix),
        Method::ArchiveDiff => archive_diff(line, quorate_v1::DiffRequest::decode(message)?),
        Method::Changes => changes(line, quorate_v1::ChangesRequest::decode(message)?),
        Method::ArchiveRead => archive_read(line, quorate_v1::ArchiveReadRequest::decode(message)?),
        Method::Usage => prefix(line, "usage", quorate_v1::UsageRequest::decode(message)?.prefix),
        Method::History => {
            ranges(line, vec![Op::of("history", quorate_v1::HistoryRequest::decode(message)?.key, Bytes::new())]);
        }
        Method::PutWithTtl => {
            let request = quorate_v1::PutWithTtlRequest::decode(message)?;
            ranges(line, vec![Op::of("put", request.key, Bytes::new())]);
            set(line, "ttl", request.ttl_seconds);
        }
        Method::Compact => set(line, "compact_revision", pb::CompactionRequest::decode(message)?.revision),
        Method::LeaseGrant => {
            let request = pb::LeaseGrantRequest::decode(message)?;
            if request.id != 0 {
                set(line, "lease", format!("{:x}", request.id));
            }
            set(line, "ttl", request.ttl);
        }
        Method::LeaseRevoke => {
            set(line, "lease", format!("{:x}", pb::LeaseRevokeRequest::decode(message)?.id));
        }
        Method::LeaseTimeToLive => {
            set(line, "lease", format!("{:x}", pb::LeaseTimeToLiveRequest::decode(message)?.id));
        }
        Method::MemberAdd => set(line, "peer_urls", pb::MemberAddRequest::decode(message)?.peer_urls),
        Method::MemberRemove => member(line, pb::MemberRemoveRequest::decode(message)?.id),
        Method::MemberUpdate => {
            let request = pb::MemberUpdateRequest::decode(message)?;
            member(line, request.id);
            set(line, "peer_urls", request.peer_urls);
        }
        Method::MemberDrain => member(line, quorate_v1::MemberDrainRequest::decode(message)?.member_id),
        Method::KeyspaceCreate => {
            set(line, "target_keyspace", quorate_v1::KeyspaceCreateRequest::decode(message)?.name)
        }
        Method::KeyspaceRestore => {
            let start = quorate_v1::KeyspaceRestoreRequest::decode(message)?.start;
            set(line, "target_keyspace", start.unwrap_or_default().name)
        }
        Method::KeyspaceUpdate => {
            let request = quorate_v1::KeyspaceUpdateRequest::decode(message)?;
            set(line, "target_keyspace", request.name);
            let settings = request.settings.unwrap_or_default();
            if let Some(protect) = settings.protect {
                set(line, "protect", protect);
            }
            if let Some(open) = settings.open {
                set(line, "open", open);
            }
        }
        Method::KeyspaceDelete => {
            let request = quorate_v1::KeyspaceDeleteRequest::decode(message)?;
            set(line, "target_keyspace", request.name);
            set(line, "purge", request.purge.unwrap_or_default());
        }
        Method::KeyspaceUndelete => {
            let request = quorate_v1::KeyspaceUndeleteRequest::decode(message)?;
            set(line, "target_keyspace", request.name);
            set(line, "new_name", request.new_name);
            set(line, "allow_data_loss", request.allow_data_loss);
        }
        Method::KeyspaceRecover => {
            let request = quorate_v1::KeyspaceRecoverRequest::decode(message)?;
            set(line, "target_keyspace", request.name);
            set(line, "dry_run", request.dry_run);
        }
        Method::Recover => {
            let request = quorate_v1::RecoverRequest::decode(message)?;
            set(line, "dry_run", request.dry_run);
            set(line, "keep", request.keep);
            set(line, "from_backup", !request.from_url.is_empty());
        }
        Method::TrashRestore => {
            let request = quorate_v1::TrashRestoreRequest::decode(message)?;
            set(line, "trash_entries", vec![request.id]);
            set(line, "target_keyspace", request.name);
        }
        Method::TrashPurge => set(line, "trash_entries", quorate_v1::TrashPurgeRequest::decode(message)?.ids),
        Method::ScaleDown => {
            let ids = quorate_v1::ScaleDownRequest::decode(message)?.member_ids;
            set(line, "target_members", ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>());
        }
        Method::MemberPromote => member(line, pb::MemberPromoteRequest::decode(message)?.id),
        Method::MoveLeader => member(line, pb::MoveLeaderRequest::decode(message)?.target_id),
        Method::Alarm => {
            let request = pb::AlarmRequest::decode(message)?;
            member(line, request.member_id);
            set(line, "action", request.action().as_str_name());
            set(line, "alarm", request.alarm().as_str_name());
        }
        Method::Downgrade => {
            let request = pb::DowngradeRequest::decode(message)?;
            set(line, "action", request.action().as_str_name());
            set(line, "version", request.version);
        }
        Method::Authenticate => set(line, "name", pb::AuthenticateRequest::decode(message)?.name),
        Method::UserAdd => set(line, "name", pb::AuthUserAddRequest::decode(message)?.name),
        Method::UserGet => set(line, "name", pb::AuthUserGetRequest::decode(message)?.name),
        Method::UserDelete => set(line, "name", pb::AuthUserDeleteRequest::decode(message)?.name),
        Method::UserChangePassword => {
            set(line, "name", pb::AuthUserChangePasswordRequest::decode(message)?.name);
        }
        Method::UserGrantRole => {
            let request = pb::AuthUserGrantRoleRequest::decode(message)?;
            set(line, "name", request.user);
            set(line, "role", request.role);
        }
        Method::UserRevokeRole => {
            let request = pb::AuthUserRevokeRoleRequest::decode(message)?;
            set(line, "name", request.name);
            set(line, "role", request.role);
        }
        Method::RoleAdd => set(line, "role", pb::AuthRoleAddRequest::decode(message)?.name),
        Method::RoleGet => set(line, "role", pb::AuthRoleGetRequest::decode(message)?.role),
        Method::RoleDelete => set(line, "role", pb::AuthRoleDeleteRequest::decode(message)?.role),
        Method::RoleGrantPermission => {
            let request = pb::AuthRoleGrantPermissionRequest::decode(message)?;
            set(line, "role", request.name);
            let permission = request.perm.unwrap_or_default();
            let op = match permission.perm_type() {
                authpb::permission::Type::Read => "grant read",
                authpb::permission::Type::Write => "grant write",
                authpb::permission::Type::Readwrite => "grant readwrite",
            };
            ranges(line, vec![Op::of(op, permission.key, permission.range_end)]);
        }
        Method::RoleRevokePermission => {
            let request = pb::AuthRoleRevokePermissionRequest::decode(message)?;
            set(line, "role", request.role);
            ranges(line, vec![Op::of("revoke", request.key, request.range_end)]);
        }
        Method::Lock => name(line, &lockpb::LockRequest::decode(message)?.name),
        Method::Unlock => {
            ranges(line, vec![Op::of("unlock", lockpb::UnlockRequest::decode(message)?.key, Bytes::new())])
        }
        Method::Campaign => name(line, &electionpb::CampaignRequest::decode(message)?.name),
        Method::Leader | Method::Observe => name(line, &electionpb::LeaderRequest::decode(message)?.name),
        Method::Proclaim => leader(line, "proclaim", electionpb::ProclaimRequest::decode(message)?.leader),
        Method::Resign => leader(line, "resign", electionpb::ResignRequest::decode(message)?.leader),
        Method::AuthEnable
        | Method::AuthDisable
        | Method::UserList
        | Method::RoleList
        | Method::LeaseKeepAlive
        | Method::LeaseLeases
        | Method::MemberList
        | Method::Status
        | Method::Defragment
        | Method::Hash
        | Method::HashKv
        | Method::Snapshot
        | Method::AuthStatus
        | Method::HealthCheck
        | Method::HealthWatch
        | Method::Reflection
        | Method::ReflectionAlpha
        | Method::ClusterHealth
        | Method::MaintenanceProgress
        | Method::MemberZone
        | Method::MemberReport
        | Method::ClusterOverview
        | Method::Top
        | Method::Events
        | Method::Traffic
        | Method::TrashList
        | Method::RevisionAt
        | Method::SignOut
        | Method::KeyspaceList => {}
    }
    Ok(())
}

/// Adds the fields that only the response has: the revision, and a lease id chosen by the server.
pub fn describe_response(method: Method, response: &[u8], line: &mut Line) {
    if let Some(revision) = revision(response) {
        set(line, "revision", revision);
    }
    if method == Method::LeaseGrant
        && let Ok(granted) = pb::LeaseGrantResponse::decode(response)
    {
        set(line, "lease", format!("{:x}", granted.id));
    }
    if method == Method::PutWithTtl
        && let Ok(written) = quorate_v1::PutWithTtlResponse::decode(response)
    {
        set(line, "lease", format!("{:x}", written.lease));
    }
}

/// The header revision of any response type. The header is always field 1.
fn revision(response: &[u8]) -> Option<i64> {
    let revision = HeaderOnly::decode(response).ok()?.header?.revision;
    (revision > 0).then_some(revision)
}

/// Decodes only the header of a response.
#[derive(Clone, PartialEq, Message)]
struct HeaderOnly {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
}

fn set(line: &mut Line, name: &str, value: impl Into<Value>) {
    line.insert(name.to_owned(), value.into());
}

fn member(line: &mut Line, id: u64) {
    set(line, "member", format!("{id:x}"));
}

fn name(line: &mut Line, name: &[u8]) {
    bytes(line, "name", name);
}

fn leader(line: &mut Line, op: &'static str, leader: Option<electionpb::LeaderKey>) {
    if let Some(leader) = leader {
        ranges(line, vec![Op::of(op, leader.key, Bytes::new())]);
    }
}

/// One operation on keys.
struct Op {
    name: &'static str,
    key: Bytes,
    range_end: Bytes,
    /// The lease that a put attaches the key to, or 0.
    lease: i64,
}

impl Op {
    fn of(name: &'static str, key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> Self {
        Self { name, key: key.into(), range_end: range_end.into(), lease: 0 }
    }

    fn put(put: pb::PutRequest) -> Self {
        Self { lease: put.lease, ..Self::of("put", put.key, Bytes::new()) }
    }
}

/// Collects compares and operations, including nested ones. The decoder has already limited the depth.
fn txn(txn: pb::TxnRequest, ops: &mut Vec<Op>) {
    ops.extend(txn.compare.into_iter().map(|compare| Op::of("compare", compare.key, compare.range_end)));
    for op in txn.success.into_iter().chain(txn.failure) {
        match op.request {
            Some(pb::request_op::Request::RequestRange(range)) => ops.push(Op::of("range", range.key, range.range_end)),
            Some(pb::request_op::Request::RequestPut(put)) => ops.push(Op::put(put)),
            Some(pb::request_op::Request::RequestDeleteRange(delete)) => {
                ops.push(Op::of("delete", delete.key, delete.range_end));
            }
            Some(pb::request_op::Request::RequestTxn(nested)) => self::txn(nested, ops),
            None => {}
        }
    }
}

fn changes(line: &mut Line, request: quorate_v1::ChangesRequest) {
    if request.is_prefix {
        prefix(line, "history", request.key);
    } else {
        ranges(line, vec![Op::of("history", request.key, Bytes::new())]);
    }
}

/// The order of the reads is the one in which a member looks for them.
fn archive_read(line: &mut Line, request: quorate_v1::ArchiveReadRequest) {
    match request.revision {
        0 => set(line, "at_time_millis", request.time_millis),
        revision => set(line, "at_revision", revision),
    }
    if let Some(range) = request.range {
        ranges(line, vec![Op::of("range", range.key, range.range_end)]);
    } else if let Some(list) = request.list {
        prefix(line, "list", list.prefix);
    } else if let Some(usage) = request.usage {
        prefix(line, "usage", usage.prefix);
    } else if let Some(diff) = request.diff {
        archive_diff(line, diff);
    } else if let Some(request) = request.changes {
        changes(line, request);
    }
}

fn archive_diff(line: &mut Line, request: quorate_v1::DiffRequest) {
    prefix(line, "diff", request.prefix);
    match request.from_revision {
        0 => set(line, "from_time_millis", request.from_time_millis),
        revision => set(line, "from_revision", revision),
    }
}

fn prefix(line: &mut Line, name: &'static str, prefix: Bytes) {
    let (key, range_end) = Span::Prefix.bounds(prefix);
    ranges(line, vec![Op::of(name, key, range_end)]);
}

fn ranges(line: &mut Line, ops: Vec<Op>) {
    let more = ops.len().saturating_sub(RANGES_MAX);
    let entries = ops.into_iter().take(RANGES_MAX).map(|op| {
        let mut entry = Line::new();
        set(&mut entry, "op", op.name);
        bytes(&mut entry, "key", &op.key);
        if !op.range_end.is_empty() {
            bytes(&mut entry, "range_end", &op.range_end);
        }
        if op.lease != 0 {
            set(&mut entry, "lease", format!("{:x}", op.lease));
        }
        Value::Object(entry)
    });
    line.insert("ranges".into(), Value::Array(entries.collect()));
    if more > 0 {
        line.insert("more_ranges".into(), json!(more));
    }
}

/// Sets `name` if the bytes are UTF-8, and `<name>_base64` otherwise. If they are truncated, `<name>_bytes` holds the
/// full length.
fn bytes(line: &mut Line, name: &str, bytes: &[u8]) {
    let truncated = &bytes[..bytes.len().min(KEY_BYTES_MAX)];
    match std::str::from_utf8(truncated) {
        Ok(text) => set(line, name, text),
        Err(_) => set(line, &format!("{name}_base64"), BASE64_STANDARD.encode(truncated)),
    }
    if truncated.len() < bytes.len() {
        set(line, &format!("{name}_bytes"), bytes.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(method: Method, message: &impl Message) -> Value {
        let mut line = Line::new();
        describe(method, message.encode_to_vec().into(), &mut line);
        Value::Object(line)
    }

    #[test]
    fn logs_keys_but_not_values() {
        let put = pb::PutRequest { key: "k".into(), value: "s3cret".into(), lease: 0xab, ..Default::default() };
        let nested = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "c".into(),
                target_union: Some(pb::compare::TargetUnion::Value("s3cret".into())),
                ..Default::default()
            }],
            success: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }],
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            failure: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(nested)) }],
            ..Default::default()
        };
        assert_eq!(
            described(Method::Txn, &txn),
            json!({ "ranges": [{ "op": "compare", "key": "c" }, { "op": "put", "key": "k", "lease": "ab" }] })
        );
        let delete = pb::DeleteRangeRequest { key: "a\0".into(), range_end: vec![0xff].into(), prev_kv: true };
        assert_eq!(
            described(Method::DeleteRange, &delete),
            json!({ "ranges": [{ "op": "delete", "key": "a\0", "range_end_base64": "/w==" }] })
        );
        let login = pb::AuthenticateRequest { name: "me".into(), password: "s3cret".into() };
        assert_eq!(described(Method::Authenticate, &login), json!({ "name": "me" }));
    }

    #[test]
    fn truncates_long_lines_and_reports_what_was_omitted() {
        let put = pb::PutRequest { key: vec![b'k'; 5000].into(), ..Default::default() };
        let line = described(Method::Put, &put);
        assert_eq!(
            (line["ranges"][0]["key"].as_str().unwrap().len(), &line["ranges"][0]["key_bytes"]),
            (1024, &json!(5000))
        );
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(pb::PutRequest::default())) };
        let txn = pb::TxnRequest { success: vec![op; 300], ..Default::default() };
        assert_eq!(described(Method::Txn, &txn)["more_ranges"], json!(44));
    }

    #[test]
    fn malformed_messages_add_nothing() {
        let mut line = Line::new();
        describe(Method::Put, Bytes::from_static(&[0xff; 8]), &mut line);
        assert!(line.is_empty());
        describe_response(Method::LeaseGrant, &[0xff; 8], &mut line);
        assert!(line.is_empty());
    }
}
