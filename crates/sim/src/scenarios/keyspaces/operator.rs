//! Sends random, concurrent requests that create, update and delete keyspaces and drain members.

use super::workload::{Incarnation, Workload};
use super::{is_allowed, replica_files, settings};
use crate::random::Random;
use crate::scenarios::fleet::Fleet;
use futures::{FutureExt, TryFutureExt};
use quorate_node::{KEYSPACES_DIR, KeyspaceError, KeyspaceSettings, KeyspaceStatus};
use std::collections::BTreeSet;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// Each keyspace, and the zones that it may ever be given.
pub const KEYSPACES: [(&str, &str); 3] = [("anywhere", "abc"), ("in-ab", "ab"), ("in-ac", "ac")];

pub struct Operator {
    random: Random,
    pending: Vec<Request>,
    /// The keyspace of each deletion that may have taken effect.
    deletions: Vec<&'static str>,
    /// The keyspaces that existed before an acknowledged deletion of their name.
    deleted: BTreeSet<Incarnation>,
}

struct Request {
    description: String,
    /// For a deletion, the name and its incarnations so far.
    deletes: Option<(&'static str, Vec<Incarnation>)>,
    outcome: oneshot::Receiver<Result<(), KeyspaceError>>,
}

impl Operator {
    pub fn new(random: Random) -> Self {
        Self { random, pending: Vec::new(), deletions: Vec::new(), deleted: BTreeSet::new() }
    }

    /// Some of `zones`, and at most as many replicas as they have machines.
    pub fn random_settings(&mut self, fleet: &Fleet, zones: &str) -> KeyspaceSettings {
        let some: String = zones.chars().filter(|_| self.random.chance(750)).collect();
        let zones = if some.is_empty() { zones } else { &some };
        let machines = fleet.cluster.machines.iter().filter(|machine| is_allowed(&settings(1, zones), machine));
        settings(machines.count().min(*self.random.pick(&[1, 2, 3, 3, 3, 4])), zones)
    }

    /// Sends a request to any running member.
    pub fn send(&mut self, fleet: &Fleet, workload: &Workload) {
        let nodes = fleet.nodes();
        if nodes.is_empty() {
            return;
        }
        let (machine, node) = self.random.pick(&nodes).clone();
        let (subject, id) = Some(self.random.pick(&nodes)).map(|(index, node)| (*index, node.member_id())).unwrap();
        let (name, zones) = *self.random.pick(&KEYSPACES);
        let settings = self.random_settings(fleet, zones);
        let target = format!("{name} with {} replicas in {:?}", settings.replicas(), settings.zones);
        let is_missing = matches!(node.in_keyspace(name), Err(KeyspaceError::NotFound(_)));
        let mut deletes = None;
        let (description, request) = match self.random.below(12) {
            choice if is_missing || choice == 0 => {
                let request = async move { node.create_keyspace(name, settings, None).await };
                (format!("create {target}"), request.map_ok(drop).boxed())
            }
            1 => {
                deletes = Some((name, workload.incarnations().filter(|it| it.0 == name).cloned().collect()));
                (format!("delete {name}"), async move { node.delete_keyspace(name).await }.boxed())
            }
            choice @ 2..=4 => {
                let request = async move { node.set_draining(id, choice == 2).await };
                (format!("set draining of m{subject} to {}", choice == 2), request.map_ok(drop).boxed())
            }
            _ => {
                let request = async move { node.update_keyspace(name, settings).await };
                (format!("update {target}"), request.map_ok(drop).boxed())
            }
        };
        println!("{:?} m{machine}: {description}", fleet.cluster.now);
        self.pending.push(Request { description, deletes, outcome: fleet.cluster.spawn(machine, |_| request) });
    }

    /// Records the requests that have ended.
    pub fn step(&mut self, fleet: &Fleet) {
        self.pending.retain_mut(|request| {
            let outcome = request.outcome.try_recv();
            if outcome == Err(TryRecvError::Empty) {
                return true;
            }
            println!("{:?} {}: {outcome:?}", fleet.cluster.now, request.description);
            if let Some((name, earlier)) = request.deletes.take() {
                if matches!(outcome, Ok(Ok(()) | Err(KeyspaceError::Node(_))) | Err(_)) {
                    self.deletions.push(name);
                }
                if outcome == Ok(Ok(())) {
                    self.deleted.extend(earlier);
                }
            }
            false
        });
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Checks that keyspaces have disappeared if and only if they were deleted.
    pub fn verify(&self, remaining: &[KeyspaceStatus], workload: &Workload) {
        let remaining: BTreeSet<_> = remaining.iter().map(|status| (status.name.clone(), status.cluster_id)).collect();
        assert!(remaining.is_disjoint(&self.deleted), "one of {remaining:?} was deleted");
        for (name, _) in KEYSPACES {
            let gone = workload.incarnations().filter(|it| it.0 == name && !remaining.contains(*it)).count();
            assert!(gone <= self.deletions.iter().filter(|it| **it == name).count(), "{name} was lost");
        }
    }
}

/// Checks that no machine has a replica of a keyspace that was never allowed in its zone.
pub fn assert_residency(fleet: &Fleet) {
    for machine in &fleet.cluster.machines {
        for marker in replica_files(machine).iter().filter(|file| file.ends_with(".replica")) {
            let text = machine.disk.content(format!("/m{}/{KEYSPACES_DIR}/{marker}", machine.index).as_ref());
            let (name, zones) = KEYSPACES.iter().find(|(name, _)| text.starts_with(name.as_bytes())).unwrap();
            assert!(is_allowed(&settings(1, zones), machine), "m{} has a replica of {name}", machine.index);
        }
    }
}
