//! Hides what a status says about a keyspace's name and data.

use crate::common::keyspace_kind::KeyspaceKind;
use quorate_proto::quorate_v1::KeyspaceStatus;
use quorate_proto::state::SPLIT_BRAIN;

/// Keeps only what a health check needs, for a caller who may not list the keyspaces.
pub(crate) fn redact(status: KeyspaceStatus) -> KeyspaceStatus {
    const HIDDEN: &str = "a user with the root role can see the cause";
    let mut redacted = KeyspaceStatus::default();
    redacted.is_redacted = true;
    redacted.is_auth_enabled = status.is_auth_enabled;
    redacted.settings.get_or_insert_default().open = status.settings.as_ref().and_then(|settings| settings.open);
    redacted.name = status.name;
    redacted.state = status.state;
    redacted.problems = status.problems;
    if !status.split_brain.is_empty() {
        redacted.split_brain =
            format!("{SPLIT_BRAIN} a user with the root role can see its sides with `quorate recover --dry-run`");
        redacted.problems[0].clone_from(&redacted.split_brain);
    }
    redacted.history_id = status.history_id;
    redacted.trash_entries = status.trash_entries;
    redacted.client_ca_not_after = status.client_ca_not_after;
    redacted.quota_permille = status.quota_permille;
    redacted.pending_promotions = status.pending_promotions;
    redacted.limits = status.limits;
    for usage in &mut redacted.limits {
        usage.hide_amount();
    }
    redacted.alarms = status.alarms;
    redacted.backups = status.backups;
    redacted.replicas = status.replicas;
    redacted.replicas.iter_mut().for_each(|replica| replica.revision = 0);
    // The zones decide whether the cluster's backup covers the keyspace.
    redacted.settings.get_or_insert_default().zones = status.settings.and_then(|settings| settings.zones);
    if KeyspaceKind::of_name(&redacted.name).is_in_catalog() {
        redacted.name = format!("#{:x}", status.cluster_id);
        // The problems, apart from alarms, and a backup's error can name the keyspace or its URL.
        let others = redacted.problems_besides_alarms().len();
        redacted.problems.splice(..others, (others > 0).then(|| HIDDEN.to_owned()));
        for backup in redacted.backups.iter_mut().filter(|backup| !backup.error.is_empty()) {
            HIDDEN.clone_into(&mut backup.error);
        }
    }
    redacted
}
