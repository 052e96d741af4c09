//! `QuorateCluster`. The comments of its fields are what `kubectl explain` shows.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::schema::{self, OBJECT_NAME, RETENTION, SIZE, STORE_URL, ZONE, keyed_by, rule, set};
use super::{DeletionPolicy, Spec};

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = rule(
    "!has(self.restore) || has(oldSelf.restore)",
    "restore applies only to a new cluster; create another QuorateCluster"
))]
#[schemars(transform = rule(
    "size(self.zones) == 0 || !has(self.pod.affinity) || !has(self.pod.affinity.nodeAffinity)",
    "set only one of zones and pod.affinity.nodeAffinity"
))]
pub struct ClusterSpec {
    /// The image of the members. Changing it upgrades them one at a time.
    #[schemars(pattern(r"^\S+$"))]
    pub image: String,
    /// The number of members, all of which vote.
    #[schemars(extend("enum" = [1, 3, 5, 7], "default" = 3))]
    pub members: u32,
    /// The zones to spread the members over. Without any, a spread over all zones is preferred.
    #[schemars(length(max = 32), inner(pattern(ZONE)), transform = set, extend("default" = []))]
    pub zones: Vec<String>,
    /// The members' volumes.
    #[schemars(extend("default" = {}))]
    pub storage: Storage,
    /// The CA and the certificates that the operator issues.
    #[schemars(extend("default" = {}))]
    pub tls: Tls,
    /// Authentication of clients.
    #[schemars(extend("default" = {}))]
    pub auth: Auth,
    /// Encryption at rest.
    #[schemars(extend("default" = {}))]
    pub encryption: Encryption,
    /// The continuous backup.
    #[schemars(extend("default" = {}))]
    pub backup: Backup,
    /// An archive from which the new cluster starts. It has no effect afterwards.
    pub restore: Option<ClusterRestore>,
    /// Runs `quorate recover` once, which may lose writes. The result is in status.recovery.
    pub recover: Option<RecoveryRequest>,
    /// Whether deleting this resource deletes the volumes and the generated CA.
    #[schemars(extend("default" = "Retain"))]
    pub deletion_policy: DeletionPolicy,
    /// Your own DNS domain in which NAME.DOMAIN selects a keyspace, for clients outside Kubernetes.
    #[schemars(pattern(r"^[a-z0-9-]+(\.[a-z0-9-]+)+$"), length(max = 180))]
    #[schemars(transform = rule(
        "!self.endsWith('cluster.local') && !self.matches('(^|[.])svc([.]|$)')",
        "the domain must be separate from the names of Services"
    ))]
    pub keyspace_domain: Option<String>,
    /// The DNS domain of the Kubernetes cluster.
    #[schemars(pattern(r"^[a-z0-9-]+(\.[a-z0-9-]+)*$"), length(max = 63), extend("default" = "cluster.local"))]
    #[schemars(transform = rule("self == oldSelf", "clusterDomain cannot change"))]
    pub cluster_domain: String,
    /// How much history a keyspace without its own retention keeps.
    #[schemars(pattern(RETENTION), extend("default" = "1h"))]
    pub auto_compaction_retention: String,
    /// More flags for `quorate server`, each as --name=value.
    #[schemars(inner(pattern("^--")), extend("default" = []))]
    pub extra_args: Vec<String>,
    /// Settings of the members' pods and of restore Jobs. A change restarts the members.
    #[schemars(extend("default" = {}))]
    pub pod: PodSettings,
    /// Lets only the members, the operator and the listed peers connect. Without it, there is no NetworkPolicy.
    pub network_policy: Option<NetworkAccess>,
    /// Lets the Prometheus Operator scrape the members. Without it, there is no ServiceMonitor.
    pub service_monitor: Option<Scraping>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NetworkAccess {
    /// Set it to false to delete the NetworkPolicy and keep these settings.
    #[schemars(extend("default" = true))]
    pub enabled: bool,
    /// The peers that may use the client port, as in the `from` of a NetworkPolicy. By default, this namespace's pods.
    #[schemars(extend("default" = [{"podSelector": {}}]))]
    pub clients: Vec<Value>,
    /// The peers that may read the metrics. By default, the pods of every namespace.
    #[schemars(extend("default" = [{"namespaceSelector": {}}]))]
    pub monitoring: Vec<Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Scraping {
    /// Set it to false to delete the ServiceMonitor and keep these settings.
    #[schemars(extend("default" = true))]
    pub enabled: bool,
    /// The alert QuorateKeyspaceCannotCommit relies on the default.
    #[schemars(pattern("^[1-9][0-9]{0,3}[sm]$"), extend("default" = "5s"))]
    pub interval: String,
    /// The labels by which your Prometheus selects its ServiceMonitors.
    #[schemars(extend("default" = {}))]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = rule(
    "has(self.storageClass) == has(oldSelf.storageClass) && (!has(self.storageClass) || self.storageClass == \
     oldSelf.storageClass)",
    "storageClass cannot change"
))]
pub struct Storage {
    /// The size of each member's volume. It can grow if the storage class allows that.
    #[schemars(pattern(SIZE), length(max = 9), extend("default" = "8Gi"))]
    #[schemars(transform = rule("quantity(self).compareTo(quantity(oldSelf)) >= 0", "volumes cannot shrink"))]
    pub size: String,
    /// Without one, the default class applies.
    #[schemars(length(max = 253))]
    pub storage_class: Option<String>,
    /// When to give up a volume that no node can attach. 0 means never.
    #[schemars(range(min = 0, max = 525_600), extend("default" = 30))]
    pub replace_unreachable_after_minutes: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = rule(
    "has(self.caSecret) == has(oldSelf.caSecret) && (!has(self.caSecret) || self.caSecret == \
     oldSelf.caSecret)",
    "caSecret cannot change"
))]
pub struct Tls {
    /// A Secret with your own CA in tls.crt and tls.key. By default one is generated in NAME-ca.
    #[schemars(pattern(OBJECT_NAME), length(max = 253))]
    pub ca_secret: Option<String>,
    /// How long a new key in caSecret is trusted before it signs, and the old one afterwards. By default, 30 days. It
    /// must leave Kubernetes time to update the mounted Secrets.
    #[schemars(range(min = 0, max = 525_600))]
    pub ca_overlap_minutes: Option<u32>,
    /// How long certificates last. They are renewed when a third of that is left.
    #[schemars(range(min = 3, max = 1000), extend("default" = 365))]
    pub validity_days: u16,
    /// More DNS names and IP addresses for the members' certificate.
    #[schemars(length(max = 64), inner(pattern(r"^(\*\.)?[A-Za-z0-9.:_-]{1,250}$")), extend("default" = []))]
    pub extra_hosts: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Auth {
    /// Without authentication, every certificate has full access to every keyspace.
    #[schemars(extend("default" = true))]
    #[schemars(transform = rule("self || !oldSelf", "authentication cannot be turned off again"))]
    pub enabled: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = rule(
    "self.enabled || (!has(self.keySecret) && !has(self.oldKeySecret))",
    "keySecret and oldKeySecret need enabled to be true"
))]
pub struct Encryption {
    /// Encrypts the volumes and the backup.
    #[schemars(extend("default" = true))]
    #[schemars(transform = rule("self || !oldSelf", "encryption cannot be turned off again"))]
    pub enabled: bool,
    /// A Secret with the master key in `key`. By default one is generated in NAME-encryption.
    #[schemars(pattern(OBJECT_NAME), length(max = 253))]
    pub key_secret: Option<String>,
    /// The Secret with the previous key, during and after a rotation.
    #[schemars(pattern(OBJECT_NAME), length(max = 253))]
    pub old_key_secret: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// The archive of the continuous backup. Without one, there is no backup. A file URL must be on one of
    /// pod.volumeMounts.
    #[schemars(pattern(STORE_URL))]
    pub url: Option<String>,
    /// How far back a restore can go. 0 keeps everything.
    #[schemars(pattern(RETENTION), extend("default" = "168h"))]
    pub retention: String,
    /// A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID. Restores use it too.
    #[schemars(pattern(OBJECT_NAME), length(max = 253))]
    pub credentials_secret: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = rule("!has(self.toTime) || !has(self.toRevision)", "set only one of toTime and toRevision"))]
pub struct ClusterRestore {
    /// The URL of the archive.
    #[schemars(pattern(STORE_URL))]
    pub url: String,
    /// Restores the state at this time. By default, everything that is archived.
    #[schemars(extend("format" = "date-time"))]
    pub to_time: Option<String>,
    /// Restores the moment at which the default keyspace was at this revision.
    #[schemars(range(min = 1))]
    pub to_revision: Option<i64>,
    /// Chooses among the archive's timelines, as listed by `quorate backup list`.
    pub timeline: Option<String>,
    /// Keyspaces to leave out. The restore fails if the archive lacks any other, or its backup is damaged.
    #[schemars(extend("default" = []))]
    pub skip_keyspaces: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryRequest {
    /// Any text. Change it to recover again.
    #[schemars(length(min = 1, max = 63))]
    pub id: String,
    /// Only writes the plan to the status.
    #[schemars(extend("default" = false))]
    pub dry_run: bool,
    /// For each split brain, the side to keep. The other sides go to the trash.
    #[schemars(inner(pattern("^[0-9a-f]+$")), extend("default" = []))]
    pub keep: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryStatus {
    pub id: String,
    pub phase: RecoveryPhase,
    /// What each keyspace keeps and may lose, or why the recovery failed.
    pub details: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RecoveryPhase {
    Planned,
    Running,
    Succeeded,
    Failed,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodSettings {
    /// More labels for the pods.
    #[schemars(extend("default" = {}))]
    pub labels: BTreeMap<String, String>,
    /// More annotations for the pods.
    #[schemars(extend("default" = {}))]
    pub annotations: BTreeMap<String, String>,
    /// The requests and limits of the container.
    #[schemars(extend("default" = {"requests": {"cpu": "250m", "memory": "512Mi"}, "limits": {"memory": "2Gi"}}))]
    pub resources: Value,
    /// The security context of the pod. It replaces the whole default.
    #[schemars(extend("default" = default_security_context()))]
    pub security_context: Value,
    /// The labels that a pod's node must have.
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    pub node_selector: Option<Value>,
    /// A podAntiAffinity replaces the preference for one member on each node.
    #[schemars(with = "Option<schema::Affinity>")]
    pub affinity: Option<Value>,
    /// More volumes, such as one with the private CA of the backup store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Value>,
    /// Where the container mounts those volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_mounts: Vec<Value>,
    /// The taints that the pods tolerate.
    #[schemars(with = "Option<Vec<Value>>")]
    pub tolerations: Option<Value>,
    /// The Secrets with which to pull the image.
    #[schemars(with = "Option<Vec<schema::Reference>>")]
    pub image_pull_secrets: Option<Value>,
    /// The PriorityClass of the pods.
    pub priority_class_name: Option<String>,
    /// A ServiceAccount whose workload identity may use the backup store.
    pub service_account_name: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    #[schemars(with = "Vec<schema::Condition>", transform = keyed_by("type"))]
    pub conditions: Vec<Condition>,
    /// Set once the cluster has formed.
    pub cluster_id: Option<String>,
    /// The URL of the default keyspace.
    pub endpoint: Option<String>,
    /// The image that all members last ran.
    pub image: Option<String>,
    pub ready_members: u32,
    /// What needs attention although the cluster is healthy, such as a majority on one node.
    pub warnings: Vec<String>,
    /// Whether the cluster has been asked to drain and remove members.
    pub scaling_down: bool,
    /// The kinds of the optional objects that the operator may have created.
    pub optional_objects: Vec<String>,
    /// The result of the latest spec.recover.
    pub recovery: Option<RecoveryStatus>,
}

impl PodSettings {
    /// Leaves the user and the groups to the platform, unless the resource has its own security context.
    pub fn omit_default_user(&mut self) {
        if self.security_context == default_security_context()
            && let Some(context) = self.security_context.as_object_mut()
        {
            context.retain(|key, _| !matches!(key.as_str(), "runAsUser" | "runAsGroup" | "fsGroup"));
        }
    }
}

fn default_security_context() -> Value {
    json!({
        "runAsNonRoot": true,
        "runAsUser": 65532,
        "runAsGroup": 65532,
        "fsGroup": 65532,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": { "type": "RuntimeDefault" },
    })
}

impl Spec for ClusterSpec {
    const KIND: &str = "QuorateCluster";
    const PLURAL: &str = "quorateclusters";
    type Status = ClusterStatus;

    fn deletion_policy(&self) -> DeletionPolicy {
        self.deletion_policy
    }

    fn conditions(status: &mut ClusterStatus) -> &mut Vec<Condition> {
        &mut status.conditions
    }
}
