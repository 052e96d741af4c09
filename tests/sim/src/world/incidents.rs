//! Runs the plan's [`Incident`]s. None of them may lose an acknowledged write, so the oracle's rules stay as they are.

use super::tenant::DEFAULT;
use super::{Deferred, RECOVERY, World};
use crate::oracle::Rule;
use crate::plan::Incident;
use quorate_node::{KeyspaceRecoverRequest, Node};
use std::collections::BTreeSet;
use std::time::Duration;

/// Longer than a call or an entry stays in flight on a network without faults.
const QUIET: Duration = Duration::from_secs(3);

/// Longer than two syncs of a disk without faults. A follower may apply an entry before its log has it.
const SYNC_MAX: Duration = Duration::from_millis(150);

/// How long the operator may need to recover all keyspaces.
const REPAIR_MAX: Duration = Duration::from_secs(90);

impl World {
    pub(super) fn run_incident(&mut self, incident: Incident) {
        self.wait_for_placement(self.now - RECOVERY.min(self.now));
        if !self.violations.is_empty() {
            return;
        }
        self.log(format!("INCIDENT {incident:?}"));
        match incident {
            Incident::RollBack => self.roll_back(),
            Incident::SwapAddresses => self.swap_addresses(),
            Incident::LoseQuorum => self.lose_quorum(),
        }
        self.wait_for_members();
        self.repair_keyspaces();
        self.check_service();
    }

    /// The machines that vote in a keyspace.
    fn voters_of(&self, keyspace: &str) -> Vec<usize> {
        let votes = |index: &usize| self.handles[*index].replica(keyspace).is_some_and(|it| !it.status().is_learner);
        (0..self.machines.len()).filter(votes).collect()
    }

    /// The voters of every keyspace, starting with the default.
    fn voter_sets(&self) -> Vec<Vec<usize>> {
        self.keyspace_names().iter().map(|name| self.voters_of(name)).collect()
    }

    fn have_voters_applied_the_same(&self) -> bool {
        self.keyspace_names().iter().all(|name| {
            let replicas = self.voters_of(name).into_iter().filter_map(|machine| self.handles[machine].replica(name));
            replicas.map(|replica| replica.status().applied_index).collect::<BTreeSet<_>>().len() == 1
        })
    }

    fn shuffled_machines(&mut self) -> Vec<usize> {
        let mut machines: Vec<usize> = (0..self.machines.len()).collect();
        self.random.shuffle(&mut machines);
        machines
    }

    /// In half of the runs, cuts a machine's power while it recovers.
    fn interrupt_recovery(&mut self, machine: usize) {
        if self.random.chance(500) {
            let cut = Deferred::PowerCut(machine, self.random.millis(0, 500), self.random.number());
            let delay = self.random.millis(0, 2000);
            self.deferred.push((self.now + delay, cut));
        }
    }

    fn roll_back(&mut self) {
        let sets = self.voter_sets();
        let is_spare = |machine: &usize| sets.iter().all(|voters| !voters.contains(machine) || voters.len() >= 3);
        let Some(machine) = self.shuffled_machines().into_iter().find(is_spare) else { return };
        let copy = self.machines[machine].disk.copy();
        let age = self.random.millis(1000, 6000);
        self.run_for(age);
        // Its probes write to every keyspace, so the copy is behind in all of them.
        self.check_service();
        // Replicas may have moved meanwhile. One of two voters can be recovered from the other, but a sole one cannot.
        if self.voter_sets().contains(&vec![machine]) {
            return;
        }
        self.log(format!("m{machine} restarts with its disk of at least {age:?} ago"));
        self.machines[machine].kill();
        self.machines[machine].disk = copy;
        let state = &mut self.states[machine];
        state.reset();
        state.was_rolled_back = true;
        let down = self.random.millis(0, 2000);
        self.schedule_start(machine, down);
        self.interrupt_recovery(machine);
        self.run_for(QUIET);
    }

    fn swap_addresses(&mut self) {
        let mut movers = self.shuffled_machines();
        movers.truncate(self.random.between(2, movers.len() as u64) as usize);
        let mut urls: Vec<_> =
            movers.iter().map(|it| self.machines[*it].config_mut().listen_peer_urls.clone()).collect();
        urls.rotate_left(1);
        // The last one may stay away for so long that autopilot gives up on it while it still holds replicas.
        let latecomer = movers.last().copied().filter(|_| self.random.chance(500));
        let delay = self.plan.autopilot.map_or(Duration::ZERO, |dead_member_timeout| RECOVERY + dead_member_timeout);
        let mut down = Duration::ZERO;
        for (machine, urls) in movers.into_iter().zip(urls) {
            self.log(format!("m{machine} moves to {urls:?}"));
            let config = self.machines[machine].config_mut();
            config.listen_peer_urls.clone_from(&urls);
            config.initial_advertise_peer_urls = urls;
            down += self.random.millis(0, 4000);
            if latecomer == Some(machine) {
                down += delay;
            }
            self.kill(machine, down);
        }
        self.run_for(down + QUIET);
    }

    /// Wipes as many machines as leave every keyspace one voter. The clients are cut off shortly before, so that this
    /// survivor has every acknowledged write. In half of the runs the survivors crash too, so that only their logs
    /// have the last writes.
    fn lose_quorum(&mut self) {
        let clients = self.machines.len();
        let cut: Vec<_> = (0..clients).flat_map(|machine| [(machine, clients), (clients, machine)]).collect();
        cut.iter().for_each(|(from, to)| self.network.set_link(*from, *to, |link| link.blocked = true));
        let do_survivors_crash = self.random.chance(500);
        if do_survivors_crash {
            self.wait_until(QUIET, |world| world.have_voters_applied_the_same());
            self.run_for(SYNC_MAX);
        } else {
            self.run_for(QUIET);
        }
        let sets = self.voter_sets();
        let mut lost = Vec::new();
        for machine in self.shuffled_machines() {
            let survives = |voters: &Vec<usize>| voters.iter().any(|it| *it != machine && !lost.contains(it));
            if sets.iter().all(survives) && self.random.chance(850) {
                lost.push(machine);
            }
        }
        for &machine in &lost {
            let down = self.random.millis(0, 8000);
            self.replace_disk(machine, down);
        }
        for machine in (0..clients).filter(|machine| do_survivors_crash && !lost.contains(machine)) {
            self.kill(machine, Duration::ZERO);
        }
        self.run_for(QUIET);
        let survivors: Vec<usize> = sets[DEFAULT].iter().copied().filter(|it| !lost.contains(it)).collect();
        if survivors.len() <= sets[DEFAULT].len() / 2 {
            self.force_new_cluster(&survivors);
        }
        self.run_deferred(Deferred::Unblock(cut));
    }

    fn force_new_cluster(&mut self, survivors: &[usize]) {
        let applied = |machine: &usize| self.handles[*machine].node().map(|node| node.status().applied_index);
        let Some(machine) = survivors.iter().copied().max_by_key(applied) else { return };
        // The flag works again only after a start without it.
        if self.machines[machine].disk.files().iter().any(|file| file.ends_with("FORCED-NEW-CLUSTER")) {
            self.kill(machine, Duration::ZERO);
            self.run_for(QUIET);
        }
        self.log(format!("m{machine} forces a new cluster"));
        self.machines[machine].config_mut().force_new_cluster = true;
        // The oracle needs consecutive revisions.
        self.machines[machine].options.force_new_cluster_reuses_revisions = true;
        self.kill(machine, Duration::ZERO);
        self.interrupt_recovery(machine);
        self.run_for(QUIET);
        if !self.wait_until(RECOVERY, |world| world.machines[machine].has_leader()) {
            self.violation(Rule::Recovery, format!("m{machine} does not lead its new cluster"));
        }
        self.machines[machine].config_mut().force_new_cluster = false;
    }

    /// Recovers every keyspace that stays unavailable, as `keyspace recover --all` does. Only a lost quorum may need
    /// that.
    fn repair_keyspaces(&mut self) {
        let began = self.now;
        while !self.are_keyspaces_available_since(began) {
            if self.now > began + REPAIR_MAX {
                return self.violation(Rule::Recovery, "a keyspace cannot be recovered".into());
            }
            let Some(leader) = self.rpc(DEFAULT).leader() else {
                self.run_for(Duration::from_secs(1));
                continue;
            };
            for name in self.keyspaces_without_quorum() {
                let mut request = KeyspaceRecoverRequest::default();
                request.name.clone_from(&name);
                // The oracle needs the whole history.
                request.revision_bump = Some(0);
                self.log(format!("recovering {name}"));
                if let Some(survivor) = self.voters_of(&name).pop() {
                    self.interrupt_recovery(survivor);
                }
                drop(self.fetch(DEFAULT, leader, async move |node: Node| node.recover_keyspace(request).await));
            }
            self.run_for(QUIET * 2);
        }
    }
}
