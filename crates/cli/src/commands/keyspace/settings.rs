//! The setting flags of `keyspace create` and `keyspace update`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_client::{KeyspaceOptions, KeyspaceSettings};
use quorate_proto::settings::{WEIGHT_MAX, zone_list};
use quorate_tls::ClientCa;

use crate::error::CliError;
use crate::{go_compat, input};

/// A flag that is absent leaves its setting at the default, or unchanged.
#[derive(Debug, Clone, Args)]
pub struct SettingArgs {
    /// Number of copies, from 1 to 7; a new keyspace gets 3, or one per member until there are 3
    #[arg(long, value_name = "NUMBER")]
    replicas: Option<u32>,

    /// Comma-separated zones in which the data may be stored; "" for all
    #[arg(long, value_name = "ZONES", value_parser = parse_zones)]
    zones: Option<Zones>,

    /// Zone in which the leader should be; "" for any
    #[arg(long, value_name = "ZONE")]
    leader_zone: Option<String>,

    /// Share of a member relative to other busy keyspaces, from 1 (the default) to 1000
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=i64::from(WEIGHT_MAX)))]
    weight: Option<u16>,

    /// Size at which NOSPACE is raised, such as 2GiB or 500MB; 0 for each member's --quota-backend-bytes
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    quota: Option<Size>,

    /// Calls per second that each replica accepts; 0 for no limit
    #[arg(long, value_name = "NUMBER")]
    rate_limit: Option<u32>,

    /// How long to keep history, such as 1h; 0 for each member's --auto-compaction-retention
    #[arg(long, value_name = "DURATION", value_parser = parse_retention)]
    retention: Option<Duration>,

    /// How many revisions of history to keep
    #[arg(long, value_name = "NUMBER", conflicts_with = "retention")]
    retention_revisions: Option<u64>,

    /// Back up continuously to this s3://, gs://, az:// or file:// URL, besides the cluster's backup; "" for none
    #[arg(long, value_name = "URL")]
    backup_url: Option<String>,

    /// File with CAs whose client certificates are accepted for this keyspace only; none to remove them
    #[arg(long, value_name = "FILE")]
    pub(super) client_ca_file: Option<PathBuf>,

    /// Make every attempt to delete the keyspace fail; --protect=false lifts that
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    protect: Option<bool>,

    /// Allow authentication to be off while the default keyspace has it on; --open=false lifts that
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    open: Option<bool>,
}

/// The flags of a command that gives a keyspace its name.
#[derive(Debug, Clone, Args)]
pub struct NewSettingArgs {
    #[command(flatten)]
    pub(super) common: SettingArgs,

    /// Take the name of a deleted keyspace, although its USER@KEYSPACE certificates are then valid in this one
    #[arg(long)]
    reuse_name: bool,
}

impl NewSettingArgs {
    pub fn options(self) -> Result<KeyspaceOptions, CliError> {
        let options = self.common.options()?;
        Ok(if self.reuse_name { options.reuse_name(true) } else { options })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Zones(Vec<String>);

/// Not a plain `u64`, which would be parsed with Go's integer syntax.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Size {
    bytes: u64,
}

impl SettingArgs {
    pub fn options(self) -> Result<KeyspaceOptions, CliError> {
        let mut settings = KeyspaceSettings::default();
        settings.replicas = self.replicas;
        settings.zones = self.zones.map(|Zones(zones)| zone_list(zones));
        settings.leader_zone = self.leader_zone;
        settings.weight = self.weight.map(u32::from);
        settings.quota_bytes = self.quota.map(|quota| quota.bytes);
        settings.requests_per_second = self.rate_limit;
        settings.retention_revisions = self.retention_revisions;
        settings.backup_url = self.backup_url;
        settings.protect = self.protect;
        settings.open = self.open;
        let mut options = KeyspaceOptions::from(settings);
        if let Some(retention) = self.retention {
            options = options.retention(retention);
        }
        Ok(match self.client_ca_file {
            None => options,
            // Not the empty string, so that an unset variable does not lock a tenant out.
            Some(path) if path.as_os_str() == "none" => options.client_ca(""),
            Some(path) => {
                let ca = ClientCa::from_file(input::file_or_stdin(&path));
                options.client_ca(ca.map_err(|error| CliError::usage(format!("--client-ca-file: {error}")))?.pem())
            }
        })
    }
}

/// Only the empty string lifts the restriction, so that `"$A,$B"` with unset variables does not.
fn parse_zones(text: &str) -> Result<Zones, &'static str> {
    if text.is_empty() {
        return Ok(Zones(Vec::new()));
    }
    let zones: Vec<String> = text.split(',').map(|zone| zone.trim().to_owned()).collect();
    if zones.iter().any(String::is_empty) { Err("a zone name is empty") } else { Ok(Zones(zones)) }
}

fn parse_size(text: &str) -> Result<Size, &'static str> {
    quorate_admin::parse_size(text).map(|bytes| Size { bytes })
}

fn parse_retention(text: &str) -> Result<Duration, &'static str> {
    // `parse_duration` reads a negative duration as zero.
    let duration = go_compat::parse_duration(text).ok().filter(|_| !text.starts_with('-'));
    duration.ok_or("expected a duration such as 30m or 72h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_take_decimal_and_binary_units() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("7B", 7),
            ("2GiB", 2 << 30),
            ("2Gi", 2 << 30),
            ("1.5 gib", 3 << 29),
            ("500MB", 500_000_000),
            ("0.0001k", 1),
        ] {
            assert_eq!(parse_size(text), Ok(Size { bytes }), "{text}");
        }
        for text in ["", "GiB", "-1", "1.5", "1,5GB", "1.2.3GB", "2GiBs", "1e9", "20000000TiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_an_empty_list_lifts_the_zone_restriction() {
        assert_eq!(parse_zones(""), Ok(Zones(vec![])));
        assert_eq!(parse_zones("a, b"), Ok(Zones(vec!["a".into(), "b".into()])));
        for text in [",", " ", "a,"] {
            assert!(parse_zones(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_retention_needs_a_unit_and_is_not_negative() {
        assert_eq!(parse_retention("1h30m"), Ok(Duration::from_secs(5400)));
        assert!(parse_retention("1000").is_err());
        assert!(parse_retention("-1h").is_err());
    }
}
