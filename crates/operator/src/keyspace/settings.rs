//! A keyspace's settings. One that the spec leaves out returns to its default.

use std::time::Duration;

use k8s_openapi::jiff::SignedDuration;
use quorate_admin::parse_size;
use quorate_client::{KeyspaceOptions, KeyspaceSettings};

use crate::api::{Keyspace, QuorateCluster};
use crate::error::Error;
use crate::pod;

/// The default follows the cluster's spec and not its present size, which is smaller during a restore.
pub fn replicas(keyspace: &Keyspace, cluster: &QuorateCluster) -> u32 {
    keyspace.spec.replicas.unwrap_or(cluster.spec.members.min(3))
}

/// Zero and empty values select the defaults.
#[derive(Debug, PartialEq, Eq)]
pub struct Settings {
    replicas: u32,
    zones: Vec<String>,
    leader_zone: String,
    weight: u32,
    quota_bytes: u64,
    requests_per_second: u32,
    retention_seconds: u64,
    retention_revisions: u64,
    backup_url: String,
}

impl Settings {
    pub fn wanted(keyspace: &Keyspace, cluster: &QuorateCluster) -> Result<Self, Error> {
        let spec = &keyspace.spec;
        pod::check_store(&cluster.spec, spec.backup_url.as_deref().unwrap_or_default())?;
        let invalid = |field: &str| Error::blocked("InvalidSpec", format!("spec.{field} is out of range"));
        let seconds = |text: &str| u64::try_from(text.parse::<SignedDuration>().ok()?.as_secs()).ok();
        Ok(Self {
            replicas: replicas(keyspace, cluster),
            zones: sorted(spec.zones.clone()),
            leader_zone: spec.leader_zone.clone().unwrap_or_default(),
            weight: spec.weight.unwrap_or(1),
            quota_bytes: spec.quota.as_deref().map_or(Ok(0), parse_size).map_err(|_| invalid("quota"))?,
            requests_per_second: spec.rate_limit.unwrap_or(0),
            retention_seconds: spec
                .retention
                .as_deref()
                .map_or(Some(0), seconds)
                .ok_or_else(|| invalid("retention"))?,
            retention_revisions: spec.retention_revisions.unwrap_or(0),
            backup_url: spec.backup_url.clone().unwrap_or_default(),
        })
    }

    pub fn actual(settings: KeyspaceSettings) -> Self {
        Self {
            replicas: settings.replicas.unwrap_or(0),
            zones: sorted(settings.zones.map(|zones| zones.names).unwrap_or_default()),
            leader_zone: settings.leader_zone.unwrap_or_default(),
            weight: settings.weight.unwrap_or(1),
            quota_bytes: settings.quota_bytes.unwrap_or(0),
            requests_per_second: settings.requests_per_second.unwrap_or(0),
            retention_seconds: settings.retention_seconds.unwrap_or(0),
            retention_revisions: settings.retention_revisions.unwrap_or(0),
            backup_url: settings.backup_url.unwrap_or_default(),
        }
    }

    pub fn options(&self) -> KeyspaceOptions {
        let options = KeyspaceOptions::new()
            .replicas(self.replicas)
            .zones(&self.zones)
            .leader_zone(&self.leader_zone)
            .weight(self.weight)
            .quota_bytes(self.quota_bytes)
            .requests_per_second(self.requests_per_second)
            .backup_url(&self.backup_url);
        match self.retention_revisions {
            0 => options.retention(Duration::from_secs(self.retention_seconds)),
            revisions => options.retention_revisions(revisions),
        }
    }
}

fn sorted(mut zones: Vec<String>) -> Vec<String> {
    zones.sort();
    zones
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::{cluster, keyspace};

    #[test]
    fn an_empty_spec_equals_the_defaults_and_units_are_read() {
        let cluster = cluster(json!({ "members": 5 }));
        let mut settings = KeyspaceSettings::default();
        settings.replicas = Some(3);
        assert_eq!(Settings::wanted(&keyspace(json!({})), &cluster).unwrap(), Settings::actual(settings.clone()));

        settings.quota_bytes = Some(2 << 30);
        settings.retention_seconds = Some(5400);
        settings.weight = Some(4);
        settings.leader_zone = Some("a".into());
        let spec = json!({ "quota": "2Gi", "retention": "1h30m", "weight": 4, "leaderZone": "a" });
        assert_eq!(Settings::wanted(&keyspace(spec), &cluster).unwrap(), Settings::actual(settings));
    }
}
