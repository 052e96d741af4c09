//! Gives the members an encryption key, and checks that those which use it have left no plaintext behind.

use crate::oracle::Rule;
use crate::plan::Encryption;
use crate::world::{World, probe_value};
use quorate_node::{Keyring, MasterKey};
use std::time::Duration;

impl World {
    /// Does nothing unless the plan has the members get their keys at this `moment`.
    pub(in crate::world) fn hand_out_keys(&mut self, moment: Encryption) {
        for machine in self.machines.iter_mut().filter(|_| self.plan.encryption == moment) {
            machine.options.encryption = Some(Keyring::new(MasterKey::new([7; 32])));
        }
    }

    fn is_encrypted(&self, machine: usize) -> bool {
        let machine = &self.machines[machine];
        let identity = machine.data_dir().join("IDENTITY");
        machine.disk.files().contains(&identity)
            && String::from_utf8_lossy(&machine.disk.content(&identity)).contains("\ndata_key ")
    }

    /// Completes the switch to encryption. A member without the key uploads nothing into an encrypted archive.
    pub(in crate::world) fn restart_members_without_key(&mut self) {
        for machine in 0..self.machines.len() {
            if !self.is_encrypted(machine) {
                self.kill(machine, Duration::ZERO);
            }
        }
        self.wait_for_placement(self.now);
    }

    pub(in crate::world) fn check_encryption(&mut self) {
        for machine in 0..self.machines.len() {
            let is_encrypted = self.is_encrypted(machine);
            if self.plan.encryption == Encryption::FromStart && !is_encrypted {
                self.violation(Rule::Process, format!("m{machine} has a key, but is not encrypted"));
            }
            let mut values = self.tenants.iter().map(|tenant| probe_value(tenant.keyspace)).filter(|_| is_encrypted);
            if let Some(file) = values.find_map(|value| self.find_text(machine, &value)) {
                self.violation(Rule::Process, format!("{} holds plaintext", file.display()));
            }
        }
    }
}
