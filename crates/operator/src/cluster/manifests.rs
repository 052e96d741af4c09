//! The Kubernetes objects of a cluster, as functions of its spec.

use quorate_client::KeyspaceStatus;
use serde_json::{Value, json};

use super::plan::Evictions;
use crate::api::{ClusterRestore, QuorateCluster};
use crate::job::point_args;
use crate::owner::Labels;
use crate::pod::{self, DATA_DIR_ARG, DATA_MOUNT, Template, ZONE_LABEL, flag};

/// The component label of the members' pods and volume claims.
pub const MEMBER: &str = "member";
/// The component label of the restore Job.
pub const RESTORE: &str = "restore";

/// On a pod: [`template_digest`] when it was created.
pub const TEMPLATE_ANNOTATION: &str = "quorate.io/template";
/// On a pod: its `--cluster-size`.
pub const SIZE_ANNOTATION: &str = "quorate.io/cluster-size";
/// On the StatefulSet: the number of pods that the operator chose, which lets it undo `kubectl scale`.
pub const REPLICAS_ANNOTATION: &str = "quorate.io/replicas";

pub fn client_service(cluster: &QuorateCluster) -> Value {
    let ports = json!([{ "name": "client", "port": 2379, "targetPort": "client" }]);
    json!({ "spec": { "selector": cluster.labels(MEMBER), "ports": ports } })
}

pub fn peer_service(cluster: &QuorateCluster) -> Value {
    json!({ "spec": {
        "clusterIP": "None",
        // Members must find each other in order to become ready.
        "publishNotReadyAddresses": true,
        "selector": cluster.labels(MEMBER),
        "ports": [
            { "name": "peer", "port": 2380, "targetPort": "peer" },
            { "name": "metrics", "port": 2381, "targetPort": "metrics" },
        ],
    } })
}

/// Provides the DNS domain in which each `Keyspace` adds its name.
pub fn keyspace_service() -> Value {
    json!({ "spec": { "clusterIP": "None", "ports": [{ "name": "client", "port": 2379 }] } })
}

/// The keyspaces' names for kube-dns, which does not read their EndpointSlices.
pub fn keyspace_endpoints(cluster: &QuorateCluster, keyspaces: &[KeyspaceStatus], address: &str) -> (Labels, Value) {
    let mut labels = cluster.labels("keyspaces");
    // A mirrored slice would keep only one name for the address.
    labels.insert("endpointslice.kubernetes.io/skip-mirror".into(), "true".into());
    let addresses: Vec<Value> =
        keyspaces.iter().map(|keyspace| json!({ "hostname": keyspace.name, "ip": address })).collect();
    let subset = json!({ "addresses": addresses, "ports": [{ "name": "client", "port": 2379, "protocol": "TCP" }] });
    (labels, if addresses.is_empty() { json!({}) } else { json!({ "subsets": [subset] }) })
}

pub fn disruption_budget(cluster: &QuorateCluster, evictions: &Evictions) -> Value {
    let mut selector = json!({ "matchLabels": cluster.labels(MEMBER) });
    if let Evictions::Only(pods) = evictions
        && !pods.is_empty()
    {
        let others = json!({ "key": "statefulset.kubernetes.io/pod-name", "operator": "NotIn", "values": pods });
        selector["matchExpressions"] = json!([others]);
    }
    json!({ "spec": { "maxUnavailable": u8::from(*evictions == Evictions::AnyOne), "selector": selector } })
}

pub fn config_map_name(cluster: &QuorateCluster) -> String {
    format!("{}-state", cluster.name())
}

/// Once there is a cluster, empty members only ever join it. Otherwise losing every volume would silently start an
/// empty database. This is in a ConfigMap because changing the pod template would restart the members.
pub fn config_map(has_formed: bool) -> Value {
    json!({ "data": { "initial-cluster-state": if has_formed { "existing" } else { "new" } } })
}

pub fn claim_spec(cluster: &QuorateCluster) -> Value {
    let storage = &cluster.spec.storage;
    let mut spec =
        json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": storage.size } } });
    if let Some(class) = &storage.storage_class {
        spec["storageClassName"] = json!(class);
    }
    spec
}

/// `claim_spec` must be that of the existing StatefulSet, if there is one, because Kubernetes lets nobody change it.
pub fn stateful_set(cluster: &QuorateCluster, replicas: u32, claim_spec: &Value) -> Value {
    let size = cluster.spec.members;
    // Every pod by name, because DNS omits unscheduled pods. A pod that may hold data must respond before the others
    // form a new cluster.
    let join: Vec<String> = (0..replicas.max(size)).map(|it| cluster.peer_url(&cluster.pod_name(it))).collect();
    let mut template = member_pod(cluster, vec![flag("join", join.join(",")), flag("cluster-size", size)]);
    template["metadata"]["annotations"][TEMPLATE_ANNOTATION] = json!(template_digest(cluster));
    template["metadata"]["annotations"][SIZE_ANNOTATION] = json!(size.to_string());
    json!({
        "metadata": { "annotations": { REPLICAS_ANNOTATION: replicas.to_string() } },
        "spec": {
            "replicas": replicas,
            "serviceName": cluster.peer_service(),
            // No pod is ready before a quorum runs, so they cannot start one by one.
            "podManagementPolicy": "Parallel",
            // Kubernetes knows nothing of quorums, so the operator replaces the pods.
            "updateStrategy": { "type": "OnDelete" },
            "selector": { "matchLabels": cluster.labels(MEMBER) },
            "template": template,
            "volumeClaimTemplates": [{
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "metadata": { "name": "data" },
                "spec": claim_spec,
            }],
        },
    })
}

/// Changes whenever the members must restart. It leaves out the number of members, so growing restarts none.
pub fn template_digest(cluster: &QuorateCluster) -> String {
    pod::digest(&member_pod(cluster, Vec::new()))
}

fn member_pod(cluster: &QuorateCluster, size_args: Vec<String>) -> Value {
    let mut template = Template::new(cluster, MEMBER, server_args(cluster, size_args));
    let field = |name: &str, path: &str| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
    template.add_variable(field("POD_NAME", "metadata.name"));
    // Empty, and so ignored, unless Kubernetes copies the node's zone to the pod.
    template.add_variable(field("QUORATE_ZONE", "metadata.labels['topology.kubernetes.io/zone']"));
    let state = json!({ "name": config_map_name(cluster), "key": "initial-cluster-state" });
    template.add_variable(json!({ "name": "CLUSTER_STATE", "valueFrom": { "configMapKeyRef": state } }));
    template.add_mount("data", DATA_MOUNT);
    template.add_secret("tls", &cluster.member_secret());
    // For `kubectl exec POD -- quorate ...`.
    template.add_admin_client(cluster, "https://localhost:2379");

    let container = template.container();
    container["ports"] = json!([
        { "name": "client", "containerPort": 2379 },
        { "name": "peer", "containerPort": 2380 },
        { "name": "metrics", "containerPort": 2381 },
    ]);
    // /livez passes during startup and without a quorum, when a restart would not help.
    container["livenessProbe"] =
        json!({ "httpGet": { "path": "/livez", "port": "metrics" }, "timeoutSeconds": 5, "failureThreshold": 6 });
    let ready = json!({ "path": "/readyz?scope=member", "port": "metrics" });
    container["readinessProbe"] = json!({ "httpGet": ready, "timeoutSeconds": 5, "periodSeconds": 2 });

    let members = json!({ "matchLabels": cluster.labels(MEMBER) });
    let policy = if cluster.spec.zones.is_empty() { "ScheduleAnyway" } else { "DoNotSchedule" };
    template.spec()["topologySpreadConstraints"] =
        json!([{ "topologyKey": ZONE_LABEL, "maxSkew": 1, "whenUnsatisfiable": policy, "labelSelector": members }]);
    // Not a second spread constraint, because the scheduler ignores all soft ones on a node that lacks the label of any.
    let anti_affinity = &mut template.spec()["affinity"]["podAntiAffinity"];
    if anti_affinity.is_null() {
        let term = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": members });
        *anti_affinity =
            json!({ "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 100, "podAffinityTerm": term }] });
    }
    template.into_json()
}

fn server_args(cluster: &QuorateCluster, size_args: Vec<String>) -> Vec<String> {
    let spec = &cluster.spec;
    let fixed = [
        "server",
        "--name=$(POD_NAME)",
        DATA_DIR_ARG,
        "--initial-cluster-state=$(CLUSTER_STATE)",
        "--listen-client-urls=https://0.0.0.0:2379",
        "--cors=self",
        "--host-whitelist=self",
        "--cert-file=/tls/tls.crt",
        "--key-file=/tls/tls.key",
        "--trusted-ca-file=/tls/ca.crt",
        "--client-cert-auth",
        "--listen-peer-urls=https://0.0.0.0:2380",
        "--peer-cert-file=/tls/tls.crt",
        "--peer-key-file=/tls/tls.key",
        "--peer-trusted-ca-file=/tls/ca.crt",
        "--peer-cert-allowed-cn=member",
        // Reverse DNS of pod addresses is unreliable, so the common name identifies members.
        "--peer-skip-client-san-verification",
        "--listen-metrics-urls=http://0.0.0.0:2381",
        "--drain-delay=5s",
    ];
    let mut args = Vec::from(fixed.map(String::from));
    args.extend(size_args);
    args.extend([
        format!("--advertise-client-urls=https://$(POD_NAME).{}:2379", cluster.service_host(&cluster.peer_service())),
        format!("--initial-advertise-peer-urls={}", cluster.peer_url("$(POD_NAME)")),
        // Keeps a reused pod address from leading a member into another cluster with the same CA.
        flag("initial-cluster-token", format!("{}.{}", cluster.name(), cluster.namespace())),
        flag("keyspace-domain", cluster.keyspace_domain()),
        flag("auto-compaction-retention", &spec.auto_compaction_retention),
    ]);
    if spec.auth.enabled {
        args.push("--enable-auth".into());
    }
    if let Some(url) = &spec.backup.url {
        args.extend([flag("backup-url", url), flag("backup-retention", &spec.backup.retention)]);
    }
    args.extend(spec.extra_args.iter().map(|arg| pod::literal(arg)));
    args
}

/// Restores the archive into the first member's volume, as a cluster of one.
pub fn restore_pod(cluster: &QuorateCluster, restore: &ClusterRestore) -> Template {
    let name = cluster.pod_name(0);
    let peer_url = cluster.peer_url(&name);
    let mut args = vec![
        "backup".into(),
        "restore".into(),
        pod::literal(&restore.url),
        DATA_DIR_ARG.into(),
        flag("name", &name),
        flag("initial-cluster", format!("{name}={peer_url}")),
        flag("initial-advertise-peer-urls", peer_url),
        // Gives each restore a cluster ID of its own.
        flag("initial-cluster-token", cluster.uid()),
    ];
    args.extend(point_args(restore.to_time.as_deref(), restore.to_revision, restore.timeline.as_deref()));
    args.extend(restore.skip_keyspaces.iter().map(|name| flag("skip-keyspace", name)));
    args.extend(cluster.spec.extra_args.iter().filter(|arg| arg.starts_with("--storage-engine=")).cloned());
    let mut template = Template::new(cluster, RESTORE, args);
    let claim = json!({ "persistentVolumeClaim": { "claimName": cluster.claim_name(0) } });
    template.add_volume("data", DATA_MOUNT, claim);
    template
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::cluster;

    #[test]
    fn only_settings_of_the_pods_restart_them() {
        let digest = |spec| template_digest(&cluster(spec));
        let base = digest(json!({}));
        assert_eq!(base, digest(json!({ "members": 5, "deletionPolicy": "Delete", "storage": { "size": "9Gi" } })));
        for spec in [json!({ "image": "new" }), json!({ "pod": { "annotations": { "restart": "1" } } })] {
            assert_ne!(base, digest(spec));
        }
    }

    #[test]
    fn a_restore_drops_only_the_keyspaces_that_it_is_told_to_skip() {
        let cluster = cluster(json!({ "restore": { "url": "s3://bucket/db", "skipKeyspaces": ["eu"] } }));
        let mut pod = restore_pod(&cluster, cluster.spec.restore.as_ref().unwrap());
        assert!(pod.container()["args"].as_array().unwrap().contains(&json!("--skip-keyspace=eu")));
    }

    #[test]
    fn users_text_is_not_expanded_and_their_labels_cannot_change_the_selector() {
        let labels = json!({ "app.kubernetes.io/component": "other" });
        let cluster = cluster(json!({ "backup": { "url": "s3://b/$(AWS_REGION)" }, "pod": { "labels": labels } }));
        let set = stateful_set(&cluster, 3, &claim_spec(&cluster));
        let template = &set["spec"]["template"];
        let args = template["spec"]["containers"][0]["args"].as_array().unwrap();
        assert!(args.contains(&json!("--backup-url=s3://b/$$(AWS_REGION)")));
        assert_eq!(template["metadata"]["labels"], set["spec"]["selector"]["matchLabels"]);
    }
}
