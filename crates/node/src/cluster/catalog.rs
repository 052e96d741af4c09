//! The catalog: which keyspaces exist, and which members hold their replicas. The default keyspace replicates it.

use crate::common::error::{Context, Error, FatalError};
use crate::common::ids::KeyspaceId;
use crate::common::keyspace_kind::KeyspaceKind;
use bytes::Bytes;
use prost::Message;
use quorate_proto::fleet_v1::{
    CatalogChange, CatalogHeader, FormerKeyspace, IdRange, KeyspaceRecord, Replica, ReplicaState, Row, Tombstone,
};
use quorate_proto::quorum::{Loss, Vote, Votes};
use quorate_storage::{CatalogRows, Store};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const HEADER_ROW: u32 = 0;

/// More IDs than the log entries that a recovery loses can have given out.
const SKIPPED_IDS: u32 = 1 << 20;

/// A recovery skips up to this many more, at random, so that two rival timelines do not give out the same IDs.
const SKIPPED_IDS_SPREAD: u64 = 1 << 22;

/// Beyond this size, the oldest tombstones expire early. Every change of the header writes them all to the log.
const TOMBSTONE_BYTES_MAX: usize = 512 << 10;

/// The same for the names of deleted keyspaces. It is enough for 10,000 names of 20 characters.
const FORMER_BYTES_MAX: usize = 256 << 10;

/// Whether the store's catalog lists a named keyspace. Does not decode it.
pub(crate) fn has_keyspaces(store: &Store) -> bool {
    store.catalog().keys().any(|id| *id != HEADER_ROW)
}

/// One version of the catalog.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    rows: Arc<CatalogRows>,
    header: CatalogHeader,
    keyspaces: BTreeMap<u32, Arc<KeyspaceRecord>>,
    ids: BTreeMap<String, u32>,
    /// The IDs of all replicas, and of their members.
    replicas: BTreeSet<u32>,
    holders: BTreeSet<u64>,
}

/// A keyspace in the trash.
#[derive(Clone, Copy)]
pub(crate) struct Deleted<'a> {
    pub record: &'a KeyspaceRecord,
    pub tombstone: &'a Tombstone,
}

impl Catalog {
    pub fn decode(rows: Arc<CatalogRows>) -> Result<Self, Error> {
        Self::default().next(rows)
    }

    /// Decodes a later version, which shares the records that have not changed.
    pub fn next(&self, rows: Arc<CatalogRows>) -> Result<Self, Error> {
        let mut header = CatalogHeader::default();
        let mut records = Vec::with_capacity(rows.len());
        for (id, row) in rows.iter() {
            let context = format_args!("cannot decode row {id} of the catalog");
            if *id == HEADER_ROW {
                header = CatalogHeader::decode(row.clone()).context(context)?;
            } else if let Some(record) = self.keyspaces.get(id).filter(|_| self.rows.get(id) == Some(row)) {
                records.push((*id, record.clone()));
            } else {
                records.push((*id, Arc::new(KeyspaceRecord::decode(row.clone()).context(context)?)));
            }
        }
        let replicas = || records.iter().flat_map(|(_, record)| &record.replicas);
        Ok(Self {
            rows,
            header,
            ids: records.iter().map(|(id, record)| (record.name.clone(), *id)).collect(),
            replicas: replicas().map(|replica| replica.id).collect(),
            holders: replicas().map(|replica| replica.member_id).collect(),
            keyspaces: records.into_iter().collect(),
        })
    }

    /// Decodes the rows that another member has sent.
    pub fn from_rows(rows: &[Row]) -> Result<Self, Error> {
        Self::decode(Arc::new(rows.iter().map(|row| (row.id, row.value.clone())).collect()))
    }

    pub fn is_decoded_from(&self, rows: &Arc<CatalogRows>) -> bool {
        Arc::ptr_eq(&self.rows, rows)
    }

    /// Whether the catalog was never written, so that members may still run a version without keyspaces.
    pub fn is_unused(&self) -> bool {
        self.rows.is_empty()
    }

    /// The named keyspaces, oldest first.
    pub fn keyspaces(&self) -> impl ExactSizeIterator<Item = &Arc<KeyspaceRecord>> {
        self.keyspaces.values()
    }

    pub fn get(&self, id: u32) -> Option<&Arc<KeyspaceRecord>> {
        self.keyspaces.get(&id)
    }

    pub fn find(&self, name: &str) -> Option<&Arc<KeyspaceRecord>> {
        self.get(*self.ids.get(name)?)
    }

    /// The ID of the keyspace with this name, which may be the default one.
    pub fn id_of(&self, name: &str) -> Option<KeyspaceId> {
        if KeyspaceKind::of_name(name).is_in_catalog() {
            self.find(name).map(|record| KeyspaceId::new(record.id))
        } else {
            Some(KeyspaceId::DEFAULT)
        }
    }

    /// The keyspaces in the trash, oldest first.
    pub fn deleted(&self) -> impl DoubleEndedIterator<Item = Deleted<'_>> {
        self.header
            .tombstones
            .iter()
            .filter_map(|tombstone| Some(Deleted { record: tombstone.record.as_ref()?, tombstone }))
    }

    pub fn get_deleted(&self, id: u32) -> Option<Deleted<'_>> {
        self.deleted().find(|deleted| deleted.record.id == id)
    }

    /// The keyspace in the trash that had this replica when it was deleted.
    pub fn deleted_with(&self, replica: u32) -> Option<Deleted<'_>> {
        self.deleted().find(|deleted| deleted.record.replicas.iter().any(|listed| listed.id == replica))
    }

    /// The keyspace in the trash that `record` is bringing back.
    pub fn undeleted_by(&self, record: &KeyspaceRecord) -> Option<Deleted<'_>> {
        self.deleted().find(|deleted| record.restore.is_some() && deleted.tombstone.successor_id == record.id)
    }

    /// If a deleted keyspace had this name, the zones to which the last such one was limited.
    pub fn former_zones(&self, name: &str) -> Option<&[String]> {
        let remembered = self.header.former_keyspaces.iter().find(|former| former.name == name);
        // Version 0.4.0 leaves only a tombstone.
        let in_trash = || self.deleted().rfind(|deleted| deleted.record.name == name);
        remembered.map(|former| &former.zones[..]).or_else(|| Some(zones_of(in_trash()?.record)))
    }

    /// Whether a keyspace was deleted and has left the trash. That is permanent, so any member's copy can tell.
    pub fn has_purged(&self, id: u32) -> bool {
        self.has_allocated(id) && self.get(id).is_none() && self.get_deleted(id).is_none()
    }

    pub fn rows(&self) -> &CatalogRows {
        &self.rows
    }

    /// An ID above all that were given out.
    pub fn next_id(&self) -> u32 {
        self.header.next_id
    }

    /// Whether `id` was given out in this version or an earlier one.
    pub fn has_allocated(&self, id: u32) -> bool {
        id < self.header.next_id && !self.header.skipped_ids.iter().any(|range| (range.start..range.end).contains(&id))
    }

    /// Whether a replica's files may be discarded.
    ///
    /// INVARIANT(discard): a member takes a listed replica out of service only on this evidence. The catalog
    /// drops a replica only after its keyspace has committed a membership without it, or when the keyspace is deleted.
    /// That is permanent, so any member's copy of the catalog can tell.
    pub fn has_released(&self, replica: u32) -> bool {
        self.has_allocated(replica) && !self.lists(replica)
    }

    /// Whether a recovery skipped `id`, and nothing has been listed under it since.
    pub fn has_skipped(&self, id: u32) -> bool {
        id < self.header.next_id && !self.has_allocated(id) && !self.lists(id)
    }

    pub fn lists(&self, replica: u32) -> bool {
        self.replicas.contains(&replica)
    }

    /// Whether `id` was given out before the latest `--force-new-cluster`, which may have lost what became of it.
    pub fn predates_forced_cluster(&self, id: u32) -> bool {
        self.header.skipped_ids.last().is_some_and(|range| id < range.start)
    }

    pub fn has_replica_on(&self, member: u64) -> bool {
        self.holders.contains(&member)
    }

    /// Whether the member must hold no replicas, because it is drained or a scale-down removes it.
    pub fn is_draining(&self, member: u64) -> bool {
        self.is_drained_by_operator(member) || self.header.leaving.contains(&member)
    }

    /// Whether `member drain` applies to the member.
    pub fn is_drained_by_operator(&self, member: u64) -> bool {
        self.header.draining.contains(&member)
    }

    /// The members that a scale-down removes, in order. Some may be gone already.
    pub fn leaving(&self) -> &[u64] {
        &self.header.leaving
    }

    /// The zone that the default keyspace prefers for its leader.
    pub fn default_leader_zone(&self) -> Option<&str> {
        Some(self.header.default_leader_zone.as_str()).filter(|zone| !zone.is_empty())
    }

    /// How many voters the scale-down leaves.
    pub fn voters_kept(&self) -> usize {
        self.header.voters_kept as usize
    }

    /// A keyspace that has a replica on `member`, and no available majority without it.
    pub fn depending_on(&self, member: u64, is_available: impl Fn(&Replica) -> bool) -> Option<&str> {
        let helps = |replica: &Replica| replica.member_id != member && is_available(replica);
        let depends = |record: &&Arc<KeyspaceRecord>| !votes(record, helps).can_lose(&member, Loss::Disk);
        self.keyspaces().find(depends).map(|record| record.name.as_str())
    }
}

/// A keyspace's votes, as far as the catalog tells. A joining or retired replica may or may not vote, so this assumes
/// whichever is worse.
pub(crate) fn votes(record: &KeyspaceRecord, is_up: impl Fn(&Replica) -> bool) -> Votes<u64> {
    let vote = |replica: &Replica| {
        let is_voter = !replica.is_joining && replica.state() != ReplicaState::Retired;
        (replica.member_id, if is_up(replica) { Vote::new(is_voter, true) } else { Vote::Down })
    };
    record.replicas.iter().map(vote).collect()
}

/// The zones that a keyspace is restricted to. Empty if it is not restricted.
pub(crate) fn zones_of(record: &KeyspaceRecord) -> &[String] {
    record.settings.as_ref().map_or(&[], quorate_proto::settings::zones)
}

fn is_tombstone_of(tombstone: &Tombstone, id: u32) -> bool {
    tombstone.record.as_ref().is_some_and(|record| record.id == id)
}

fn out_of_ids() -> Error {
    FatalError::CatalogFull.into()
}

/// Changes to one version of the catalog, which become one log entry.
pub(crate) struct CatalogEdit<'a> {
    pub base: &'a Catalog,
    header: CatalogHeader,
    rows: Vec<Row>,
    is_requested: bool,
}

impl<'a> CatalogEdit<'a> {
    pub fn new(base: &'a Catalog) -> Self {
        Self { base, header: base.header.clone(), rows: Vec::new(), is_requested: false }
    }

    /// Says that a client has asked for this edit, so that no other timeline may undo it unless an operator chooses so.
    ///
    /// Housekeeping and recoveries do not call this, or a side that no client uses would stop others. Neither does a
    /// creation, because the later timeline [adopts](Self::adopt) the keyspace, or else is a rival.
    pub fn mark_requested(&mut self) {
        self.is_requested = true;
    }

    /// An ID for a keyspace or a replica.
    pub fn allocate(&mut self) -> Result<u32, Error> {
        let id = self.header.next_id.max(HEADER_ROW + 1);
        self.header.next_id = id.checked_add(1).ok_or_else(out_of_ids)?;
        Ok(id)
    }

    /// Leaves out the IDs that a later, lost version may have given to replicas. Members keep the files of those.
    ///
    /// `next_id` is the highest counter of any known version.
    pub fn skip_ids(&mut self, next_id: u32, random: u64) -> Result<(), Error> {
        let start = self.header.next_id;
        let end = start
            .max(next_id)
            .checked_add(SKIPPED_IDS + (random % SKIPPED_IDS_SPREAD) as u32)
            .ok_or_else(out_of_ids)?;
        self.header.skipped_ids.push(IdRange { start, end });
        self.header.next_id = end;
        Ok(())
    }

    /// Lists a keyspace that a lost version created. Its IDs no longer count as skipped, so they can be released.
    pub fn adopt(&mut self, record: &KeyspaceRecord) {
        for id in record.replicas.iter().map(|replica| replica.id).chain([record.id]) {
            let split = |range: &IdRange| {
                [IdRange { end: range.end.min(id), ..*range }, IdRange { start: range.start.max(id + 1), ..*range }]
            };
            let parts = self.header.skipped_ids.iter().flat_map(split);
            self.header.skipped_ids = parts.filter(|range| range.start < range.end).collect();
        }
        self.put(record);
    }

    /// An undeleted keyspace leaves the trash in the entry that makes it ready, so it cannot be undeleted twice.
    pub fn put(&mut self, record: &KeyspaceRecord) {
        if record.is_ready {
            self.header.tombstones.retain(|tombstone| tombstone.successor_id != record.id);
        }
        self.rows.push(Row { id: record.id, value: record.encode_to_vec().into() });
    }

    pub fn delete(&mut self, id: u32) {
        self.rows.push(Row { id, value: Bytes::new() });
    }

    /// Has the members keep their copies of a keyspace that this edit deletes.
    pub fn add_tombstone(
        &mut self,
        record: &KeyspaceRecord,
        deleted_millis: u64,
        expires_millis: u64,
        is_auth_enabled: Option<bool>,
    ) {
        let record = Some(KeyspaceRecord { founders: Vec::new(), ..record.clone() });
        let tombstones = &mut self.header.tombstones;
        tombstones.push(Tombstone { record, deleted_millis, expires_millis, successor_id: 0, is_auth_enabled });
        while tombstones.iter().map(Message::encoded_len).sum::<usize>() > TOMBSTONE_BYTES_MAX {
            let keyspace = tombstones.remove(0).record.unwrap_or_default().name;
            tracing::warn!(keyspace, "the trash has too many deleted keyspaces; purging the oldest");
        }
    }

    /// Records that a deleted keyspace had this name and these zones.
    pub fn remember(&mut self, name: &str, zones: &[String]) {
        let former = &mut self.header.former_keyspaces;
        former.retain(|former| former.name != name);
        former.push(FormerKeyspace { name: name.to_owned(), zones: zones.to_vec() });
        while former.iter().map(Message::encoded_len).sum::<usize>() > FORMER_BYTES_MAX {
            let keyspace = former.remove(0).name;
            tracing::warn!(keyspace, "too many keyspaces were deleted; forgetting the oldest name");
        }
    }

    pub fn drop_tombstone(&mut self, id: u32) {
        self.header.tombstones.retain(|tombstone| !is_tombstone_of(tombstone, id));
    }

    pub fn set_successor(&mut self, deleted_id: u32, successor_id: u32) {
        if let Some(tombstone) =
            self.header.tombstones.iter_mut().find(|tombstone| is_tombstone_of(tombstone, deleted_id))
        {
            tombstone.successor_id = successor_id;
        }
    }

    /// Also forgets the drains of members that have left. Ending a drain takes the member out of a scale-down.
    pub fn set_draining(&mut self, member: u64, is_draining: bool, is_member: impl Fn(u64) -> bool) {
        if self.header.draining.contains(&member) != is_draining {
            self.header.draining.retain(|id| *id != member && is_member(*id));
            self.header.draining.extend(is_draining.then_some(member));
        }
        self.header.leaving.retain(|id| is_draining || *id != member);
    }

    pub fn set_leaving(&mut self, members: Vec<u64>, voters_kept: usize) {
        self.header.leaving = members;
        self.header.voters_kept = voters_kept as u32;
    }

    pub fn set_default_leader_zone(&mut self, zone: String) {
        self.header.default_leader_zone = zone;
    }

    /// `None` if nothing has changed.
    pub fn finish(mut self) -> Option<CatalogChange> {
        if self.header != self.base.header {
            self.rows.push(Row { id: HEADER_ROW, value: self.header.encode_to_vec().into() });
        }
        (!self.rows.is_empty()).then_some(CatalogChange { rows: self.rows, is_requested: self.is_requested })
    }
}

#[cfg(test)]
impl Catalog {
    /// The next version.
    pub fn edited(&self, change: impl FnOnce(&mut CatalogEdit)) -> Self {
        let mut edit = CatalogEdit::new(self);
        let mut rows = (*self.rows).clone();
        change(&mut edit);
        rows.extend(edit.finish().into_iter().flat_map(|change| change.rows).map(|row| (row.id, row.value)));
        rows.retain(|_, value| !value.is_empty());
        Self::decode(Arc::new(rows)).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_keyspace(members: &[u64]) -> Catalog {
        Catalog::default().edited(|edit| {
            let replicas = members.iter().map(|&member_id| Replica { member_id, ..Replica::default() }).collect();
            let id = edit.allocate().unwrap();
            edit.put(&KeyspaceRecord { id, name: "a".into(), replicas, ..KeyspaceRecord::default() });
        })
    }

    #[test]
    fn a_deleted_keyspace_stays_in_the_trash_until_its_successor_is_ready() {
        let live = with_keyspace(&[1]);
        let old = live.find("a").unwrap();
        let mut new = KeyspaceRecord::clone(old);
        let restoring = live.edited(|edit| {
            edit.delete(old.id);
            edit.add_tombstone(old, 0, 1, None);
            new.id = edit.allocate().unwrap();
            edit.set_successor(old.id, new.id);
            edit.put(&new);
        });
        let ready = restoring.edited(|edit| edit.put(&KeyspaceRecord { is_ready: true, ..new }));
        let versions = [&Catalog::default(), &live, &restoring, &ready];
        assert_eq!(versions.map(|catalog| catalog.has_purged(old.id)), [false, false, false, true]);
    }

    #[test]
    fn the_oldest_tombstones_make_room_for_new_ones() {
        let catalog = Catalog::default().edited(|edit| {
            for id in 1..=3 {
                let name = "a".repeat(TOMBSTONE_BYTES_MAX / 3);
                edit.add_tombstone(&KeyspaceRecord { id, name, ..KeyspaceRecord::default() }, 0, 1, None);
            }
        });
        assert_eq!(catalog.deleted().map(|deleted| deleted.record.id).collect::<Vec<_>>(), [2, 3]);
    }

    #[test]
    fn the_oldest_former_names_make_room_for_new_ones() {
        let zones = ["z".repeat(FORMER_BYTES_MAX / 3)];
        let catalog = Catalog::default().edited(|edit| {
            for name in ["a", "b", "a", "c"] {
                edit.remember(name, &zones);
            }
        });
        assert_eq!(["a", "b", "c"].map(|name| catalog.former_zones(name).is_some()), [true, false, true]);
    }

    #[test]
    fn ids_are_not_reused_after_a_deletion() {
        let catalog = with_keyspace(&[1]);
        let id = catalog.find("a").unwrap().id;
        let catalog = catalog.edited(|edit| edit.delete(id));
        assert!(catalog.find("a").is_none() && catalog.has_allocated(id) && !catalog.is_unused());
        assert!(CatalogEdit::new(&catalog).allocate().unwrap() > id);
    }

    #[test]
    fn a_replica_is_released_only_if_the_catalog_has_given_out_its_id_and_dropped_it() {
        let catalog = Catalog::default().edited(|edit| {
            let [id, listed, _dropped] = [(); 3].map(|()| edit.allocate().unwrap());
            let replicas = vec![Replica { id: listed, ..Replica::default() }];
            edit.put(&KeyspaceRecord { id, name: "a".into(), replicas, ..KeyspaceRecord::default() });
            edit.skip_ids(0, 0).unwrap();
            edit.allocate().unwrap();
        });
        let after_gap = 4 + SKIPPED_IDS;
        let released = [2, 3, 4, after_gap, after_gap + 1].map(|id| catalog.has_released(id));
        assert_eq!(released, [false, true, false, true, false]);
    }

    #[test]
    fn a_keyspace_depends_on_a_member_unless_the_others_are_an_available_majority() {
        for (members, down, expected) in
            [(&[1][..], 0, true), (&[2], 0, false), (&[1, 2], 0, true), (&[1, 2, 3], 0, false), (&[1, 2, 3], 3, true)]
        {
            let catalog = with_keyspace(members);
            assert_eq!(
                catalog.depending_on(1, |it| it.member_id != down).is_some(),
                expected,
                "{members:?} without {down}"
            );
        }
    }

    #[test]
    fn joining_and_retired_replicas_do_not_count_towards_a_majority() {
        let changes: [fn(&mut Replica); 2] = [|it| it.is_joining = true, |it| it.set_state(ReplicaState::Retired)];
        for change in changes {
            let catalog = with_keyspace(&[1, 2, 3]).edited(|edit| {
                let mut record = KeyspaceRecord::clone(edit.base.find("a").unwrap());
                change(&mut record.replicas[2]);
                edit.put(&record);
            });
            assert_eq!([1, 3].map(|member| catalog.depending_on(member, |_| true)), [Some("a"), None]);
        }
    }
}
