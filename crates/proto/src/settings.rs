//! The defaults and limits of a keyspace's settings, for the node and for every tool that changes them.
//!
//! Internal: this may change in any release.

use crate::quorate_v1::{KeyspaceSettings, ZoneList};

/// A name must be a DNS label, so that a TLS server name can select it.
pub const KEYSPACE_NAME_BYTES_MAX: usize = 63;
pub const KEYSPACES_MAX: usize = 4096;
pub const REPLICAS_DEFAULT: u32 = 3;
pub const REPLICAS_MAX: u32 = 7;
pub const WEIGHT_MAX: u32 = 1000;
pub const ZONES_MAX: usize = 32;
pub const ZONE_BYTES_MAX: usize = 128;
/// An empty engine already uses a few pages.
pub const QUOTA_BYTES_MIN: u64 = 1 << 20;
/// About 136 years, or more revisions than any keyspace keeps.
pub const RETENTION_MAX: u64 = u32::MAX as u64;
pub const URL_BYTES_MAX: usize = 2048;
/// The `revision_bump` of a restore that derives its revision from the member's clock.
pub const BUMP_BY_CLOCK: u64 = 1 << 63;

/// Takes every setting in the message, with what its absence means. A field that is missing here does not compile.
macro_rules! settings {
    ($($field:ident = $default:expr,)*) => {
        /// Gives every absent setting its default.
        pub fn with_defaults(settings: KeyspaceSettings) -> KeyspaceSettings {
            KeyspaceSettings {
                $($field: settings.$field.or(Some($default)),)*
                has_chosen_replicas: None,
                reuse_name: None,
            }
        }

        /// Applies the fields that `update` has. The result leaves out every setting that is zero, empty or its default.
        pub fn merge(mut old: KeyspaceSettings, mut update: KeyspaceSettings) -> KeyspaceSettings {
            update.zones = update.zones.map(|zones| zone_list(zones.names));
            if update.retention_seconds.or(update.retention_revisions).is_some() {
                old.retention_seconds = None;
                old.retention_revisions = None;
            }
            let has_few_replicas = update.replicas.or(old.replicas).is_some_and(|count| count < REPLICAS_DEFAULT);
            let has_chosen_replicas = if update.replicas.is_some() { Some(true) } else { old.has_chosen_replicas };
            KeyspaceSettings {
                $($field: update.$field.or(old.$field).filter(|value| is_chosen(value, $default)),)*
                has_chosen_replicas: has_chosen_replicas.filter(|_| has_few_replicas),
                reuse_name: None,
            }
        }
    };
}

settings! {
    replicas = 0,
    zones = ZoneList::default(),
    leader_zone = String::new(),
    weight = 1,
    quota_bytes = 0,
    requests_per_second = 0,
    retention_seconds = 0,
    retention_revisions = 0,
    backup_url = String::new(),
    client_ca = String::new(),
    protect = false,
    open = false,
}

fn is_chosen<T: Default + PartialEq>(value: &T, default: T) -> bool {
    *value != default && *value != T::default()
}

/// The zones that a keyspace is restricted to. Empty if all are allowed.
pub fn zones(settings: &KeyspaceSettings) -> &[String] {
    settings.zones.as_ref().map_or(&[], |zones| &zones.names)
}

/// Sorts the names, and drops duplicates.
pub fn zone_list(names: impl IntoIterator<Item = String>) -> ZoneList {
    let names: std::collections::BTreeSet<_> = names.into_iter().collect();
    ZoneList { names: names.into_iter().collect() }
}

pub fn check_name(name: &str) -> Result<(), String> {
    let is_label = (1..=KEYSPACE_NAME_BYTES_MAX).contains(&name.len())
        && name.trim_matches('-') == name
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    if is_label {
        return Ok(());
    }
    Err(format!("a keyspace name must be 1 to {KEYSPACE_NAME_BYTES_MAX} lowercase letters, digits and inner hyphens"))
}
