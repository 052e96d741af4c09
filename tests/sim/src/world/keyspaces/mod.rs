//! Adds named keyspaces to a run.
//!
//! Two of them are [tenants](super::tenant) with the usual clients and checks, and a third is repeatedly created and
//! deleted. All use the same keys but no value twice, so data that leaks between them is a value that no client wrote.
//! An [`operator`] moves their replicas while the faults last.

mod encryption;
mod health;
mod layout;
mod monitor;
mod operator;
mod placement;

use self::layout::{BUSY, Layout, RESTRICTED, SCRATCH};
use self::monitor::Replicas;
use self::operator::{Operator, Survey};
use super::tenant::{DEFAULT, Tenant};
use super::{RECOVERY, World};
use crate::client::Rpc;
use crate::oracle::Rule;
use crate::plan::{Load, Plan};
use crate::random::Random;
use crate::workers::{Incarnations, Stop};
use parking_lot::Mutex;
use quorate_node::{DEFAULT_KEYSPACE, KEYSPACES_DIR, KeyspaceStatus, ReplicaStatus};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const SCRATCH_CLIENTS: usize = 2;

/// The interval of hash comparisons, in runs that make a replica diverge.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Keyspaces {
    layout: Layout,
    survey: Arc<Mutex<Survey>>,
    /// Set when the faults end.
    operator_stop: Stop,
    replicas: Replicas,
    scratch: Incarnations,
}

/// A load with at most `clients_max` slow clients of each kind.
fn lighter(load: &Load, clients_max: usize) -> Load {
    let mut load = Load { pause_ms: 400, ..load.clone() };
    load.clients_of_each_kind().into_iter().for_each(|count| *count = clients_max.min(*count));
    load
}

impl World {
    /// As [`World::new`], but the plan's workload runs in a named keyspace, beside others with lighter ones.
    pub fn with_keyspaces(plan: Plan) -> World {
        let mut world = World::new(plan);
        let load = world.plan.load.clone();
        let mut random = Random::new(world.plan.seed).fork("keyspaces");
        // With authentication in the default keyspace, the others would start with a root password.
        world.tenants[DEFAULT].load = Load { clients: 1, auth: false, snapshots: false, ..lighter(&load, 0) };
        world.tenants.push(Tenant::new(BUSY, load.clone()));
        world.tenants.push(Tenant::new(RESTRICTED, Load { auth: random.chance(300), ..lighter(&load, 1) }));
        let layout = Layout::new(&world.plan, &mut random);
        for machine in &mut world.machines {
            machine.options.zone = Some(layout::zone(machine.index).into());
            if world.plan.divergent_member.is_some() {
                machine.config_mut().corrupt_check_interval = COMPARE_INTERVAL;
            }
        }
        let (survey, operator_stop, replicas, scratch) = Default::default();
        world.keyspaces = Some(Keyspaces { layout, survey, operator_stop, replicas, scratch });
        world
    }

    /// Creates the busy keyspace, and starts the operator, who creates the others under faults.
    pub(super) fn start_keyspaces(&mut self) {
        let Some(keyspaces) = &self.keyspaces else { return };
        let random = Random::new(self.plan.seed);
        let operator = |label: &str| Operator {
            rpc: Rpc { deadline: operator::TIMEOUT, ..self.rpc(DEFAULT) },
            layout: keyspaces.layout.clone(),
            random: random.fork(label),
            stop: keyspaces.operator_stop.clone(),
            survey: keyspaces.survey.clone(),
            log: self.admin_log.clone(),
            voters: self.plan.autopilot.map(|_| self.plan.members),
        };
        let first = operator("operator 1");
        let second = operator("operator 2");
        let surveyor = operator("surveyor");
        let creation = self.clients.spawn(operator("creator").create(BUSY));
        let scratch = keyspaces.scratch.clone();
        let late_creator = operator("late creator");
        if !self.wait_until(RECOVERY * 2, |_| creation.is_finished()) {
            self.violation(Rule::Recovery, "a new cluster cannot create a keyspace".into());
        }
        let per_mille = *random.fork("interruptions").pick(&[0, 200, 600]);
        self.keyspaces.iter_mut().for_each(|keyspaces| keyspaces.replicas.interruptions_per_mille = per_mille);
        self.clients.spawn(late_creator.create(RESTRICTED));
        self.clients.spawn(first.run());
        self.clients.spawn(second.run());
        self.clients.spawn(surveyor.survey());
        for _ in 0..SCRATCH_CLIENTS {
            let mut worker = self.next_worker(DEFAULT).0;
            worker.rpc.keyspace = SCRATCH;
            self.clients.spawn(worker.use_incarnations(scratch.clone()));
        }
    }

    pub(super) fn stop_keyspace_operator(&self) {
        self.keyspaces.iter().for_each(|keyspaces| keyspaces.operator_stop.stop());
    }

    /// Whether every named keyspace has at least three replicas at all times.
    pub(super) fn keyspaces_are_redundant(&self) -> bool {
        self.keyspaces.as_ref().is_none_or(|keyspaces| keyspaces.layout.is_redundant())
    }

    /// Whether every named keyspace survives the loss of a replica, because it has recovered from the previous one.
    pub(super) fn keyspaces_can_lose_a_replica(&self) -> bool {
        let has_recovered = |it: &Keyspaces| it.survey.lock().intact_at > it.replicas.last_loss;
        self.keyspaces_are_redundant() && self.keyspaces.as_ref().is_none_or(has_recovered)
    }

    /// Records that a replica has just been lost, so that no other is lost before the cluster has made up for it.
    pub(super) fn record_loss(&mut self) {
        self.keyspaces.iter_mut().for_each(|keyspaces| keyspaces.replicas.last_loss = self.now);
    }

    /// The keyspaces at the last survey, starting with the default.
    pub(super) fn keyspace_names(&self) -> Vec<String> {
        let named = self.keyspaces.iter().flat_map(|it| it.survey.lock().statuses.clone()).map(|status| status.name);
        [DEFAULT_KEYSPACE.to_owned()].into_iter().chain(named).collect()
    }

    /// Whether a survey that began after `since` has found a leader in every keyspace.
    pub(super) fn are_keyspaces_available_since(&self, since: Duration) -> bool {
        self.keyspaces.as_ref().is_none_or(|keyspaces| keyspaces.survey.lock().available_at > since)
    }

    /// The named keyspaces that had no leader at the last survey, because half of their replicas are gone for good.
    pub(super) fn keyspaces_without_quorum(&self) -> Vec<String> {
        let is_gone = |replica: &&ReplicaStatus| {
            let holder = self.states.iter().find(|state| state.member.is_some_and(|it| it.get() == replica.member_id));
            holder.is_none_or(|state| state.was_rolled_back && replica.role == "failed")
        };
        let has_lost_quorum = |status: &KeyspaceStatus| {
            let gone = status.replicas.iter().filter(is_gone).count();
            status.state == "unavailable" && gone * 2 >= status.replicas.len()
        };
        let statuses = self.keyspaces.iter().flat_map(|keyspaces| keyspaces.survey.lock().statuses.clone());
        statuses.filter(has_lost_quorum).map(|status| status.name).collect()
    }

    /// One of the tenants. Draws no random number if there is only one.
    pub(super) fn any_tenant(&mut self) -> usize {
        if self.keyspaces.is_some() { self.random.below(self.tenants.len() as u64) as usize } else { DEFAULT }
    }

    fn keyspaces_dir(&self, machine: usize) -> PathBuf {
        self.machines[machine].data_dir().join(KEYSPACES_DIR)
    }

    /// The engine files of a machine's named keyspaces.
    pub(super) fn replica_engines(&self, machine: usize) -> Vec<PathBuf> {
        let dir = self.keyspaces_dir(machine);
        let is_engine = |file: &PathBuf| replica_of(file).is_some() && file.ends_with("engine.redb");
        self.machines[machine]
            .disk
            .files()
            .into_iter()
            .filter(|file| file.starts_with(&dir))
            .filter(is_engine)
            .collect()
    }
}

/// The ID of the named keyspace's replica whose engine is `file`.
pub(super) fn replica_of(file: &Path) -> Option<u32> {
    file.parent()?.file_name()?.to_str()?.parse().ok()
}
