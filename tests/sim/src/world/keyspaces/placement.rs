//! The final checks of named keyspaces: each is healthy, on the members that its settings allow, and nowhere else.

use super::layout::{BUSY, RESTRICTED, SCRATCH, zone};
use crate::oracle::Rule;
use crate::world::{World, probe_value};
use quorate_checker::register;
use quorate_node::KeyspaceStatus;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// Longer than the reconciler waits before it rebalances.
const STABLE: Duration = Duration::from_millis(4500);

const CONVERGENCE_MAX: Duration = Duration::from_secs(60);

impl World {
    /// Waits until all keyspaces are healthy and no replica has moved since `since`, nor for a while.
    pub(in crate::world) fn wait_for_placement(&mut self, since: Duration) {
        let Some(survey) = self.keyspaces.as_ref().map(|keyspaces| keyspaces.survey.clone()) else { return };
        let is_stable = |_: &mut World| survey.lock().stable.is_some_and(|(from, to)| to >= from.max(since) + STABLE);
        if !self.wait_until(CONVERGENCE_MAX, is_stable) {
            let describe = |it: &KeyspaceStatus| {
                let replicas: Vec<_> =
                    it.replicas.iter().map(|it| (&it.member_name, &it.role, it.is_leaving)).collect();
                format!("{} is {} on {replicas:?}: {:?}", it.name, it.state, it.problems)
            };
            let states: Vec<_> = survey.lock().statuses.iter().map(describe).collect();
            self.violation(Rule::Recovery, format!("keyspaces did not settle: {}", states.join("; ")));
        }
    }

    pub(in crate::world) fn check_placement(&mut self) {
        let Some(keyspaces) = &self.keyspaces else { return };
        let survey = keyspaces.survey.lock();
        let mut problems: Vec<_> = survey.statuses.iter().filter_map(|it| self.misplacement(it)).collect();
        let is_listed = |name: &&str| survey.statuses.iter().any(|status| status.name == *name);
        problems.extend([BUSY, RESTRICTED].iter().filter(|name| !is_listed(name)).map(|it| format!("{it} was lost")));
        if survey.statuses.iter().any(|status| survey.deleted.contains(&status.cluster_id)) {
            problems.push(format!("{SCRATCH} exists although it was deleted"));
        }
        for machine in 0..self.machines.len() {
            problems.extend(self.leftovers(machine, &survey.statuses));
            if !keyspaces.layout.allowed_zones(RESTRICTED).contains(&zone(machine)) {
                problems.extend(self.find_restricted_data(machine));
            }
        }
        problems.extend(survey.false_health.iter().take(1).cloned());
        let histories = keyspaces.scratch.lock();
        let anomalies: Vec<_> = histories.values().flat_map(|history| register::check(history)).collect();
        drop((survey, histories));
        problems.into_iter().for_each(|text| self.violation(Rule::Membership, text));
        anomalies.into_iter().for_each(|anomaly| self.violation(Rule::Order, format!("{SCRATCH}: {anomaly:?}")));
    }

    fn misplacement(&self, status: &KeyspaceStatus) -> Option<String> {
        let settings = status.settings.clone().unwrap_or_default();
        let name = &status.name;
        let zones = settings.zones.clone().unwrap_or_default().names;
        let serving: Vec<_> = (0..self.machines.len()).filter(|it| self.handles[*it].replica(name).is_some()).collect();
        let is_allowed = |machine: &usize| zones.is_empty() || zones.iter().any(|allowed| allowed == zone(*machine));
        (serving.len() != settings.replicas() as usize || !serving.iter().all(is_allowed)).then(|| {
            format!("{name} is served by {serving:?}, but needs {} replicas in {zones:?}", settings.replicas())
        })
    }

    /// Describes the replicas and files that a machine has, unless they are exactly those listed for it.
    fn leftovers(&self, machine: usize, statuses: &[KeyspaceStatus]) -> Option<String> {
        let node = self.handles[machine].node()?;
        let replicas = node.local_replicas();
        let mut running: Vec<_> = replicas.iter().map(|(_, replica)| replica.keyspace_name()).collect();
        running.sort_unstable();
        let is_here = |it: &&KeyspaceStatus| it.replicas.iter().any(|it| it.member_id == node.member_id().get());
        let listed: Vec<_> = statuses.iter().filter(is_here).map(|status| status.name.as_str()).collect();
        let dir = self.keyspaces_dir(machine);
        let expected = replicas.iter().flat_map(|(id, _)| [format!("{id}.replica"), format!("{id}/engine.redb")]);
        let expected: BTreeSet<_> = expected.map(|name| dir.join(name)).collect();
        let files = self.machines[machine].disk.files().into_iter().filter(|file| file.starts_with(&dir));
        let files: BTreeSet<_> = files.collect();
        (running != listed || files != expected)
            .then(|| format!("m{machine} should hold {listed:?}, but runs {running:?} and has the files {files:?}"))
    }

    /// Searches every file, including the WAL, for a value that the restricted keyspace holds.
    fn find_restricted_data(&self, machine: usize) -> Option<String> {
        let file = self.find_text(machine, &probe_value(RESTRICTED))?;
        Some(format!("{} holds data of {RESTRICTED}", file.display()))
    }

    /// The first of a machine's files that contains `text`.
    pub(super) fn find_text(&self, machine: usize, text: &str) -> Option<PathBuf> {
        let disk = &self.machines[machine].disk;
        let has_text = |content: Vec<u8>| content.windows(text.len()).any(|it| it == text.as_bytes());
        disk.files().into_iter().find(|file| has_text(disk.content(file)))
    }
}
