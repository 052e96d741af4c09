//! The faults and the operator's mistakes.

use super::Run;
use crate::cluster::address;
use crate::machine::paused_runtime;
use quorate_backup::{Archive, Location, Target};
use quorate_node::{InitialClusterState, NodeOptions};
use quorate_wal::fault::FaultDisk;
use std::time::Duration;

/// Copies from an earlier moment.
pub(super) struct Past {
    disks: Vec<FaultDisk>,
    archive: Option<Location>,
}

impl Run {
    pub(super) fn any_machine(&mut self) -> usize {
        self.random.below(self.machines as u64) as usize
    }

    /// Starts or restarts a machine.
    pub(super) fn boot(&mut self, machine: usize) {
        if !self.removed.contains(&machine) {
            self.note(format!("boot m{machine}"));
            self.cluster.machines[machine].kill();
            self.cluster.boot(machine);
        }
    }

    fn force(&mut self, machine: usize) {
        self.note(format!("give m{machine} --force-new-cluster"));
        self.cluster.machines[machine].options.force_new_cluster_reuses_revisions = true;
        let config = self.cluster.machines[machine].config_mut();
        config.force_new_cluster = true;
        config.force_new_cluster_bump = *self.random.pick(&[0, 1000]);
        self.boot(machine);
        self.cluster.machines[machine].config_mut().force_new_cluster = false;
    }

    pub(super) fn cut_power(&mut self, machine: usize) {
        self.note(format!("cut the power of m{machine}"));
        self.cluster.machines[machine].power_cut(self.random.number());
    }

    pub(super) fn isolate(&mut self, machine: usize) {
        self.note(format!("isolate m{machine}"));
        self.cluster.partition(&[machine]);
    }

    pub(super) fn cause_fault(&mut self) {
        let machine = self.any_machine();
        match self.random.below(9) {
            0 => self.cut_power(machine),
            1 => (0..self.machines).filter(|other| *other != machine).for_each(|other| self.cut_power(other)),
            2 | 3 => self.boot(machine),
            4 | 5 => self.isolate(machine),
            6 => self.reuse_address(machine),
            7 => self.slow_down_disk(machine),
            _ => self.reunite(),
        }
    }

    /// For long enough that a leader hands over.
    fn slow_down_disk(&mut self, machine: usize) {
        self.note(format!("slow down the disk of m{machine}"));
        self.cluster.machines[machine].set_sync_ms((600, 900));
        let write_chance = std::mem::replace(&mut self.write_chance, 500);
        self.pass(Duration::from_secs(5));
        self.write_chance = write_chance;
        self.cluster.machines[machine].set_sync_ms((0, 0));
    }

    pub(super) fn make_mistake(&mut self) {
        let machine = self.any_machine();
        // Most recoveries would otherwise be refused.
        if self.random.chance(300) {
            self.isolate(machine);
            self.pass(Duration::from_secs(2));
        }
        match self.random.below(8) {
            0 => return self.run_clone(machine),
            1..=3 => self.force(machine),
            _ => {
                let Ok(Some(request)) = self.plan(machine) else { return };
                if self.running().contains(&machine) {
                    drop(self.cluster.spawn(machine, async |node| node.recover(request).await));
                }
            }
        }
        if self.random.chance(300) {
            let delay = self.random.millis(5, 2500);
            self.pass(delay);
            self.cut_power(machine);
        }
    }

    /// As in a test of VM backups, beside a running original.
    fn run_clone(&mut self, machine: usize) {
        if !self.running().contains(&machine) || !self.cluster.machines[machine].has_leader() {
            return;
        }
        self.note(format!("run a clone of m{machine}"));
        self.configure_spare_like(machine);
        self.cluster.machines[self.machines].disk = self.cluster.machines[machine].disk.copy();
        self.cluster.set_address(self.machines, address(self.machines));
        self.run_spare(Duration::from_secs(3));
    }

    /// Gives the spare machine the settings of a member.
    pub(super) fn configure_spare_like(&mut self, machine: usize) {
        let [original, spare] = self.cluster.machines.get_disjoint_mut([machine, self.machines]).expect("two machines");
        spare.options = original.options.clone();
        spare.backup.clone_from(&original.backup);
        *spare.config_mut() = original.config_mut().clone();
    }

    /// Stops a machine, and gives its address to another database for a while.
    fn reuse_address(&mut self, machine: usize) {
        self.cut_power(machine);
        self.note(format!("run a stranger at the address of m{machine}"));
        self.cluster.set_address(self.machines, address(machine));
        let stranger = &mut self.cluster.machines[self.machines];
        stranger.options = NodeOptions::default();
        stranger.backup = None;
        stranger.config_mut().name = "stranger".into();
        self.make_founder(self.machines);
        self.run_spare(Duration::from_secs(6));
    }

    fn run_spare(&mut self, length: Duration) {
        self.boot(self.machines);
        self.pass(length);
        self.cluster.machines[self.machines].kill();
    }

    /// Empties a machine, and makes it the only member in its configuration.
    pub(super) fn make_founder(&mut self, machine: usize) {
        let machine = &mut self.cluster.machines[machine];
        machine.wipe();
        let config = machine.config_mut();
        config.initial_cluster = vec![(config.name.clone(), config.initial_advertise_peer_urls[0].clone())];
        config.initial_cluster_state = InitialClusterState::New;
    }

    pub(super) fn copy_everything(&self) -> Past {
        let disks = self.cluster.machines.iter().map(|machine| machine.disk.copy()).collect();
        Past { disks, archive: self.bucket.as_ref().map(|bucket| bucket.copy()) }
    }

    /// Overwrites one disk of a whole cluster with its old copy, or with a restore of the old backup.
    pub(super) fn bring_back(&mut self, past: Past) {
        let machine = self.any_machine();
        let Some(location) = past.archive.filter(|_| self.random.chance(600)) else {
            self.cut_power(machine);
            self.note(format!("give m{machine} its old disk"));
            self.cluster.machines[machine].disk = past.disks[machine].clone();
            self.reunite();
            self.repair();
            return;
        };
        // The disk that the operator empties must not have had a part in the only majority of a write.
        self.cut_power(machine);
        self.pass(Duration::from_secs(3));
        if self.random.chance(700) {
            (0..self.machines).for_each(|machine| self.cut_power(machine));
        }
        self.note(format!("restore the old backup on m{machine}"));
        self.make_founder(machine);
        let archive = paused_runtime().block_on(Archive::open_at(location, None)).expect("an archive");
        let mut plan = archive.plan(Target::Latest).expect("a plan");
        plan.skip_keyspace("*").expect("a wildcard");
        self.cluster.machines[machine].restore_cluster(&plan).expect("a restore");
        self.boot(machine);
        self.pass(Duration::from_secs(3));
    }
}
