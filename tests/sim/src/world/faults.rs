//! Injects faults and heals them.

use super::compaction::CompactionStep;
use super::operator::AdminOp;
use super::tenant::DEFAULT;
use super::{Deferred, RECOVERY, World};
use crate::oracle::Rule;
use crate::plan::{Fault, Mode};
use quorate_node::Node;
use std::time::Duration;

impl World {
    pub(super) fn inject(&mut self, fault: Fault) {
        self.log(format!("FAULT {fault:?}"));
        let has_autopilot = self.plan.autopilot.is_some();
        match fault {
            Fault::LoseDisk { machine, .. } | Fault::Replace { machine } if has_autopilot => {
                if self.can_spare(machine) {
                    self.replace_disk(machine, Duration::from_secs(1));
                }
            }
            // Long enough for autopilot to remove the member in most runs.
            Fault::ReturnRemoved { machine } if has_autopilot => self.kill(machine, Duration::from_secs(12)),
            Fault::Promote if has_autopilot => {}
            Fault::Kill { machine, down } => self.kill(machine, down),
            Fault::KillAll { down } => (0..self.machines.len()).for_each(|machine| self.kill(machine, down)),
            Fault::PowerCut { machine, down, seed } => self.power_cut(machine, down, seed),
            Fault::PowerCutAll { down, seed } => {
                (0..self.machines.len()).for_each(|m| self.power_cut(m, down, seed.wrapping_add(m as u64)));
            }
            Fault::PowerCutAtWrite { machine, operations } => {
                let disk = &self.machines[machine].disk;
                disk.cut_power_at(disk.operations() + operations);
                self.states[machine].expected_exits += 1;
            }
            Fault::Pause { machine, length } => {
                let now = self.now;
                self.machines[machine].pause(now, length);
            }
            Fault::Partition { cut, length } => {
                for (from, to) in &cut {
                    self.network.set_link(*from, *to, |link| link.blocked = true);
                }
                self.deferred.push((self.now + length, Deferred::Unblock(cut)));
            }
            Fault::Reset { one, other } => self.network.reset(one, other),
            Fault::Slow { one, other, delay_ms, length } => {
                for (from, to) in [(one, other), (other, one)] {
                    self.network.set_link(from, to, |link| link.delay_ms = (delay_ms / 2, delay_ms));
                }
                self.deferred.push((self.now + length, Deferred::RestoreLink(one, other)));
            }
            Fault::Drift { machine, rate } => self.machines[machine].set_rate(rate),
            Fault::FailSync { machine } => {
                let disk = &self.machines[machine].disk;
                disk.fail_sync_at(disk.syncs());
                self.states[machine].expected_exits += 1;
            }
            Fault::FailSyncInSnapshot { machine } => {
                self.kill(machine, Duration::from_secs(3));
                self.states[machine].fails_sync_in_snapshot = true;
            }
            Fault::MoveLeader => self.move_leader(),
            // An operator would not replace a member while another one is corrupt.
            Fault::Replace { machine }
                if self.keyspaces_are_redundant()
                    && !self.has_corrupt_replica()
                    && self.states.iter().all(|state| !state.needs_replacement && !state.rebuilds) =>
            {
                self.replace(machine);
            }
            Fault::Replace { .. } => {}
            Fault::Defragment { machine } => {
                let tenant = self.any_tenant();
                drop(self.submit_in(tenant, machine, AdminOp::Defragment));
            }
            Fault::Restart { machine } => self.restart(machine),
            Fault::FullDisk { machine, free_bytes, length } => {
                let disk = &self.machines[machine].disk;
                disk.set_capacity(Some(disk.used_bytes() + free_bytes));
                self.states[machine].is_full = true;
                self.deferred.push((self.now + length, Deferred::FreeSpace(machine)));
            }
            Fault::WallClock { machine, by_ms } => self.machines[machine].step_wall_clock(by_ms),
            Fault::LoseDisk { machine, unnoticed } => self.lose_disk(machine, unnoticed),
            Fault::Corruption { machine, kind, selector, live } => self.corrupt(machine, kind, selector, live),
            Fault::MisdirectedWrite { machine, selector } => self.schedule_misdirected_write(machine, selector),
            Fault::Promote => self.promote(),
            Fault::SlowDisk { machine, delay_ms, length } => {
                self.machines[machine].set_sync_ms((delay_ms / 4, delay_ms));
                self.deferred.push((self.now + length, Deferred::RestoreDisk(machine)));
            }
            Fault::SickLinks { machine, kind, length } => {
                for other in (0..self.machines.len()).filter(|other| *other != machine) {
                    self.network.impair(machine, other, kind);
                    self.deferred.push((self.now + length, Deferred::RestoreLink(machine, other)));
                }
            }
            Fault::PowerCutAtTerm { machine, down, seed } => self.states[machine].cut_at_term = Some((down, seed)),
            Fault::IsolateLeader { clients, length } => drop(self.isolate_leader(clients, length)),
            Fault::SlowClients { machine, delay_ms, length } => {
                let clients = self.machines.len();
                self.network.set_link(machine, clients, |link| link.delay_ms = (delay_ms / 2, delay_ms));
                self.deferred.push((self.now + length, Deferred::RestoreLink(machine, clients)));
            }
            Fault::ReturnRemoved { machine } => self.return_removed(machine),
            Fault::StallLeader { pause, isolation } => {
                if let Some(leader) = self.isolate_leader(false, pause + isolation) {
                    let now = self.now;
                    self.machines[leader].pause(now, pause);
                }
            }
            Fault::CrashLoop { machine, times, gap } => {
                self.deferred.extend((0..times).map(|time| (self.now + gap * time, Deferred::Kill(machine))));
            }
            Fault::CrashInCompaction { machine } => {
                self.states[machine].crash_at = Some(CompactionStep::BeforeCheckpoint)
            }
            Fault::StoreOutage { machine, kind, length } => self.begin_store_outage(machine, kind, length),
            Fault::CrashAfterPurge { machine } => self.states[machine].crash_at = Some(CompactionStep::LogPurged),
        }
    }

    /// Partitions a keyspace's leader from its peers. Returns its index, or `None` if there is no leader.
    fn isolate_leader(&mut self, clients: bool, length: Duration) -> Option<usize> {
        let tenant = self.any_tenant();
        let leader = self.rpc(tenant).leader()?;
        let others = (0..self.machines.len() + usize::from(clients)).filter(|other| *other != leader);
        let cut: Vec<(usize, usize)> = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        for (from, to) in &cut {
            self.network.set_link(*from, *to, |link| link.blocked = true);
        }
        self.deferred.push((self.now + length, Deferred::Unblock(cut)));
        Some(leader)
    }

    /// Requests a graceful shutdown and schedules the restart.
    fn restart(&mut self, machine: usize) {
        if self.handles[machine].node().is_none() {
            return;
        }
        self.states[machine].expected_exits += 1;
        match self.plan.mode {
            Mode::Fast => self.spawn_call(machine, |node| async move {
                node.shutdown().await;
                true
            }),
            Mode::Full => drop(self.handles[machine].request_stop()),
        }
        self.deferred.push((self.now + Duration::from_secs(2), Deferred::Start(machine)));
    }

    fn promote(&mut self) {
        let learner = self.states.get(self.plan.members).and_then(|state| state.member);
        if let Some(learner) = learner {
            let member = self.other_member(self.plan.members);
            drop(self.submit_admin(member, AdminOp::Promote(learner)));
        }
    }

    pub(super) fn kill(&mut self, machine: usize, down: Duration) {
        if self.machines[machine].is_up() {
            self.machines[machine].kill();
            self.schedule_start(machine, down);
        }
    }

    pub(super) fn power_cut(&mut self, machine: usize, down: Duration, seed: u64) {
        if self.machines[machine].is_up() {
            self.machines[machine].power_cut(seed);
            self.schedule_start(machine, down);
        }
    }

    /// Runs `job` on a node in the background, ignoring the result.
    fn spawn_call<F: Future<Output = bool> + Send + 'static>(
        &self,
        machine: usize,
        job: impl FnOnce(Node) -> F + Send + 'static,
    ) {
        let rpc = self.rpc(DEFAULT);
        self.clients.spawn(async move { rpc.call_member(machine, job).await });
    }

    fn move_leader(&mut self) {
        let tenant = self.any_tenant();
        let nodes: Vec<Node> = self.handles.iter().filter_map(|it| it.replica(self.tenants[tenant].keyspace)).collect();
        let transferee = nodes.get(self.random.below(nodes.len() as u64) as usize).map(Node::member_id);
        if let (Some(leader), Some(transferee)) = (self.rpc(tenant).leader(), transferee) {
            drop(self.submit_in(tenant, leader, AdminOp::MoveLeader(transferee)));
        }
    }

    /// Ends all faults and completes pending member replacements.
    pub(super) fn heal(&mut self) {
        self.log("healing all faults".into());
        self.healed = Some(self.now);
        self.stop_keyspace_operator();
        let deferred = std::mem::take(&mut self.deferred);
        deferred.into_iter().for_each(|(_, deferred)| self.run_deferred(deferred));
        let clients = self.machines.len();
        for from in 0..=clients {
            for to in 0..=clients {
                let link = self.plan.link.clone();
                self.network.set_link(from, to, |now| *now = link);
            }
        }
        for index in 0..self.machines.len() {
            self.machines[index].pause(self.now, Duration::ZERO);
            self.machines[index].set_rate(1.0);
            self.machines[index].disk.set_capacity(None);
            self.machines[index].set_sync_ms(self.plan.sync_ms);
            self.states[index].is_full = false;
            self.states[index].cut_at_term = None;
            self.states[index].crash_at = None;
            self.states[index].fails_sync_in_snapshot = false;
            if self.states[index].expected_exits > 0 && self.machines[index].disk.is_off() {
                self.machines[index].power_cut(1);
            }
            if !self.machines[index].is_up() && !self.waits_to_join(index) {
                self.machines[index].start(self.now);
            }
        }
        self.restart_corrupted();
        if self.plan.autopilot.is_some() {
            return self.wait_for_members();
        }
        // The cluster must serve during a replacement, unless a corrupt member may have raised the CORRUPT alarm.
        if self.replacement.is_some()
            && !self.states.iter().any(|state| state.needs_replacement)
            && !self.wait_until(RECOVERY, World::a_voter_serves)
        {
            self.violation(Rule::Recovery, format!("no member is serving {RECOVERY:?} after the last fault"));
        }
        // Finish the current replacement first, then replace any member that is still corrupt.
        self.wait_until(Duration::from_secs(60), |world| world.replacement.is_none());
        if let Some(corrupt) = self.states.iter().position(|state| state.needs_replacement) {
            self.replace(corrupt);
        }
        if !self.wait_until(Duration::from_secs(60), |world| world.replacement.is_none()) {
            self.violation(Rule::Recovery, "a member could not be replaced within 60 s".into());
        }
    }
}
