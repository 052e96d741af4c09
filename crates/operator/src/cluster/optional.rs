//! The NetworkPolicy and the ServiceMonitor. The members do not need them, so a failure here stops no repair.

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;
use serde_json::{Value, json};

use super::manifests::MEMBER;
use crate::api::{ClusterSpec, QuorateCluster};
use crate::controller::Pass;
use crate::error::Error;
use crate::owner::{Kind, Labels};

/// Creates, updates or deletes both objects, and describes what failed.
pub async fn apply(pass: &mut Pass<ClusterSpec>) -> Vec<String> {
    let policy = network_policy(&pass.resource, pass.owner.operator_namespace());
    let monitor = service_monitor(&pass.resource);
    let policy = apply_one::<NetworkPolicy>(pass, policy).await.map_err(|error| format!("spec.networkPolicy: {error}"));
    let monitor = apply_one::<ServiceMonitor>(pass, monitor).await.map_err(|error| match error {
        error if is_unknown_kind(&error) => "spec.serviceMonitor needs the Prometheus Operator's CRDs".to_owned(),
        error => format!("spec.serviceMonitor: {error}"),
    });
    [policy, monitor].into_iter().filter_map(Result::err).collect()
}

fn is_unknown_kind(error: &Error) -> bool {
    matches!(error, Error::Kubernetes(kube::Error::Api(status)) if status.code == 404)
}

/// The status remembers the kind, so that a cluster that never had the object does not keep looking for it.
async fn apply_one<K: Kind>(pass: &mut Pass<ClusterSpec>, wanted: Option<(Labels, Value)>) -> Result<(), Error> {
    let kind = K::kind(&()).into_owned();
    let may_exist = pass.status.optional_objects.contains(&kind);
    if let Some((mut labels, body)) = wanted {
        if !may_exist {
            pass.status.optional_objects.push(kind);
            pass.save_status().await?;
        }
        labels.extend(pass.resource.labels(MEMBER));
        pass.owner.apply::<K>(pass.resource.name(), &labels, body).await?;
    } else if may_exist {
        match pass.owner.delete_own::<K>(pass.resource.name(), &pass.resource.labels(MEMBER)).await {
            Err(error) if !is_unknown_kind(&error) => return Err(error),
            Ok(()) | Err(_) => pass.status.optional_objects.retain(|other| *other != kind),
        }
    }
    Ok(())
}

fn network_policy(cluster: &QuorateCluster, operator_namespace: &str) -> Option<(Labels, Value)> {
    let access = cluster.spec.network_policy.as_ref().filter(|access| access.enabled)?;
    let members = json!({ "matchLabels": cluster.labels(MEMBER) });
    let mut with_jobs = cluster.labels(MEMBER);
    with_jobs.remove("app.kubernetes.io/component");
    let operator = json!({
        "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": operator_namespace } },
        "podSelector": { "matchLabels": { "app.kubernetes.io/name": "quorate-operator" } },
    });
    let mut clients = vec![json!({ "podSelector": { "matchLabels": with_jobs } }), operator];
    clients.extend(access.clients.clone());
    let rules = [(2379, clients), (2380, vec![json!({ "podSelector": members })]), (2381, access.monitoring.clone())];
    // A rule without peers would allow everyone.
    let rules = rules.into_iter().filter(|(_, peers)| !peers.is_empty());
    let ingress: Value =
        rules.map(|(port, peers)| json!({ "ports": [{ "port": port, "protocol": "TCP" }], "from": peers })).collect();
    Some((Labels::new(), json!({ "spec": { "podSelector": members, "policyTypes": ["Ingress"], "ingress": ingress } })))
}

fn service_monitor(cluster: &QuorateCluster) -> Option<(Labels, Value)> {
    let scraping = cluster.spec.service_monitor.as_ref().filter(|scraping| scraping.enabled)?;
    let name = format!("{}/{}", cluster.namespace(), cluster.name());
    let label = json!({ "action": "replace", "targetLabel": "quorate_cluster", "replacement": name });
    let spec = json!({
        "jobLabel": "app.kubernetes.io/name",
        // This Service also lists the members that are not ready.
        "selector": { "matchLabels": cluster.labels("peers") },
        "endpoints": [{ "port": "metrics", "interval": scraping.interval, "relabelings": [label] }],
    });
    Some((scraping.labels.clone(), json!({ "spec": spec })))
}

#[derive(Clone, Debug, Deserialize)]
struct ServiceMonitor {
    metadata: ObjectMeta,
}

impl k8s_openapi::Resource for ServiceMonitor {
    const API_VERSION: &str = "monitoring.coreos.com/v1";
    const GROUP: &str = "monitoring.coreos.com";
    const KIND: &str = "ServiceMonitor";
    const VERSION: &str = "v1";
    const URL_PATH_SEGMENT: &str = "servicemonitors";
    type Scope = NamespaceResourceScope;
}

impl k8s_openapi::Metadata for ServiceMonitor {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
