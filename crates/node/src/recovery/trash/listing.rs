//! Asks all members what their trash holds, and judges the copies of each deleted keyspace.
//!
//! An acknowledged write is in the logs of a majority, and a copy is made only after its replica has stopped. So, as in
//! an election, the most recent among a majority of the copies has every acknowledged write.

use crate::cluster::catalog::{Catalog, Deleted, votes};
use crate::common::error::Error;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::fleet::KeyspaceError;
use crate::recovery::steps::Steps;
use futures::future::join_all;
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{Empty, KeyspaceRecord, MemberAddress, Replica, StuckReplica};
use quorate_proto::quorate_v1::{DeletedKeyspace, TrashEntry};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The entries of the members that responded, oldest first.
#[derive(Default)]
pub(super) struct Listing {
    pub entries: Vec<(MemberAddress, TrashEntry)>,
    pub silent: Vec<String>,
    /// The replicas that have files outside the trash.
    stored_replicas: BTreeSet<u32>,
    /// Explains, for those that have failed to move there, which member failed and why.
    failures: BTreeMap<u32, String>,
}

impl Listing {
    pub async fn gather(steps: &Steps, cluster_id: ClusterId, members: Vec<MemberAddress>) -> Self {
        let lists =
            members.iter().map(|member| steps.call(cluster_id.get(), member, Step::ListTrash(Empty {}), LIST_TIMEOUT));
        let lists = join_all(lists).await;
        let mut listing = Self::default();
        for (member, list) in members.into_iter().zip(lists) {
            match list {
                Ok(list) => {
                    listing.entries.extend(list.trash.into_iter().map(|entry| (member.clone(), entry)));
                    listing.stored_replicas.extend(list.stored_replica_ids);
                    for StuckReplica { id, error } in list.stuck_replicas {
                        let failure = format!("; member {} cannot put its copy into the trash: {error}", member.name);
                        listing.failures.insert(id, failure);
                    }
                }
                // An earlier version has no trash.
                Err(KeyspaceError::Node(Error::NotCapable)) => {}
                Err(_) => listing.silent.push(member.name),
            }
        }
        listing.entries.sort_by_key(|(_, entry)| (entry.time_millis, entry.id.clone()));
        // A member that has rejoined is listed twice for a while, at the same address.
        listing.entries.dedup_by(|(_, a), (_, b)| a == b);
        listing.silent.sort();
        listing
    }

    pub fn find(&self, id: &str) -> Result<&(MemberAddress, TrashEntry), KeyspaceError> {
        self.entries.iter().find(|(_, entry)| entry.id.eq_ignore_ascii_case(id)).ok_or_else(|| {
            let silent = self.silence();
            KeyspaceError::Invalid(format!("the trash has no entry {id:?}{silent}; see `quorate trash list`"))
        })
    }

    fn silence(&self) -> String {
        if self.silent.is_empty() { String::new() } else { format!(" (no response from {})", self.silent.join(", ")) }
    }

    /// Whether a member that responded has yet to move its replica of a deleted keyspace to the trash, and has not
    /// failed to.
    pub fn expects_copy(&self, record: &KeyspaceRecord) -> bool {
        let is_on_its_way = |id| self.stored_replicas.contains(id) && !self.failures.contains_key(id);
        record.replicas.iter().any(|replica| is_on_its_way(&replica.id))
    }

    /// Whether a member that responded may have yet to give back a copy that an abandoned undelete has taken.
    pub fn expects_return(&self, catalog: &Catalog, deleted: Deleted) -> bool {
        let successor_id = deleted.tombstone.successor_id;
        successor_id != 0 && self.stored_replicas.range(successor_id..).any(|id| catalog.has_released(*id))
    }

    pub fn describe(&self, cluster: ClusterId, Deleted { record, tombstone }: Deleted) -> DeletedKeyspace {
        let copies = self.entries.iter().filter_map(|(_, entry)| Some((entry.deleted_replica?, entry)));
        let mut copies: Vec<_> = copies
            .filter(|(origin, _)| origin.cluster_id == cluster.get() && origin.keyspace_id == record.id)
            .collect();
        // Any other copy is from an earlier deletion, which a recovery has undone.
        let is_listed = |id| record.replicas.iter().any(|replica| replica.id == id);
        copies.sort_by_key(|(origin, _)| {
            Reverse((origin.is_intact && is_listed(origin.replica_id), origin.term, origin.index))
        });
        let has_copy =
            |replica: &Replica| copies.iter().any(|(origin, _)| origin.is_intact && origin.replica_id == replica.id);
        let mut keyspace = DeletedKeyspace::default();
        keyspace.id = listed_id(cluster, record);
        keyspace.name.clone_from(&record.name);
        keyspace.settings.clone_from(&record.settings);
        keyspace.deleted_millis = tombstone.deleted_millis;
        keyspace.expires_millis = tombstone.expires_millis;
        keyspace.is_auth_enabled = tombstone.is_auth_enabled;
        keyspace.copies = copies.iter().map(|(_, entry)| TrashEntry::clone(entry)).collect();
        if !votes(record, has_copy).has_quorum() {
            let failures = record.replicas.iter().filter_map(|replica| self.failures.get(&replica.id));
            let failures: String = failures.map(String::as_str).collect();
            keyspace.obstacle = format!(
                "found {} of its {} copies{}{}{failures}",
                record.replicas.iter().filter(|replica| has_copy(replica)).count(),
                record.replicas.len(),
                self.silence(),
                if self.expects_copy(record) { ", and more are still being written" } else { "" },
            );
        }
        keyspace
    }
}

/// The ID under which a deleted keyspace is listed, which is the cluster ID that it had.
pub(super) fn listed_id(cluster: ClusterId, record: &KeyspaceRecord) -> String {
    format!("{:x}", keyspace_cluster_id(cluster, record.id).get())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::fleet_v1::Tombstone;
    use quorate_proto::quorate_v1::DeletedReplica;

    fn copy(replica_id: u32, term: u64, index: u64, is_intact: bool) -> (MemberAddress, TrashEntry) {
        let mut origin = DeletedReplica::default();
        origin.cluster_id = 1;
        origin.replica_id = replica_id;
        origin.term = term;
        origin.index = index;
        origin.is_intact = is_intact;
        let mut entry = TrashEntry::default();
        entry.id = replica_id.to_string();
        entry.deleted_replica = Some(origin);
        (MemberAddress::default(), entry)
    }

    #[test]
    fn only_the_most_recent_of_a_majority_of_intact_copies_is_complete() {
        let replicas = (1..=3).map(|id| Replica { id, member_id: id.into(), ..Replica::default() }).collect();
        let record = KeyspaceRecord { replicas, ..KeyspaceRecord::default() };
        let deleted = Deleted { record: &record, tombstone: &Tombstone::default() };
        for (case, entries, expected) in [
            ("a longer log", vec![copy(1, 1, 5, true), copy(2, 1, 6, true)], ("2", true)),
            ("a deposed leader", vec![copy(1, 1, 9, true), copy(2, 2, 6, true)], ("2", true)),
            ("a minority", vec![copy(1, 1, 5, true)], ("1", false)),
            ("a copy that was handed over", vec![copy(1, 1, 5, true), copy(1, 1, 5, true)], ("1", false)),
            ("a damaged replica", vec![copy(1, 1, 9, false), copy(2, 1, 6, true)], ("2", false)),
        ] {
            let keyspace = Listing { entries, ..Listing::default() }.describe(ClusterId::new(1), deleted);
            assert_eq!((keyspace.copies[0].id.as_str(), keyspace.obstacle.is_empty()), expected, "{case}");
        }
    }
}
