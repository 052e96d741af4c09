//! Chooses the next change to a cluster's pods and volumes. Pure.
//!
//! The goal is never to make an outage worse. A pod that does not run is repaired first, because that takes nothing
//! away. A running member stops only while every keyspace can spare it, and a ready one only while all others are ready.
//! A volume is given up only if the cluster shows that it does not need the data.
//!
//! The cluster cannot see that a member's claim is deleted or lost. Such a volume is *doomed*: its data goes with the
//! pod. No member is removed and no intact volume is deleted on the strength of a doomed one.

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use super::view::View;
use crate::api::QuorateCluster;

/// Without any ready member there is no cluster to ask. After this long, that is not merely an election.
const OUTAGE_SECONDS: i64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PodPhase {
    /// Its container does not run.
    Stopped,
    /// It runs and may be voting, but fails its readiness probe.
    Unready,
    Ready,
    Terminating,
}

#[derive(Clone, Debug)]
pub struct PodFacts {
    pub phase: PodPhase,
    /// The time since it was last ready or unready, or since the scheduler first rejected it.
    pub phase_seconds: i64,
    pub is_outdated: bool,
    /// It exited because its member was removed, and will do so until its volume is empty.
    pub was_removed: bool,
    /// For how long no running node has been able to attach its volume.
    pub stranded_seconds: Option<i64>,
    /// Why it does not run, in the words of the scheduler, the kubelet or the member.
    pub trouble: Option<String>,
}

impl PodFacts {
    /// Whether it will be gone soon. On a dead node, a pod stays terminating forever.
    fn is_stopping(&self) -> bool {
        self.phase == PodPhase::Terminating && self.stranded_seconds.is_none()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClaimPhase {
    Pending,
    Bound,
    /// Its PersistentVolume no longer exists.
    Lost,
    /// It was deleted, and disappears together with its pod.
    Terminating,
}

#[derive(Clone, Debug)]
pub struct ClaimFacts {
    pub phase: ClaimPhase,
    pub is_too_small: bool,
}

pub struct Facts<'a> {
    /// With the status of this pass.
    pub cluster: &'a QuorateCluster,
    /// Whether the members hold a cluster, or ever did.
    pub has_formed: bool,
    /// The number of pods in the StatefulSet.
    pub replicas: u32,
    /// Whether a deleted pod comes back with the current template.
    pub is_template_observed: bool,
    /// By ordinal.
    pub pods: BTreeMap<u32, PodFacts>,
    pub claims: BTreeMap<u32, ClaimFacts>,
    /// `None` if no member with a quorum responds.
    pub view: Option<View>,
}

/// Pods and claims are given by their ordinal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Restart(u32),
    /// Delete the claim and the pod. The member then rejoins with an empty volume.
    ReplaceVolume(u32),
    /// Remove a pod whose claim is deleted, and whose dead node will never confirm that it has stopped.
    Abandon(u32),
    /// Set the number of pods.
    Resize(u32),
    /// Have the cluster drain and remove the members with these IDs.
    RemoveMembers(Vec<u64>),
    CancelRemoval,
    /// Delete the claim of a member that has left.
    DeleteClaim(u32),
    ExpandClaim(u32),
    Wait(String),
}

/// `None` if the cluster matches its spec.
pub fn next_step(facts: &Facts<'_>) -> Option<Step> {
    // Any member may have the only copy of one side, even if the other side no longer counts it.
    let mut keyspaces = facts.view.iter().flat_map(|view| &view.keyspaces);
    if let Some(split) = keyspaces.find(|keyspace| !keyspace.split_brain.is_empty()) {
        return Some(Step::Wait(format!("keyspace {} has a split brain; end it with spec.recover", split.name)));
    }
    let steps = [cancel_removal, repair_volume, restart_unready, shrink, delete_leftover, grow, restart_ready, expand];
    // A step that has to wait holds up only what depends on it, and each function checks that for itself.
    let mut first_wait = None;
    for step in steps.iter().filter_map(|step| step(facts)) {
        match step {
            Step::Wait(_) => first_wait = first_wait.or(Some(step)),
            step => return Some(step),
        }
    }
    first_wait.or_else(|| facts.unsettled().or_else(|| facts.unpromoted()).map(Step::Wait))
}

/// Which members a node drain may evict.
#[derive(Debug, PartialEq, Eq)]
pub enum Evictions {
    AnyOne,
    /// Only these pods, which are down already and which no keyspace needs.
    Only(Vec<String>),
}

/// Kubernetes counts ready pods, which says nothing about the replicas of each keyspace.
pub fn evictions(facts: &Facts<'_>) -> Evictions {
    let can_spare = |ordinal: u32| match &facts.view {
        // An eviction would erase the volume, which is for `repair_volume` to decide.
        _ if facts.is_doomed(ordinal) => false,
        Some(view) => view.restart_hazard(&facts.name(ordinal)).is_none(),
        None => !facts.has_formed,
    };
    if (0..facts.replicas).all(can_spare) {
        return Evictions::AnyOne;
    }
    let spare = facts.pods.iter().filter(|(ordinal, pod)| match pod.phase {
        PodPhase::Stopped => !facts.is_doomed(**ordinal),
        PodPhase::Unready => can_spare(**ordinal),
        PodPhase::Ready | PodPhase::Terminating => false,
    });
    Evictions::Only(spare.map(|(ordinal, _)| facts.name(*ordinal)).collect())
}

impl Facts<'_> {
    fn wanted(&self) -> u32 {
        self.cluster.spec.members
    }

    /// The pods that exist now and are to remain.
    fn staying(&self) -> Range<u32> {
        0..self.replicas.min(self.wanted())
    }

    fn staying_pods(&self) -> impl Iterator<Item = (u32, &PodFacts)> {
        self.pods.range(self.staying()).map(|(ordinal, pod)| (*ordinal, pod))
    }

    fn claim_is(&self, ordinal: u32, phase: ClaimPhase) -> bool {
        self.claims.get(&ordinal).is_some_and(|claim| claim.phase == phase)
    }

    fn is_doomed(&self, ordinal: u32) -> bool {
        self.claim_is(ordinal, ClaimPhase::Terminating) || self.claim_is(ordinal, ClaimPhase::Lost)
    }

    /// Describes the first doomed volume among `ordinals`.
    fn doomed_volume(&self, mut ordinals: impl Iterator<Item = u32>) -> Option<String> {
        let ordinal = ordinals.find(|ordinal| self.is_doomed(*ordinal))?;
        Some(format!("the volume of {} is deleted or lost", self.name(ordinal)))
    }

    fn name(&self, ordinal: u32) -> String {
        self.cluster.pod_name(ordinal)
    }

    /// The IDs of the members whose pods are to go. Those that are down come first, because the quorum cannot spare
    /// the others yet, and then the highest ordinal.
    fn leaving(&self, view: &View) -> Vec<u64> {
        let members = view.members.iter().filter_map(|it| Some((self.cluster.ordinal(&it.name)?, it.id)));
        let mut leaving: Vec<(u32, u64)> = members.filter(|(ordinal, _)| *ordinal >= self.wanted()).collect();
        leaving.sort_by_key(|&(ordinal, id)| (view.is_up(id), Reverse(ordinal)));
        leaving.into_iter().map(|(_, id)| id).collect()
    }

    /// Why the remaining members are not all known to be well.
    fn unsettled(&self) -> Option<String> {
        let is_ready = |ordinal: &u32| self.pods.get(ordinal).is_some_and(|pod| pod.phase == PodPhase::Ready);
        let unready: Vec<String> = self.staying().filter(|it| !is_ready(it)).map(|it| self.name(it)).collect();
        if !unready.is_empty() {
            let trouble = self.staying_pods().find_map(|(ordinal, pod)| Some((ordinal, pod.trouble.as_ref()?)));
            let cause = trouble.map(|(ordinal, why)| format!("; {}: {why}", self.name(ordinal))).unwrap_or_default();
            return Some(format!("waiting for {} to be ready{cause}", unready.join(", ")));
        }
        self.view.is_none().then(|| NO_VIEW.to_owned())
    }

    /// A learner is ready before it votes, and until then the cluster tolerates fewer failures than the spec asks for.
    fn unpromoted(&self) -> Option<String> {
        let view = self.view.as_ref()?;
        let name = self.staying().map(|ordinal| self.name(ordinal)).find(|name| !view.is_voter(name))?;
        Some(format!("waiting for {name} to become a voter"))
    }

    /// The cluster may still count a member that is shutting down.
    fn stopping(&self) -> Option<String> {
        let (ordinal, _) = self.pods.iter().find(|(_, pod)| pod.is_stopping())?;
        Some(format!("waiting for {} to stop", self.name(*ordinal)))
    }

    /// Why the volume must not be given up now.
    fn discard_hazard(&self, view: &View, ordinal: u32) -> Option<String> {
        let name = self.name(ordinal);
        let hazard = self.stopping().or_else(|| view.discard_hazard(&name));
        // Replacing doomed volumes one at a time is the only way to save their data, so they may rely on each other.
        if hazard.is_some() || self.is_doomed(ordinal) {
            return hazard;
        }
        let running = self.pods.iter().filter(|(_, pod)| matches!(pod.phase, PodPhase::Ready | PodPhase::Unready));
        let doomed = self.doomed_volume(running.map(|(ordinal, _)| *ordinal));
        // The old data of a removed member may be all that is left of a keyspace.
        let unavailable = view.keyspaces.iter().find(|keyspace| keyspace.is_unavailable() && !view.knows(&name));
        let hazard = doomed.or_else(|| Some(format!("keyspace {} is unavailable", unavailable?.name)))?;
        Some(format!("{hazard}, so claim {} may hold the last copy of some data", self.cluster.claim_name(ordinal)))
    }

    /// Why the members that stay cannot take over from those that leave.
    fn removal_hazard(&self, view: &View) -> Option<String> {
        if let Some(hazard) =
            self.doomed_volume(self.staying()).or_else(|| self.unsettled()).or_else(|| self.stopping())
        {
            return Some(hazard);
        }
        let names = || self.staying().map(|ordinal| self.name(ordinal));
        let is_up = |name: &String| view.members.iter().any(|member| member.name == *name && view.is_up(member.id));
        if let Some(name) = names().find(|name| !is_up(name)) {
            return Some(format!("waiting for {name} to join"));
        }
        // With named keyspaces, the cluster first promotes the learners that stay.
        let has_voter = !view.named_keyspaces().is_empty() || names().any(|name| view.is_voter(&name));
        if has_voter { None } else { self.unpromoted() }
    }
}

const NO_VIEW: &str = "waiting for the cluster to have a quorum";

/// The first candidate without a hazard, or else a wait for the first hazard.
fn first_safe(candidates: impl Iterator<Item = (Step, Option<String>)>) -> Option<Step> {
    let (step, hazard) = candidates.min_by_key(|(_, hazard)| hazard.is_some())?;
    Some(hazard.map_or(step, Step::Wait))
}

fn repair_volume(facts: &Facts<'_>) -> Option<Step> {
    let patience_seconds = i64::from(facts.cluster.spec.storage.replace_unreachable_after_minutes) * 60;
    let candidates = facts.staying_pods().filter_map(|(ordinal, pod)| {
        let name = facts.name(ordinal);
        let is_deleted = facts.claim_is(ordinal, ClaimPhase::Terminating);
        let is_unreachable = patience_seconds > 0 && pod.stranded_seconds >= Some(patience_seconds);
        let is_removed = pod.was_removed && facts.view.as_ref().is_some_and(|view| !view.knows(&name));
        let is_lost = facts.is_doomed(ordinal) || is_unreachable || is_removed;
        if !is_lost || pod.is_stopping() {
            return None;
        }
        let hazard = match &facts.view {
            None => Some(NO_VIEW.to_owned()),
            Some(_) if pod.phase == PodPhase::Ready && facts.unsettled().is_some() => facts.unsettled(),
            Some(view) => facts.discard_hazard(view, ordinal),
        };
        let is_stuck = is_deleted && pod.phase == PodPhase::Terminating;
        let step = if is_stuck { Step::Abandon(ordinal) } else { Step::ReplaceVolume(ordinal) };
        Some((step, hazard.map(|it| format!("cannot replace the volume of {name} yet: {it}"))))
    });
    first_safe(candidates)
}

/// Upgrades members that are down, which may be what repairs them.
fn restart_unready(facts: &Facts<'_>) -> Option<Step> {
    let is_outage = facts.pods.values().all(|pod| pod.phase != PodPhase::Ready);
    let candidates = facts.staying_pods().filter_map(|(ordinal, pod)| {
        // Deleting the pod would also erase a doomed volume, which is for `repair_volume` to decide.
        if !pod.is_outdated || !facts.is_template_observed || facts.is_doomed(ordinal) {
            return None;
        }
        let hazard = match (pod.phase, &facts.view) {
            (PodPhase::Ready | PodPhase::Terminating, _) => return None,
            (PodPhase::Stopped, _) => None,
            (PodPhase::Unready, _) if facts.stopping().is_some() => facts.stopping(),
            (PodPhase::Unready, Some(view)) => view.restart_hazard(&facts.name(ordinal)),
            (PodPhase::Unready, None) if is_outage && pod.phase_seconds >= OUTAGE_SECONDS => None,
            (PodPhase::Unready, None) => Some(NO_VIEW.to_owned()),
        };
        Some((Step::Restart(ordinal), hazard))
    });
    first_safe(candidates)
}

/// The cluster finishes a scale-down by itself, so it must be told if the spec no longer asks for one, or if it
/// would move the data to a doomed volume.
fn cancel_removal(facts: &Facts<'_>) -> Option<Step> {
    let is_over = facts.leaving(facts.view.as_ref()?).is_empty();
    let is_unsafe = facts.staying().any(|ordinal| facts.is_doomed(ordinal));
    (facts.cluster.status.scaling_down && (is_over || is_unsafe)).then_some(Step::CancelRemoval)
}

/// Pods go only after their members have left the cluster.
fn shrink(facts: &Facts<'_>) -> Option<Step> {
    let wanted = facts.wanted();
    let surplus = wanted..facts.replicas.max(wanted);
    let Some(view) = &facts.view else {
        if surplus.is_empty() {
            return None;
        }
        let has_no_volume =
            |ordinal| !facts.claims.contains_key(&ordinal) || facts.claim_is(ordinal, ClaimPhase::Pending);
        let never_ran = !facts.has_formed && surplus.into_iter().all(has_no_volume);
        return Some(if never_ran { Step::Resize(wanted) } else { Step::Wait(NO_VIEW.to_owned()) });
    };
    let leaving = facts.leaving(view);
    if leaving.is_empty() {
        return (!surplus.is_empty()).then_some(Step::Resize(wanted));
    }
    let replicas = |keyspace: &quorate_client::KeyspaceStatus| keyspace.settings.as_ref().and_then(|it| it.replicas);
    if let Some(large) = view.named_keyspaces().iter().find(|keyspace| replicas(keyspace) > Some(wanted)) {
        return Some(Step::Wait(format!("keyspace {} has more replicas than {wanted}; lower them", large.name)));
    }
    let hazard = facts.removal_hazard(view).map(|hazard| format!("cannot remove members yet: {hazard}"));
    Some(hazard.map_or(Step::RemoveMembers(leaving), Step::Wait))
}

/// A removed member cannot rejoin with its old data, so its claim would block the next scale-up.
fn delete_leftover(facts: &Facts<'_>) -> Option<Step> {
    let view = facts.view.as_ref()?;
    let mut leftovers = facts.claims.range(facts.replicas..).filter(|(_, it)| it.phase != ClaimPhase::Terminating);
    let (ordinal, _) = leftovers.find(|(ordinal, _)| !view.knows(&facts.name(**ordinal)))?;
    if facts.pods.contains_key(ordinal) {
        return Some(Step::Wait(format!("waiting for {} to stop", facts.name(*ordinal))));
    }
    let hazard = facts.discard_hazard(view, *ordinal).or_else(|| facts.unsettled());
    Some(hazard.map_or(Step::DeleteClaim(*ordinal), Step::Wait))
}

/// Adds one pod after the previous one has joined, so that the members serve one copy at a time.
fn grow(facts: &Facts<'_>) -> Option<Step> {
    let next = facts.replicas;
    if next >= facts.wanted() {
        return None;
    }
    let Some(view) = &facts.view else {
        // Without a cluster, the members can form one only when all of them run.
        return Some(if facts.has_formed { Step::Wait(NO_VIEW.to_owned()) } else { Step::Resize(facts.wanted()) });
    };
    if facts.claims.contains_key(&next) && !view.knows(&facts.name(next)) {
        return Some(Step::Wait(format!("waiting for the old volume of {} to be deleted", facts.name(next))));
    }
    let previous = facts.name(next.saturating_sub(1));
    let has_joined = view.is_voter(&previous);
    Some(if has_joined { Step::Resize(next + 1) } else { Step::Wait(format!("waiting for {previous} to join")) })
}

/// Upgrades learners first, then the highest ordinal, and the leader last. A new version that does not become ready
/// stops the rollout.
fn restart_ready(facts: &Facts<'_>) -> Option<Step> {
    let is_leader = |ordinal| facts.view.as_ref().and_then(View::leader) == Some(&facts.name(ordinal));
    let is_voter = |ordinal| facts.view.as_ref().is_some_and(|view| view.is_voter(&facts.name(ordinal)));
    let outdated = facts.staying_pods().filter(|(_, pod)| pod.is_outdated && pod.phase == PodPhase::Ready);
    let mut order: Vec<u32> = outdated.map(|(ordinal, _)| ordinal).collect();
    order.sort_by_key(|&ordinal| (is_voter(ordinal), is_leader(ordinal), Reverse(ordinal)));
    let next = *order.first()?;

    let is_scaling = facts.replicas != facts.wanted() || facts.cluster.status.scaling_down;
    let hazard = if is_scaling {
        Some("waiting for the number of members to change".to_owned())
    } else if !facts.is_template_observed {
        Some("waiting for the StatefulSet controller to read the new template".to_owned())
    } else if order.iter().any(|ordinal| facts.is_doomed(*ordinal)) {
        Some("waiting for a volume to be replaced".to_owned())
    } else {
        let hazard = facts.unsettled().or_else(|| facts.view.as_ref()?.restart_hazard(&facts.name(next)));
        hazard.or_else(|| facts.unpromoted().filter(|_| is_voter(next)))
    };
    Some(hazard.map_or(Step::Restart(next), Step::Wait))
}

/// Last, because a storage class may reject it forever.
fn expand(facts: &Facts<'_>) -> Option<Step> {
    let mut claims = facts.claims.range(facts.staying());
    let (ordinal, _) = claims.find(|(_, claim)| claim.is_too_small && claim.phase == ClaimPhase::Bound)?;
    Some(Step::ExpandClaim(*ordinal))
}
