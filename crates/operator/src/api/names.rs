//! The names of what belongs to a cluster.

use std::collections::BTreeMap;

use super::QuorateCluster;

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
