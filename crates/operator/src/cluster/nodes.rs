//! What the nodes say about the members' volumes.
//!
//! The scheduler's message cannot tell a lost volume from a healthy one: when the volume's node is cordoned or full, it
//! still lists the volume as the reason why each of the other nodes does not fit.

use k8s_openapi::api::core::v1::{Node, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

/// Whether any node could attach a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// A ready node can, even if it accepts no pods now.
    Reachable,
    /// All the nodes that can have been down for at least this long.
    NodesDown {
        seconds: i64,
    },
    NoNode,
    /// The operator may not read nodes and volumes.
    Unknown,
}

pub fn reach(volume: &PersistentVolume, nodes: &[Node], now: Timestamp) -> Reach {
    let selector = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let Some(selector) = selector else { return Reach::Reachable };
    let fitting = nodes.iter().filter(|node| selector.node_selector_terms.iter().any(|term| fits(term, node)));
    match fitting.map(|node| seconds_down(node, now)).min() {
        None => Reach::NoNode,
        Some(None) => Reach::Reachable,
        Some(Some(seconds)) => Reach::NodesDown { seconds },
    }
}

fn seconds_down(node: &Node, now: Timestamp) -> Option<i64> {
    let ready = node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == "Ready")?;
    let since = ready.last_transition_time.as_ref().filter(|_| ready.status != "True")?;
    Some(now.as_second() - since.0.as_second())
}

fn fits(term: &NodeSelectorTerm, node: &Node) -> bool {
    // The only field that Kubernetes can select by is the name.
    term.match_expressions.iter().flatten().all(|rule| holds(rule, node.labels().get(&rule.key)))
        && term.match_fields.iter().flatten().all(|rule| holds(rule, node.metadata.name.as_ref()))
}

fn holds(rule: &NodeSelectorRequirement, value: Option<&String>) -> bool {
    let is_listed = rule.values.iter().flatten().any(|listed| Some(listed) == value);
    match rule.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        // When in doubt, the volume is kept.
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_dead_or_missing_node_makes_a_volume_unreachable() {
        let term = json!({ "matchExpressions": [{ "key": "host", "operator": "In", "values": ["a"] }] });
        let spec = json!({ "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } });
        let volume = from_value(json!({ "spec": spec })).unwrap();
        let cordoned = |(host, status): (&str, &str)| -> Node {
            let ready = json!({ "type": "Ready", "status": status, "lastTransitionTime": "2026-01-01T00:00:00Z" });
            let node = json!({
                "metadata": { "labels": { "host": host } },
                "spec": { "unschedulable": true },
                "status": { "conditions": [ready] },
            });
            from_value(node).unwrap()
        };
        for (nodes, expected) in [
            ([("a", "True"), ("b", "Unknown")], Reach::Reachable),
            ([("a", "True"), ("a", "Unknown")], Reach::Reachable),
            ([("a", "Unknown"), ("b", "True")], Reach::NodesDown { seconds: 600 }),
            ([("b", "True"), ("c", "True")], Reach::NoNode),
        ] {
            assert_eq!(reach(&volume, &nodes.map(cordoned), "2026-01-01T00:10:00Z".parse().unwrap()), expected);
        }
    }
}
