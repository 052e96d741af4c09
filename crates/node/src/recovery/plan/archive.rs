//! Amends a [`Plan`] with what the cluster's own archive has. Pure.

use super::{Plan, Take, blocked, first_revision, new_entry, survivor_choice};
use crate::common::keyspace_kind::KeyspaceKind;
use crate::fleet::{DEFAULT_KEYSPACE, settings};
use crate::recovery::picture::{Picture, View};
use crate::snapshot::archive_reader::{ArchivedHistory, ArchivedKeyspace};
use crate::timeline::history::recency;
use crate::timeline::relation::{Relation, relation};
use quorate_core::{Revision, Term};
use quorate_proto::fleet_v1::{KeyspaceRecord, LogPosition, SurvivorChoice};
use quorate_proto::quorate_v1::KeyspaceRecovery;
use quorate_storage::{bump_amount, bump_to};

pub(in crate::recovery) const HOW_TO_GET: &str =
    "see `quorate backup list`, and copy what you need to a new keyspace with `quorate keyspace restore`";

/// The end of an archived log, whose term may be unknown.
pub(in crate::recovery) type End = (Option<Term>, u64);

pub(super) fn entry_from(history: &ArchivedHistory, keyspace: &ArchivedKeyspace) -> KeyspaceRecovery {
    let mut entry = new_entry(&keyspace.name);
    entry.source = format!("the backup (timeline {})", keyspace.timeline);
    entry.is_from_backup = true;
    entry.revision = keyspace.revision.get();
    entry
        .warnings
        .push(format!("writes after revision {} are left out if they did not reach the backup", entry.revision));
    entry.warnings.extend(history.problems.get(&keyspace.name).cloned());
    entry
}

pub(super) fn highest_revision(history: &ArchivedHistory, name: &str) -> i64 {
    history.highest_revisions.get(name).map_or(0, |revision| revision.get())
}

impl Plan {
    /// Blocks the keyspaces that were created or deleted after the survivors last heard from a leader.
    pub fn compare_catalogs(&mut self, picture: &Picture, history: &ArchivedHistory) {
        let newest = &picture.views[self.newest];
        // In a split brain, the archive may be the other side's.
        let is_split = self.ends_split_brain || self.response.keyspaces.iter().any(|entry| !entry.sides.is_empty());
        for (name, id) in &history.deleted {
            let Some(record) = newest.catalog.find(name).filter(|record| record.id == id.get()) else { continue };
            // A repeated command finds the default keyspace recovered, and must still leave this one alone.
            let is_planned = self.response.keyspaces.iter().any(|entry| entry.name == *name);
            if !is_split && (self.survivor.is_some() || is_planned) {
                self.leave_out(record);
                let obstacle = format!(
                    "the backup shows that it was deleted, which no survivor knows. After the recovery, delete it \
                     again, or bring it back with `quorate keyspace recover {name}`"
                );
                self.response.keyspaces.push(blocked(name, obstacle));
            }
        }
        let relatives = picture.views.iter().filter(|view| view.standing.cluster_id == newest.standing.cluster_id);
        for (name, id) in &history.existing {
            if relatives.clone().any(|view| view.catalog.has_allocated(id.get())) {
                continue;
            }
            let obstacle = if history.keyspaces.iter().any(|keyspace| keyspace.id == *id) {
                format!(
                    "no survivor knows it, but the backup has it. After the recovery, run `quorate keyspace restore \
                     {name} URL --timeline {} --replicas 1`, and raise that number once there are more members",
                    history.timeline
                )
            } else {
                let problem = history.problems.get(name).map_or("the backup lacks its data", String::as_str);
                format!("no survivor knows it, and {problem}")
            };
            self.response.keyspaces.push(blocked(name, obstacle));
        }
    }

    /// Raises the revisions above the archive's, and says what the recovery does not take from there.
    pub fn note_archive(&mut self, picture: &Picture, history: &ArchivedHistory, now_ms: u64) {
        let catalog = &picture.views[self.newest].catalog;
        self.archive.timeline.clone_from(&history.timeline);
        self.archive.default_revision = highest_revision(history, DEFAULT_KEYSPACE);
        for choice in &mut self.choices {
            let highest = catalog.get(choice.keyspace_id).map_or(0, |record| highest_revision(history, &record.name));
            let planned = bump_amount(Revision::ZERO, choice.revision_bump);
            choice.revision_bump = bump_to(planned.max(first_revision(highest, now_ms)));
        }
        for entry in self.response.keyspaces.iter_mut().filter(|entry| !entry.is_from_backup) {
            let highest = highest_revision(history, &entry.name);
            if !entry.sides.is_empty() && entry.sides.iter().all(|side| side.revision < highest) {
                self.response.warnings.push(format!(
                    "the backup of {} has later writes, up to revision {highest}; {HOW_TO_GET}",
                    entry.name
                ));
            }
            let is_restorable = history.keyspaces.iter().any(|keyspace| keyspace.name == entry.name);
            let may_have_more = !is_restorable || highest > entry.revision;
            let problem = history.problems.get(&entry.name).filter(|_| may_have_more);
            self.response.warnings.extend(problem.map(|problem| format!("keyspace {}: {problem}", entry.name)));
        }
        self.response.warnings.extend(history.warnings.iter().cloned());
    }

    /// The position of the keyspace's entry, if the archive could be its source. In a split brain, the operator chooses.
    pub fn open_entry(&self, picture: &Picture, keyspace: &ArchivedKeyspace) -> Option<usize> {
        let entries = &self.response.keyspaces;
        let id = picture.views[self.newest].catalog.id_of(&keyspace.name);
        let is_same = id.is_some_and(|id| id.get() == keyspace.id.get());
        let has_catalog = entries
            .iter()
            .all(|entry| !KeyspaceKind::of_name(&entry.name).holds_catalog() || entry.obstacle.is_empty());
        entries
            .iter()
            .position(|entry| entry.name == keyspace.name && entry.sides.is_empty())
            .filter(|_| is_same && has_catalog)
    }

    /// Makes the archive the source of the keyspace at `entry`, unless a survivor has as much.
    pub fn prefer_archive(
        &mut self,
        picture: &Picture,
        history: &ArchivedHistory,
        keyspace: &ArchivedKeyspace,
        entry: usize,
        (term, index): End,
    ) {
        let newest = &picture.views[self.newest];
        let is_after = |last: Option<LogPosition>| (term.map_or(recency(last).0, Term::get), index) > recency(last);
        let end = LogPosition { term: term.map_or(0, Term::get), index };
        let id = keyspace.id.get();
        let chosen = self.choices.iter().position(|choice| choice.keyspace_id == id);
        let (view, choice, has_data) = match (newest.catalog.get(id), chosen) {
            (None, _) => {
                let Some(view) = self.survivor else { return };
                let own = &picture.views[view].standing;
                if !own.is_catalog_only && !is_after(own.last_log) {
                    return;
                }
                (view, None, !own.is_catalog_only)
            }
            (Some(record), Some(position)) => {
                let choice = &mut self.choices[position];
                let holds = |view: &View| {
                    is_member(newest, view)
                        && record
                            .replicas
                            .iter()
                            .any(|replica| replica.id == choice.replica_id && replica.member_id == view.member.id)
                };
                let Some(view) = picture.views.iter().position(holds).filter(|_| is_after(choice.last_log)) else {
                    return;
                };
                let last = choice.last_log.unwrap_or_default();
                choice.last_log = Some(LogPosition { term: last.term.max(end.term), index: last.index.max(index) });
                (view, chosen, true)
            }
            (Some(record), None) => {
                let Some(view) = self.host_for(picture, record).filter(|_| self.without_survivor.contains(&id)) else {
                    return;
                };
                let member_id = picture.views[view].member.id;
                self.choices.push(SurvivorChoice { member_id, ..survivor_choice(record, 0, end, 0) });
                (view, Some(self.choices.len() - 1), false)
            }
        };
        let before = std::mem::replace(&mut self.response.keyspaces[entry], entry_from(history, keyspace));
        self.archive.takes.push(Take { archived_id: id, entry, view, choice, fallback: has_data.then_some(before) });
    }

    /// The position of the view whose member gets the first replica of a keyspace without a survivor.
    pub fn host_for(&self, picture: &Picture, record: &KeyspaceRecord) -> Option<usize> {
        let newest = &picture.views[self.newest];
        let allowed = picture.views.iter().enumerate().filter(|(_, view)| {
            is_member(newest, view)
                && view.report.as_ref().is_some_and(|report| settings::allows_zone(record, &report.zone))
        });
        let best = allowed.min_by_key(|(position, view)| {
            let has_failed_replica = record.replicas.iter().any(|replica| replica.member_id == view.member.id);
            let takes = self.archive.takes.iter().filter(|take| take.view == *position).count();
            (has_failed_replica, newest.catalog.is_draining(view.member.id), takes)
        });
        best.map(|(position, _)| position)
    }
}

fn is_member(newest: &View, view: &View) -> bool {
    view.has_answered && newest.includes(view) && relation(&newest.standing, &view.standing) != Relation::Unrelated
}
