//! Runs the planner in every state that a small cluster reaches through a few incidents, in every order.
//!
//! The model knows where the data really is, and judges each step and each permitted eviction by that alone. Between
//! two incidents, the operator, Kubernetes and the cluster may take any number of steps, or none.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::mem::discriminant;

use serde_json::json;

use super::{ClaimPhase, Evictions, Facts, PodPhase, Step, evictions, next_step};
use crate::api::QuorateCluster;

/// Indexes of [`Slot::replicas`].
const DEFAULT: usize = 0;
const TEAM: usize = 1;

/// The ID that the test helpers give the member with ordinal 0.
const FIRST_ID: u64 = 100;

/// What a volume has of one keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Replica {
    None,
    Learner,
    Voter,
    /// The keyspace still counts a voter whose data is gone.
    Wiped,
    /// The data of a member that was removed.
    Stale,
}

/// The pod and the volume of one ordinal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Slot {
    pod: Option<PodPhase>,
    is_outdated: bool,
    is_node_down: bool,
    claim: Option<ClaimPhase>,
    replicas: [Replica; 2],
}

impl Slot {
    const EMPTY: Self =
        Self { pod: None, is_outdated: false, is_node_down: false, claim: None, replicas: [Replica::None; 2] };

    /// The cluster also counts a member that is shutting down.
    fn responds(&self) -> bool {
        self.pod.is_some_and(|pod| pod != PodPhase::Stopped) && !self.is_node_down
    }

    fn keeps_running(&self) -> bool {
        self.responds() && self.pod != Some(PodPhase::Terminating)
    }

    fn is_bound(&self) -> bool {
        self.claim == Some(ClaimPhase::Bound)
    }

    fn holds(&self, keyspace: usize) -> bool {
        matches!(self.replicas[keyspace], Replica::Learner | Replica::Voter)
    }

    fn is_member(&self) -> bool {
        self.holds(DEFAULT) || self.replicas[DEFAULT] == Replica::Wiped
    }

    fn wipe(&mut self) {
        self.replicas = self.replicas.map(|replica| match replica {
            Replica::Voter | Replica::Wiped => Replica::Wiped,
            Replica::None | Replica::Learner | Replica::Stale => Replica::None,
        });
    }

    fn stop(&mut self) {
        self.pod = Some(PodPhase::Stopped);
        // Only the running process still had the files.
        if self.claim == Some(ClaimPhase::Lost) {
            self.wipe();
        }
    }

    fn remove_pod(&mut self) {
        self.stop();
        self.pod = None;
        self.is_outdated = false;
        if self.claim == Some(ClaimPhase::Terminating) {
            self.wipe();
            *self = Self { replicas: self.replicas, ..Self::EMPTY };
        }
    }

    fn remove_member(&mut self) {
        self.replicas[DEFAULT] = if self.holds(DEFAULT) { Replica::Stale } else { Replica::None };
        if self.keeps_running() {
            self.stop();
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct World {
    slots: [Slot; 5],
    /// `spec.members`.
    wanted: usize,
    /// The size of the StatefulSet.
    pods: usize,
    /// The cluster itself drains and removes the members from this ordinal up.
    leaving_from: Option<usize>,
}

#[derive(Clone, Debug)]
#[expect(dead_code, reason = "the fields are for the history that a failure prints")]
enum Event {
    Operator(Step),
    /// Kubernetes or the cluster makes progress on this ordinal.
    Progress(&'static str, usize),
    Incident(&'static str, usize),
}

impl World {
    /// A healthy cluster in which the keyspace `team` has a replica on each of `team`.
    fn new(members: usize, team: &[usize]) -> Self {
        let mut slots = [Slot::EMPTY; 5];
        for (ordinal, slot) in slots.iter_mut().enumerate().take(members) {
            slot.pod = Some(PodPhase::Ready);
            slot.claim = Some(ClaimPhase::Bound);
            slot.replicas = [Replica::Voter, if team.contains(&ordinal) { Replica::Voter } else { Replica::None }];
        }
        Self { slots, wanted: members, pods: members, leaving_from: None }
    }

    fn voters(&self, keyspace: usize) -> usize {
        self.slots.iter().filter(|slot| matches!(slot.replicas[keyspace], Replica::Voter | Replica::Wiped)).count()
    }

    /// Whether most voters have their data and pass `counts`. True if the keyspace does not exist.
    fn has_majority(&self, keyspace: usize, counts: impl Fn(usize, &Slot) -> bool) -> bool {
        let holders = self.slots.iter().enumerate().filter(|(_, slot)| slot.replicas[keyspace] == Replica::Voter);
        let voters = self.voters(keyspace);
        voters == 0 || holders.filter(|(ordinal, slot)| counts(*ordinal, slot)).count() > voters / 2
    }

    fn has_quorum(&self, keyspace: usize) -> bool {
        self.has_majority(keyspace, |_, slot| slot.responds())
    }

    /// The roles in the notation of the table tests.
    fn roles(&self, keyspace: usize) -> String {
        let role = |slot: &Slot| match slot.replicas[keyspace] {
            Replica::None | Replica::Stale => '-',
            Replica::Voter if slot.responds() => 'f',
            Replica::Learner if slot.responds() => 'l',
            Replica::Voter | Replica::Learner | Replica::Wiped => 'u',
        };
        let roles: String = self.slots.iter().map(role).collect();
        roles.replacen('f', "L", usize::from(self.has_quorum(keyspace)))
    }

    fn facts<'a>(&self, cluster: &'a QuorateCluster) -> Facts<'a> {
        let answers = self.has_quorum(DEFAULT) && self.slots.iter().any(|slot| slot.pod == Some(PodPhase::Ready));
        let keyspaces = [DEFAULT, TEAM].into_iter().filter(|keyspace| answers && self.voters(*keyspace) > 0);
        let roles: Vec<String> = keyspaces.map(|keyspace| self.roles(keyspace)).collect();
        let mut facts = super::tests::facts(cluster, "rrrrr", &roles.join(" "));
        facts.replicas = self.pods as u32;
        for member in facts.view.iter_mut().flat_map(|view| &mut view.members) {
            member.is_learner = self.slots[(member.id - FIRST_ID) as usize].replicas[DEFAULT] == Replica::Learner;
        }
        facts.claims.retain(|ordinal, claim| self.slots[*ordinal as usize].claim.map(|it| claim.phase = it).is_some());
        facts.pods.retain(|ordinal, pod| {
            let slot = &self.slots[*ordinal as usize];
            pod.is_outdated = slot.is_outdated;
            pod.phase_seconds = 3600;
            pod.stranded_seconds = slot.is_node_down.then_some(3600);
            pod.was_removed = slot.replicas[DEFAULT] == Replica::Stale;
            slot.pod.map(|phase| pod.phase = phase).is_some()
        });
        facts
    }

    fn with(mut self, ordinal: usize, change: impl FnOnce(&mut Slot)) -> Self {
        change(&mut self.slots[ordinal]);
        self
    }

    /// The rule for giving up a volume. One that is deleted or lost already cannot be kept, so its data is best copied
    /// from the members that run, whatever their own volumes. An intact one needs a majority on intact volumes.
    fn check_discard(&self, ordinal: usize) -> Result<(), &'static str> {
        let slot = &self.slots[ordinal];
        let is_fallback = slot.is_bound() && slot.replicas[DEFAULT] == Replica::Stale;
        let stays = |other_ordinal: usize, other: &Slot| {
            other_ordinal != ordinal && other.keeps_running() && (other.is_bound() || !slot.is_bound())
        };
        let mut keyspaces = [DEFAULT, TEAM].into_iter().filter(|keyspace| is_fallback || slot.holds(*keyspace));
        if keyspaces.all(|keyspace| self.has_majority(keyspace, stays)) {
            return Ok(());
        }
        Err("a copy is given up, but the healthy copies that stay are no majority")
    }

    fn delete_pod(self, ordinal: usize) -> Result<Self, &'static str> {
        let slot = &self.slots[ordinal];
        if slot.pod.is_none_or(|pod| pod == PodPhase::Terminating) {
            return Ok(self);
        }
        if !slot.is_bound() {
            self.check_discard(ordinal)?;
        }
        let is_running = slot.responds() || slot.is_node_down;
        Ok(self
            .with(ordinal, |slot| if is_running { slot.pod = Some(PodPhase::Terminating) } else { slot.remove_pod() }))
    }

    fn remove_members(mut self, ids: &[u64]) -> Result<Self, &'static str> {
        let is_sound = |slot: &Slot| slot.pod == Some(PodPhase::Ready) && slot.is_bound() && slot.holds(DEFAULT);
        if !self.slots[..self.wanted].iter().all(is_sound) {
            return Err("members are removed, but one that stays is not healthy or will lose its volume");
        }
        if self.voters(TEAM) > 0 {
            self.leaving_from = Some(self.wanted);
            return Ok(self);
        }
        self.slots[(ids[0] - FIRST_ID) as usize].remove_member();
        let has_voter = self.slots[..self.wanted].iter().any(|slot| slot.replicas[DEFAULT] == Replica::Voter);
        if has_voter && self.has_majority(DEFAULT, |_, slot| slot.keeps_running()) {
            return Ok(self);
        }
        Err("a member is removed, but the voters that stay have no quorum")
    }

    fn take(mut self, step: &Step) -> Result<Self, &'static str> {
        match *step {
            Step::Restart(ordinal) => self.delete_pod(ordinal as usize),
            Step::ReplaceVolume(ordinal) => {
                self.check_discard(ordinal as usize)?;
                self.slots[ordinal as usize].claim = Some(ClaimPhase::Terminating);
                self.delete_pod(ordinal as usize)
            }
            Step::Abandon(ordinal) | Step::DeleteClaim(ordinal) => {
                self.check_discard(ordinal as usize)?;
                self.slots[ordinal as usize].claim = Some(ClaimPhase::Terminating);
                Ok(self.with(ordinal as usize, Slot::remove_pod))
            }
            Step::Resize(pods) => {
                self.pods = pods as usize;
                (self.pods..self.slots.len()).try_fold(self, Self::delete_pod)
            }
            Step::RemoveMembers(ref ids) => self.remove_members(ids),
            Step::CancelRemoval => Ok(Self { leaving_from: None, ..self }),
            Step::ExpandClaim(_) | Step::Wait(_) => Ok(self),
        }
    }

    /// What Kubernetes or the cluster does next for one ordinal.
    fn progress(self, ordinal: usize) -> Option<(&'static str, Self)> {
        let slot = self.slots[ordinal];
        let change = |name, change: fn(&mut Slot)| Some((name, self.with(ordinal, change)));
        if slot.is_node_down {
            return change("the node returns", |slot| slot.is_node_down = false);
        }
        let Some(pod) = slot.pod else {
            let created = Slot { pod: Some(PodPhase::Stopped), claim: slot.claim.or(Some(ClaimPhase::Bound)), ..slot };
            return (ordinal < self.pods).then(|| ("the pod is created", self.with(ordinal, |slot| *slot = created)));
        };
        let can_start = slot.is_bound() && slot.replicas[DEFAULT] != Replica::Stale;
        match pod {
            PodPhase::Terminating => change("the pod goes", Slot::remove_pod),
            PodPhase::Stopped if !can_start => None,
            PodPhase::Stopped if slot.holds(DEFAULT) => change("it starts", |slot| slot.pod = Some(PodPhase::Ready)),
            PodPhase::Stopped => change("it starts empty", |slot| slot.pod = Some(PodPhase::Unready)),
            PodPhase::Unready | PodPhase::Ready => self.cluster_progress(ordinal),
        }
    }

    fn cluster_progress(self, ordinal: usize) -> Option<(&'static str, Self)> {
        let slot = self.slots[ordinal];
        let change = |name, change: fn(&mut Slot)| Some((name, self.with(ordinal, change)));
        if !self.has_quorum(DEFAULT) {
            return None;
        }
        if !slot.holds(DEFAULT) {
            return change("it joins", |slot| {
                slot.replicas[DEFAULT] = Replica::Learner;
                slot.pod = Some(PodPhase::Ready);
            });
        }
        if slot.pod == Some(PodPhase::Unready) {
            return change("it becomes ready", |slot| slot.pod = Some(PodPhase::Ready));
        }
        if slot.replicas[DEFAULT] == Replica::Learner {
            return change("it is promoted", |slot| slot.replicas[DEFAULT] = Replica::Voter);
        }
        if slot.replicas[TEAM] == Replica::Wiped && self.has_quorum(TEAM) {
            return change("it copies the keyspace", |slot| slot.replicas[TEAM] = Replica::Voter);
        }
        None
    }

    /// The next step of the cluster's own scale-down, which knows nothing of claims.
    fn drain(mut self) -> Option<(Event, Self)> {
        let first = self.leaving_from.filter(|_| self.has_quorum(DEFAULT))?;
        let mut leaving = (first..self.slots.len()).rev().filter(|ordinal| self.slots[*ordinal].is_member());
        if let Some(source) = leaving.clone().find(|ordinal| self.slots[*ordinal].replicas[TEAM] != Replica::None) {
            let is_free = |slot: &Slot| slot.responds() && slot.holds(DEFAULT) && slot.replicas[TEAM] == Replica::None;
            let target = self.slots[..first].iter().position(is_free).filter(|_| self.has_quorum(TEAM))?;
            self.slots[source].replicas[TEAM] = Replica::None;
            self.slots[target].replicas[TEAM] = Replica::Voter;
            return Some((Event::Progress("its replica moves", source), self));
        }
        let next = leaving.next()?;
        let mut after = self;
        after.slots[first..].iter_mut().for_each(Slot::remove_member);
        let is_safe = after.voters(DEFAULT) > 0 && after.has_quorum(DEFAULT);
        is_safe.then(|| (Event::Progress("the cluster removes it", next), self.with(next, Slot::remove_member)))
    }

    fn incidents(self, sizes: &[usize]) -> Vec<(Event, Self)> {
        let resize = |&wanted: &usize| (Event::Incident("spec.members becomes", wanted), Self { wanted, ..self });
        let mut all: Vec<_> = sizes.iter().map(resize).collect();
        let slots = self.slots.map(|slot| Slot { is_outdated: slot.pod.is_some(), ..slot });
        all.push((Event::Incident("the image changes", 0), Self { slots, ..self }));
        for (ordinal, slot) in self.slots.iter().enumerate() {
            let mut add =
                |name, change: fn(&mut Slot)| all.push((Event::Incident(name, ordinal), self.with(ordinal, change)));
            if slot.keeps_running() {
                add("it crashes", Slot::stop);
                add("its probe fails", |slot| slot.pod = Some(PodPhase::Unready));
                add("its node dies", |slot| {
                    slot.stop();
                    slot.is_node_down = true;
                });
            }
            if slot.is_bound() && slot.pod.is_some() {
                add("its claim is deleted", |slot| slot.claim = Some(ClaimPhase::Terminating));
            }
            if slot.is_bound() && slot.keeps_running() {
                add("its volume is lost", |slot| slot.claim = Some(ClaimPhase::Lost));
            }
        }
        all
    }

    /// The pods that Kubernetes would evict under this budget.
    fn evictable(&self, budget: &Evictions) -> Vec<usize> {
        let is_ready = |ordinal: usize| self.slots[ordinal].pod == Some(PodPhase::Ready);
        let is_allowed = |ordinal: &usize| match budget {
            Evictions::AnyOne => (0..self.pods).all(|other| other == *ordinal || is_ready(other)),
            Evictions::Only(names) => names.contains(&format!("db-{ordinal}")),
        };
        (0..self.pods).filter(is_allowed).collect()
    }

    /// Whether nothing is broken for good, and the spec can be met.
    fn is_repairable(&self) -> bool {
        let is_intact = |slot: &Slot| slot.claim.is_none() || slot.is_bound();
        self.slots.iter().all(is_intact)
            && [DEFAULT, TEAM].into_iter().all(|keyspace| self.has_quorum(keyspace))
            && self.voters(TEAM) <= self.wanted
    }
}

/// The states that follow without an incident, and those that follow with one.
type Successors = [Vec<(Event, World)>; 2];

fn successors(world: World, cluster: &QuorateCluster, sizes: &[usize]) -> Result<Successors, String> {
    let facts = world.facts(cluster);
    let step = next_step(&facts);
    let progress = |ordinal| world.progress(ordinal).map(|(name, next)| (Event::Progress(name, ordinal), next));
    let mut calm: Vec<_> = (0..world.slots.len()).filter_map(progress).chain(world.drain()).collect();
    if let Some(step) = &step {
        let next = world.take(step).map_err(|fault| format!("{step:?}: {fault}"))?;
        calm.extend((next != world).then(|| (Event::Operator(step.clone()), next)));
        if calm.is_empty() && world.is_repairable() {
            return Err(format!("{step:?}: the operator is stuck for no reason"));
        }
    }
    let is_endangered = |slot: &Slot| slot.claim.is_some() && !slot.is_bound();
    let drains_into_danger = world.leaving_from.is_some() && world.slots[..world.wanted].iter().any(is_endangered);
    if drains_into_danger && facts.view.is_some() && step != Some(Step::CancelRemoval) {
        return Err(format!("{step:?}: the cluster goes on moving its data to a volume that will be lost"));
    }
    let mut incidents = world.incidents(sizes);
    for ordinal in world.evictable(&evictions(&facts)) {
        let next = world.delete_pod(ordinal).map_err(|fault| format!("evicting db-{ordinal}: {fault}"))?;
        incidents.push((Event::Incident("it is evicted", ordinal), next));
    }
    Ok([calm, incidents])
}

/// Visits every state within `incidents_max` incidents of `start`. Returns the number of kinds of step that it saw.
fn explore(start: World, sizes: &[usize], incidents_max: usize) -> usize {
    let mut clusters = BTreeMap::new();
    let mut steps = HashSet::new();
    let mut seen = HashSet::new();
    // Each visited state's last event, and the index of the state before it.
    let mut visited: Vec<Option<(Event, usize)>> = Vec::new();
    let mut queue = VecDeque::from([(start, None)]);
    for incidents in 0..=incidents_max {
        let mut after_incident = VecDeque::new();
        while let Some((world, origin)) = queue.pop_front() {
            if !seen.insert(world) {
                continue;
            }
            let index = visited.len();
            visited.push(origin);
            let cluster = clusters.entry((world.wanted, world.leaving_from)).or_insert_with(|| {
                let mut cluster = crate::api::tests::cluster(json!({ "members": world.wanted }));
                cluster.status.scaling_down = world.leaving_from.is_some();
                cluster
            });
            let [calm, troubled] = successors(world, cluster, sizes).unwrap_or_else(|fault| {
                let past = std::iter::successors(visited[index].as_ref(), |(_, before)| visited[*before].as_ref());
                let mut history: Vec<_> = past.map(|(event, _)| format!("{event:?}")).collect();
                history.reverse();
                panic!("{fault}\nafter:\n  {}\nin {world:?}", history.join("\n  "))
            });
            for (event, next) in calm {
                if let Event::Operator(step) = &event {
                    steps.insert(discriminant(step));
                }
                queue.push_back((next, Some((event, index))));
            }
            if incidents < incidents_max {
                after_incident.extend(troubled.into_iter().map(|(event, next)| (next, Some((event, index)))));
            }
        }
        queue = after_incident;
    }
    steps.len()
}

#[test]
fn no_needed_copy_is_given_up_among_three_members() {
    assert_eq!(explore(World::new(3, &[]), &[1, 3], 3), 6, "every step but a cancellation and an expansion occurs");
}

#[test]
fn no_needed_copy_is_given_up_with_a_keyspace_on_one_member() {
    assert_eq!(explore(World::new(3, &[2]), &[1, 3], 3), 7, "every step but an expansion occurs");
}

#[test]
fn no_needed_copy_is_given_up_while_one_member_grows() {
    explore(World::new(1, &[0]), &[1, 3], 3);
}

#[test]
fn no_needed_copy_is_given_up_among_five_members() {
    explore(World::new(5, &[2, 3, 4]), &[3, 5], 2);
}
