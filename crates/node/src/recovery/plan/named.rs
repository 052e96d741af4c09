//! Plans the recovery of a named keyspace. Its survivor is always a replica that the surviving catalog lists.

use super::default::DefaultOutcome;
use super::quorum::{Need, check_quorum, is_majority, possible_loss, voters};
use super::split_brain::{CANNOT_KEEP_HISTORY, CHOOSE_A_SIDE, Keep};
use super::{Plan, first_revision, new_entry, survivor_choice};
use crate::fleet::KeyspaceError;
use crate::fleet::survey::Survey;
use crate::recovery::picture::{Kin, Picture, View};
use crate::recovery::sides::Side;
use crate::timeline::history::recency;
use crate::timeline::relation::{Relation, relation};
use quorate_core::Revision;
use quorate_proto::fleet_v1::{KeyspaceRecord, Replica, ReplicaReport};
use quorate_proto::quorate_v1::KeyspaceRecovery;
use quorate_storage::{bump_amount, bump_to};

const NO_LISTED_REPLICA: &str = "the cluster that stays has no intact replica of that side; keep the other, and \
                                 get this one back with `quorate trash restore`";

pub(super) struct NamedPlanner<'a> {
    pub picture: &'a Picture,
    pub default_kin: &'a Kin<'a>,
    pub default: DefaultOutcome<'a>,
    /// The view with the catalog that the cluster continues with.
    pub newest: &'a View,
    pub survey: &'a Survey,
    pub keep: Keep<'a>,
    pub now_ms: u64,
}

impl NamedPlanner<'_> {
    pub fn plan(&self, plan: &mut Plan, record: &KeyspaceRecord) -> Result<(), KeyspaceError> {
        let kin = self.picture.named_kin(self.default_kin, plan.newest, &record.name, record.id);
        let mut entry = new_entry(&record.name);
        let need = self.need(plan, record, &kin, &mut entry)?;
        if need != Need::Nothing && self.default == DefaultOutcome::Blocked {
            plan.block(entry, "the default keyspace has to be recovered first");
            return Ok(());
        }
        match need {
            Need::Nothing => plan.response.keyspaces.extend(entry.keeps_history.then_some(entry)),
            Need::Blocked(obstacle) => self.block(plan, record, entry, obstacle),
            Need::Recovery(survivor) => self.recover(plan, record, &kin, entry, &survivor),
        }
        Ok(())
    }

    fn need(
        &self,
        plan: &mut Plan,
        record: &KeyspaceRecord,
        kin: &Kin,
        entry: &mut KeyspaceRecovery,
    ) -> Result<Need, KeyspaceError> {
        let sides = kin.sides();
        if sides.len() > 1 {
            let Some(kept) = self.keep.choose_side(kin, &sides, self.implied_side(kin, &sides), entry)? else {
                return Ok(Need::Blocked(CHOOSE_A_SIDE.into()));
            };
            plan.ends_split_brain = true;
            if self.dismiss_rivals(plan, record, kin, kept, entry) {
                return Ok(Need::Nothing);
            }
            if self.keep.keeps_history {
                return Ok(Need::Blocked(CANNOT_KEEP_HISTORY.into()));
            }
            let Some(survivor) = self.best_listed(record, kin, kept) else {
                return Ok(Need::Blocked(NO_LISTED_REPLICA.into()));
            };
            return Ok(Need::Recovery(survivor));
        }
        // The side went on under a catalog that the cluster does not continue, so a quorum does not help it.
        if let [side] = &sides[..]
            && record.is_ready
            && (self.depends_on_leaving_members(kin, side) || self.has_left_listed_replica_behind(kin, side))
            && let Some(survivor) = self.best_listed(record, kin, side)
        {
            return Ok(Need::Recovery(survivor));
        }
        Ok(check_quorum(plan, record, self.survey))
    }

    /// Lets the `kept` side go on as it is, if the catalog can drop its rivals and no watcher has to start again.
    fn dismiss_rivals(
        &self,
        plan: &mut Plan,
        record: &KeyspaceRecord,
        kin: &Kin,
        kept: &Side,
        entry: &mut KeyspaceRecovery,
    ) -> bool {
        let listed_id = |position: usize| {
            let (holder, replica) = kin.holders[position];
            let is_listed = record.replicas.iter().any(|listed| listed.id == replica.id);
            (is_listed && holder.standing.cluster_id == self.newest.standing.cluster_id).then_some(replica.id)
        };
        let stays = |position: &usize| {
            let (holder, replica) = kin.holders[*position];
            holder.has_answered && self.newest.includes(holder) && !self.newest.has_given_up(replica)
        };
        let staying: Vec<u32> = kept.iter().copied().filter(stays).filter_map(listed_id).collect();
        let has_quorum = is_majority(voters(record).filter(|voter| staying.contains(&voter.id)).count(), record);
        let dismissed: Vec<u32> = kin.rivals_of(kept).filter_map(listed_id).collect();
        let is_wanted = self.keep.keeps_history || kin.has_compacted_past_rivals(kept);
        // A rival that is not listed leaves once its member has taken the kept side's catalog.
        let ends_rivalry = match self.default {
            DefaultOutcome::Kept(_) => true,
            DefaultOutcome::OneTimeline(_) => !dismissed.is_empty(),
            DefaultOutcome::Blocked => false,
        };
        entry.keeps_history = is_wanted && ends_rivalry && has_quorum && kin.is_serving(kept);
        if entry.keeps_history {
            let (holder, replica) = kin.holders[kept[0]];
            entry.source.clone_from(&holder.member.name);
            entry.revision = kin.family.replicas[kept[0]].standing.revision;
            entry.keys = replica.keys;
            plan.dismissed_replica_ids.extend(dismissed);
        }
        entry.keeps_history
    }

    /// The operator's choice for the default keyspace also decides here, if those members hold exactly one side.
    fn implied_side(&self, kin: &Kin, sides: &[Side]) -> Option<usize> {
        let DefaultOutcome::Kept(kept) = self.default else { return None };
        let is_on_kept_member = |replica: &usize| {
            let (holder, _) = kin.holders[*replica];
            kept.iter().any(|position| std::ptr::eq(&self.picture.views[*position], holder))
        };
        let held: Vec<usize> = (0..sides.len()).filter(|side| sides[*side].iter().any(is_on_kept_member)).collect();
        if let [only] = held[..] { Some(only) } else { None }
    }

    /// Whether `side` has no majority without the members that have no place in the cluster that continues.
    fn depends_on_leaving_members(&self, kin: &Kin, side: &Side) -> bool {
        let is_leaving = |holder: &&View| {
            holder.has_answered
                && !self.newest.includes(holder)
                && relation(&self.newest.standing, &holder.standing) != Relation::Same
        };
        let leaving = side.iter().map(|replica| kin.holders[*replica].0).filter(is_leaving);
        leaving.count() * 2 >= side.len()
    }

    /// Whether a listed replica waits for the recovery that began `side`, although the catalog does not record it.
    fn has_left_listed_replica_behind(&self, kin: &Kin, side: &Side) -> bool {
        kin.holders.iter().enumerate().any(|(position, (holder, replica))| {
            let is_listed = holder.has_answered && self.newest.includes(holder) && !self.newest.has_given_up(replica);
            is_listed && kin.family.relation(side[0], position) == Relation::Superseded
        })
    }

    /// The best replica of `side` that the catalog can make the survivor.
    fn best_listed(&self, record: &KeyspaceRecord, kin: &Kin, side: &Side) -> Option<Replica> {
        let is_readable =
            |replica: &&Replica| self.survey.report(replica).is_some_and(|report| report.last_log.is_some());
        side.iter()
            .map(|replica| kin.holders[*replica])
            .filter(|(holder, _)| holder.standing.cluster_id == self.newest.standing.cluster_id)
            .filter_map(|(_, replica)| record.replicas.iter().find(|listed| listed.id == replica.id))
            .find(is_readable)
            .copied()
    }

    fn block(&self, plan: &mut Plan, record: &KeyspaceRecord, entry: KeyspaceRecovery, mut obstacle: String) {
        // Which archive is the cluster's own is clear only once the split brain has ended.
        if matches!(self.default, DefaultOutcome::Kept(_)) && plan.without_survivor.contains(&record.id) {
            obstacle.push_str(". With a continuous backup, first run `quorate recover` once more");
        }
        plan.block(entry, obstacle);
    }

    fn recover(
        &self,
        plan: &mut Plan,
        record: &KeyspaceRecord,
        kin: &Kin,
        mut entry: KeyspaceRecovery,
        survivor: &Replica,
    ) {
        let report = self.survey.report(survivor).cloned().unwrap_or_default();
        entry.source = self.survey.name(survivor.member_id);
        entry.revision = report.revision;
        entry.keys = report.keys;
        if report.failure.is_empty() {
            entry.warnings.extend(possible_loss(record, self.survey, report.revision));
        } else {
            entry.warnings.push(format!("that replica may lack any number of acknowledged writes: {}", report.failure));
        }
        let bump = bump_to(first_revision(highest_revision(record, kin, &report), self.now_ms));
        plan.choices.push(survivor_choice(record, survivor.id, report.last_log.unwrap_or_default(), bump));
        plan.response.keyspaces.push(entry);
    }
}

/// The highest revision among `kin`, raised by the bump of the previous recovery if the `survivor` has missed that.
///
/// A stopped replica is not among `kin`, and does not know its revision. If it is the survivor, it adds the missed bumps
/// to its revision itself; see [`bump_for`](crate::fleet::recovered::bump_for).
fn highest_revision(record: &KeyspaceRecord, kin: &Kin, survivor: &ReplicaReport) -> i64 {
    let seen = kin.family.replicas.iter().map(|replica| replica.standing.revision).max().unwrap_or(0);
    let Some(missed) = record.recovery.filter(|previous| recency(survivor.last_log) < recency(previous.start)) else {
        return seen;
    };
    seen.saturating_add_unsigned(bump_amount(Revision::new(seen), missed.revision_bump))
}
