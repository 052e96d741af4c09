//! Encodes and decodes the elements of etcd's buckets, independently of pages and files. The schema follows etcd's
//! `server/storage/schema` and `server/storage/mvcc`, and uses the messages of its API.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision i64 BE, `_`, sub i64 BE, then `t` for a delete | `mvccpb.KeyValue`; only the key for a delete |
//! | `meta` | `consistent_index`, `term` | u64 BE |
//! | | `scheduledCompactRev`, `finishedCompactRev` | a revision as in `key` |
//! | | `confState`, `storageVersion` | JSON; text |
//! | `lease` | id i64 BE | `leasepb.Lease` |
//! | `auth` | `authEnabled`, `authRevision` | one byte; u64 BE |
//! | `authUsers`, `authRoles` | name | `authpb.User`, `authpb.Role` |
//! | `members` | id, 16 digits | JSON |
//! | `members_removed` | id, 16 digits | `removed` |
//! | `cluster` | (always empty) | |
//! | `alarm` | `etcdserverpb.AlarmMember` | empty |

use crate::common::error::Context;
use crate::common::error::FatalError::{self, Invalid};
use crate::common::version::API_VERSION;
use crate::raft;
use bytes::Bytes;
use prost::Message;
use quorate_core::auth::{Access, PasswordHash, Permission, Role, User};
use quorate_core::{
    Alarm, AlarmKind, Change, KeyRange, Lease, LeaseId, MemberAttributes, MemberId, Record, Rev, Revision, SystemChange,
};
use quorate_proto::{authpb, etcdserverpb, mvccpb};
use quorate_storage::SnapshotMeta;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

pub(super) const KEY: &[u8] = b"key";
pub(super) const META: &[u8] = b"meta";
pub(super) const LEASE: &[u8] = b"lease";
const AUTH: &[u8] = b"auth";
const USERS: &[u8] = b"authUsers";
const ROLES: &[u8] = b"authRoles";
pub(super) const MEMBERS: &[u8] = b"members";
const MEMBERS_REMOVED: &[u8] = b"members_removed";
const CLUSTER: &[u8] = b"cluster";
const ALARM: &[u8] = b"alarm";

pub(super) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
const TERM: &[u8] = b"term";
const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
const CONF_STATE: &[u8] = b"confState";
pub(super) const STORAGE_VERSION: &[u8] = b"storageVersion";
const AUTH_ENABLED: &[u8] = b"authEnabled";
const AUTH_REVISION: &[u8] = b"authRevision";

/// Size of an encoded revision: two 8-byte numbers and a separator.
const REV_BYTES: usize = 17;
const TOMBSTONE: u8 = b't';

/// Elements of a bucket.
pub(super) type Elements = BTreeMap<Vec<u8>, Vec<u8>>;

/// `leasepb.Lease`, which is not part of etcd's public API.
#[derive(Clone, PartialEq, Message)]
struct StoredLease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
    #[prost(int64, tag = "3")]
    remaining_ttl: i64,
}

/// Encodes a revision as a key of the `key` bucket, with a tombstone suffix for a delete.
pub(super) fn rev_key(rev: Rev, delete: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(REV_BYTES + 1);
    key.extend(rev.main.get().to_be_bytes());
    key.push(b'_');
    key.extend(i64::from(rev.sub).to_be_bytes());
    if delete {
        key.push(TOMBSTONE);
    }
    key
}

/// How much larger the value from [`encode_record`] can be than the record in Quorate's encoding. Both have the same
/// varints. Protobuf adds six field tags, and lacks the record's tag and its position in the revision.
pub(super) const RECORD_GROWTH_BYTES_MAX: usize = 4;

/// Converts a record to an element of the `key` bucket.
pub(super) fn encode_record(record: Record) -> (Vec<u8>, mvccpb::KeyValue) {
    let key = rev_key(record.rev, record.change == Change::Delete);
    let value = match record.change {
        Change::Put { create_revision, version, lease, value } => mvccpb::KeyValue {
            key: record.key,
            create_revision: create_revision.get(),
            mod_revision: record.rev.main.get(),
            version,
            value,
            lease: lease.get(),
        },
        Change::Delete => mvccpb::KeyValue { key: record.key, ..Default::default() },
    };
    (key, value)
}

/// A tombstone with an empty key, which preserves the current revision when no record has it. etcd's `--bump-revision`
/// writes a put with an empty key instead.
pub(super) fn revision_mark(revision: Revision) -> (Vec<u8>, Vec<u8>) {
    (rev_key(Rev::new(revision, 0), true), Vec::new())
}

/// A decoded element of the `key` bucket.
pub(super) enum Entry {
    /// A change, without [`Record::replaces`].
    Record(Record),
    /// See [`revision_mark`].
    Mark(Revision),
}

fn parse_rev(key: &[u8]) -> Option<(Rev, bool)> {
    let (rev, rest) = key.split_at_checked(REV_BYTES)?;
    let (main, rest_of_rev) = rev.split_first_chunk::<8>()?;
    let (_, sub) = rest_of_rev.split_last_chunk::<8>()?;
    let delete = match rest {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    let main = i64::from_be_bytes(*main);
    let sub = u32::try_from(i64::from_be_bytes(*sub)).ok()?;
    // `compact 0` stores revision 0 as the compacted revision.
    (main >= 0 && rest_of_rev[0] == b'_').then_some((Rev::new(Revision::new(main), sub), delete))
}

/// Decodes and validates an element of the `key` bucket.
pub(super) fn decode_entry(key: &[u8], value: Bytes) -> Result<Entry, FatalError> {
    let parsed = parse_rev(key).filter(|(rev, _)| rev.main > Revision::ZERO);
    let (rev, delete) = parsed.ok_or_else(|| Invalid("invalid revision in the `key` bucket".into()))?;
    let kv = mvccpb::KeyValue::decode(value).context(format_args!("revision {rev}"))?;
    if kv.key.is_empty() {
        return Ok(Entry::Mark(rev.main));
    }
    if delete {
        return Ok(Entry::Record(Record { rev, key: kv.key, change: Change::Delete, replaces: None }));
    }
    if kv.mod_revision != rev.main.get() || kv.create_revision > kv.mod_revision || kv.version < 1 {
        return Err(Invalid(format!(
            "revision {rev} is inconsistent: version {}, mod_revision {}, create_revision {}",
            kv.version, kv.mod_revision, kv.create_revision
        )));
    }
    let change = Change::Put {
        create_revision: Revision::new(kv.create_revision),
        version: kv.version,
        lease: LeaseId::new(kv.lease),
        value: kv.value,
    };
    Ok(Entry::Record(Record { rev, key: kv.key, change, replaces: None }))
}

/// Builds all of etcd's buckets except `key`.
pub(super) fn system_buckets(meta: &SnapshotMeta) -> Result<BTreeMap<&'static [u8], Elements>, FatalError> {
    let (auth, users, roles) = auth_elements(meta);
    let (members, conf_state) = member_elements(meta)?;
    let removed = meta.removed_members().map(|id| (id_text(id.get()), b"removed".to_vec())).collect();
    let leases = meta.leases().map(|lease| {
        let stored =
            StoredLease { id: lease.id.get(), ttl: lease.ttl_seconds, remaining_ttl: lease.remaining_ttl_seconds };
        (lease.id.get().to_be_bytes().to_vec(), stored.encode_to_vec())
    });
    Ok([
        (ALARM, meta.alarms().map(|alarm| (alarm_key(alarm), Vec::new())).collect()),
        (AUTH, auth),
        (ROLES, roles),
        (USERS, users),
        // etcd would treat a version here as the minimum for every member of the restored cluster.
        (CLUSTER, Elements::new()),
        (LEASE, leases.collect()),
        (MEMBERS, members),
        (MEMBERS_REMOVED, removed),
        (META, meta_elements(meta, conf_state)),
    ]
    .into())
}

fn meta_elements(meta: &SnapshotMeta, conf_state: String) -> Elements {
    let raft::LogId { term, index } = raft::last_of(meta.applied).unwrap_or_default();
    let mut elements: Elements = [
        (CONF_STATE.to_vec(), conf_state.into_bytes()),
        (CONSISTENT_INDEX.to_vec(), index.to_be_bytes().to_vec()),
        (TERM.to_vec(), term.get().to_be_bytes().to_vec()),
        (STORAGE_VERSION.to_vec(), storage_version().into_bytes()),
    ]
    .into();
    if meta.compacted > Revision::ZERO {
        let compacted = rev_key(Rev::new(meta.compacted, 0), false);
        elements.insert(SCHEDULED_COMPACTION.to_vec(), compacted.clone());
        elements.insert(FINISHED_COMPACTION.to_vec(), compacted);
    }
    elements
}

/// The etcd storage version of the snapshots that this build writes.
pub(crate) fn storage_version() -> String {
    format!("{API_VERSION}.0")
}

fn auth_elements(meta: &SnapshotMeta) -> (Elements, Elements, Elements) {
    let auth = meta.auth();
    let settings = [
        (AUTH_ENABLED.to_vec(), vec![u8::from(auth.enabled())]),
        (AUTH_REVISION.to_vec(), auth.revision().to_be_bytes().to_vec()),
    ];
    let users = auth.users().iter().map(|(name, user)| {
        let password = user.password.as_ref().map(|hash| Bytes::copy_from_slice(hash.expose().as_bytes()));
        let stored = authpb::User {
            name: Bytes::copy_from_slice(name.as_bytes()),
            options: Some(authpb::UserAddOptions { no_password: password.is_none() }),
            password: password.unwrap_or_default(),
            roles: user.roles.iter().cloned().collect(),
        };
        (name.clone().into_bytes(), stored.encode_to_vec())
    });
    let roles = auth.roles().iter().map(|(name, role)| {
        let permissions = role.permissions.iter().map(|permission| authpb::Permission {
            perm_type: match permission.access {
                Access::Read => authpb::permission::Type::Read,
                Access::Write => authpb::permission::Type::Write,
                Access::ReadWrite => authpb::permission::Type::Readwrite,
            }
            .into(),
            key: permission.range.start().clone(),
            range_end: permission.range.wire_end(),
        });
        let name_bytes = Bytes::copy_from_slice(name.as_bytes());
        let stored = authpb::Role { name: name_bytes, key_permission: permissions.collect() };
        (name.clone().into_bytes(), stored.encode_to_vec())
    });
    (settings.into(), users.collect(), roles.collect())
}

fn alarm_key(alarm: Alarm) -> Vec<u8> {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => etcdserverpb::AlarmType::Nospace,
        AlarmKind::Corrupt => etcdserverpb::AlarmType::Corrupt,
    };
    etcdserverpb::AlarmMember { member_id: alarm.member.get(), alarm: kind.into() }.encode_to_vec()
}

fn id_text(id: u64) -> Vec<u8> {
    format!("{id:x}").into_bytes()
}

/// Builds the `members` bucket and the `confState` JSON.
fn member_elements(meta: &SnapshotMeta) -> Result<(Elements, String), FatalError> {
    let published: BTreeMap<MemberId, &MemberAttributes> = meta.members().collect();
    // A store has no membership until its first entry is applied.
    let members = if meta.membership.is_empty() { Vec::new() } else { raft::members_of(&meta.membership)? };
    let mut elements = Elements::new();
    let mut voters = Vec::new();
    let mut learners = Vec::new();
    for member in members {
        let attributes = published.get(&member.id);
        let learner = !member.voter && !member.node.promote;
        if learner { &mut learners } else { &mut voters }.push(member.id.get());
        let json = member_json(member.id.get(), &member.node.peer_urls, learner, attributes.copied());
        elements.insert(id_text(member.id.get()), json.into_bytes());
    }
    let mut conf_state = "{".to_owned();
    for (name, ids) in [("voters", voters), ("learners", learners)] {
        if !ids.is_empty() {
            let _ = write!(conf_state, "\"{name}\":{ids:?},");
        }
    }
    conf_state.push_str("\"auto_leave\":false}");
    Ok((elements, conf_state))
}

/// Encodes a member as etcd's JSON, as used in snapshots and at `/members`.
pub(crate) fn member_json(
    id: u64,
    peer_urls: &[String],
    learner: bool,
    attributes: Option<&MemberAttributes>,
) -> String {
    let mut json = format!("{{\"id\":{id},\"peerURLs\":{}", json_string_array(peer_urls));
    if learner {
        json.push_str(",\"isLearner\":true");
    }
    if let Some(attributes) = attributes {
        let _ = write!(json, ",\"name\":{}", json_string(&attributes.name));
        let _ = write!(json, ",\"clientURLs\":{}", json_string_array(&attributes.client_urls));
    }
    json.push('}');
    json
}

fn json_string_array(texts: &[String]) -> String {
    let texts: Vec<String> = texts.iter().map(|text| json_string(text)).collect();
    format!("[{}]", texts.join(","))
}

fn json_string(text: &str) -> String {
    let mut out = "\"".to_owned();
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if c < ' ' => drop(write!(out, "\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// The state imported from etcd's system buckets.
#[derive(Debug, Default)]
pub(super) struct Imported {
    /// The revision of the latest scheduled compaction, whose records may not be removed yet.
    pub scheduled: Revision,
    /// The revision of the latest finished compaction.
    pub finished: Revision,
    pub changes: Vec<SystemChange>,
    auth_enabled: bool,
    auth_revision: Option<u64>,
}

impl Imported {
    /// The oldest readable revision.
    pub fn compacted(&self) -> Revision {
        self.scheduled.max(self.finished)
    }

    /// Whether the bucket is imported. Membership and the cluster version belong to the old cluster, so they are not.
    pub fn includes(bucket: &[u8]) -> bool {
        [META, LEASE, AUTH, USERS, ROLES, ALARM].contains(&bucket)
    }

    /// Imports one element. Buckets arrive in name order, so `auth` precedes the users and roles.
    pub fn add(&mut self, bucket: &[u8], key: &[u8], value: &Bytes) -> Result<(), FatalError> {
        match bucket {
            META => self.add_meta(key, value),
            LEASE => self.add_lease(value),
            AUTH => self.add_auth(key, value),
            USERS => self.add_user(value),
            ROLES => self.add_role(value),
            ALARM => self.add_alarm(key),
            _ => Ok(()),
        }
    }

    /// Call this after the last element.
    pub fn finish(&mut self) {
        if let Some(revision) = self.auth_revision {
            self.changes.push(SystemChange::AuthSet { enabled: self.auth_enabled, revision });
        }
    }

    fn add_meta(&mut self, key: &[u8], value: &Bytes) -> Result<(), FatalError> {
        let revision = || {
            let parsed = parse_rev(value).map(|(rev, _)| rev.main);
            parsed.ok_or_else(|| Invalid(format!("{} is not a revision", key.escape_ascii())))
        };
        match key {
            SCHEDULED_COMPACTION => self.scheduled = revision()?,
            FINISHED_COMPACTION => self.finished = revision()?,
            _ => {}
        }
        Ok(())
    }

    fn add_lease(&mut self, value: &Bytes) -> Result<(), FatalError> {
        let stored = StoredLease::decode(value.clone()).context("invalid lease")?;
        let id = LeaseId::new(stored.id);
        if !id.is_some() {
            return Err(Invalid("invalid lease id 0".into()));
        }
        let lease = Lease { id, ttl_seconds: stored.ttl, remaining_ttl_seconds: stored.remaining_ttl };
        self.changes.push(SystemChange::LeaseSet(lease));
        Ok(())
    }

    fn add_auth(&mut self, key: &[u8], value: &Bytes) -> Result<(), FatalError> {
        match key {
            AUTH_ENABLED => self.auth_enabled = value.as_ref() == [1],
            AUTH_REVISION => {
                let revision = value.as_ref().try_into().map_err(|_| Invalid("authRevision is not 8 bytes".into()))?;
                self.auth_revision = Some(u64::from_be_bytes(revision));
            }
            _ => {}
        }
        Ok(())
    }

    fn add_user(&mut self, value: &Bytes) -> Result<(), FatalError> {
        let stored = authpb::User::decode(value.clone()).context("invalid user")?;
        let name = text(&stored.name, "user name")?;
        let without_password = stored.password.is_empty() || stored.options.is_some_and(|options| options.no_password);
        let password =
            if without_password { None } else { Some(PasswordHash::new(&text(&stored.password, "password hash")?)) };
        // Tokens issued by etcd are not imported, so they become invalid.
        let credentials_revision = self.auth_revision.unwrap_or_default();
        let user = User { password, roles: stored.roles.into_iter().collect(), credentials_revision };
        self.changes.push(SystemChange::UserSet(name, user));
        Ok(())
    }

    fn add_role(&mut self, value: &Bytes) -> Result<(), FatalError> {
        let stored = authpb::Role::decode(value.clone()).context("invalid role")?;
        let name = text(&stored.name, "role name")?;
        let mut seen = BTreeSet::new();
        let mut permissions = Vec::new();
        for permission in stored.key_permission {
            let access = match authpb::permission::Type::try_from(permission.perm_type) {
                Ok(authpb::permission::Type::Read) => Access::Read,
                Ok(authpb::permission::Type::Write) => Access::Write,
                Ok(authpb::permission::Type::Readwrite) => Access::ReadWrite,
                Err(_) => {
                    return Err(Invalid(format!("role {name} has unknown permission type {}", permission.perm_type)));
                }
            };
            if seen.insert((permission.key.clone(), permission.range_end.clone())) {
                let range = KeyRange::from_wire(permission.key, permission.range_end);
                permissions.push(Permission { range, access });
            }
        }
        permissions.retain(|permission| !permission.range.is_empty());
        permissions.sort_by(|a, b| a.range.start().cmp(b.range.start()));
        self.changes.push(SystemChange::RoleSet(name, Role { permissions }));
        Ok(())
    }

    fn add_alarm(&mut self, key: &[u8]) -> Result<(), FatalError> {
        let stored = etcdserverpb::AlarmMember::decode(key).context("invalid alarm")?;
        let kind = match etcdserverpb::AlarmType::try_from(stored.alarm) {
            Ok(etcdserverpb::AlarmType::Nospace) => AlarmKind::NoSpace,
            Ok(etcdserverpb::AlarmType::Corrupt) => AlarmKind::Corrupt,
            Ok(etcdserverpb::AlarmType::None) => return Ok(()),
            Err(_) => return Err(Invalid(format!("unknown alarm type {}", stored.alarm))),
        };
        self.changes.push(SystemChange::AlarmSet(Alarm { member: MemberId::new(stored.member_id), kind }));
        Ok(())
    }
}

fn text(bytes: &[u8], what: &str) -> Result<String, FatalError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| Invalid(format!("{what} is not UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_grows_by_at_most_its_bound() {
        let mut growths = Vec::new();
        for number in [1, 127, 128, i64::MAX] {
            for (lease, value_bytes) in [(0, 0), (1, 1), (-1, 128), (i64::MIN, 20_000), (i64::MAX, 127)] {
                let revision = Revision::new(number);
                let value = vec![7; value_bytes].into();
                let put = Change::Put { create_revision: revision, version: number, lease: LeaseId::new(lease), value };
                for change in [put, Change::Delete] {
                    let record = Record { rev: Rev::new(revision, 0), key: "k".into(), change, replaces: None };
                    let mut own = Vec::new();
                    quorate_core::codec::encode_record(&record, &mut own);
                    growths.push(encode_record(record).1.encoded_len().saturating_sub(own.len()));
                }
            }
        }
        assert_eq!(growths.into_iter().max(), Some(RECORD_GROWTH_BYTES_MAX));
    }
}
