//! A keyspace's settings. One that the spec leaves out returns to its default, except for the protection.

use k8s_openapi::jiff::SignedDuration;
use quorate_admin::parse_size;
use quorate_client::KeyspaceSettings;
use quorate_proto::settings::{with_defaults, zone_list};

use crate::api::{Keyspace, QuorateCluster};
use crate::error::Error;
use crate::pod;

/// The default follows the cluster's spec and not its present size, which is smaller during a restore.
pub fn replicas(keyspace: &Keyspace, cluster: &QuorateCluster) -> u32 {
    keyspace.spec.replicas.unwrap_or(cluster.spec.members.min(3))
}

/// Every setting but the client CA and `open`, which the spec does not have.
pub fn wanted(keyspace: &Keyspace, cluster: &QuorateCluster) -> Result<KeyspaceSettings, Error> {
    let spec = &keyspace.spec;
    pod::check_store(&cluster.spec, spec.backup_url.as_deref().unwrap_or_default())?;
    let invalid = |field: &str| Error::blocked("InvalidSpec", format!("spec.{field} is out of range"));
    let seconds = |text: &str| u64::try_from(text.parse::<SignedDuration>().ok()?.as_secs()).ok();
    let retention =
        spec.retention.as_deref().map(|text| seconds(text).ok_or_else(|| invalid("retention"))).transpose()?;
    let mut settings = KeyspaceSettings::default();
    settings.replicas = Some(replicas(keyspace, cluster));
    settings.zones = Some(zone_list(spec.zones.clone()));
    settings.leader_zone.clone_from(&spec.leader_zone);
    settings.weight = spec.weight;
    settings.quota_bytes = spec.quota.as_deref().map(parse_size).transpose().map_err(|_| invalid("quota"))?;
    settings.requests_per_second = spec.rate_limit;
    settings.retention_revisions = spec.retention_revisions;
    settings.retention_seconds = retention.filter(|_| settings.retention_revisions() == 0);
    settings.backup_url.clone_from(&spec.backup_url);
    settings.protect = spec.protect;
    Ok(managed(settings, keyspace))
}

/// A restore brings back the zones of its source, which a spec that merely lacks them must not lift.
pub fn check_restored_zones(actual: &KeyspaceSettings, keyspace: &Keyspace) -> Result<(), Error> {
    let spec = &keyspace.spec;
    let Some(zones) = actual.zones.as_ref().filter(|_| spec.restore.is_some() && spec.zones.is_empty()) else {
        return Ok(());
    };
    let zones = zones.names.join(", ");
    let message =
        format!("the restored data is limited to zones {zones}; set spec.zones, or remove spec.restore to lift that");
    Err(Error::blocked("InvalidSpec", message))
}

/// The form in which settings are compared with the [`wanted`] ones.
pub fn managed(settings: KeyspaceSettings, keyspace: &Keyspace) -> KeyspaceSettings {
    let mut settings = with_defaults(settings);
    settings.client_ca = None;
    settings.open = None;
    // An outdated manifest must not lift a protection.
    settings.protect = settings.protect.filter(|_| keyspace.spec.protect.is_some());
    settings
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
        assert_eq!(wanted(&keyspace(json!({})), &cluster).unwrap(), managed(settings.clone(), &keyspace(json!({}))));

        settings.quota_bytes = Some(2 << 30);
        settings.retention_seconds = Some(5400);
        settings.weight = Some(4);
        settings.leader_zone = Some("a".into());
        let spec = json!({ "quota": "2Gi", "retention": "1h30m", "weight": 4, "leaderZone": "a" });
        let resource = keyspace(spec);
        assert_eq!(wanted(&resource, &cluster).unwrap(), managed(settings, &resource));
    }

    #[test]
    fn a_restored_keyspace_keeps_zones_that_its_spec_lacks() {
        let mut actual = KeyspaceSettings::default();
        actual.zones = Some(zone_list(["eu".to_owned()]));
        let specs = [json!({ "restore": {} }), json!({ "restore": {}, "zones": ["us"] }), json!({})];
        assert_eq!(specs.map(|spec| check_restored_zones(&actual, &keyspace(spec)).is_ok()), [false, true, true]);
    }

    #[test]
    fn only_a_spec_that_mentions_the_protection_changes_it() {
        for protect in [None, Some(false), Some(true)] {
            assert_eq!(wanted(&keyspace(json!({ "protect": protect })), &cluster(json!({}))).unwrap().protect, protect);
        }
    }
}
