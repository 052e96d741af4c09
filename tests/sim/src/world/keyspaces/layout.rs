//! The keyspaces of a run, and the placements that they may be given.

use crate::plan::Plan;
use crate::random::Random;
use quorate_node::{KeyspaceSettings, ZoneList};

/// Runs the plan's workload.
pub const BUSY: &str = "busy";
/// Is never allowed in the last zone, if the others have enough machines.
pub const RESTRICTED: &str = "restricted";
/// Is repeatedly created and deleted.
pub const SCRATCH: &str = "scratch";

const ZONES: [&str; 3] = ["a", "b", "c"];

pub fn zone(machine: usize) -> &'static str {
    ZONES[machine % ZONES.len()]
}

#[derive(Clone, Debug)]
pub struct Layout {
    pub machines: usize,
    replicas_min: usize,
    /// Per-mille probability that settings name no zones. The cluster's backup covers only such a keyspace.
    unrestricted_per_mille: u64,
}

impl Layout {
    pub fn new(plan: &Plan, random: &mut Random) -> Layout {
        let replicas_min = if plan.members >= 3 && random.chance(700) { 3 } else { 1 };
        let unrestricted_per_mille = if plan.backup.is_some() { 850 } else { 200 };
        Layout { machines: plan.members + plan.learners, replicas_min, unrestricted_per_mille }
    }

    pub fn is_redundant(&self) -> bool {
        self.replicas_min >= 3
    }

    fn machines_in(&self, zones: &[&str]) -> usize {
        (0..self.machines).filter(|machine| zones.contains(&zone(*machine))).count()
    }

    /// Every zone that a keyspace may ever be given.
    pub fn allowed_zones(&self, keyspace: &str) -> &'static [&'static str] {
        let fewer = &ZONES[..2];
        if keyspace == RESTRICTED && self.machines_in(fewer) >= self.replicas_min { fewer } else { &ZONES }
    }

    /// Settings that can be met once all machines are up.
    pub fn draw_settings(&self, keyspace: &str, random: &mut Random) -> KeyspaceSettings {
        let allowed = self.allowed_zones(keyspace);
        let zones: Vec<_> = allowed.iter().copied().filter(|_| random.chance(700)).collect();
        let zones = if self.machines_in(&zones) >= self.replicas_min { &zones } else { allowed };
        let is_unrestricted = allowed == ZONES && random.chance(self.unrestricted_per_mille);
        let replicas_max = if is_unrestricted { self.machines } else { self.machines_in(zones) };
        // Most keyspaces leave a machine to move to.
        let replicas_max = if random.chance(750) { replicas_max.min(3) } else { replicas_max };
        let mut list = ZoneList::default();
        list.names = zones.iter().filter(|_| !is_unrestricted).map(|zone| (*zone).to_owned()).collect();
        let mut settings = KeyspaceSettings::default();
        settings.replicas = Some(random.between(self.replicas_min as u64, replicas_max as u64) as u32);
        settings.zones = Some(list);
        // The default keyspace's workload may turn authentication on.
        settings.open = Some(true);
        let leader_zone = Some(*random.pick(zones)).filter(|zone| self.machines_in(&[zone]) > 0 && random.chance(300));
        settings.leader_zone = Some(leader_zone.unwrap_or_default().to_owned());
        settings
    }
}
