//! Runs the members with autopilot. The world then only plays their supervisor, and never changes the membership.

use super::{RECOVERY, World, peer_url};
use crate::oracle::Rule;
use quorate_node::{Autopilot, InitialClusterState};
use std::time::Duration;

impl World {
    /// The first `members` machines form the cluster.
    pub(super) fn enable_autopilot(&mut self) {
        let Some(dead_member_timeout) = self.plan.autopilot else { return };
        let mut autopilot = Autopilot::new((0..self.plan.members).map(peer_url));
        autopilot.cluster_size = self.plan.members;
        autopilot.join_token = Some("token".into());
        autopilot.dead_member_timeout = dead_member_timeout;
        self.machines.iter_mut().for_each(|machine| machine.options.autopilot = Some(autopilot.clone()));
    }

    pub(super) fn start_standbys(&mut self) {
        (self.plan.members..self.machines.len()).for_each(|index| self.machines[index].start(self.now));
        if !self.wait_until(RECOVERY * 2, |world| world.machines.iter().all(|machine| machine.has_leader())) {
            self.violation(Rule::Recovery, "the standbys cannot join".into());
        }
    }

    /// Whether a machine's process has ended because its member was removed, and should rejoin with an empty disk.
    pub(super) fn should_rejoin(&self, index: usize, exit_text: &str) -> bool {
        let is_removed = || exit_text.contains("permanently removed");
        self.plan.autopilot.is_some() && self.handles[index].node().map_or_else(is_removed, |node| node.should_rejoin())
    }

    /// Replaces a machine's disk with an empty one. It starts as a new member after `down`.
    pub(super) fn replace_disk(&mut self, index: usize, down: Duration) {
        self.machines[index].wipe();
        self.machines[index].config_mut().initial_cluster_state = InitialClusterState::Existing;
        self.states[index].reset();
        self.log(format!("m{index} has an empty disk"));
        self.record_loss();
        self.schedule_start(index, down);
    }

    /// Waits until every machine runs a member that knows its leader. One may first have to learn of its removal.
    pub(super) fn wait_for_members(&mut self) {
        let all_joined = |world: &mut World| world.machines.iter().all(|machine| machine.has_leader());
        if !self.wait_until(RECOVERY * 3, all_joined) {
            let missing: Vec<_> = (0..self.machines.len()).filter(|it| !self.machines[*it].has_leader()).collect();
            self.violation(Rule::Recovery, format!("machines {missing:?} have not rejoined"));
        }
    }
}
