//! Validates the names and settings of keyspaces.

use super::error::KeyspaceError;
use quorate_proto::fleet_v1::KeyspaceRecord;
use quorate_proto::quorate_v1::KeyspaceSettings;
use quorate_proto::settings::{
    self, QUOTA_BYTES_MIN, REPLICAS_DEFAULT, REPLICAS_MAX, RETENTION_MAX, URL_BYTES_MAX, WEIGHT_MAX, ZONE_BYTES_MAX,
    ZONES_MAX,
};

pub(crate) use crate::cluster::catalog::zones_of as zones;
pub use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
pub(super) use quorate_proto::settings::KEYSPACES_MAX;

pub(crate) fn invalid<T>(text: impl Into<String>) -> Result<T, KeyspaceError> {
    Err(KeyspaceError::Invalid(text.into()))
}

/// Checks that a keyspace could have this name.
///
/// # Errors
/// [`KeyspaceError::Invalid`] unless it is 1 to 63 lowercase letters, digits and inner hyphens.
pub fn check_name(name: &str) -> Result<(), KeyspaceError> {
    settings::check_name(name).or_else(invalid)
}

/// The settings of a keyspace that specifies none, in a cluster of this size.
pub(super) fn defaults(members: usize) -> KeyspaceSettings {
    let mut settings = KeyspaceSettings::default();
    settings.replicas = Some(REPLICAS_DEFAULT.min(members as u32));
    settings.has_chosen_replicas = Some(false);
    settings
}

/// Checks `update`, and applies the fields that it has.
pub(crate) fn merge(old: &KeyspaceSettings, mut update: KeyspaceSettings) -> Result<KeyspaceSettings, KeyspaceError> {
    check(&update)?;
    if let Some(pem) = update.client_ca.as_mut().filter(|pem| !pem.is_empty()) {
        *pem = read_client_ca(pem)?.pem;
    }
    let new = settings::merge(old.clone(), update);
    if let (Some(zone), Some(allowed)) = (&new.leader_zone, &new.zones)
        && !allowed.names.contains(zone)
    {
        return invalid(format!("the leader zone {zone:?} is not one of the keyspace's zones; change one of the two"));
    }
    Ok(new)
}

pub(super) fn check(settings: &KeyspaceSettings) -> Result<(), KeyspaceError> {
    if settings.replicas.is_some_and(|replicas| !(1..=REPLICAS_MAX).contains(&replicas)) {
        return invalid(format!("the number of replicas must be between 1 and {REPLICAS_MAX}"));
    }
    let zones = settings::zones(settings);
    let is_zone = |zone: &String| (1..=ZONE_BYTES_MAX).contains(&zone.len()) && !zone.contains(char::is_control);
    if zones.len() > ZONES_MAX || !zones.iter().all(is_zone) {
        return invalid(format!(
            "give at most {ZONES_MAX} zones, each of 1 to {ZONE_BYTES_MAX} bytes without control characters"
        ));
    }
    if settings.leader_zone.as_ref().is_some_and(|zone| !zone.is_empty() && !is_zone(zone)) {
        return invalid(format!("the leader zone must be at most {ZONE_BYTES_MAX} bytes without control characters"));
    }
    if settings.weight() > WEIGHT_MAX {
        return invalid(format!("the weight must be between 1 and {WEIGHT_MAX}"));
    }
    if (1..QUOTA_BYTES_MIN).contains(&settings.quota_bytes()) || i64::try_from(settings.quota_bytes()).is_err() {
        return invalid("the quota must be at least 1 MiB and less than 8 EiB, or 0 for the members' quota");
    }
    if settings.retention_seconds() > 0 && settings.retention_revisions() > 0 {
        return invalid("give the retention either as a time or as a number of revisions");
    }
    if settings.retention_seconds().max(settings.retention_revisions()) > RETENTION_MAX {
        return invalid(format!("the retention must be at most {RETENTION_MAX} seconds or revisions"));
    }
    if settings.backup_url().len() > URL_BYTES_MAX {
        return invalid(format!("the backup URL must be at most {URL_BYTES_MAX} bytes"));
    }
    Ok(())
}

pub(super) struct ClientCa {
    /// Only the certificates, so that a private key from the same file is never stored.
    pub pem: String,
    pub not_after: i64,
}

#[cfg(feature = "tls")]
pub(super) fn read_client_ca(pem: &str) -> Result<ClientCa, KeyspaceError> {
    match quorate_tls::ClientCa::from_pem(pem.as_bytes()) {
        Ok(ca) => Ok(ClientCa { pem: ca.pem().to_owned(), not_after: ca.not_after() }),
        Err(error) => invalid(format!("invalid client CA: {error}")),
    }
}

#[cfg(not(feature = "tls"))]
pub(super) fn read_client_ca(_: &str) -> Result<ClientCa, KeyspaceError> {
    invalid("a client CA needs the `tls` feature")
}

/// The number of replicas that a keyspace should have.
pub(crate) fn replicas_wanted(record: &KeyspaceRecord) -> usize {
    record.settings.as_ref().map_or(0, KeyspaceSettings::replicas) as usize
}

/// The record with the default number of replicas, if it has fewer only because the cluster was small at its creation.
pub(crate) fn grown(record: &KeyspaceRecord) -> Option<KeyspaceRecord> {
    let mut settings = record.settings.as_ref().filter(|settings| settings.has_chosen_replicas == Some(false))?.clone();
    settings.replicas = Some(REPLICAS_DEFAULT);
    settings.has_chosen_replicas = None;
    Some(KeyspaceRecord { settings: Some(settings), ..record.clone() })
}

/// Whether the server's `--backup-url` covers the keyspace. That store may be outside the zones of a restricted one.
pub(crate) fn is_in_cluster_backup(record: &KeyspaceRecord) -> bool {
    zones(record).is_empty()
}

pub(crate) fn allows_zone(record: &KeyspaceRecord, zone: &str) -> bool {
    zones(record).is_empty() || zones(record).iter().any(|allowed| allowed == zone)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quorate_v1::ZoneList;
    use std::assert_matches;

    fn settings(change: impl FnOnce(&mut KeyspaceSettings)) -> KeyspaceSettings {
        let mut settings = KeyspaceSettings::default();
        change(&mut settings);
        settings
    }

    fn zone_list(names: &[&str]) -> Option<ZoneList> {
        let mut zones = ZoneList::default();
        zones.names = names.iter().map(|name| (*name).to_owned()).collect();
        Some(zones)
    }

    #[test]
    fn names_are_dns_labels() {
        for name in ["a", "0", "team-1", &"a".repeat(63)] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for name in ["", "A", "a.b", "a_b", "-a", "a-", "../a", "é", &"a".repeat(64)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn an_update_changes_only_the_fields_that_it_has() {
        let first = settings(|it| {
            it.zones = zone_list(&["b", "a", "b"]);
            it.quota_bytes = Some(1 << 30);
            it.retention_seconds = Some(60);
        });
        let old = merge(&defaults(9), first).unwrap();
        assert_eq!((old.replicas, &old.zones), (Some(3), &zone_list(&["a", "b"])));
        assert_eq!(merge(&old, KeyspaceSettings::default()).as_ref(), Ok(&old));
        let update = settings(|it| (it.zones, it.retention_revisions) = (zone_list(&[]), Some(5)));
        let expected =
            settings(|it| (it.replicas, it.quota_bytes, it.retention_revisions) = (Some(3), Some(1 << 30), Some(5)));
        assert_eq!(merge(&old, update), Ok(expected));
    }

    #[test]
    fn invalid_settings_are_rejected() {
        for update in [
            settings(|it| it.replicas = Some(0)),
            settings(|it| it.replicas = Some(8)),
            settings(|it| it.weight = Some(1001)),
            settings(|it| it.leader_zone = Some("a\n".into())),
            settings(|it| {
                it.zones = zone_list(&["a"]);
                it.leader_zone = Some("b".into());
            }),
            settings(|it| it.zones = zone_list(&[""])),
            settings(|it| it.quota_bytes = Some(2)),
            settings(|it| it.quota_bytes = Some(u64::MAX)),
            settings(|it| it.retention_seconds = Some(u64::MAX)),
            settings(|it| (it.retention_seconds, it.retention_revisions) = (Some(1), Some(1))),
        ] {
            assert_matches!(merge(&defaults(3), update.clone()), Err(KeyspaceError::Invalid(_)), "{update:?}");
        }
    }
}
