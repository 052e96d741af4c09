//! The `json` format: one line per response, with the field names, order and omissions of etcd's Go client.
//!
//! Fields are listed explicitly because their names follow no single rule (`kvs`, `peerURLs`, `granted-ttl`,
//! `CompactRevision`), and scripts depend on each of them.

use std::borrow::Cow;
use std::io;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::*;
use quorate_proto::mvccpb::{Event, KeyValue};
use serde::{Serialize, Serializer};
use serde_json::ser::{CharEscape, CompactFormatter, Formatter};

use super::{EndpointHealth, Reply};
use crate::go_compat;

pub(super) fn render(reply: Reply<'_>, hex: bool, out: &mut Vec<u8>) {
    write_line(&document(reply, hex), out);
}

/// Appends a document and a line end.
pub fn write_line(document: &Json<'_>, out: &mut Vec<u8>) {
    let mut serializer = serde_json::Serializer::with_formatter(&mut *out, GoFormatter);
    document.serialize(&mut serializer).expect("writing to a Vec cannot fail");
    out.push(b'\n');
}

fn document(reply: Reply<'_>, hex: bool) -> Json<'_> {
    Json::Object(match reply {
        Reply::EndpointHealth(endpoints) => return array(endpoints.iter().map(health)),
        Reply::EndpointStatus(endpoints) => {
            return array(endpoints.iter().map(|(url, r)| object().field("Endpoint", url).field("Status", status(r))));
        }
        Reply::EndpointHashKv(endpoints) => {
            return array(endpoints.iter().map(|(url, r)| object().field("Endpoint", url).field("HashKV", hash_kv(r))));
        }
        Reply::Put(r) => put(r),
        Reply::Get(r) => range(r),
        Reply::Delete(r) => delete(r),
        Reply::Txn(r) => txn(r),
        Reply::Watch(r) => object()
            .field("Header", header_fields(r.header))
            .field("Events", array(r.events.iter().map(event)))
            .field("CompactRevision", r.compact_revision)
            .field("Canceled", r.canceled)
            .field("Created", r.created),
        Reply::LeaseGrant(r) => header_fields(r.header).field("ID", r.id).field("TTL", r.ttl).field("Error", &r.error),
        Reply::LeaseRevoke { response: r, .. } => with_header(r.header),
        Reply::LeaseKeepAlive(r) => header_fields(r.header).field("ID", r.id).field("TTL", r.ttl),
        Reply::LeaseTimeToLive { response: r, .. } => header_fields(r.header)
            .field("id", r.id)
            .field("ttl", r.ttl)
            .field("granted-ttl", r.granted_ttl)
            .field("keys", (!r.keys.is_empty()).then(|| array(r.keys.iter().map(|key| &key[..])))),
        Reply::LeaseList(r) => {
            header_fields(r.header).field("leases", array(r.leases.iter().map(|lease| object().field("id", lease.id))))
        }
        Reply::MemberAdd(r) => membership(r.header, r.member.as_ref(), &r.members, hex),
        Reply::MemberRemove { response: r, .. } => membership(r.header, None, &r.members, hex),
        Reply::MemberUpdate { response: r, .. } => membership(r.header, None, &r.members, hex),
        Reply::MemberPromote { response: r, .. } => membership(r.header, None, &r.members, hex),
        Reply::MemberList(r) => membership(r.header, None, &r.members, hex),
        Reply::Alarm(r) => {
            let alarms = r.alarms.iter().map(|a| object().optional("memberID", a.member_id).optional("alarm", a.alarm));
            with_header(r.header).optional("alarms", array(alarms))
        }
        Reply::MoveLeader { response: r, .. } => with_header(r.header),
        Reply::Downgrade { response: r, .. } => with_header(r.header).optional("version", &r.version),
        Reply::FileHash(hash) => object()
            .field("hash", hash.hash)
            .field("hashRevision", hash.hash_revision)
            .field("compactRevision", hash.compact_revision),
        Reply::SnapshotStatus(status) => object()
            .field("hash", status.hash)
            .field("revision", status.revision)
            .field("totalKey", status.total_keys)
            .field("totalSize", status.total_bytes)
            .field("version", &status.version),
        Reply::AuthChange { header, .. } => with_header(*header),
        Reply::AuthStatus(r) => {
            with_header(r.header).optional("enabled", r.enabled).optional("authRevision", r.auth_revision)
        }
        Reply::UserGet { response: r, .. } => with_header(r.header).optional("roles", array(&r.roles)),
        Reply::UserList(r) => with_header(r.header).optional("users", array(&r.users)),
        Reply::RoleGet { response: r, .. } => {
            let permissions = r.perm.iter().map(|permission| {
                object()
                    .optional("permType", permission.perm_type)
                    .optional("key", &permission.key[..])
                    .optional("range_end", &permission.range_end[..])
            });
            with_header(r.header).optional("perm", array(permissions))
        }
        Reply::RoleList(r) => with_header(r.header).optional("roles", array(&r.roles)),
    })
}

fn put(r: &PutResponse) -> Object<'_> {
    with_header(r.header).optional("prev_kv", r.prev_kv.as_ref())
}

fn range(r: &RangeResponse) -> Object<'_> {
    with_header(r.header).optional("kvs", array(&r.kvs)).optional("more", r.more).optional("count", r.count)
}

fn delete(r: &DeleteRangeResponse) -> Object<'_> {
    with_header(r.header).optional("deleted", r.deleted).optional("prev_kvs", array(&r.prev_kvs))
}

fn txn(r: &TxnResponse) -> Object<'_> {
    let responses = r.responses.iter().map(|op| object().field("Response", op.response.as_ref().map(txn_operation)));
    with_header(r.header).optional("succeeded", r.succeeded).optional("responses", array(responses))
}

fn txn_operation(response: &Response) -> Object<'_> {
    match response {
        Response::ResponseRange(r) => object().field("response_range", range(r)),
        Response::ResponsePut(r) => object().field("response_put", put(r)),
        Response::ResponseDeleteRange(r) => object().field("response_delete_range", delete(r)),
        Response::ResponseTxn(r) => object().field("response_txn", txn(r)),
    }
}

fn event(event: &Event) -> Object<'_> {
    object()
        .optional("type", event.r#type)
        .optional("kv", event.kv.as_ref())
        .optional("prev_kv", event.prev_kv.as_ref())
}

fn key_value(kv: &KeyValue) -> Object<'_> {
    object()
        .optional("key", &kv.key[..])
        .optional("create_revision", kv.create_revision)
        .optional("mod_revision", kv.mod_revision)
        .optional("version", kv.version)
        .optional("value", &kv.value[..])
        .optional("lease", kv.lease)
}

/// Starts an object with a `header` field.
fn with_header<'a>(header: Option<ResponseHeader>) -> Object<'a> {
    object().optional("header", header.map(|header| header_object(header, false)))
}

/// Starts an object with the header's own fields, as Go's client does for lease responses.
fn header_fields<'a>(header: Option<ResponseHeader>) -> Object<'a> {
    header_object(header.unwrap_or_default(), false)
}

fn header_object<'a>(header: ResponseHeader, hex: bool) -> Object<'a> {
    object()
        .optional("cluster_id", id(header.cluster_id, hex))
        .optional("member_id", id(header.member_id, hex))
        .optional("revision", header.revision)
        .optional("raft_term", header.raft_term)
}

fn id<'a>(id: u64, hex: bool) -> Json<'a> {
    if hex { format!("{id:x}").into() } else { id.into() }
}

/// Only membership responses honour `--hex`, which also keeps an empty member list.
fn membership<'a>(
    header: Option<ResponseHeader>,
    added: Option<&'a Member>,
    all: &'a [Member],
    hex: bool,
) -> Object<'a> {
    let response = object()
        .optional("header", header.map(|header| header_object(header, hex)))
        .optional("member", added.map(|m| member(m, hex)));
    let members = array(all.iter().map(|m| member(m, hex)));
    if hex { response.field("members", members) } else { response.optional("members", members) }
}

fn member(member: &Member, hex: bool) -> Object<'_> {
    object()
        .optional("ID", id(member.id, hex))
        .optional("name", &member.name)
        .optional("peerURLs", array(&member.peer_urls))
        .optional("clientURLs", array(&member.client_urls))
        .optional("isLearner", member.is_learner)
}

fn health(health: &EndpointHealth) -> Object<'_> {
    object()
        .field("endpoint", &health.endpoint)
        .field("health", health.error.is_none())
        .field("took", go_compat::duration(health.took))
        .optional("error", health.error.as_ref())
}

fn status(r: &StatusResponse) -> Object<'_> {
    let downgrade = r.downgrade_info.as_ref();
    let downgrade =
        downgrade.map(|d| object().optional("enabled", d.enabled).optional("targetVersion", &d.target_version));
    with_header(r.header)
        .optional("version", &r.version)
        .optional("dbSize", r.db_size)
        .optional("leader", r.leader)
        .optional("raftIndex", r.raft_index)
        .optional("raftTerm", r.raft_term)
        .optional("raftAppliedIndex", r.raft_applied_index)
        .optional("errors", array(&r.errors))
        .optional("dbSizeInUse", r.db_size_in_use)
        .optional("isLearner", r.is_learner)
        .optional("storageVersion", &r.storage_version)
        .optional("dbSizeQuota", r.db_size_quota)
        .optional("downgradeInfo", downgrade)
}

fn hash_kv(r: &HashKvResponse) -> Object<'_> {
    with_header(r.header)
        .optional("hash", r.hash)
        .optional("compact_revision", r.compact_revision)
        .optional("hash_revision", r.hash_revision)
}

/// Like `serde_json::Value`, but it keeps field order and borrows from the response.
pub enum Json<'a> {
    Null,
    Bool(bool),
    Number(i128),
    String(Cow<'a, str>),
    /// Serialized as base64.
    Bytes(&'a [u8]),
    Array(Vec<Json<'a>>),
    Object(Object<'a>),
    /// Expanded only during serialization, so that a large range needs little extra memory.
    KeyValue(&'a KeyValue),
}

pub struct Object<'a>(Vec<(&'static str, Json<'a>)>);

pub fn object<'a>() -> Object<'a> {
    Object(Vec::new())
}

pub fn array<'a>(items: impl IntoIterator<Item: Into<Json<'a>>>) -> Json<'a> {
    Json::Array(items.into_iter().map(Into::into).collect())
}

impl<'a> Object<'a> {
    pub fn field(mut self, name: &'static str, value: impl Into<Json<'a>>) -> Self {
        self.0.push((name, value.into()));
        self
    }

    /// Adds a field unless it is null, zero or empty, like Go's `omitempty`.
    pub fn optional(self, name: &'static str, value: impl Into<Json<'a>>) -> Self {
        match value.into() {
            Json::Null | Json::Bool(false) | Json::Number(0) | Json::Bytes([]) => self,
            Json::String(text) if text.is_empty() => self,
            Json::Array(items) if items.is_empty() => self,
            value => self.field(name, value),
        }
    }
}

macro_rules! json_from {
    ($($type:ty => $variant:ident),*) => {$(
        impl<'a> From<$type> for Json<'a> {
            fn from(value: $type) -> Self {
                Json::$variant(value.into())
            }
        }
    )*};
}

json_from!(bool => Bool, i32 => Number, u32 => Number, i64 => Number, u64 => Number);
json_from!(String => String, &'a String => String, &'a str => String, &'a [u8] => Bytes);
json_from!(Object<'a> => Object, &'a KeyValue => KeyValue);

impl<'a, T: Into<Json<'a>>> From<Option<T>> for Json<'a> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Json::Null, Into::into)
    }
}

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Json::Null => serializer.serialize_none(),
            Json::Bool(value) => value.serialize(serializer),
            Json::Number(value) => value.serialize(serializer),
            Json::String(value) => value.serialize(serializer),
            Json::Bytes(bytes) => serializer.collect_str(&Base64Display::new(bytes, &STANDARD)),
            Json::Array(items) => items.serialize(serializer),
            Json::Object(Object(fields)) => serializer.collect_map(fields.iter().map(|(name, value)| (name, value))),
            Json::KeyValue(kv) => Json::Object(key_value(kv)).serialize(serializer),
        }
    }
}

/// Escapes strings as Go's `encoding/json` does, which also makes them safe to embed in HTML and JavaScript.
struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, writer: &mut W, mut text: &str) -> io::Result<()> {
        let needs_escape = |(_, c): &(usize, char)| matches!(c, '<' | '>' | '&' | '\u{2028}' | '\u{2029}');
        while let Some((index, c)) = text.char_indices().find(needs_escape) {
            write!(writer, "{}\\u{:04x}", &text[..index], u32::from(c))?;
            text = &text[index + c.len_utf8()..];
        }
        writer.write_all(text.as_bytes())
    }

    fn write_char_escape<W: ?Sized + io::Write>(&mut self, writer: &mut W, escape: CharEscape) -> io::Result<()> {
        let escape = match escape {
            CharEscape::Backspace => CharEscape::AsciiControl(0x08),
            CharEscape::FormFeed => CharEscape::AsciiControl(0x0c),
            other => other,
        };
        CompactFormatter.write_char_escape(writer, escape)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_use_go_escapes() {
        let users = vec!["\"\\/\n\r\t\x08\x0c\x1f<a>&\u{2028}\u{2029}é".to_owned()];
        let mut out = Vec::new();
        render(Reply::UserList(&AuthUserListResponse { header: None, users }), false, &mut out);
        let expected = r#"{"users":["\"\\/\n\r\t\u0008\u000c\u001f\u003ca\u003e\u0026\u2028\u2029é"]}"#;
        assert_eq!(String::from_utf8(out).unwrap(), format!("{expected}\n"));
    }
}
