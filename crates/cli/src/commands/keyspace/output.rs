//! Prints keyspaces in the simple, JSON or table format.

use std::fmt::Display;
use std::time::Duration;

use indicatif::BinaryBytes;
use quorate_client::{KeyspaceCreateResponse, KeyspaceRestoreResponse, KeyspaceStatus, ReplicaStatus};
use quorate_proto::settings::zones;
use quorate_tls::ClientCa;
use serde_json::{Value, json};

use crate::error::{CliError, Exit};
use crate::go_compat::{duration, human_bytes};
use crate::output::{Format, print_line, printable, table, write};

/// A supported output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Simple,
    Json,
    Table,
}

impl Output {
    pub fn new(format: Format) -> Result<Self, CliError> {
        match format {
            Format::Simple => Ok(Self::Simple),
            Format::Json => Ok(Self::Json),
            Format::Table => Ok(Self::Table),
            Format::Fields | Format::Protobuf => {
                Err(CliError::new(Exit::BadFeature, "--write-out must be simple, json or table"))
            }
        }
    }

    pub(crate) fn created(self, response: &KeyspaceCreateResponse) -> Result<(), CliError> {
        self.new_keyspace(&response.keyspace.clone().unwrap_or_default(), "created", &response.root_password)
    }

    pub fn restored(self, response: &KeyspaceRestoreResponse) -> Result<(), CliError> {
        let keyspace = response.keyspace.clone().unwrap_or_default();
        let auth = if response.has_backup_auth { ". Authentication is on, with the backup's users" } else { "" };
        let event = format!("restored at revision {} (keys: {}){auth}", keyspace.revision, keyspace.keys);
        self.new_keyspace(&keyspace, &event, &response.root_password)
    }

    pub(crate) fn new_keyspace(self, keyspace: &KeyspaceStatus, event: &str, password: &str) -> Result<(), CliError> {
        let password = Some(password).filter(|password| !password.is_empty());
        self.print_new_keyspace(keyspace, event, password).map_err(|error| {
            let name = &keyspace.name;
            match password {
                Some(_) => CliError::failed(format!(
                    "keyspace {name} exists, but its root password could not be printed. Delete it and try again, or \
                     log in with a certificate for root@{name}"
                )),
                None => error,
            }
        })
    }

    fn print_new_keyspace(
        self,
        keyspace: &KeyspaceStatus,
        event: &str,
        password: Option<&str>,
    ) -> Result<(), CliError> {
        if self == Self::Json {
            let mut json = to_json(keyspace);
            json["root_password"] = json!(password);
            return print_line(json);
        }
        print_line(format_args!("Keyspace {} {event}", keyspace.name))?;
        if let Some(password) = password {
            print_line(format_args!("Root password: {password}"))?;
            eprintln!("Store the password now. It cannot be shown again.");
        }
        warn_of_problems(keyspace);
        Ok(())
    }

    pub(crate) fn updated(self, keyspace: &KeyspaceStatus) -> Result<(), CliError> {
        if self == Self::Json {
            return print_line(to_json(keyspace));
        }
        print_line(format_args!("Keyspace {} updated", keyspace.name))?;
        warn_of_problems(keyspace);
        Ok(())
    }

    pub fn list(self, keyspaces: &[KeyspaceStatus]) -> Result<(), CliError> {
        if self == Self::Json {
            return print_line(json!({ "keyspaces": keyspaces.iter().map(to_json).collect::<Value>() }));
        }
        let row = |keyspace: &KeyspaceStatus| {
            let members: Vec<String> = keyspace.replicas.iter().map(member_name).collect();
            let keys = if_reported(keyspace, keyspace.keys);
            let size = if_reported(keyspace, human_bytes(keyspace.size_bytes));
            [keyspace.name.clone(), keyspace.state.clone(), keys, size, members.join(",")]
        };
        self.rows(["name", "state", "keys", "size", "members"], keyspaces.iter().map(row).collect())?;
        keyspaces.iter().for_each(warn_of_problems);
        Ok(())
    }

    pub fn status(self, keyspace: &KeyspaceStatus) -> Result<(), CliError> {
        if self == Self::Json {
            return print_line(to_json(keyspace));
        }
        let state = [
            ("Name", keyspace.name.clone()),
            ("State", keyspace.state.clone()),
            ("Cluster ID", format!("{:x}", keyspace.cluster_id)),
            ("Revision", if_reported(keyspace, keyspace.revision)),
            ("Keys", if_reported(keyspace, keyspace.keys)),
            ("Size", if_reported(keyspace, human_bytes(keyspace.size_bytes))),
            ("On disk", if_reported(keyspace, human_bytes(keyspace.disk_bytes))),
        ];
        let settings = describe_settings(keyspace);
        let problems = problems(keyspace).map(|problem| ("Problem", problem));
        for (label, value) in
            state.into_iter().chain(settings).chain(problems).chain(unmet_leader_zone(keyspace).map(|it| ("Note", it)))
        {
            print_line(format_args!("{:<12}{}", format!("{label}:"), printable(&value)))?;
        }
        print_line("")?;
        let row = |replica: &ReplicaStatus| {
            let role = if replica.is_leaving { format!("{} (leaving)", replica.role) } else { replica.role.clone() };
            let id = format!("{:x}", replica.member_id);
            let revision = replica.revision.to_string();
            let zone = if replica.zone.is_empty() { "-".to_owned() } else { replica.zone.clone() };
            [member_name(replica), id, zone, role, revision, replica.client_urls.join(",")]
        };
        let titles = ["member", "id", "zone", "role", "revision", "client urls"];
        self.rows(titles, keyspace.replicas.iter().map(row).collect())
    }

    pub(crate) fn rows<const N: usize>(self, titles: [&str; N], rows: Vec<[String; N]>) -> Result<(), CliError> {
        let mut rows: Vec<[String; N]> = rows.into_iter().map(|row| row.map(|cell| printable(&cell))).collect();
        if self == Self::Table {
            let mut out = Vec::new();
            table::draw(&titles, &rows, &mut out);
            return write(&out, std::io::stdout().lock());
        }
        rows.insert(0, titles.map(str::to_uppercase));
        let widths: [usize; N] =
            std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default());
        rows.iter().try_for_each(|row| {
            let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
            print_line(cells.join("  ").trim_end())
        })
    }
}

/// A figure that a replica reports, or a dash if none has responded. A zero would make the keyspace look empty.
pub(crate) fn if_reported(keyspace: &KeyspaceStatus, figure: impl Display) -> String {
    if keyspace.revision == 0 { "-".to_owned() } else { figure.to_string() }
}

/// Includes a failing backup, which does not change the keyspace's state.
fn problems(keyspace: &KeyspaceStatus) -> impl Iterator<Item = String> {
    let failing = keyspace.backups.iter().filter(|backup| !backup.error.is_empty());
    keyspace.problems.iter().cloned().chain(failing.map(|backup| format!("the backup is failing: {}", backup.error)))
}

fn warn_of_problems(keyspace: &KeyspaceStatus) {
    problems(keyspace).for_each(|problem| eprintln!("Warning: {}: {}", keyspace.name, printable(&problem)));
    if let Some(note) = unmet_leader_zone(keyspace) {
        eprintln!("Note: {}: {}", keyspace.name, printable(&note));
    }
}

/// The zone is only a preference, so this is not among the keyspace's problems.
fn unmet_leader_zone(keyspace: &KeyspaceStatus) -> Option<String> {
    let zone = keyspace.settings.as_ref()?.leader_zone.as_ref()?;
    let has_there = |role: &str| keyspace.replicas.iter().any(|replica| replica.zone == *zone && replica.role == role);
    if has_there("leader") {
        return None;
    }
    let reason = if has_there("follower") { " yet" } else { ", because the keyspace has no running voter there" };
    Some(format!("the leader is not in {zone}{reason}"))
}

/// A member that has never started has no name.
fn member_name(replica: &ReplicaStatus) -> String {
    if replica.member_name.is_empty() { format!("{:x}", replica.member_id) } else { replica.member_name.clone() }
}

fn describe_settings(keyspace: &KeyspaceStatus) -> [(&'static str, String); 11] {
    let settings = &keyspace.settings.clone().unwrap_or_default();
    let or = |number: u64, text: String, unset: &str| if number == 0 { unset.to_owned() } else { text };
    let replicas = settings.replicas();
    let quota = settings.quota_bytes();
    let rate = settings.requests_per_second();
    let retention = match (settings.retention_seconds(), settings.retention_revisions()) {
        (0, 0) => "member default".to_owned(),
        (0, revisions) => format!("{revisions} revisions"),
        (seconds, _) => duration(Duration::from_secs(seconds)),
    };
    let backup = match (settings.backup_url(), keyspace.backups.len()) {
        ("", 0) if keyspace.leader().is_none() => "unknown without a leader".to_owned(),
        ("", 0) => "none".to_owned(),
        ("", _) => "with the cluster".to_owned(),
        (url, 0 | 1) => url.to_owned(),
        (url, _) => format!("{url}, and with the cluster"),
    };
    let auth = match keyspace.is_auth_enabled {
        Some(true) => "on",
        Some(false) => "off",
        None => "unknown",
    };
    [
        ("Replicas", or(replicas.into(), replicas.to_string(), "default")),
        ("Zones", if zones(settings).is_empty() { "all".to_owned() } else { zones(settings).join(",") }),
        ("Leader", settings.leader_zone.as_ref().map_or("in any zone".into(), |zone| format!("preferably in {zone}"))),
        ("Weight", settings.weight().max(1).to_string()),
        ("Quota", or(quota, BinaryBytes(quota).to_string(), "member default")),
        ("Rate limit", or(rate.into(), format!("{rate}/s per replica"), "none")),
        ("Retention", retention),
        ("Backup", backup),
        ("Protected", if settings.protect() { "yes" } else { "no" }.to_owned()),
        ("Auth", if settings.open() { format!("{auth}, declared open") } else { auth.to_owned() }),
        (
            "Client CA",
            ClientCa::from_pem(settings.client_ca().as_bytes()).map_or("the cluster's".into(), |ca| ca.to_string()),
        ),
    ]
}

/// IDs are hexadecimal strings, as other commands take them.
pub fn to_json(keyspace: &KeyspaceStatus) -> Value {
    let settings = keyspace.settings.clone().unwrap_or_default();
    let replica = |replica: &ReplicaStatus| {
        json!({
            "member_id": format!("{:x}", replica.member_id),
            "member_name": replica.member_name,
            "zone": replica.zone,
            "client_urls": replica.client_urls,
            "role": replica.role,
            "is_leaving": replica.is_leaving,
            "revision": replica.revision,
        })
    };
    let mut described = json!({
        "name": keyspace.name,
        "cluster_id": format!("{:x}", keyspace.cluster_id),
        "state": keyspace.state,
        "auth_enabled": keyspace.is_auth_enabled,
        "problems": problems(keyspace).collect::<Value>(),
        "split_brain": Some(&keyspace.split_brain).filter(|text| !text.is_empty()),
        "revision": keyspace.revision,
        "keys": keyspace.keys,
        "size_bytes": keyspace.size_bytes,
        "disk_bytes": keyspace.disk_bytes,
        "settings": {
            "replicas": settings.replicas(),
            "zones": zones(&settings),
            "leader_zone": settings.leader_zone(),
            "weight": settings.weight().max(1),
            "quota_bytes": settings.quota_bytes(),
            "requests_per_second": settings.requests_per_second(),
            "retention_seconds": settings.retention_seconds(),
            "retention_revisions": settings.retention_revisions(),
            "backup_url": settings.backup_url(),
            "protect": settings.protect(),
            "open": settings.open(),
        },
        "replicas": keyspace.replicas.iter().map(replica).collect::<Value>(),
    });
    if let Some(pem) = settings.client_ca {
        described["settings"]["client_ca"] = pem.into();
    }
    described
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_can_say_that_there_is_no_backup() {
        for (role, expected) in [("leader", "none"), ("unreachable", "unknown without a leader")] {
            let mut keyspace = KeyspaceStatus::default();
            keyspace.replicas = vec![ReplicaStatus::default()];
            keyspace.replicas[0].role = role.into();
            assert!(describe_settings(&keyspace).contains(&("Backup", expected.to_owned())), "{role}");
        }
    }

    #[test]
    fn a_failing_backup_is_a_problem() {
        let mut keyspace = KeyspaceStatus::default();
        keyspace.backups.resize_with(2, Default::default);
        keyspace.backups[1].error = "access denied".into();
        assert_eq!(to_json(&keyspace)["problems"], json!(["the backup is failing: access denied"]));
    }
}
