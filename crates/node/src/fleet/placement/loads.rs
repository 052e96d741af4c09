//! Weighs what each member holds and leads, by the number of keyspaces, their sizes and their traffic. Pure.

use crate::cluster::catalog::Catalog;
use crate::fleet::listed::staying;
use crate::fleet::survey::Survey;
use quorate_proto::fleet_v1::KeyspaceRecord;
use std::collections::BTreeMap;

/// This much data, or this much cost per second, weighs as much as one more keyspace.
const UNIT_BYTES: u64 = 128 << 20;
const UNIT_LOAD: u64 = 256 << 10;

/// Sizes and traffic fluctuate. A move must still pay if a member's measured units are too high by one in this many.
const MARGIN: u64 = 4;

/// What one replica or leadership weighs beyond the one unit that each has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Footprint(u64);

impl Footprint {
    pub fn of_replica(record: &KeyspaceRecord, survey: &Survey) -> Self {
        let sizes = record.replicas.iter().filter_map(|replica| Some(survey.report(replica)?.size_bytes));
        Self(sizes.max().unwrap_or(0) / UNIT_BYTES + Self::of_leader(record, survey).0)
    }

    /// The traffic is the mean of the replicas', which stays the same when clients follow the leader to another.
    pub fn of_leader(record: &KeyspaceRecord, survey: &Survey) -> Self {
        let loads = || record.replicas.iter().filter_map(|replica| Some(survey.report(replica)?.load));
        Self(loads().sum::<u64>().checked_div(loads().count() as u64).unwrap_or(0) / UNIT_LOAD)
    }
}

/// What the named keyspaces put on each member.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    pub replicas: Units,
    pub leaders: Units,
}

#[derive(Debug, Default)]
pub(crate) struct Units(BTreeMap<u64, Held>);

#[derive(Clone, Copy, Debug, Default)]
struct Held {
    keyspaces: u64,
    measured: u64,
}

impl Units {
    pub fn get(&self, member: u64) -> u64 {
        self.0.get(&member).map_or(0, |held| held.keyspaces + held.measured)
    }

    pub fn add(&mut self, member: u64, Footprint(measured): Footprint) {
        let held = self.0.entry(member).or_default();
        held.keyspaces += 1;
        held.measured += measured;
    }

    pub fn remove(&mut self, member: u64, Footprint(measured): Footprint) {
        let held = self.0.entry(member).or_default();
        held.keyspaces = held.keyspaces.saturating_sub(1);
        held.measured = held.measured.saturating_sub(measured);
    }

    /// How much a move would improve the balance. It is 0 unless `to` then has clearly less than `from` has now, so no
    /// sequence of such moves returns to its start.
    pub fn gain(&self, from: u64, to: u64, Footprint(measured): Footprint) -> u64 {
        let margin = self.0.get(&from).map_or(0, |held| held.measured.div_ceil(MARGIN));
        self.get(from).saturating_sub(self.get(to) + 1 + measured + margin)
    }
}

impl Loads {
    /// A keyspace whose leader is not known counts for its first replica, which is where a new one starts.
    pub fn of(catalog: &Catalog, survey: &Survey) -> Self {
        let mut loads = Self::default();
        for record in catalog.keyspaces() {
            let footprint = Footprint::of_replica(record, survey);
            staying(record).for_each(|replica| loads.replicas.add(replica.member_id, footprint));
            if let Some(leader) = survey.leader(record).map(|(leader, _)| leader).or(record.replicas.first()) {
                loads.leaders.add(leader.member_id, Footprint::of_leader(record, survey));
            }
        }
        loads
    }
}
