//! Checks the replicas of named keyspaces while the run lasts: their Raft invariants, failures and zones.

use super::layout::zone;
use crate::oracle::Rule;
use crate::world::monitor::Terms;
use crate::world::{Deferred, World};
use quorate_node::{Error, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(10);

/// Fragments of the errors that only an injected disk fault causes.
const DISK_ERRORS: [&str; 4] =
    ["injected sync failure", "no storage space", "Previous I/O error occurred", "the WAL is blocked"];

/// What the world tracks about replicas, which are identified by their IDs.
#[derive(Default)]
pub struct Replicas {
    /// How often a new replica triggers a power cut.
    pub interruptions_per_mille: u64,
    next_check: Duration,
    terms: BTreeMap<u32, Terms>,
    /// By cluster ID and term.
    leaders: BTreeMap<(u64, u64), u32>,
    failures: BTreeSet<(u32, String)>,
    /// The machine of each replica that was corrupted and has not been deleted yet.
    corrupt: BTreeMap<u32, usize>,
    /// The last time that a replica was failed, corrupt, or on a machine that was about to be wiped.
    pub last_loss: Duration,
}

impl World {
    pub(in crate::world) fn record_corrupt_replica(&mut self, machine: usize, id: u32) {
        if let Some(keyspaces) = &mut self.keyspaces {
            keyspaces.replicas.corrupt.insert(id, machine);
            keyspaces.replicas.last_loss = self.now;
        }
    }

    pub(in crate::world) fn has_corrupt_replica(&self) -> bool {
        self.keyspaces.as_ref().is_some_and(|keyspaces| !keyspaces.replicas.corrupt.is_empty())
    }

    pub(in crate::world) fn monitor_replicas(&mut self) {
        let Some(mut keyspaces) = self.keyspaces.take_if(|it| it.replicas.next_check <= self.now) else { return };
        let replicas = &mut keyspaces.replicas;
        replicas.next_check = self.now + INTERVAL;
        replicas.corrupt.retain(|id, machine| self.has_replica(*machine, *id));
        let mut has_loss = self.replacement.is_some()
            || self.states.iter().any(|state| state.needs_replacement)
            || !replicas.corrupt.is_empty();
        for machine in 0..self.machines.len() {
            let Some(node) = self.handles[machine].node().filter(|_| self.handles[machine].fatal().is_none()) else {
                continue;
            };
            for (id, replica) in node.local_replicas() {
                let name = replica.keyspace_name();
                if !replicas.terms.contains_key(&id) {
                    self.log(format!("m{machine} runs replica {id} of {name}"));
                    self.interrupt_move(replicas.interruptions_per_mille);
                    if !keyspaces.layout.allowed_zones(name).contains(&zone(machine)) {
                        self.violation(Rule::Membership, format!("m{machine} is outside the zones of {name}"));
                    }
                }
                self.check_replica(replicas, machine, id, &replica);
            }
            for (id, text) in node.failed_replicas().into_iter().filter(|(_, text)| *text != Error::Stopped.to_string())
            {
                has_loss = true;
                if replicas.failures.insert((id, text.clone())) {
                    self.check_failure(machine, id, &text, replicas.corrupt.contains_key(&id));
                }
            }
        }
        if has_loss {
            replicas.last_loss = self.now;
        }
        self.keyspaces = Some(keyspaces);
    }

    /// Sometimes cuts a machine's power during the steps that follow the start of a new replica.
    fn interrupt_move(&mut self, per_mille: u64) {
        if self.healed.is_none() && self.random.chance(per_mille) {
            let machine = self.random.below(self.machines.len() as u64) as usize;
            let cut = Deferred::PowerCut(machine, self.random.millis(0, 1500), self.random.number());
            self.deferred.push((self.now + self.random.millis(0, 1200), cut));
        }
    }

    /// Whether a machine has the files of a replica, or some of them.
    pub(in crate::world) fn has_replica(&self, machine: usize, id: u32) -> bool {
        self.machines[machine].disk.files().contains(&self.keyspaces_dir(machine).join(format!("{id}.replica")))
    }

    /// Checks that each term has at most one leader, and that a replica's term never decreases.
    fn check_replica(&mut self, replicas: &mut Replicas, machine: usize, id: u32, replica: &Node) {
        let name = replica.keyspace_name();
        let term = replica.local().header().raft_term.get();
        self.check_term(machine, replicas.terms.entry(id).or_default(), term, name);
        if !replica.leads() {
            return;
        }
        let previous = replicas.leaders.insert((replica.cluster_id().get(), term), id);
        match previous {
            None => self.log(format!("m{machine} leads {name} in term {term}")),
            Some(other) if other != id => {
                self.violation(Rule::Leadership, format!("replicas {id} and {other} both lead {name} in term {term}"));
            }
            Some(_) => {}
        }
        // Lease timers restart when a leader is elected or regains its quorum.
        if previous.is_none() || !self.machines[machine].enter(|| replica.has_leader()) {
            self.tenants.iter_mut().filter(|it| it.keyspace == name).for_each(|it| it.settled = self.now);
        }
    }

    /// The cluster replaces a failed replica, which would hide a bug from every other check.
    fn check_failure(&mut self, machine: usize, id: u32, text: &str, is_corrupt: bool) {
        self.log(format!("replica {id} on m{machine} failed: {text}"));
        let expected = is_corrupt
            || self.machines[machine].disk.is_off()
            || DISK_ERRORS.iter().any(|fragment| text.contains(fragment))
            || self.states[machine].was_rolled_back && text.contains("restored from an old copy")
            || text.contains("recovered from another replica")
            || text.contains("outside the keyspace's zones");
        if !expected {
            self.violation(Rule::Process, format!("replica {id} on m{machine} failed unexpectedly: {text}"));
        }
    }
}
