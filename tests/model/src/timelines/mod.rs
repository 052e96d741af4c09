//! Checks the product's [timeline rules](crate::timeline) on three machines, under an abstract Raft.
//!
//! There is no step for a partition or a return. Any step may happen between any members, or never, which covers every
//! partition and every order in which machines come back.
//!
//! # Assumptions
//!
//! No rule could remove these:
//!
//! - A disk that goes back forgets its votes and entries, so a majority may then lack an acknowledged write. A replica
//!   that has not applied that write cannot tell it from an uncommitted one. After a rollback, promise 1 therefore
//!   covers the writes that a replica has applied. The product's rollback detection narrows this, and is left out.
//!   For the same reason, a recovery after a rollback may leave a participant behind as a rival.
//! - A copy of a machine restarts. A leader that resumes from a memory image would reuse its term and its nonce.
//! - A side without a leader looks like one that has just come back, so it yields to one that serves.
//! - Machines that start together reach each other while they defer, and the one with the newest log can win.
//! - Random IDs and nonces do not collide.
//!
//! One more follows from the format. `--keep` names the loser by its fork, its number of writes and the end of
//! its log. An older copy of the loser that takes new writes up to those thus goes to the trash too, without a second
//! choice.
//!
//! The model also leaves out the adoption of keyspaces, catalog-only members, the archive, the limits on a history's
//! length, and promotions after a recovery. A watcher sees its peers and acts in one step.

mod cluster;
mod disk;
mod operator;
mod promises;
mod raft;
mod tenants;
#[cfg(test)]
mod tests;
mod walks;
mod watcher;

use crate::check::Checkable;
use cluster::{ALL, Budget, Cluster, Members, each};
use disk::Target;
use operator::Incident;
use raft::Rules;
use stateright::{Model, Property};
use std::sync::LazyLock;

static UNUSED: LazyLock<Cluster> = LazyLock::new(|| Cluster::new(Budget::default()));

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Write(Target),
    ExpireLease,
    MoveReplica,
    Replicate { to: usize },
    Campaign { voter: usize },
    TimeOut,
    Restart,
    CutPower,
    Watch { reached: Members },
    CopyDisk,
    Operate { incident: Incident, reached: Members },
}

struct Timelines {
    rules: Rules,
    budget: Budget,
    /// What clients may write to.
    targets: &'static [Target],
    /// What the operator may do first, second and so on.
    incidents: Vec<&'static [Incident]>,
    properties: fn() -> Vec<Property<Self>>,
}

impl Checkable for Timelines {}

impl Model for Timelines {
    type State = Cluster;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster::new(self.budget)]
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Self::Action>) {
        let budget = cluster.budget;
        let incidents = self.incidents.get(usize::from(self.budget.incidents - budget.incidents));
        for (me, machine) in cluster.machines.iter().enumerate() {
            let mut add = |step| actions.push((me, step));
            let partitions = (1..=ALL).filter(|reached| reached & (1 << me) != 0);
            if machine.is_leader {
                each(ALL).filter(|to| *to != me).for_each(|to| add(Step::Replicate { to }));
            }
            if budget.writes > 0 && machine.is_leader && machine.hold.is_none() {
                self.targets.iter().for_each(|target| add(Step::Write(*target)));
            }
            if budget.expiries > 0 && machine.is_leader && machine.hold.is_none() {
                add(Step::ExpireLease);
            }
            if budget.placements > 0 && machine.is_leader && machine.hold.is_none() {
                add(Step::MoveReplica);
            }
            if budget.elections > 0 {
                each(ALL).for_each(|voter| add(Step::Campaign { voter }));
            }
            if budget.failures > 0 {
                [Step::TimeOut, Step::Restart, Step::CutPower].into_iter().for_each(&mut add);
            }
            if budget.copies > 0 && budget.incidents > 0 && cluster.spares[me].0 != machine.disk {
                add(Step::CopyDisk);
            }
            partitions
                .clone()
                .filter(|reached| !cluster.keeps_serving(me, *reached))
                .for_each(|reached| add(Step::Watch { reached }));
            for &incident in incidents.copied().unwrap_or_default() {
                let asks_peers = matches!(incident, Incident::Recover | Incident::Keep);
                for reached in partitions.clone().filter(|reached| asks_peers || *reached == 1 << me) {
                    add(Step::Operate { incident, reached });
                }
            }
        }
    }

    fn next_state(&self, before: &Cluster, (me, step): Self::Action) -> Option<Cluster> {
        let mut cluster = before.clone();
        let budget = &mut cluster.budget;
        match step {
            Step::Write(_) => budget.writes -= 1,
            Step::MoveReplica => budget.placements -= 1,
            Step::ExpireLease => budget.expiries -= 1,
            Step::Campaign { .. } => budget.elections -= 1,
            Step::TimeOut | Step::Restart | Step::CutPower => budget.failures -= 1,
            Step::CopyDisk => budget.copies -= 1,
            Step::Operate { .. } => budget.incidents -= 1,
            Step::Replicate { .. } | Step::Watch { .. } => {}
        }
        let machine = &mut cluster.machines[me];
        match step {
            Step::Write(target) => cluster.write(me, target),
            Step::MoveReplica => cluster.move_replica(me),
            Step::ExpireLease => cluster.expire_lease(self.rules, me),
            Step::Replicate { to } => cluster.replicate(self.rules, me, to)?,
            Step::Campaign { voter } => cluster.campaign(self.rules, me, voter)?,
            Step::TimeOut => machine.has_leader.then(|| machine.lose_leader())?,
            Step::Restart => machine.restart(),
            Step::CutPower => cluster.cut_power(me)?,
            Step::Watch { .. } if self.rules == Rules::Released => machine.hold = None,
            Step::Watch { reached } => cluster.watch(me, reached),
            Step::CopyDisk => cluster.spares[me] = (machine.disk.clone(), machine.term),
            Step::Operate { incident, reached } => cluster.operate(self.rules, incident, me, reached)?,
        }
        if cluster.budget.incidents == 0 && before.budget.incidents > 0 {
            // Nothing reads the spares any more, so they need not tell states apart.
            cluster.budget.copies = 0;
            cluster.spares.clone_from(&UNUSED.spares);
        }
        (cluster != *before).then_some(cluster)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        (self.properties)()
    }
}
