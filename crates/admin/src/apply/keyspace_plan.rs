//! Plans the creation, settings and deletion of keyspaces. Does no I/O.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use quorate_client::{KeyspaceSettings, KeyspaceStatus};
use quorate_proto::settings::{REPLICAS_DEFAULT, merge, with_defaults, zones};

use super::change::{Action, Change, Kind};
use super::desired::Keyspace;
use super::observe::is_unused;
use super::step::{Operation, Steps};
use super::text::{shown, size};
use super::{DEFAULT_KEYSPACE, Error, Prune};

/// What the plan of a keyspace depends on in the rest of the cluster.
pub(super) struct Surroundings {
    pub members: usize,
    /// The zone of each member, if all are known and they are needed.
    pub zones: Option<Vec<String>>,
    /// Whether the default keyspace has authentication on once its own steps are done.
    pub is_auth_on: bool,
    /// Whether a certificate is how the caller logs in, which shows that `root@KEYSPACE` can too.
    pub uses_certificates: bool,
    /// Whether this run turns authentication on in the default keyspace.
    pub is_enabling: bool,
    /// Whether the caller has root's certificate, and so manages locked keyspaces while the default one is open.
    pub has_root_certificate: bool,
}

fn change(action: Action, name: &str, detail: String) -> Change {
    Change { action, kind: Kind::Keyspace, keyspace: name.to_owned(), name: name.to_owned(), detail }
}

/// Plans a new keyspace, and returns whether it starts with authentication on.
pub(super) fn create<'a>(keyspace: &'a Keyspace, cluster: &Surroundings, steps: &mut Steps<'a>) -> Result<bool, Error> {
    let Keyspace { name, scope, .. } = keyspace;
    let mut settings = keyspace.settings.clone();
    settings.open = (cluster.is_auth_on && scope.auth == Some(false)).then_some(true);
    let must_start_locked = cluster.is_auth_on && !settings.open();
    let replicas = settings.replicas.unwrap_or(REPLICAS_DEFAULT.min(cluster.members as u32));
    check_placement(name, replicas, zones(&settings), cluster)?;
    check_leader_zone(keyspace, cluster)?;
    // With a password, the keyspace is protected from its first moment.
    let root_password = scope.root_password().filter(|_| cluster.is_auth_on || scope.auth == Some(true));
    if must_start_locked && root_password.is_none() && scope.root_certificate.is_none() {
        // The server generates a password, which a run must not print and has nowhere to store.
        if scope.needs_login(true) || !cluster.uses_certificates {
            return Err(Error::Refused(format!(
                "keyspace {name} would start with authentication on and no way to log in; declare its user root with \
                 a password, or give root-cert-file and root-key-file"
            )));
        }
        steps
            .notes
            .push(format!("keyspace {name}: log in with the certificate from `quorate cert client root@{name}`"));
    }
    let is_auth_on = must_start_locked || root_password.is_some();
    let declared = described(&settings).into_iter().filter_map(|(key, value)| Some(format!("{key} {}", value?)));
    let detail: Vec<String> = declared.chain(is_auth_on.then(|| "authentication on".to_owned())).collect();
    steps.push(change(Action::Create, name, detail.join(", ")), Operation::CreateKeyspace { settings, root_password });
    Ok(is_auth_on)
}

pub(super) fn update<'a>(
    keyspace: &'a Keyspace,
    status: &KeyspaceStatus,
    cluster: &Surroundings,
    steps: &mut Steps<'a>,
) -> Result<(), Error> {
    let current = with_defaults(status.settings.clone().unwrap_or_default());
    let merged = with_defaults(merge(current.clone(), keyspace.settings.clone()));
    if merged.replicas > current.replicas || merged.zones != current.zones {
        check_placement(&keyspace.name, merged.replicas(), zones(&merged), cluster)?;
    }
    // Only a run that leaves the keyspace open beside a locked default one declares that. So a file that was applied by
    // version 0.4.0, which lacks the setting, needs no change during an upgrade.
    let mut settings = keyspace.settings.clone();
    let creates_mixed_state = cluster.is_auth_on && (cluster.is_enabling || status.is_locked());
    settings.open = (creates_mixed_state && keyspace.scope.auth == Some(false)).then_some(true);
    let mut differences = Vec::new();
    for ((key, new), (_, old)) in described(&settings).into_iter().zip(described(&current)) {
        differences
            .extend(old.zip(new).filter(|(old, new)| old != new).map(|(old, new)| format!("{key} {old} -> {new}")));
    }
    if !differences.is_empty() {
        check_leader_zone(keyspace, cluster)?;
        steps.push(
            change(Action::Update, &keyspace.name, differences.join(", ")),
            Operation::UpdateKeyspace { scope: &keyspace.scope, settings },
        );
    }
    Ok(())
}

/// Plans the deletion of undeclared keyspaces.
///
/// A misspelled name or a wrong file looks just like a keyspace that was removed on purpose, so deleting data takes a
/// second mention of the name.
pub(super) fn delete(
    declared: &[Keyspace],
    existing: &[KeyspaceStatus],
    prune: &Prune,
    cluster: &Surroundings,
    steps: &mut Steps<'_>,
) -> Result<(), Error> {
    let mut refusals = Vec::new();
    for status in existing {
        let KeyspaceStatus { name, keys, revision, state, .. } = status;
        if name == DEFAULT_KEYSPACE || declared.iter().any(|keyspace| keyspace.name == *name) {
            continue;
        }
        let may_hold_data = prune.data_of.contains(name);
        if !prune.keyspaces {
            steps.keep(&change(Action::Delete, name, String::new()));
        } else if status.settings.as_ref().is_some_and(KeyspaceSettings::protect) {
            refusals.push(format!(
                "keyspace {name} is not declared, but is protected; declare it, or first apply it with `protect: false`"
            ));
        } else if status.is_locked() && !cluster.is_auth_on && !cluster.has_root_certificate {
            refusals.push(format!(
                "keyspace {name} is not declared, but has authentication on while the default keyspace does not; \
                 declare it, or delete it as its own root with `quorate keyspace delete {name} --user root`"
            ));
        } else if may_hold_data || is_unused(status) {
            steps.push(
                change(Action::Delete, name, format!("keys {keys}")),
                Operation::DeleteKeyspace { may_hold_data },
            );
        } else {
            refusals.push(format!(
                "keyspace {name} is not declared, but may hold data ({state}, keys {keys}, revision {revision}); \
                 declare it, or add --delete-data {name}"
            ));
        }
    }
    if refusals.is_empty() { Ok(()) } else { Err(Error::Refused(refusals.join("\n"))) }
}

fn check_leader_zone(keyspace: &Keyspace, cluster: &Surroundings) -> Result<(), Error> {
    let zone = keyspace.settings.leader_zone.as_deref().unwrap_or_default();
    if !zone.is_empty() && cluster.zones.as_ref().is_some_and(|zones| zones.iter().all(|known| known != zone)) {
        return Err(Error::Refused(format!(
            "keyspace {} has leader-zone {zone:?}, but no member is there",
            keyspace.name
        )));
    }
    Ok(())
}

/// Only the server knows which members are up and have room, so it may still refuse the step.
fn check_placement(name: &str, replicas: u32, zones: &[String], cluster: &Surroundings) -> Result<(), Error> {
    let (members, place) = match &cluster.zones {
        Some(known) if !zones.is_empty() => (known.iter().filter(|zone| zones.contains(zone)).count(), " in its zones"),
        Some(_) | None => (cluster.members, ""),
    };
    if replicas as usize > members {
        return Err(Error::Refused(format!(
            "keyspace {name} needs {replicas} members for its replicas, and the cluster has {members}{place}"
        )));
    }
    Ok(())
}

/// The key and value of each setting. Two values have the same text exactly if they mean the same.
fn described(settings: &KeyspaceSettings) -> [(&'static str, Option<String>); 11] {
    let KeyspaceSettings {
        replicas,
        zones,
        leader_zone,
        weight,
        quota_bytes,
        requests_per_second,
        backup_url,
        client_ca,
        ..
    } = settings;
    let zones = zones.as_ref().map(|zones| match zones.names.iter().map(shown).collect::<Vec<_>>() {
        names if names.is_empty() => "all".to_owned(),
        names => format!("[{}]", names.join(", ")),
    });
    let retention = match (settings.retention_seconds, settings.retention_revisions) {
        (None, None) => None,
        (Some(seconds @ 1..), _) => Some(humantime::format_duration(Duration::from_secs(seconds)).to_string()),
        (_, Some(revisions @ 1..)) => Some(format!("{revisions} revisions")),
        _ => Some("default".to_owned()),
    };
    [
        ("replicas", replicas.map(|replicas| replicas.to_string())),
        ("zones", zones),
        (
            "leader-zone",
            leader_zone.as_ref().map(|zone| if zone.is_empty() { "any".to_owned() } else { format!("{zone:?}") }),
        ),
        ("weight", weight.map(|weight| weight.to_string())),
        ("quota", quota_bytes.map(|bytes| if bytes == 0 { "default".to_owned() } else { size(bytes) })),
        ("rate-limit", requests_per_second.map(|rate| if rate == 0 { "none".to_owned() } else { rate.to_string() })),
        ("retention", retention),
        ("backup-url", backup_url.as_ref().map(|url| if url.is_empty() { "none".to_owned() } else { shown(url) })),
        ("client-ca", client_ca.as_deref().map(describe_ca)),
        ("protect", settings.protect.map(|protect| protect.to_string())),
        ("open", settings.open.map(|open| open.to_string())),
    ]
}

/// Includes a hash, because two CAs can have the same name and expiry date.
fn describe_ca(pem: &str) -> String {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(pem);
    quorate_tls::ClientCa::from_pem(pem.as_bytes()).map_or("none".to_owned(), |ca| format!("{ca} [{hash:016x}]"))
}
