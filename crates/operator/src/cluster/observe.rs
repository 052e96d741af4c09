//! Reads a cluster's objects from Kubernetes, and reduces them to the facts that the planner needs.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    ContainerStateTerminated, ContainerStatus, Node, PersistentVolume, PersistentVolumeClaim, Pod,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::ListParams;
use quorate_admin::parse_size;
use serde_json::{Value, json};

use super::manifests::{self, MEMBER, REPLICAS_ANNOTATION, SIZE_ANNOTATION, TEMPLATE_ANNOTATION};
use super::nodes::{self, Reach};
use super::plan::{ClaimFacts, ClaimPhase, PodFacts, PodPhase};
use crate::api::QuorateCluster;
use crate::error::Error;
use crate::owner::Owner;
use crate::pod::ZONE_LABEL;

/// The exit status of a member that was removed from its cluster.
const REMOVED_EXIT_CODE: i32 = 3;

const RESTART_SECONDS: i64 = 60;

/// Read from the API server and not from a cache, so that a pass always sees what the previous one deleted.
pub struct Objects {
    pub stateful_set: Option<StatefulSet>,
    /// By ordinal.
    pub pods: BTreeMap<u32, Pod>,
    pub claims: BTreeMap<u32, PersistentVolumeClaim>,
}

impl Objects {
    pub async fn read(owner: &Owner, cluster: &QuorateCluster) -> Result<Self, Error> {
        let labels = cluster.labels(MEMBER);
        let stateful_set = owner.get_own(cluster.name(), &labels).await?;
        let pods = owner.list::<Pod>(&labels).await?.into_iter();
        let pods = pods.filter_map(|pod| Some((cluster.ordinal(&pod.name_any())?, pod))).collect();
        let claims = owner.list::<PersistentVolumeClaim>(&labels).await?.into_iter();
        let claims = claims.filter_map(|it| Some((cluster.ordinal(it.name_any().strip_prefix("data-")?)?, it)));
        Ok(Self { stateful_set, pods, claims: claims.collect() })
    }

    pub fn ready_addresses(&self) -> Vec<IpAddr> {
        self.addresses(&[PodPhase::Ready])
    }

    pub fn running_addresses(&self) -> Vec<IpAddr> {
        self.addresses(&[PodPhase::Ready, PodPhase::Unready])
    }

    fn addresses(&self, phases: &[PodPhase]) -> Vec<IpAddr> {
        let pods = self.pods.values().filter(|pod| phases.contains(&phase(pod)));
        pods.filter_map(|pod| pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()).collect()
    }

    /// The number of pods that the operator has chosen. Retained volumes all get a pod at first, because any of them
    /// may be needed for a quorum.
    pub fn replicas(&self, cluster: &QuorateCluster) -> u32 {
        let chosen =
            self.stateful_set.as_ref().and_then(|set| set.annotations().get(REPLICAS_ANNOTATION)?.parse().ok());
        let retained = self.claims.keys().next_back().map(|ordinal| ordinal + 1);
        chosen.or(retained).unwrap_or(cluster.spec.members)
    }

    /// The StatefulSet's claim template, which cannot change.
    pub fn claim_spec(&self, cluster: &QuorateCluster) -> Value {
        let templates = self.stateful_set.as_ref().and_then(|set| set.spec.as_ref()?.volume_claim_templates.as_ref());
        templates.and_then(|it| it.first()).map_or_else(|| manifests::claim_spec(cluster), |claim| json!(claim.spec))
    }

    /// Whether there may be data that a newly generated encryption key would not open.
    pub fn may_be_encrypted(&self) -> bool {
        let Some(set) = &self.stateful_set else { return !self.claims.is_empty() };
        let volumes = set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()?.volumes.as_deref());
        volumes.unwrap_or_default().iter().any(|volume| volume.name == "encryption")
    }

    /// Kubernetes keeps a deleted claim only while its pod exists, and the operator cannot undo the deletion.
    pub fn endangered_volumes(&self) -> impl Iterator<Item = String> {
        let in_use = self.claims.iter().filter(|(ordinal, _)| self.pods.contains_key(ordinal));
        let deleted = in_use.map(|(_, claim)| claim).filter(|claim| claim.metadata.deletion_timestamp.is_some());
        deleted.map(|claim| format!("claim {} was deleted, so its data is lost when its pod goes", claim.name_any()))
    }

    /// Names a node, or else a zone, whose failure would cost the quorum.
    pub fn single_point_of_failure(&self, members: u32) -> Option<String> {
        let crowded = |kind: &str, place_of: fn(&Pod) -> Option<&String>| {
            let places: Vec<_> = self.pods.values().filter_map(place_of).collect();
            let count = |place| places.iter().filter(|other| **other == place).count() as u32;
            let place = places.iter().find(|place| members > 1 && count(**place) > members / 2)?;
            Some(format!("{kind} {place} has a majority of the members, so its failure stops the cluster"))
        };
        crowded("node", |pod| pod.spec.as_ref()?.node_name.as_ref())
            .or_else(|| crowded("zone", |pod| pod.labels().get(ZONE_LABEL)))
    }

    pub async fn pod_facts(&self, owner: &Owner, cluster: &QuorateCluster) -> Result<BTreeMap<u32, PodFacts>, Error> {
        let digest = manifests::template_digest(cluster);
        let mut all = BTreeMap::new();
        for (ordinal, pod) in &self.pods {
            let mut facts = pod_facts(pod, &digest, cluster.spec.members, Timestamp::now());
            // Listing the nodes of a large cluster is expensive, and a restart takes less time than this.
            if facts.phase != PodPhase::Ready && facts.phase_seconds >= RESTART_SECONDS {
                add_reach(&mut facts, pod, self.reach(owner, *ordinal).await?);
            }
            all.insert(*ordinal, facts);
        }
        Ok(all)
    }

    async fn reach(&self, owner: &Owner, ordinal: u32) -> Result<Reach, Error> {
        let name = self.claims.get(&ordinal).and_then(|claim| claim.spec.as_ref()?.volume_name.as_ref());
        let Some(name) = name else { return Ok(Reach::Reachable) };
        let volumes = owner.cluster_api::<PersistentVolume>();
        let nodes = owner.cluster_api::<Node>();
        let all = ListParams::default();
        match tokio::try_join!(volumes.get_opt(name), nodes.list(&all)) {
            Ok((Some(volume), nodes)) => Ok(nodes::reach(&volume, &nodes.items, Timestamp::now())),
            Ok((None, _)) => Ok(Reach::NoNode),
            Err(kube::Error::Api(status)) if status.code == 403 => Ok(Reach::Unknown),
            Err(error) => Err(error.into()),
        }
    }

    pub fn claim_facts(&self, cluster: &QuorateCluster) -> BTreeMap<u32, ClaimFacts> {
        let wanted = parse_size(&cluster.spec.storage.size).ok();
        self.claims.iter().map(|(ordinal, claim)| (*ordinal, claim_facts(claim, wanted))).collect()
    }
}

/// Whether the StatefulSet controller has seen the latest template, and so will use it for the next pod.
pub fn is_observed(set: &StatefulSet) -> bool {
    set.status.as_ref().and_then(|status| status.observed_generation) >= set.metadata.generation
}

/// The status, message and time of the last change of one of the pod's conditions.
fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<(bool, &'a str, Option<&'a Time>)> {
    let found = pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)?;
    Some((found.status == "True", found.message.as_deref().unwrap_or_default(), found.last_transition_time.as_ref()))
}

fn container(pod: &Pod) -> Option<&ContainerStatus> {
    pod.status.as_ref()?.container_statuses.as_ref()?.iter().find(|container| container.name == "quorate")
}

fn phase(pod: &Pod) -> PodPhase {
    if pod.metadata.deletion_timestamp.is_some() {
        PodPhase::Terminating
    } else if condition(pod, "Ready").is_some_and(|(is_ready, ..)| is_ready) {
        PodPhase::Ready
    } else if container(pod).is_some_and(|it| it.state.as_ref().is_some_and(|state| state.running.is_some())) {
        PodPhase::Unready
    } else {
        PodPhase::Stopped
    }
}

fn pod_facts(pod: &Pod, digest: &str, members: u32, now: Timestamp) -> PodFacts {
    let annotations = pod.annotations();
    // The largest --cluster-size among the members applies, so only one that is too large calls for a restart.
    let size = annotations.get(SIZE_ANNOTATION).and_then(|size| size.parse::<u32>().ok());
    let is_outdated = annotations.get(TEMPLATE_ANNOTATION).is_none_or(|it| it != digest) || size > Some(members);

    let scheduled = condition(pod, "PodScheduled");
    let since = condition(pod, "Ready").or(scheduled).and_then(|(_, _, since)| since);
    PodFacts {
        phase: phase(pod),
        phase_seconds: since.map_or(0, |since| now.as_second() - since.0.as_second()),
        is_outdated,
        was_removed: last_exit(pod).is_some_and(|exit| exit.exit_code == REMOVED_EXIT_CODE),
        stranded_seconds: None,
        trouble: trouble(pod),
    }
}

fn add_reach(facts: &mut PodFacts, pod: &Pod, reach: Reach) {
    let is_scheduled = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
    match reach {
        Reach::NodesDown { seconds } => {
            facts.stranded_seconds = Some(seconds);
            facts.trouble = Some("every node that can attach its volume is down".into());
        }
        Reach::NoNode if !is_scheduled => facts.stranded_seconds = Some(facts.phase_seconds),
        Reach::Unknown if !is_scheduled || facts.phase == PodPhase::Terminating => {
            let advice = "if its node is lost, delete its claim or give the operator readNodes=true";
            facts.trouble = Some(format!("{} ({advice})", facts.trouble.as_deref().unwrap_or("it does not stop")));
        }
        Reach::Reachable | Reach::NoNode | Reach::Unknown => {}
    }
}

fn trouble(pod: &Pod) -> Option<String> {
    if phase(pod) != PodPhase::Stopped {
        return None;
    }
    if let Some((false, why, _)) = condition(pod, "PodScheduled") {
        return Some(why.to_owned());
    }
    let container = container(pod)?;
    let Some(exit) = last_exit(pod) else { return container.state.as_ref()?.waiting.as_ref()?.message.clone() };
    // The message is the end of the log. A usage error is followed by advice, and any other error is the last line.
    let log = exit.message.as_deref().unwrap_or_default();
    let error = log.lines().rfind(|line| line.to_ascii_lowercase().starts_with("error")).or(log.lines().last());
    let cause = error.or(exit.reason.as_deref()).unwrap_or_default();
    Some(format!("exited with status {}: {cause}", exit.exit_code))
}

fn last_exit(pod: &Pod) -> Option<&ContainerStateTerminated> {
    let container = container(pod)?;
    [&container.state, &container.last_state].into_iter().flatten().find_map(|state| state.terminated.as_ref())
}

fn claim_facts(claim: &PersistentVolumeClaim, wanted_bytes: Option<u64>) -> ClaimFacts {
    let phase = match claim.status.as_ref().and_then(|status| status.phase.as_deref()) {
        _ if claim.metadata.deletion_timestamp.is_some() => ClaimPhase::Terminating,
        Some("Bound") => ClaimPhase::Bound,
        Some("Lost") => ClaimPhase::Lost,
        _ => ClaimPhase::Pending,
    };
    let requested = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    let requested_bytes = requested.and_then(|size| parse_size(&size.0).ok());
    ClaimFacts { phase, is_too_small: requested_bytes.is_some() && requested_bytes < wanted_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(size: u32, status: Value) -> PodFacts {
        let annotations = json!({ TEMPLATE_ANNOTATION: "digest", SIZE_ANNOTATION: size.to_string() });
        let pod = serde_json::from_value(json!({ "metadata": { "annotations": annotations }, "status": status }));
        pod_facts(&pod.unwrap(), "digest", 3, "2026-01-01T00:10:00Z".parse().unwrap())
    }

    #[test]
    fn only_a_larger_cluster_size_outdates_a_pod() {
        assert_eq!([1, 3, 5].map(|size| facts(size, json!({})).is_outdated), [false, false, true]);
    }

    #[test]
    fn a_stopped_pod_says_why() {
        let waiting = json!({ "waiting": { "message": "cannot pull the image" } });
        let exit = |reason, log| json!({ "terminated": { "exitCode": 1, "reason": reason, "message": log } });
        for (state, last_state, expected) in [
            (&waiting, json!({}), Some("cannot pull the image")),
            (&waiting, exit("Error", "error: bad flag\n\nUsage: x"), Some("exited with status 1: error: bad flag")),
            (&waiting, exit("OOMKilled", ""), Some("exited with status 1: OOMKilled")),
            (&json!({ "running": {} }), exit("Error", "long ago"), None),
        ] {
            let container = json!({ "name": "quorate", "state": state, "lastState": last_state });
            assert_eq!(facts(3, json!({ "containerStatuses": [container] })).trouble.as_deref(), expected);
        }
    }

    #[test]
    fn a_lack_of_cpu_is_not_a_lost_volume() {
        let message = "1 Insufficient cpu, 2 node(s) didn't match PersistentVolume's node affinity.";
        let since = "2026-01-01T00:00:00Z";
        let condition =
            json!({ "type": "PodScheduled", "status": "False", "message": message, "lastTransitionTime": since });
        for (reach, expected) in [
            (Reach::Reachable, None),
            (Reach::Unknown, None),
            (Reach::NoNode, Some(600)),
            (Reach::NodesDown { seconds: 5 }, Some(5)),
        ] {
            let mut pod = facts(3, json!({ "conditions": [condition] }));
            add_reach(&mut pod, &Pod::default(), reach);
            assert_eq!((pod.stranded_seconds, pod.phase, pod.phase_seconds), (expected, PodPhase::Stopped, 600));
        }
    }

    #[test]
    fn a_majority_on_one_node_or_in_one_zone_is_named() {
        for (places, expected) in
            [("a1 b2 c3", None), ("a1 a1 c3", Some("node a")), ("a1 b2 c2", Some("zone 2")), ("a1", None)]
        {
            let pod = |place: &str| {
                let (node, zone) = place.split_at(1);
                let pod = json!({ "metadata": { "labels": { ZONE_LABEL: zone } }, "spec": { "nodeName": node } });
                serde_json::from_value(pod).unwrap()
            };
            let pods = (0..).zip(places.split(' ').map(pod)).collect();
            let objects = Objects { stateful_set: None, pods, claims: BTreeMap::new() };
            let warning = objects.single_point_of_failure(objects.pods.len() as u32);
            assert_eq!(warning.as_ref().map(|text| &text[..6]), expected);
        }
    }
}
