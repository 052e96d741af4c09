//! Plans the recovery of the default keyspace. Its survivor is the best intact replica of the side that stays.

use super::quorum::{Need, check_quorum, possible_loss, survey};
use super::split_brain::{CANNOT_KEEP_HISTORY, CHOOSE_A_SIDE, Keep};
use super::{Plan, new_entry};
use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
use crate::fleet::KeyspaceError;
use crate::fleet::survey::Survey;
use crate::recovery::picture::{Kin, Picture};
use crate::recovery::sides::Side;
use crate::timeline::history::{self, recency};
use quorate_proto::fleet_v1::{KeyspaceRecord, Replica};
use quorate_proto::quorate_v1::KeyspaceRecovery;

const NO_INTACT_COPY: &str = "no member with an intact copy of that data responds; start one, or restore a backup";

/// The side that the cluster continues with.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum DefaultOutcome<'a> {
    /// It is the only one, and has a quorum or is recovered.
    OneTimeline(&'a Side),
    /// The operator has chosen it over its rivals.
    Kept(&'a Side),
    /// None, because the default keyspace cannot be recovered.
    Blocked,
}

pub(super) struct DefaultPlanner<'a> {
    pub picture: &'a Picture,
    pub kin: &'a Kin<'a>,
    pub sides: &'a [Side],
    pub keep: Keep<'a>,
}

impl<'a> DefaultPlanner<'a> {
    pub fn plan(&self, plan: &mut Plan) -> Result<DefaultOutcome<'a>, KeyspaceError> {
        match self.sides {
            [side] => Ok(self.plan_one_timeline(plan, side)),
            _ => self.plan_split_brain(plan),
        }
    }

    fn plan_one_timeline(&self, plan: &mut Plan, side: &'a Side) -> DefaultOutcome<'a> {
        let views = &self.picture.views;
        let survey = survey(&views[newest_of(self.picture, side)], side.iter().map(|position| &views[*position]));
        let record = record_of_default(&survey);
        let need = check_quorum(plan, &record, &survey);
        if need == Need::Nothing {
            return DefaultOutcome::OneTimeline(side);
        }
        let mut entry = new_entry(DEFAULT_KEYSPACE);
        let Some(survivor) = self.best_intact(side) else {
            plan.block(entry, NO_INTACT_COPY);
            return DefaultOutcome::Blocked;
        };
        if let Need::Blocked(obstacle) = need {
            plan.block(entry, obstacle);
            return DefaultOutcome::Blocked;
        }
        self.set_source(&mut entry, survivor);
        let standing = &views[survivor].standing;
        // A catalog-only survivor has a stronger warning, and an interrupted recovery has given this one already.
        if !standing.is_catalog_only && !history::is_forking(standing) {
            entry.warnings.extend(possible_loss(&record, &survey, entry.revision));
        }
        plan.survivor = Some(survivor);
        plan.response.keyspaces.push(entry);
        DefaultOutcome::OneTimeline(side)
    }

    /// The side that stays is recovered even if it has a quorum, because its fork records the choice.
    fn plan_split_brain(&self, plan: &mut Plan) -> Result<DefaultOutcome<'a>, KeyspaceError> {
        let mut entry = new_entry(DEFAULT_KEYSPACE);
        let Some(kept) = self.keep.choose_side(self.kin, self.sides, None, &mut entry)? else {
            plan.block(entry, CHOOSE_A_SIDE);
            return Ok(DefaultOutcome::Blocked);
        };
        plan.ends_split_brain = true;
        let Some(survivor) = self.best_intact(kept) else {
            plan.block(entry, NO_INTACT_COPY);
            return Ok(DefaultOutcome::Blocked);
        };
        let has_every_write = self.kin.is_serving(kept) && self.has_intact_majority(kept);
        if self.keep.keeps_history && !has_every_write {
            plan.block(entry, CANNOT_KEEP_HISTORY);
            return Ok(DefaultOutcome::Blocked);
        }
        entry.keeps_history = has_every_write && (self.keep.keeps_history || self.kin.has_compacted_past_rivals(kept));
        self.set_source(&mut entry, survivor);
        let views = &self.picture.views;
        let losers = self.sides.iter().filter(|side| *side != kept).flatten().map(|position| &views[*position]);
        for outsider in losers.filter(|loser| !views[survivor].includes(loser)) {
            entry.warnings.push(format!(
                "{} is not a member of the side that stays. Without --join, it hands its trash to that side and exits",
                outsider.member.name
            ));
        }
        plan.survivor = Some(survivor);
        plan.response.keyspaces.push(entry);
        Ok(DefaultOutcome::Kept(kept))
    }

    /// Whether a majority of the voters on `side` respond with their data, so that one of them has every committed entry.
    fn has_intact_majority(&self, side: &Side) -> bool {
        let views = &self.picture.views;
        let intact = || side.iter().map(|position| &views[*position]).filter(|view| view.is_intact());
        let voters = || views[newest_of(self.picture, side)].raft_members.iter().filter(|member| member.voter);
        let responding = voters().filter(|voter| intact().any(|view| view.member.id == voter.id.get()));
        responding.count() > voters().count() / 2
    }

    fn best_intact(&self, side: &Side) -> Option<usize> {
        side.iter().copied().find(|position| self.picture.views[*position].is_intact())
    }

    fn set_source(&self, entry: &mut KeyspaceRecovery, survivor: usize) {
        let view = &self.picture.views[survivor];
        entry.source.clone_from(&view.member.name);
        entry.revision = view.standing.revision;
        entry.keys = view.default.keys;
        if view.standing.is_catalog_only {
            entry.warnings.push("all its keys and leases are lost, because only catalog-only members respond".into());
        }
    }
}

/// The position of the view with the latest catalog and membership on `side`, or 0 if none of that side has answered.
pub(super) fn newest_of(picture: &Picture, side: &Side) -> usize {
    let answered = side.iter().copied().filter(|position| picture.views[*position].has_answered);
    answered.max_by_key(|position| recency(picture.views[*position].standing.applied)).unwrap_or(0)
}

/// Describes the default keyspace as the catalog would a named one, so that one rule finds the quorum of both.
fn record_of_default(survey: &Survey) -> KeyspaceRecord {
    let replicas = survey.members.iter().map(|(id, surveyed)| Replica {
        member_id: *id,
        is_joining: surveyed.member.is_learner,
        ..Replica::default()
    });
    KeyspaceRecord {
        name: DEFAULT_KEYSPACE.into(),
        replicas: replicas.collect(),
        is_ready: true,
        ..KeyspaceRecord::default()
    }
}
