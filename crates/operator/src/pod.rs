//! What the members' pods and the restore Jobs have in common. They meet the `restricted` Pod Security Standard.

use std::path::Path;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::api::{ClusterSpec, QuorateCluster};
use crate::error::Error;

pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
pub const DATA_MOUNT: &str = "/var/lib/quorate";
/// One level below the mount point, whose owner and mode the platform controls.
pub const DATA_DIR_ARG: &str = "--data-dir=/var/lib/quorate/data";

/// A pod that runs `quorate` with the cluster's image, encryption keys and backup credentials.
pub struct Template(Value);

impl Template {
    pub fn new(cluster: &QuorateCluster, component: &str, mut args: Vec<String>) -> Self {
        let spec = &cluster.spec;
        let mut labels = spec.pod.labels.clone();
        labels.extend(cluster.labels(component));
        let keys = [("encryption", cluster.key_secret()), ("encryption-old", spec.encryption.old_key_secret.clone())];
        let keys: Vec<_> = keys.into_iter().filter_map(|(name, secret)| Some((name, secret?))).collect();
        args.extend(keys.iter().map(|(name, _)| format!("--{name}-key-file=/{name}/key")));
        let credentials: Vec<Value> =
            spec.backup.credentials_secret.iter().map(|name| json!({ "secretRef": { "name": name } })).collect();
        let container = json!({
            "name": "quorate",
            "image": spec.image,
            "imagePullPolicy": "IfNotPresent",
            "args": args,
            "env": [],
            "envFrom": credentials,
            "resources": spec.pod.resources,
            "volumeMounts": spec.pod.volume_mounts,
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"] },
            },
        });
        let mut template = Self(json!({
            "metadata": { "labels": labels, "annotations": spec.pod.annotations },
            "spec": {
                "containers": [container],
                "volumes": spec.pod.volumes,
                "automountServiceAccountToken": false,
                // Service links would define QUORATE_* variables, which Quorate reads as flags.
                "enableServiceLinks": false,
                "securityContext": spec.pod.security_context,
            },
        }));
        for (key, value) in [
            ("nodeSelector", json!(spec.pod.node_selector)),
            ("tolerations", json!(spec.pod.tolerations)),
            ("imagePullSecrets", json!(spec.pod.image_pull_secrets)),
            ("priorityClassName", json!(spec.pod.priority_class_name)),
            ("serviceAccountName", json!(spec.pod.service_account_name)),
            ("affinity", affinity(spec)),
        ] {
            if !value.is_null() {
                template.spec()[key] = value;
            }
        }
        template.add_volume("tmp", "/tmp", json!({ "emptyDir": {} }));
        for (name, secret) in keys {
            template.add_secret(name, &secret);
        }
        template
    }

    pub fn spec(&mut self) -> &mut Value {
        &mut self.0["spec"]
    }

    pub fn container(&mut self) -> &mut Value {
        &mut self.spec()["containers"][0]
    }

    pub fn add_variable(&mut self, variable: Value) {
        push(&mut self.container()["env"], variable);
    }

    pub fn add_mount(&mut self, volume: &str, path: &str) {
        push(&mut self.container()["volumeMounts"], json!({ "name": volume, "mountPath": path }));
    }

    pub fn add_volume(&mut self, name: &str, path: &str, mut source: Value) {
        source["name"] = json!(name);
        push(&mut self.spec()["volumes"], source);
        self.add_mount(name, path);
    }

    /// Mounts a Secret at `/NAME`.
    pub fn add_secret(&mut self, name: &str, secret: &str) {
        let source = json!({ "secret": { "secretName": secret, "defaultMode": 0o440 } });
        self.add_volume(name, &format!("/{name}"), source);
    }

    /// Makes the CLI connect to `endpoint` as the cluster's root user.
    pub fn add_admin_client(&mut self, cluster: &QuorateCluster, endpoint: &str) {
        self.add_secret("admin", &cluster.admin_secret());
        for (name, value) in [
            ("ENDPOINTS", endpoint),
            ("CACERT", "/admin/ca.crt"),
            ("CERT", "/admin/tls.crt"),
            ("KEY", "/admin/tls.key"),
        ] {
            self.add_variable(json!({ "name": format!("ETCDCTL_{name}"), "value": value }));
        }
    }

    pub fn into_json(self) -> Value {
        self.0
    }
}

/// Rejects a `file://` URL that is not on a volume which outlives the pods.
pub fn check_store(spec: &ClusterSpec, url: &str) -> Result<(), Error> {
    let Some(path) = url.strip_prefix("file://").map(Path::new) else { return Ok(()) };
    let mounts = spec.pod.volume_mounts.iter().filter_map(|mount| Some((mount["mountPath"].as_str()?, &mount["name"])));
    let innermost = mounts.filter(|(point, _)| path.starts_with(point)).max_by_key(|(point, _)| point.len());
    let volume = innermost.and_then(|(_, name)| spec.pod.volumes.iter().find(|volume| volume["name"] == *name));
    let lasts = |volume: &Value| {
        ["persistentVolumeClaim", "nfs", "csi", "hostPath"].iter().any(|kind| volume[kind].is_object())
    };
    if volume.is_some_and(lasts) && !path.iter().any(|part| part == "..") {
        return Ok(());
    }
    let advice = "add a ReadWriteMany claim to the cluster's pod.volumes, and mount it there with pod.volumeMounts";
    Err(Error::blocked("InvalidSpec", format!("{url} is not on a persistent volume; {advice}")))
}

/// The CRD rejects a `nodeAffinity` together with `zones`.
fn affinity(spec: &ClusterSpec) -> Value {
    let mut affinity = json!(spec.pod.affinity);
    if !spec.zones.is_empty() {
        let in_zones = json!({ "key": ZONE_LABEL, "operator": "In", "values": spec.zones });
        let terms = json!({ "nodeSelectorTerms": [{ "matchExpressions": [in_zones] }] });
        affinity["nodeAffinity"] = json!({ "requiredDuringSchedulingIgnoredDuringExecution": terms });
    }
    affinity
}

fn push(list: &mut Value, item: Value) {
    list.as_array_mut().expect("`Template::new` creates the list").push(item);
}

/// `--NAME=VALUE`, in which Kubernetes expands no `$(VARIABLE)`.
pub fn flag(name: &str, value: impl ToString) -> String {
    format!("--{name}={}", literal(&value.to_string()))
}

pub fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

/// A short fingerprint, for noticing that a manifest has changed.
pub fn digest(value: &Value) -> String {
    let mut value = value.clone();
    value.sort_all_objects();
    data_encoding::HEXLOWER.encode(&Sha256::digest(value.to_string())[..8])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::cluster;

    #[test]
    fn an_archive_must_outlive_the_pods() {
        let cluster = cluster(json!({ "pod": {
            "volumes": [{ "name": "a", "persistentVolumeClaim": {} }, { "name": "b", "emptyDir": {} }],
            "volumeMounts": [{ "name": "a", "mountPath": "/backup/" }, { "name": "b", "mountPath": "/backup/tmp" }],
        } }));
        for url in ["s3://bucket", "file:///backup", "file:///backup/db"] {
            check_store(&cluster.spec, url).unwrap();
        }
        for path in ["/backups", "/backup/tmp/db", "/backup/../tmp", DATA_MOUNT] {
            assert!(check_store(&cluster.spec, &format!("file://{path}")).is_err(), "{path}");
        }
    }
}
