//! What a service manager does, and an operator who follows the manual.

use super::{Run, VOTERS};
use crate::cluster::{address, check_local_replicas};
use quorate_core::MemberId;
use quorate_node::RecoverRequest;

/// Why a member with `member add` pending can fail to join.
const JOIN_FAILURES: [&str; 3] =
    ["has no member with the peer URLs", "reaches no leader", "no member of --initial-cluster responds"];

impl Run {
    /// Handles the members that have stopped, each of which must have a good reason.
    pub(super) fn supervise(&mut self) {
        for (machine, failure) in self.cluster.failures().into_iter().enumerate() {
            let Some(failure) = failure else { continue };
            self.note(format!("m{machine} stopped: {failure}"));
            let is_removed = failure.contains("permanently removed");
            if machine == self.machines {
                self.cluster.machines[machine].kill();
            } else if is_removed && self.has_autopilot {
                self.cluster.reset(machine);
                self.boot(machine);
            } else if is_removed || JOIN_FAILURES.iter().any(|text| failure.contains(text)) {
                self.cluster.reset(machine);
                if is_removed && !failure.contains("no other member has taken it") {
                    self.cluster.machines[machine].wipe();
                }
                self.removed.insert(machine);
            } else {
                let is_expected =
                    failure.contains("--force-new-cluster") || failure.contains("restored from an old copy");
                assert!(is_expected, "m{machine}: {failure}");
                self.boot(machine);
            }
        }
    }

    /// Plans a recovery, and picks a side of each split brain. `None` if there is nothing to do.
    pub(super) fn plan(&mut self, machine: usize) -> Result<Option<RecoverRequest>, String> {
        let mut dry_run = RecoverRequest::default();
        dry_run.dry_run = true;
        let plan = self.call(machine, async |node| Ok::<_, !>(node.recover(dry_run).await))?;
        let plan = plan.expect("a running member makes a plan");
        let split = plan.keyspaces.iter().filter(|entry| !entry.sides.is_empty());
        let mut request = RecoverRequest::default();
        request.keep = split.map(|entry| self.random.pick(&entry.sides).timeline.clone()).collect();
        self.note(format!("m{machine} plans {:?}; keep {:?}", plan.keyspaces, request.keep));
        Ok((!plan.keyspaces.is_empty()).then_some(request))
    }

    /// Runs `quorate recover` until the cluster is whole. Returns how often that had something to do.
    pub(super) fn repair(&mut self) -> usize {
        let mut recoveries = 0;
        self.wait("the repair", |run| {
            let machine = run.any_machine();
            if let Some(request) = run.plan(machine)? {
                recoveries += 1;
                run.recover(machine, request)?;
            } else if !run.has_autopilot {
                run.complete_membership()?;
            }
            run.check_whole()
        });
        recoveries
    }

    pub(super) fn recover(&mut self, machine: usize, request: RecoverRequest) -> Result<(), String> {
        let seen = self.acknowledged.lock().clone();
        let outcome = self.call(machine, async |node| node.recover(request).await);
        self.note(format!("m{machine} recovers: {outcome:?}"));
        for entry in outcome?.keyspaces.iter().filter(|entry| entry.new_revision > 0) {
            // A side that keeps its history goes on from its own last revision.
            let next_revision = entry.new_revision + i64::from(entry.keeps_history);
            let reused =
                seen.iter().find(|((keyspace, _), revision)| *keyspace == entry.name && **revision >= next_revision);
            assert!(reused.is_none(), "the recovery continues at revision {}, below {reused:?}", entry.new_revision);
        }
        Ok(())
    }

    /// Takes one step: promotes a member that has returned, or replaces one that was removed.
    fn complete_membership(&mut self) -> Result<(), String> {
        let members = self.call_leader(async |node| node.members(true).await)?.body;
        let running = self.member_ids();
        if let Some(id) =
            members.iter().find(|member| member.is_learner && running.contains(&member.id)).map(|member| member.id)
        {
            return self.call_leader(async move |node| node.member_promote(id).await).map(drop);
        }
        let url = |machine| format!("http://{}", address(machine));
        let member_at =
            |machine| members.iter().find(|member| member.peer_urls.contains(&url(machine))).map(|member| member.id);
        if let Some(id) = self.removed.iter().copied().find_map(member_at) {
            return self.call_leader(async move |node| node.member_remove(id).await).map(drop);
        }
        let Some(machine) = self.removed.first().copied() else { return Ok(()) };
        self.call_leader(async move |node| node.member_add(vec![url(machine)], true).await)?;
        let listed = (0..self.machines).filter(|other| *other == machine || member_at(*other).is_some());
        self.cluster.machines[machine].config_mut().initial_cluster =
            listed.map(|other| (format!("m{other}"), url(other))).collect();
        self.removed.remove(&machine);
        self.boot(machine);
        Ok(())
    }

    fn member_ids(&self) -> Vec<MemberId> {
        self.running()
            .into_iter()
            .filter_map(|machine| Some(self.cluster.handles[machine].node()?.member_id()))
            .collect()
    }

    /// Whether every machine is a member, and every keyspace is healthy.
    pub(super) fn check_whole(&mut self) -> Result<(), String> {
        let members = self.call_leader(async |node| node.members(true).await)?.body;
        let running = self.member_ids();
        let voters = members.iter().filter(|member| !member.is_learner).count();
        if voters != VOTERS
            || members.len() != self.machines
            || !members.iter().all(|member| running.contains(&member.id))
        {
            return Err(format!("the members are {members:?}, and {running:?} run"));
        }
        let statuses = self.call_leader(async |node| node.keyspaces().await)?;
        for machine in &self.cluster.machines[..self.machines] {
            let node = self.cluster.handles[machine.index].node().ok_or("a member has stopped")?;
            check_local_replicas(machine, &node, &statuses[1..])?;
        }
        let unhealthy = statuses.iter().find(|status| status.state != "healthy");
        unhealthy.map_or(Ok(()), |status| Err(format!("{} is {}: {:?}", status.name, status.state, status.problems)))
    }
}
