//! Orders the missing objects so that running controllers neither delete nor replace them.
//!
//! An object always follows its known owners. Apart from that, its kind decides.
//!
//! An owner and its dependants should share a transaction, or the owner's controller creates them anew. That is unsafe
//! if the owner has an owner itself. Take an App that owns a Deployment, which owns a ReplicaSet. The garbage collector
//! watches each kind separately. If it sees the ReplicaSet first, it examines the Deployment, finds the App's UID in
//! its cache of deleted owners, and deletes the Deployment. So a pause comes before the ReplicaSet.
//!
//! The exception is a StatefulSet's claim, which shares its transaction whatever the owners. If the garbage collector
//! deletes both, the revert can be repeated. If the claim is late, the StatefulSet starts on an empty volume.

use std::collections::{BTreeMap, BTreeSet};

use super::layout::{CLAIMS, ENDPOINTS, NAMESPACES, ObjectId};
use super::object::{Object, Objects, stateful_set_of};
use super::owners::{Owner, Owners};

/// Resources that must be in place before a workload starts, or that its controller would create anew.
const PREREQUISITES: &[&str] = &[
    "configmaps",
    "limitranges",
    "networkpolicies",
    "resourcequotas",
    "rolebindings",
    "roles",
    "secrets",
    "serviceaccounts",
    CLAIMS,
    ENDPOINTS,
];

/// In the order of restoring. An encrypted object may have any owner, so it follows those that can be read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Includes the automatic objects, which the controller manager would otherwise create first.
    Namespace,
    Prerequisite,
    Other,
    /// An owner is usually older than its dependants, so the kind with the oldest object is first.
    EncryptedCustom {
        first_revision: i64,
    },
    EncryptedPrerequisite,
    EncryptedOther,
    EncryptedDependant,
    /// Objects of all kinds own Secrets and ConfigMaps. A pod waits for a late one, but an early one is deleted.
    EncryptedLeaf,
}

impl Phase {
    fn of(id: &ObjectId, object: &Object, first_revision: i64) -> Self {
        let resource = id.resource.as_str();
        if resource == NAMESPACES || id.is_automatic() {
            return Self::Namespace;
        }
        let is_prerequisite = PREREQUISITES.contains(&resource);
        if object.uid.is_some() {
            return if is_prerequisite { Self::Prerequisite } else { Self::Other };
        }
        if id.definition().is_some() {
            return Self::EncryptedCustom { first_revision };
        }
        match resource {
            "configmaps" | "pods" | "secrets" => Self::EncryptedLeaf,
            "controllerrevisions" | "endpointslices" | "jobs" | "replicasets" => Self::EncryptedDependant,
            _ if is_prerequisite => Self::EncryptedPrerequisite,
            _ => Self::EncryptedOther,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position<'a> {
    /// The number of pauses before the object.
    wave: usize,
    phase: Phase,
    /// The length of the chain of owners within the phase.
    depth: usize,
    /// Gives a StatefulSet and its claims a stage of their own.
    stateful_set: Option<&'a ObjectId>,
}

impl Position<'_> {
    /// The earliest position for a dependant of `owner`, which is at this position.
    fn for_dependant_of(self, owner: &Object) -> Self {
        if owner.is_root() {
            Self { depth: self.depth + 1, stateful_set: None, ..self }
        } else {
            Self { wave: self.wave + 1, phase: Phase::Prerequisite, depth: 0, stateful_set: None }
        }
    }
}

pub struct Order<'a> {
    /// Numbered from 0 without gaps.
    pub stages: BTreeMap<&'a ObjectId, usize>,
    /// The stages that follow a pause.
    pub pauses: BTreeSet<usize>,
    /// The stages that must not be split between transactions.
    pub indivisible: BTreeSet<usize>,
}

pub fn sort<'a>(objects: &'a Objects, owners: &'a Owners) -> Order<'a> {
    let positions = Sorter::new(objects, owners).place_all();
    let distinct = Vec::from_iter(positions.values().copied().collect::<BTreeSet<_>>());
    let stage = |position| distinct.partition_point(|other| *other < position);
    Order {
        stages: positions.into_iter().map(|(id, position)| (id, stage(position))).collect(),
        pauses: (1..distinct.len()).filter(|stage| distinct[*stage].wave != distinct[stage - 1].wave).collect(),
        indivisible: (0..distinct.len()).filter(|stage| distinct[*stage].stateful_set.is_some()).collect(),
    }
}

/// A topological sort.
struct Sorter<'a> {
    objects: &'a Objects,
    /// The revision at which the oldest object of each resource was created.
    first_revisions: BTreeMap<&'a str, i64>,
    /// The claims that return together with each StatefulSet. Those that are known to have no owner simply precede it.
    claims: BTreeMap<&'a ObjectId, Vec<&'a ObjectId>>,
    /// Has no entry for those claims. Their StatefulSet waits for their owners too.
    predecessors: BTreeMap<&'a ObjectId, Vec<&'a ObjectId>>,
    dependants: BTreeMap<&'a ObjectId, Vec<&'a ObjectId>>,
    positions: BTreeMap<&'a ObjectId, Position<'a>>,
}

impl<'a> Sorter<'a> {
    fn new(objects: &'a Objects, owners: &'a Owners) -> Self {
        let mut first_revisions = BTreeMap::new();
        let [mut claims, mut predecessors, mut dependants] = [(); 3].map(|()| BTreeMap::<_, Vec<_>>::new());
        for (id, object) in objects {
            let first = first_revisions.entry(id.resource.as_str()).or_insert(i64::MAX);
            *first = object.create_revision.min(*first);
            let set = stateful_set_of(id, objects).filter(|_| !object.is_root());
            if let Some(set) = set {
                claims.entry(set).or_default().push(id);
            }
            let placed = set.unwrap_or(id);
            let earlier = predecessors.entry(placed).or_default();
            for owner in restored_owners(object, objects, owners).filter(|owner| Some(*owner) != set) {
                earlier.push(owner);
                dependants.entry(owner).or_default().push(placed);
            }
        }
        Self { objects, first_revisions, claims, predecessors, dependants, positions: BTreeMap::new() }
    }

    fn phase(&self, id: &ObjectId) -> Phase {
        Phase::of(id, &self.objects[id], self.first_revisions[id.resource.as_str()])
    }

    fn place_all(mut self) -> BTreeMap<&'a ObjectId, Position<'a>> {
        let mut encrypted = BTreeMap::<_, Vec<_>>::new();
        for id in self.objects.keys() {
            match self.phase(id) {
                phase if phase <= Phase::Other => self.place(vec![id], 0),
                phase => encrypted.entry(phase).or_default().push(id),
            }
        }
        for (wave, ids) in (self.first_encrypted_wave()..).zip(encrypted.into_values()) {
            self.place(ids, wave);
        }
        // What remains are objects that own each other, and their dependants.
        let last = Position { wave: usize::MAX, phase: Phase::Other, depth: 0, stateful_set: None };
        for id in self.objects.keys() {
            self.positions.entry(id).or_insert(last);
        }
        self.positions
    }

    /// Places objects and then their dependants. An object that has to wait is queued again by its owner.
    fn place(&mut self, mut queue: Vec<&'a ObjectId>, first_wave: usize) {
        while let Some(id) = queue.pop() {
            let Some(predecessors) = self.predecessors.get(id) else { continue };
            let earliest = Position { wave: first_wave, phase: self.phase(id), depth: 0, stateful_set: None };
            let position = predecessors.iter().try_fold(earliest, |latest, owner| {
                let after = self.positions.get(owner)?.for_dependant_of(&self.objects[*owner]);
                Some(latest.max(after).max(Position { wave: after.wave, ..earliest }))
            });
            let Some(position) = position else { continue };
            let claims = self.claims.get(id);
            for member in claims.into_iter().flatten().copied().chain([id]) {
                self.positions.insert(member, Position { stateful_set: claims.map(|_| id), ..position });
                queue.extend(self.dependants.remove(member).unwrap_or_default());
            }
        }
    }

    /// A pause gives an operator time to generate a new Secret, so only a likely owner causes one.
    fn first_encrypted_wave(&self) -> usize {
        let waves = self.positions.iter().map(|(id, position)| match id.resource.as_str() {
            "controllerrevisions" | "replicasets" => 0,
            _ if id.definition().is_some() => position.for_dependant_of(&self.objects[id]).wave,
            _ => position.wave,
        });
        waves.max().unwrap_or(0)
    }
}

fn restored_owners<'a>(
    object: &'a Object,
    objects: &Objects,
    owners: &'a Owners,
) -> impl Iterator<Item = &'a ObjectId> {
    let restored = object.owners.iter().filter_map(|reference| match &owners[&reference.uid] {
        Owner::Restored(id) => Some(id),
        Owner::Exists | Owner::Gone => None,
    });
    restored.chain(object.service_account.as_ref().filter(|account| objects.contains_key(account)))
}
