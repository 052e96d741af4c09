//! Makes one member's data diverge with valid checksums, as a bug or faulty memory would.
//!
//! This runs after the clients stop. Until the member compares hashes with its peers, it returns wrong data, which the
//! oracle would report as a bug.

use super::keyspaces::replica_of;
use super::{RECOVERY, World};
use crate::oracle::Rule;

impl World {
    /// Changes a value on one member and restarts it. It must detect that and rebuild before the final comparison.
    pub(super) fn diverge_one_member(&mut self) {
        let Some(index) = self.plan.divergent_member else { return };
        // With autopilot, the machine may not store the default keyspace.
        if self.keyspaces.is_some() && (!self.plan.self_rebuild || self.plan.autopilot.is_some()) {
            return self.diverge_replica(index);
        }
        if !self.plan.self_rebuild {
            return;
        }
        self.machines[index].kill();
        let diverged = self.machines[index].diverge();
        match &diverged {
            Ok(Some(key)) => self.log(format!("m{index} now has a divergent value for {key:?}")),
            Ok(None) => {}
            Err(text) => self.violation(Rule::Recovery, format!("cannot make m{index} diverge: {text}")),
        }
        self.machines[index].start(self.now);
        if !self.wait_until(RECOVERY, World::all_serve) {
            self.violation(Rule::Recovery, format!("m{index} is not serving {RECOVERY:?} after its data diverged"));
        }
        let has_rebuilt = self.machines[index].rebuild_record().is_some();
        if matches!(diverged, Ok(Some(_))) && !has_rebuilt {
            self.violation(Rule::Replicas, format!("m{index} did not detect that its data diverged"));
        }
        self.wait_for_placement(self.now);
    }

    /// Changes a value in a replica of a named keyspace. Its leader must detect that, and the replica be replaced.
    fn diverge_replica(&mut self, index: usize) {
        let Some(file) = self.replica_engines(index).pop().filter(|_| self.keyspaces_are_redundant()) else { return };
        let (Some(id), Some(dir)) = (replica_of(&file), file.parent()) else { return };
        self.machines[index].kill();
        let diverged = self.machines[index].diverge_engine(dir);
        self.machines[index].start(self.now);
        match diverged {
            Ok(Some(key)) => {
                self.log(format!("replica {id} on m{index} now has a divergent value for {key:?}"));
                self.record_corrupt_replica(index, id);
                if !self.wait_until(RECOVERY * 3, |world| !world.has_replica(index, id)) {
                    self.violation(Rule::Replicas, format!("replica {id} was not replaced after its data diverged"));
                }
            }
            Ok(None) => {}
            Err(text) => self.violation(Rule::Recovery, format!("cannot make replica {id} diverge: {text}")),
        }
        self.wait_for_placement(self.now);
    }
}
