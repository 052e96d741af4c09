//! Chooses the members for a keyspace's replicas: within its zones, spread over zones, and on the least loaded. Pure.

use super::settings;
use super::survey::Survey;
use crate::cluster::catalog::Catalog;
use quorate_proto::fleet_v1::{KeyspaceRecord, Replica, ReplicaState};
use std::collections::BTreeMap;

/// How many named keyspaces each member holds and leads.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    pub replicas: Counts,
    pub leaders: Counts,
}

#[derive(Debug, Default)]
pub(crate) struct Counts(BTreeMap<u64, usize>);

impl Counts {
    pub fn get(&self, member: u64) -> usize {
        self.0.get(&member).copied().unwrap_or(0)
    }

    pub fn add(&mut self, member: u64) {
        *self.0.entry(member).or_default() += 1;
    }

    pub fn remove(&mut self, member: u64) {
        self.0.entry(member).and_modify(|count| *count = count.saturating_sub(1));
    }
}

impl Loads {
    /// A keyspace whose leader is not known counts for its first replica, which is where a new one starts.
    pub fn of(catalog: &Catalog, survey: &Survey) -> Self {
        let mut loads = Self::default();
        for record in catalog.keyspaces() {
            staying(record).for_each(|replica| loads.replicas.add(replica.member_id));
            let leader = survey.leader(record).map(|(leader, _)| leader).or(record.replicas.first());
            leader.into_iter().for_each(|leader| loads.leaders.add(leader.member_id));
        }
        loads
    }
}

pub(crate) fn staying(record: &KeyspaceRecord) -> impl Iterator<Item = &Replica> {
    record.replicas.iter().filter(|replica| replica.state() == ReplicaState::Staying)
}

/// The members that are up and may hold a replica of the keyspace.
pub(super) fn eligible<'a>(
    record: &'a KeyspaceRecord,
    catalog: &'a Catalog,
    survey: &'a Survey,
) -> impl Iterator<Item = u64> {
    let members = survey.members.iter().filter(|(id, member)| {
        member.is_up() && !member.is_dead && !catalog.is_draining(**id) && settings::allows_zone(record, &member.zone)
    });
    members.map(|(id, _)| *id)
}

/// Explains why the keyspace cannot have all its replicas, if it cannot.
pub(crate) fn check(record: &KeyspaceRecord, catalog: &Catalog, survey: &Survey) -> Result<(), String> {
    let (wanted, available) = (settings::replicas_wanted(record), eligible(record, catalog, survey).count());
    if available >= wanted {
        return Ok(());
    }
    let zones = match settings::zones(record) {
        [] => String::new(),
        zones => format!(" in zones {}", zones.join(", ")),
    };
    let members =
        if available == 1 { format!("1 member{zones} is") } else { format!("{available} members{zones} are") };
    Err(format!("cannot place {wanted} replicas of keyspace {:?}: {members} up and not draining", record.name))
}

/// How many of `holders` are in the zone of `member`. Members without a zone share none.
pub(crate) fn crowding(survey: &Survey, member: u64, holders: &[u64]) -> usize {
    let zone = survey.zone(member);
    holders.iter().filter(|holder| **holder != member && !zone.is_empty() && survey.zone(**holder) == zone).count()
}

/// The best member for a new replica beside those on `holders`.
pub(crate) fn best_target(
    record: &KeyspaceRecord,
    holders: &[u64],
    catalog: &Catalog,
    survey: &Survey,
    loads: &Loads,
) -> Option<u64> {
    let is_free = |id: &u64| !holders.contains(id) && record.replicas.iter().all(|replica| replica.member_id != *id);
    let targets = eligible(record, catalog, survey).filter(is_free);
    targets.min_by_key(|id| (crowding(survey, *id, holders), loads.replicas.get(*id)))
}

/// The members for a new keyspace, starting with the one that should lead it.
pub(crate) fn founders(record: &KeyspaceRecord, catalog: &Catalog, survey: &Survey, loads: &Loads) -> Vec<u64> {
    let mut founders = Vec::new();
    for _ in 0..settings::replicas_wanted(record) {
        founders.extend(best_target(record, &founders, catalog, survey, loads));
    }
    founders.sort_by_key(|id| loads.leaders.get(*id));
    founders
}
