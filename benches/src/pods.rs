//! Generates pods as JSON, about 10 KB each, and the leases of nodes.
//!
//! How well they compress depends on what they share. All pods have the same fields, those of one workload have the
//! same template, and each has IDs, times and addresses of its own.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

const WORKLOADS: u64 = 500;

const WORDS: &str = "api auth batch billing cache cart catalog config data edge events feed gateway graph index ingest \
                     ledger mail media metrics order payment pool profile proxy queue report search session shard \
                     store stream sync timeout token trace user vault web worker";

/// The key and the value of a pod after `updates` changes to its status.
pub fn pod(number: u64, updates: u32) -> (Bytes, Bytes) {
    let mut workload = Source(SmallRng::seed_from_u64(number % WORKLOADS));
    let mut own = Source(SmallRng::seed_from_u64(WORKLOADS + number));
    let namespace = workload.words(2, "-");
    let app = workload.words(2, "-");
    let template = workload.hex(10);
    let name = format!("{app}-{template}-{number:05x}");
    let token = format!("kube-api-access-{}", own.hex(5));
    let containers: Vec<_> = (0..2).map(|_| container(&mut workload, &token)).collect();
    let status = status(&mut workload, &mut own, &containers, updates);
    let spec = json!({
        "containers": containers,
        "dnsPolicy": "ClusterFirst",
        "nodeName": format!("ip-{}.compute.internal", own.address().replace('.', "-")),
        "restartPolicy": "Always",
        "schedulerName": "default-scheduler",
        "serviceAccountName": app,
        "terminationGracePeriodSeconds": 30,
        "tolerations": (["not-ready", "unreachable"].map(|taint| json!({
            "effect": "NoExecute", "key": format!("node.kubernetes.io/{taint}"), "operator": "Exists",
            "tolerationSeconds": 300,
        }))),
        "volumes": [{ "name": token, "projected": { "defaultMode": 420, "sources": [
            { "serviceAccountToken": { "expirationSeconds": 3607, "path": "token" } },
            { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
        ] } }],
    });
    let mut metadata = json!({
        "annotations": { "checksum/config": workload.hex(64), "prometheus.io/scrape": "true" },
        "creationTimestamp": own.time(0),
        "generateName": format!("{app}-{template}-"),
        "labels": { "app.kubernetes.io/name": app, "pod-template-hash": template, "team": workload.words(1, "") },
        "name": name,
        "namespace": namespace,
        "ownerReferences": [{
            "apiVersion": "apps/v1", "blockOwnerDeletion": true, "controller": true, "kind": "ReplicaSet",
            "name": format!("{app}-{template}"), "uid": workload.uid(),
        }],
        "uid": own.uid(),
    });
    let owners = [
        ("kube-controller-manager", json!({ "metadata": metadata, "spec": spec }), own.time(0)),
        ("kubelet", json!({ "status": status }), own.time(updates)),
    ];
    metadata["managedFields"] = json!(owners.map(|(manager, owned, time)| json!({
        "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": field_set(&owned), "manager": manager,
        "operation": "Update", "time": time,
    })));
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status });
    (format!("/registry/pods/{namespace}/{name}").into(), pod.to_string().into())
}

/// The key and the value of a node's lease, which has about 500 bytes.
pub fn node_lease(number: u64) -> (Bytes, Bytes) {
    let mut own = Source(SmallRng::seed_from_u64(number));
    let name = format!("node-{}-{number}", own.hex(8));
    let spec = json!({ "holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": own.time(0) });
    let metadata = json!({
        "managedFields": [{ "fieldsV1": field_set(&spec), "manager": "kubelet" }],
        "name": name,
        "ownerReferences": [{ "kind": "Node", "name": name, "uid": own.uid() }],
        "uid": own.uid(),
    });
    let lease = json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec });
    (format!("/registry/leases/kube-node-lease/{name}").into(), lease.to_string().into())
}

fn container(workload: &mut Source, token: &str) -> Value {
    let name = workload.words(2, "-");
    let port = workload.0.random_range(1024..10_000);
    let variables = (0..workload.0.random_range(4..14)).map(|position| {
        let value = if position % 4 == 0 { workload.hex(16) } else { workload.words(3, ".") };
        json!({ "name": workload.words(3, "_").to_uppercase(), "value": value })
    });
    json!({
        "env": variables.collect::<Vec<_>>(),
        "image": format!("registry.example/{name}:{}", workload.hex(12)),
        "imagePullPolicy": "IfNotPresent",
        "name": name,
        "ports": [{ "containerPort": port, "name": "http", "protocol": "TCP" }],
        "readinessProbe": {
            "failureThreshold": 3, "httpGet": { "path": "/ready", "port": port, "scheme": "HTTP" }, "periodSeconds": 10,
        },
        "resources": { "requests": { "cpu": format!("{}0m", workload.0.random_range(1..99)), "memory": "512Mi" } },
        "terminationMessagePath": "/dev/termination-log",
        "volumeMounts": [{ "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount", "name": token }],
    })
}

fn status(workload: &mut Source, own: &mut Source, containers: &[Value], updates: u32) -> Value {
    let conditions = ["Initialized", "Ready", "ContainersReady", "PodScheduled"].map(|kind| {
        let time = own.time(updates);
        json!({ "lastProbeTime": null, "lastTransitionTime": time, "status": "True", "type": kind })
    });
    let containers = containers.iter().map(|container| {
        json!({
            "containerID": format!("containerd://{}", own.hex(64)), "image": container["image"],
            "imageID": format!("sha256:{}", workload.hex(64)), "name": container["name"], "ready": true,
            "restartCount": updates, "state": { "running": { "startedAt": own.time(updates) } },
        })
    });
    json!({
        "conditions": conditions, "containerStatuses": containers.collect::<Vec<_>>(), "hostIP": own.address(),
        "phase": "Running", "podIP": own.address(), "qosClass": "Burstable", "startTime": own.time(0),
    })
}

/// The names of the fields in `value`, as server-side apply records them.
fn field_set(value: &Value) -> Value {
    let mut fields = Map::new();
    for (name, child) in value.as_object().into_iter().flatten() {
        fields.insert(format!("f:{name}"), field_set(child));
    }
    for item in value.as_array().into_iter().flatten() {
        if let Some(key) = ["name", "type"].into_iter().find(|key| item[key].is_string()) {
            fields.insert(format!("k:{}", json!({ key: item[key] })), field_set(item));
        }
    }
    if !fields.is_empty() {
        fields.insert(".".into(), json!({}));
    }
    fields.into()
}

struct Source(SmallRng);

impl Source {
    fn words(&mut self, count: usize, separator: &str) -> String {
        let words: Vec<_> = WORDS.split(' ').collect();
        words.sample(&mut self.0, count).copied().collect::<Vec<_>>().join(separator)
    }

    fn hex(&mut self, digits: usize) -> String {
        (0..digits).filter_map(|_| char::from_digit(self.0.random_range(0..16), 16)).collect()
    }

    fn uid(&mut self) -> String {
        [8, 4, 4, 4, 12].map(|digits| self.hex(digits)).join("-")
    }

    fn address(&mut self) -> String {
        let [a, b, c]: [u8; 3] = self.0.random();
        format!("10.{a}.{b}.{c}")
    }

    fn time(&mut self, days_later: u32) -> String {
        let [hour, minute, second] = [24, 60, 60].map(|limit| self.0.random_range(0..limit));
        format!("2026-03-{:02}T{hour:02}:{minute:02}:{second:02}Z", 1 + days_later % 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_changes_the_status_and_keeps_the_key_and_the_spec() {
        let [(key, old), (same_key, new)] = [0, 1].map(|updates| pod(7, updates));
        assert!(key == same_key && key != pod(7 + WORKLOADS, 0).0);
        assert!((8000..12_000).contains(&old.len()), "{}", old.len());
        let [old, new] = [old, new].map(|value| serde_json::from_slice::<Value>(&value).unwrap());
        assert!(old["spec"] == new["spec"] && old["status"] != new["status"]);
    }
}
