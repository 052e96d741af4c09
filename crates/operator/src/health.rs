//! The problems in the `Degraded` condition, which are the findings of `quorate status`.

use quorate_client::health::{Check, Observation, Severity, Thresholds, evaluate};
use quorate_client::{Client, KeyspaceStatus};
use quorate_proto::quorate_v1::ClusterOverviewRequest;

/// Leaves out the expiry of certificates, because the operator renews them and they may be short-lived.
pub async fn cluster_problems(client: &Client) -> Vec<String> {
    let mut findings = match client.overview().cluster_overview(ClusterOverviewRequest::default()).await {
        Ok(overview) => overview.findings,
        Err(error) => return vec![format!("cannot check the cluster's health: {error}")],
    };
    findings.retain(|finding| {
        finding.severity != Severity::Ok.to_string() && finding.check != Check::Certificate.to_string()
    });
    findings.into_iter().map(|finding| finding.message).collect()
}

pub fn keyspace_problems(keyspace: &KeyspaceStatus) -> Vec<String> {
    let mut observation = Observation::unavailable("");
    observation.quorum_error = None;
    observation.keyspaces = Ok(vec![keyspace.clone()]);
    let findings = evaluate(&observation, &Thresholds::default()).findings.into_iter();
    findings.filter(|finding| finding.severity > Severity::Ok).map(|finding| finding.message).collect()
}

#[cfg(test)]
mod tests {
    use quorate_client::ReplicaStatus;
    use quorate_proto::quorate_v1::BackupReport;

    use super::*;

    #[test]
    fn a_lagging_backup_degrades_a_keyspace() {
        let mut keyspace = KeyspaceStatus::default();
        keyspace.name = "team".into();
        keyspace.state = "healthy".into();
        keyspace.replicas = vec![ReplicaStatus::default()];
        keyspace.replicas[0].role = "leader".into();
        keyspace.backups = vec![BackupReport::default()];
        assert_eq!(keyspace_problems(&keyspace), [""; 0]);
        keyspace.backups[0].lag_millis = 120_000;
        assert!(keyspace_problems(&keyspace)[0].contains("the last 120s"));
    }
}
