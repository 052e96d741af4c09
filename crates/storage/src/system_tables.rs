//! The replicated system tables: leases, member attributes, removed member ids, alarms, versions, users and roles,
//! the catalog of keyspaces, receipts, and gaps in the revisions.
//!
//! The tables live in memory, and each row is also stored in the engine. The keys attached to a lease are not stored;
//! they are derived from the index.
//!
//! Row names, and their values as encoded by [`quorate_core::codec`]:
//! - `1 | lease id i64 BE`: the lease
//! - `2 | member id u64 BE`: the member's attributes
//! - `3 | member id u64 BE`: empty; marks a removed member
//! - `4 | member id u64 BE | alarm kind u8`: empty
//! - `5 | 0 u64`: the cluster version and downgrade target
//! - `6 | 0`: whether authentication is enabled, and the auth revision
//! - `6 | 1 | name`: a user
//! - `6 | 2 | name`: a role
//! - `7 | id u64 BE`: a row of the catalog, which the store does not interpret
//! - `8 | number u64 BE`: a [receipt](crate::receipts)
//! - `9 | revision i64 BE`: the revision after the [gap](crate::gaps) that follows this one, as i64 LE
//!
//! Table 6 has no rows until auth is first changed, so a store that never used auth has the same rows as one written
//! before auth existed.

use crate::gaps::Gaps;
use crate::receipts::Receipts;
use crate::rows::Format;
use bytes::Bytes;
use quorate_core::KeyCopier;
use quorate_core::auth::{Permission, Role, User};
use quorate_core::{
    Alarm, AlarmKind, AuthState, ClusterVersions, Lease, LeaseId, MemberAttributes, MemberId, Record, Revision,
    SystemChange, codec,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const TABLE_LEASE: u8 = 1;
const TABLE_MEMBER: u8 = 2;
const TABLE_REMOVED: u8 = 3;
const TABLE_ALARM: u8 = 4;
const TABLE_VERSIONS: u8 = 5;
const TABLE_AUTH: u8 = 6;
const TABLE_CATALOG: u8 = 7;
const TABLE_RECEIPT: u8 = 8;
const TABLE_GAP: u8 = 9;

const AUTH_SETTINGS: u8 = 0;
const AUTH_USER: u8 = 1;
const AUTH_ROLE: u8 = 2;

const ALARM_NO_SPACE: u8 = 1;
const ALARM_CORRUPT: u8 = 2;

/// The rows of the catalog of keyspaces, by ID.
pub type CatalogRows = BTreeMap<u32, Bytes>;

/// The name of a system table row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SystemKey {
    Lease(LeaseId),
    Member(MemberId),
    Removed(MemberId),
    Alarm(Alarm),
    Versions,
    Auth,
    User(String),
    Role(String),
    Catalog(u32),
    Receipt(u64),
    Gap(Revision),
}

impl SystemKey {
    pub fn encode(&self) -> Vec<u8> {
        let with_id = |table: u8, id: u64| {
            let mut key = vec![table];
            key.extend_from_slice(&id.to_be_bytes());
            key
        };
        let with_name = |kind: u8, name: &str| {
            let mut key = vec![TABLE_AUTH, kind];
            key.extend_from_slice(name.as_bytes());
            key
        };
        match self {
            Self::Lease(id) => with_id(TABLE_LEASE, id.get().cast_unsigned()),
            Self::Member(id) => with_id(TABLE_MEMBER, id.get()),
            Self::Removed(id) => with_id(TABLE_REMOVED, id.get()),
            Self::Alarm(alarm) => {
                let mut key = with_id(TABLE_ALARM, alarm.member.get());
                key.push(match alarm.kind {
                    AlarmKind::NoSpace => ALARM_NO_SPACE,
                    AlarmKind::Corrupt => ALARM_CORRUPT,
                });
                key
            }
            Self::Versions => with_id(TABLE_VERSIONS, 0),
            Self::Auth => with_name(AUTH_SETTINGS, ""),
            Self::User(name) => with_name(AUTH_USER, name),
            Self::Role(name) => with_name(AUTH_ROLE, name),
            Self::Catalog(id) => with_id(TABLE_CATALOG, u64::from(*id)),
            Self::Receipt(number) => with_id(TABLE_RECEIPT, *number),
            Self::Gap(from) => with_id(TABLE_GAP, from.get().cast_unsigned()),
        }
    }

    pub fn decode(key: &[u8]) -> Option<Self> {
        let (table, rest) = key.split_first()?;
        if *table == TABLE_AUTH {
            return Self::decode_auth(rest);
        }
        let (id, rest) = rest.split_first_chunk::<8>()?;
        let id = u64::from_be_bytes(*id);
        match (*table, rest) {
            (TABLE_LEASE, []) => Some(Self::Lease(LeaseId::new(id.cast_signed()))),
            (TABLE_MEMBER, []) => Some(Self::Member(MemberId::new(id))),
            (TABLE_REMOVED, []) => Some(Self::Removed(MemberId::new(id))),
            (TABLE_ALARM, [kind]) => {
                let kind = match *kind {
                    ALARM_NO_SPACE => AlarmKind::NoSpace,
                    ALARM_CORRUPT => AlarmKind::Corrupt,
                    _ => return None,
                };
                Some(Self::Alarm(Alarm { member: MemberId::new(id), kind }))
            }
            (TABLE_VERSIONS, []) if id == 0 => Some(Self::Versions),
            (TABLE_CATALOG, []) => u32::try_from(id).ok().map(Self::Catalog),
            (TABLE_RECEIPT, []) => Some(Self::Receipt(id)),
            (TABLE_GAP, []) => Some(Self::Gap(Revision::new(id.cast_signed()))),
            _ => None,
        }
    }

    fn decode_auth(key: &[u8]) -> Option<Self> {
        let (kind, name) = key.split_first()?;
        let name = std::str::from_utf8(name).ok()?;
        match *kind {
            AUTH_SETTINGS if name.is_empty() => Some(Self::Auth),
            AUTH_USER => Some(Self::User(name.to_owned())),
            AUTH_ROLE => Some(Self::Role(name.to_owned())),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SystemTables {
    pub leases: BTreeMap<LeaseId, Lease>,
    pub members: BTreeMap<MemberId, MemberAttributes>,
    pub removed: BTreeSet<MemberId>,
    pub alarms: BTreeSet<Alarm>,
    pub versions: ClusterVersions,
    /// Copy-on-write, because in-flight permission checks hold references.
    pub auth: Arc<AuthState>,
    /// Copy-on-write, so that a reader can tell by the pointer whether it has changed.
    pub catalog: Arc<CatalogRows>,
    pub receipts: Receipts,
    pub gaps: Gaps,
}

impl SystemTables {
    /// The oldest format that can hold these rows.
    pub fn format(&self) -> Format {
        if !self.gaps.is_empty() {
            Format::Jumps
        } else if self.receipts.is_enabled() {
            Format::Receipts
        } else {
            Format::Plain
        }
    }

    /// Estimates how many bytes `change` would add to the rows of users and roles. A change carries the whole new row,
    /// so its own size would count a large role again for every permission that is granted.
    pub fn auth_growth(&self, change: &SystemChange) -> usize {
        let user_bytes = |name: &str, user: &User| name.len() + encode_user(user).len();
        // Encoding a large role would take as much memory again.
        let permission_bytes = |Permission { range, .. }: &Permission| 4 + range.start().len() + range.wire_end().len();
        let role_bytes =
            |name: &str, role: &Role| name.len() + 1 + role.permissions.iter().map(permission_bytes).sum::<usize>();
        if let SystemChange::UserSet(name, user) = change {
            let old_bytes = self.auth.users().get(name).map_or(0, |old| user_bytes(name, old));
            return user_bytes(name, user).saturating_sub(old_bytes);
        }
        if let SystemChange::RoleSet(name, role) = change {
            let old_bytes = self.auth.roles().get(name).map_or(0, |old| role_bytes(name, old));
            return role_bytes(name, role).saturating_sub(old_bytes);
        }
        0
    }

    pub fn apply(&mut self, change: &SystemChange) {
        match change {
            SystemChange::LeaseSet(lease) => drop(self.leases.insert(lease.id, *lease)),
            SystemChange::LeaseRemove(id) => drop(self.leases.remove(id)),
            SystemChange::MemberSet(id, attributes) => drop(self.members.insert(*id, attributes.clone())),
            SystemChange::MemberRemove(id) => {
                self.members.remove(id);
                self.removed.insert(*id);
            }
            SystemChange::AlarmSet(alarm) => drop(self.alarms.insert(*alarm)),
            SystemChange::AlarmRemove(alarm) => drop(self.alarms.remove(alarm)),
            SystemChange::VersionsSet(versions) => self.versions = *versions,
            SystemChange::AuthSet { .. }
            | SystemChange::UserSet(..)
            | SystemChange::UserRemove(_)
            | SystemChange::RoleSet(..)
            | SystemChange::RoleRemove(_) => Arc::make_mut(&mut self.auth).apply_change(change),
            // Tokens are not stored.
            SystemChange::TokenAssign { .. } | SystemChange::TokenRevoke(_) => {}
        }
    }

    /// Writes a row of the catalog, or deletes it if `value` is empty.
    pub fn set_catalog_row(&mut self, id: u32, value: Bytes) {
        let rows = Arc::make_mut(&mut self.catalog);
        if value.is_empty() {
            rows.remove(&id);
        } else {
            rows.insert(id, value);
        }
    }

    /// Encodes every row.
    pub fn rows(&self) -> impl Iterator<Item = (SystemKey, Vec<u8>)> {
        let leases = self.leases.values().map(|lease| (SystemKey::Lease(lease.id), encode_lease(lease)));
        let members = self.members.iter().map(|(id, member)| (SystemKey::Member(*id), encode_member(member)));
        let removed = self.removed.iter().map(|id| (SystemKey::Removed(*id), Vec::new()));
        let alarms = self.alarms.iter().map(|alarm| (SystemKey::Alarm(*alarm), Vec::new()));
        // Default values get no row.
        let versions = Some(self.versions).filter(|versions| *versions != ClusterVersions::default());
        let versions = versions.map(|versions| (SystemKey::Versions, encode_versions(versions)));
        let auth = (*self.auth != AuthState::default()).then(|| (SystemKey::Auth, encode_auth(&self.auth)));
        let users = self.auth.users().iter().map(|(name, user)| (SystemKey::User(name.clone()), encode_user(user)));
        let roles = self.auth.roles().iter().map(|(name, role)| (SystemKey::Role(name.clone()), encode_role(role)));
        let catalog = self.catalog.iter().map(|(id, value)| (SystemKey::Catalog(*id), value.to_vec()));
        let rows = leases.chain(members).chain(removed).chain(alarms).chain(versions);
        let gaps = self.gaps.jumps().map(|(from, to)| Gaps::row(from, to));
        rows.chain(auth).chain(users).chain(roles).chain(catalog).chain(self.receipts.rows()).chain(gaps)
    }

    /// Decodes one row into its table. Returns `None` if the row is malformed.
    pub fn load(&mut self, key: SystemKey, content: &[u8]) -> Option<()> {
        let bytes = Bytes::copy_from_slice(content);
        match key {
            SystemKey::Lease(id) => {
                let lease = codec::decode_lease(bytes).ok().filter(|lease| lease.id == id)?;
                self.leases.insert(id, lease);
            }
            SystemKey::Member(id) => drop(self.members.insert(id, codec::decode_member_attributes(bytes).ok()?)),
            SystemKey::Removed(id) => drop(self.removed.insert(id)),
            SystemKey::Alarm(alarm) => drop(self.alarms.insert(alarm)),
            SystemKey::Versions => self.versions = codec::decode_versions(bytes).ok()?,
            SystemKey::Auth => {
                let (enabled, revision) = codec::decode_auth(bytes).ok()?;
                self.apply(&SystemChange::AuthSet { enabled, revision });
            }
            SystemKey::User(name) => self.apply(&SystemChange::UserSet(name, codec::decode_user(bytes).ok()?)),
            SystemKey::Role(name) => self.apply(&SystemChange::RoleSet(name, codec::decode_role(bytes).ok()?)),
            SystemKey::Catalog(id) => self.set_catalog_row(id, bytes),
            SystemKey::Receipt(number) => self.receipts.load(number, content)?,
            SystemKey::Gap(from) => self.gaps.load(from, content)?,
        }
        Some(())
    }
}

/// The rows that a change writes (`Some`) or deletes (`None`).
pub(crate) fn row_changes(change: &SystemChange) -> Vec<(SystemKey, Option<Vec<u8>>)> {
    match change {
        SystemChange::LeaseSet(lease) => vec![(SystemKey::Lease(lease.id), Some(encode_lease(lease)))],
        SystemChange::LeaseRemove(id) => vec![(SystemKey::Lease(*id), None)],
        SystemChange::MemberSet(id, attributes) => vec![(SystemKey::Member(*id), Some(encode_member(attributes)))],
        SystemChange::MemberRemove(id) => {
            vec![(SystemKey::Member(*id), None), (SystemKey::Removed(*id), Some(vec![]))]
        }
        SystemChange::AlarmSet(alarm) => vec![(SystemKey::Alarm(*alarm), Some(vec![]))],
        SystemChange::AlarmRemove(alarm) => vec![(SystemKey::Alarm(*alarm), None)],
        SystemChange::VersionsSet(versions) => vec![(SystemKey::Versions, Some(encode_versions(*versions)))],
        SystemChange::AuthSet { enabled, revision } => {
            let mut row = Vec::new();
            codec::encode_auth(*enabled, *revision, &mut row);
            vec![(SystemKey::Auth, Some(row))]
        }
        SystemChange::UserSet(name, user) => vec![(SystemKey::User(name.clone()), Some(encode_user(user)))],
        SystemChange::UserRemove(name) => vec![(SystemKey::User(name.clone()), None)],
        SystemChange::RoleSet(name, role) => vec![(SystemKey::Role(name.clone()), Some(encode_role(role)))],
        SystemChange::RoleRemove(name) => vec![(SystemKey::Role(name.clone()), None)],
        SystemChange::TokenAssign { .. } | SystemChange::TokenRevoke(_) => Vec::new(),
    }
}

fn encode_lease(lease: &Lease) -> Vec<u8> {
    let mut row = Vec::new();
    codec::encode_lease(lease, &mut row);
    row
}

fn encode_member(member: &MemberAttributes) -> Vec<u8> {
    let mut row = Vec::new();
    codec::encode_member_attributes(member, &mut row);
    row
}

fn encode_versions(versions: ClusterVersions) -> Vec<u8> {
    let mut row = Vec::new();
    codec::encode_versions(versions, &mut row);
    row
}

fn encode_auth(auth: &AuthState) -> Vec<u8> {
    let mut row = Vec::new();
    codec::encode_auth(auth.enabled(), auth.revision(), &mut row);
    row
}

fn encode_user(user: &User) -> Vec<u8> {
    let mut row = Vec::new();
    codec::encode_user(user, &mut row);
    row
}

fn encode_role(role: &Role) -> Vec<u8> {
    let mut row = Vec::new();
    codec::encode_role(role, &mut row);
    row
}

/// The keys attached to each lease.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Attachments {
    leases: BTreeMap<LeaseId, KeySet>,
    /// The keys of revoked leases. Freeing very many takes long, so write-back does it.
    revoked: Vec<KeySet>,
    /// The leases that have had [`LARGE_LEASE_KEYS`] keys.
    large: BTreeSet<LeaseId>,
}

/// The memory of a lease with fewer keys is not worth tracking.
const LARGE_LEASE_KEYS: usize = 1024;

/// The memory of a key in a [`KeySet`], apart from its bytes.
const ATTACHMENT_BYTES: usize = 40;

#[derive(Debug, Default, PartialEq, Eq)]
struct KeySet {
    keys: BTreeSet<Box<[u8]>>,
    key_bytes: usize,
}

impl Attachments {
    /// Updates the attachments for the records of one commit. `before` has each key's previous lease.
    pub fn update_all(&mut self, records: &[Record], before: &[LeaseId]) {
        let lease = before.first().copied().unwrap_or(LeaseId::NONE);
        // A revocation deletes every key of its lease. Dropping the set is much faster than removing each key.
        let empties_lease = self.leases.get(&lease).is_some_and(|set| set.keys.len() == records.len())
            && records.iter().zip(before).all(|(record, before)| record.meta().is_none() && *before == lease);
        if empties_lease {
            self.revoked.extend(self.leases.remove(&lease));
            self.large.remove(&lease);
            return;
        }
        for (record, before) in records.iter().zip(before) {
            self.update(record, *before);
        }
    }

    /// Updates the attachments for one record. `old` is the key's previous lease.
    fn update(&mut self, record: &Record, old: LeaseId) {
        let new = record.meta().map_or(LeaseId::NONE, |meta| meta.lease);
        if old == new {
            return;
        }
        if old.is_some()
            && let Some(set) = self.leases.get_mut(&old)
        {
            set.key_bytes -= set.keys.take(&record.key[..]).map_or(0, |key| key.len());
            if set.keys.is_empty() {
                self.large.remove(&old);
                self.leases.remove(&old);
            }
        }
        if new.is_some() {
            // Copy the key, because the record's buffer also holds the value.
            self.attach(new, record.key[..].into());
        }
    }

    pub fn attach(&mut self, lease: LeaseId, key: Box<[u8]>) {
        let set = self.leases.entry(lease).or_default();
        set.key_bytes += key.len();
        set.keys.insert(key);
        if set.keys.len() == LARGE_LEASE_KEYS {
            self.large.insert(lease);
        }
    }

    /// See [`Store::largest_revocation_bytes`](crate::Store::largest_revocation_bytes).
    pub fn largest_revocation_bytes(&self) -> usize {
        let bytes = |set: &KeySet| set.keys.len() * (ATTACHMENT_BYTES + size_of::<Record>()) + 2 * set.key_bytes;
        self.large.iter().filter_map(|lease| self.leases.get(lease)).map(bytes).max().unwrap_or(0)
    }

    /// Copies the keys into shared buffers, in which a revocation reads them much faster than from all over the heap.
    pub fn keys(&self, lease: LeaseId) -> Vec<Bytes> {
        let mut copier = KeyCopier::default();
        self.leases.get(&lease).map_or_else(Vec::new, |set| set.keys.iter().map(|key| copier.copy(key)).collect())
    }

    /// Returns the memory that revocations left, to be dropped outside the lock.
    pub fn take_revoked(&mut self) -> impl Sized + use<> {
        std::mem::take(&mut self.revoked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ClusterVersion;
    use quorate_core::KeyRange;
    use quorate_core::auth::{Access, PasswordHash, Permission};

    #[test]
    fn attached_key_does_not_retain_its_value() {
        let entry = Bytes::from(b"keyvalue".to_vec());
        let rev = quorate_core::Rev::new(Revision::new(2), 0);
        let lease = LeaseId::new(7);
        let change =
            quorate_core::Change::Put { create_revision: rev.main, version: 1, lease, value: entry.slice(3..) };
        let record = Record { rev, key: entry.slice(..3), change, replaces: None };
        let mut attachments = Attachments::default();
        attachments.update(&record, LeaseId::NONE);
        drop(record);
        assert!(entry.is_unique());
        assert_eq!(attachments.keys(lease), ["key"]);
    }

    #[test]
    fn rows_round_trip() {
        let mut tables = SystemTables::default();
        let member = MemberAttributes { name: "a".into(), client_urls: vec!["http://a:1".into()], data_dir_id: 7 };
        for change in [
            SystemChange::LeaseSet(Lease { id: LeaseId::new(-3), ttl_seconds: 60, remaining_ttl_seconds: 5 }),
            SystemChange::MemberSet(MemberId::new(1), member.clone()),
            SystemChange::MemberSet(MemberId::new(2), member),
            SystemChange::MemberRemove(MemberId::new(2)),
            SystemChange::AlarmSet(Alarm { member: MemberId::new(1), kind: AlarmKind::Corrupt }),
            SystemChange::VersionsSet(ClusterVersions {
                current: Some(ClusterVersion { major: 3, minor: 6 }),
                target: Some(ClusterVersion { major: 3, minor: 5 }),
            }),
            SystemChange::AuthSet { enabled: true, revision: 9 },
            SystemChange::UserSet(
                "ann".into(),
                User {
                    password: Some(PasswordHash::new("$argon2id$")),
                    roles: ["reader".to_owned()].into(),
                    credentials_revision: 4,
                },
            ),
            SystemChange::UserSet(
                "gone".into(),
                User { password: None, roles: BTreeSet::new(), credentials_revision: 5 },
            ),
            SystemChange::UserRemove("gone".into()),
            SystemChange::RoleSet(
                "reader".into(),
                Role {
                    permissions: vec![Permission { range: KeyRange::From { start: "a".into() }, access: Access::Read }],
                },
            ),
        ] {
            tables.apply(&change);
        }
        tables.set_catalog_row(7, "record".into());
        let mut read = SystemTables::default();
        for (key, content) in tables.rows() {
            let key = SystemKey::decode(&key.encode()).expect("the key decodes");
            read.load(key, &content).expect("the row decodes");
        }
        assert_eq!(read, tables);
    }
}
