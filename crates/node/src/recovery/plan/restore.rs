//! Plans `quorate recover --from`, which restores an earlier cluster into a new one that is running. Pure.
//!
//! The default keyspace's fork and the catalog record what has been restored, so a repeated command does only the rest.

use super::archive::{entry_from, highest_revision};
use super::{Plan, Take, blocked, first_revision, survivor_choice};
use crate::common::keyspace_kind::KeyspaceKind;
use crate::fleet::{DEFAULT_KEYSPACE, KeyspaceError, check_keyspace_name};
use crate::recovery::picture::Picture;
use crate::snapshot::archive_reader::{ArchivedHistory, ArchivedKeyspace};
use crate::timeline::history::{self, recency};
use prost::Message;
use quorate_proto::fleet_v1::{KeyspaceRecord, LogPosition, SurvivorChoice};
use quorate_proto::quorate_v1::{KeyspaceRecovery, KeyspaceSettings};
use quorate_storage::bump_to;

/// The timeline of the archive that the default keyspace was last restored from.
pub(in crate::recovery) fn restored_timeline<'a>(picture: &'a Picture, plan: &Plan) -> Option<&'a str> {
    let forks = history::of(&picture.views[plan.newest].standing).forks.iter();
    forks.map(|fork| fork.restored_timeline.as_str()).rfind(|timeline| !timeline.is_empty())
}

/// `usual` is the plan without the archive. `is_named` says whether the operator named the timeline.
pub(in crate::recovery) fn plan_restore(
    picture: &Picture,
    usual: &Plan,
    history: &ArchivedHistory,
    is_named: bool,
    now_ms: u64,
) -> Result<Plan, KeyspaceError> {
    let mut plan = Plan { newest: usual.newest, ..Plan::default() };
    let has_default = restored_timeline(picture, usual) == Some(history.timeline.as_str());
    // Keyspaces that were deleted since must not come back.
    if has_default && history.is_retired && !is_named {
        return Ok(plan);
    }
    if let Some(silent) = usual.response.unreachable_members.first() {
        return Err(KeyspaceError::Placement(format!(
            "--from needs all members, and {silent} does not respond; start or remove it"
        )));
    }
    if usual.response.keyspaces.iter().any(|entry| !entry.sides.is_empty()) {
        return Err(KeyspaceError::Invalid(
            "the cluster has a split brain; run `quorate recover` without --from first".into(),
        ));
    }
    plan.response.restored_timeline.clone_from(&history.timeline);
    plan.archive.timeline.clone_from(&history.timeline);
    plan.response.warnings.clone_from(&history.warnings);
    for keyspace in &history.keyspaces {
        if KeyspaceKind::of_name(&keyspace.name).is_in_catalog() {
            plan.restore_named(picture, usual, history, keyspace, now_ms)?;
        } else if !has_default {
            plan.restore_default(picture, history, keyspace, is_named)?;
        }
    }
    for (name, problem) in &history.problems {
        let exists = picture.views[plan.newest].catalog.find(name).is_some();
        if !exists && history.keyspaces.iter().all(|keyspace| keyspace.name != *name) {
            let mut obstacle = problem.clone();
            if KeyspaceKind::of_name(name).is_in_catalog() {
                obstacle.push_str(". To finish without its data, create it again and repeat the command");
            }
            plan.response.keyspaces.push(blocked(name, obstacle));
        }
    }
    Ok(plan)
}

impl Plan {
    fn restore_default(
        &mut self,
        picture: &Picture,
        history: &ArchivedHistory,
        keyspace: &ArchivedKeyspace,
        is_named: bool,
    ) -> Result<(), KeyspaceError> {
        let views = &picture.views;
        let side = picture.default_kin().sides().swap_remove(0);
        let keys = side.iter().map(|position| views[*position].default.keys).max().unwrap_or(0);
        if keys > 0 && !is_named {
            return Err(KeyspaceError::Invalid(format!(
                "the default keyspace is not empty (keys: {keys}); to move it to the trash and restore the backup, add \
                 --keep {}",
                history.timeline
            )));
        }
        let intact = side.into_iter().filter(|position| views[*position].is_intact());
        let view = intact.max_by_key(|position| {
            let standing = &views[*position].standing;
            (!standing.is_catalog_only, recency(standing.last_log))
        });
        let view = view.ok_or_else(|| KeyspaceError::Placement("the members have not formed a cluster yet".into()))?;
        let mut entry = entry_from(history, keyspace);
        entry.warnings.push(format!(
            "the backup's users and keys replace the present ones (keys: {keys}), which go to the trash"
        ));
        self.survivor = Some(view);
        self.ends_split_brain = true;
        self.archive.default_revision = highest_revision(history, DEFAULT_KEYSPACE);
        self.add_take(keyspace, entry, view, None);
        Ok(())
    }

    fn restore_named(
        &mut self,
        picture: &Picture,
        usual: &Plan,
        history: &ArchivedHistory,
        keyspace: &ArchivedKeyspace,
        now_ms: u64,
    ) -> Result<(), KeyspaceError> {
        let name = &keyspace.name;
        check_keyspace_name(name)?;
        let existing = picture.views[self.newest].catalog.find(name);
        if let Some(record) = existing {
            let is_resumed = self.survivor.is_none() && record.recovery.is_some_and(|recovery| recovery.is_restore);
            if !is_resumed {
                let obstacle = "a keyspace with this name exists; delete it and run the command again, or restore the \
                                backup under another name with `quorate keyspace restore`";
                self.response.keyspaces.push(blocked(name, obstacle.into()));
                return Ok(());
            }
            if !usual.without_survivor.contains(&record.id) {
                return Ok(());
            }
        }
        let settings = KeyspaceSettings::decode(keyspace.settings.clone())
            .map_err(|error| KeyspaceError::Invalid(format!("the archived settings of keyspace {name:?}: {error}")))?;
        let new = KeyspaceRecord { name: name.clone(), settings: Some(settings), ..KeyspaceRecord::default() };
        let record: &KeyspaceRecord = existing.map_or(&new, AsRef::as_ref);
        let view = self
            .host_for(picture, record)
            .ok_or_else(|| KeyspaceError::Placement(format!("no member can hold keyspace {name:?}")))?;
        let bump = bump_to(first_revision(highest_revision(history, name), now_ms));
        self.choices.push(SurvivorChoice {
            member_id: picture.views[view].member.id,
            is_restore: true,
            new_keyspace: existing.is_none().then(|| new.clone()),
            ..survivor_choice(record, 0, LogPosition::default(), bump)
        });
        self.add_take(keyspace, entry_from(history, keyspace), view, Some(self.choices.len() - 1));
        Ok(())
    }

    fn add_take(&mut self, keyspace: &ArchivedKeyspace, entry: KeyspaceRecovery, view: usize, choice: Option<usize>) {
        let position = self.response.keyspaces.len();
        self.archive.takes.push(Take { archived_id: keyspace.id.get(), entry: position, view, choice, fallback: None });
        self.response.keyspaces.push(entry);
    }
}
