//! `QuorateCluster`. Its CRD describes each field.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{DeletionPolicy, QuorateCluster, Spec};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSpec {
    pub image: String,
    pub members: u32,
    pub zones: Vec<String>,
    pub storage: Storage,
    pub tls: Tls,
    pub auth: Auth,
    pub encryption: Encryption,
    pub backup: Backup,
    pub restore: Option<ClusterRestore>,
    pub recover: Option<RecoveryRequest>,
    pub deletion_policy: DeletionPolicy,
    pub keyspace_domain: Option<String>,
    pub cluster_domain: String,
    pub auto_compaction_retention: String,
    pub extra_args: Vec<String>,
    pub pod: PodSettings,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Storage {
    pub size: String,
    pub storage_class: Option<String>,
    pub replace_unreachable_after_minutes: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tls {
    pub ca_secret: Option<String>,
    pub ca_overlap_minutes: Option<u32>,
    pub validity_days: u16,
    pub extra_hosts: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Auth {
    pub enabled: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    pub enabled: bool,
    pub key_secret: Option<String>,
    pub old_key_secret: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    pub url: Option<String>,
    pub retention: String,
    pub credentials_secret: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRestore {
    pub url: String,
    pub to_time: Option<String>,
    pub to_revision: Option<i64>,
    pub timeline: Option<String>,
    pub skip_keyspaces: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryRequest {
    pub id: String,
    pub dry_run: bool,
    pub keep: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryStatus {
    pub id: String,
    pub phase: RecoveryPhase,
    pub details: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryPhase {
    Planned,
    Running,
    Succeeded,
    Failed,
}

/// The operator copies the untyped values into the pods without reading them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodSettings {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub resources: Value,
    pub security_context: Value,
    pub node_selector: Option<Value>,
    pub affinity: Option<Value>,
    #[serde(default)]
    pub volumes: Vec<Value>,
    #[serde(default)]
    pub volume_mounts: Vec<Value>,
    pub tolerations: Option<Value>,
    pub image_pull_secrets: Option<Value>,
    pub priority_class_name: Option<String>,
    pub service_account_name: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    pub conditions: Vec<Condition>,
    pub cluster_id: Option<String>,
    pub endpoint: Option<String>,
    pub image: Option<String>,
    pub ready_members: u32,
    pub warnings: Vec<String>,
    pub scaling_down: bool,
    pub recovery: Option<RecoveryStatus>,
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

/// The names of what belongs to a cluster.
impl QuorateCluster {
    pub fn pod_name(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.name())
    }

    /// The inverse of [`pod_name`](Self::pod_name). Members are named after their pods.
    pub fn ordinal(&self, pod_name: &str) -> Option<u32> {
        pod_name.strip_prefix(self.name())?.strip_prefix('-')?.parse().ok()
    }

    /// The name that the StatefulSet controller gives the pod's volume claim.
    pub fn claim_name(&self, ordinal: u32) -> String {
        format!("data-{}", self.pod_name(ordinal))
    }

    pub fn peer_service(&self) -> String {
        format!("{}-peers", self.name())
    }

    pub fn keyspace_service(&self) -> String {
        format!("{}-keyspaces", self.name())
    }

    pub fn member_secret(&self) -> String {
        format!("{}-member", self.name())
    }

    pub fn admin_secret(&self) -> String {
        format!("{}-admin", self.name())
    }

    pub fn ca_secret(&self) -> String {
        self.spec.tls.ca_secret.clone().unwrap_or_else(|| format!("{}-ca", self.name()))
    }

    /// The operator's copy of a CA that the user provides.
    pub fn signer_secret(&self) -> String {
        format!("{}-ca-in-use", self.name())
    }

    /// `None` without encryption.
    pub fn key_secret(&self) -> Option<String> {
        let encryption = &self.spec.encryption;
        let name = encryption.key_secret.clone().unwrap_or_else(|| format!("{}-encryption", self.name()));
        encryption.enabled.then_some(name)
    }

    /// The full DNS name of a Service in the cluster's namespace.
    pub fn service_host(&self, service: &str) -> String {
        format!("{service}.{}.svc.{}", self.namespace(), self.spec.cluster_domain)
    }

    pub fn endpoint(&self) -> String {
        format!("https://{}:2379", self.service_host(self.name()))
    }

    pub fn peer_url(&self, pod_name: &str) -> String {
        format!("https://{pod_name}.{}:2380", self.service_host(&self.peer_service()))
    }

    /// The TLS server name `NAME.DOMAIN` selects the keyspace `NAME`.
    pub fn keyspace_domain(&self) -> String {
        self.spec.keyspace_domain.clone().unwrap_or_else(|| self.service_host(&self.keyspace_service()))
    }

    /// The labels of the cluster's objects of one kind.
    pub fn labels(&self, component: &str) -> BTreeMap<String, String> {
        let labels = [
            ("name", "quorate"),
            ("instance", self.name()),
            ("component", component),
            ("managed-by", "quorate-operator"),
        ];
        labels.into_iter().map(|(key, value)| (format!("app.kubernetes.io/{key}"), value.to_owned())).collect()
    }
}
