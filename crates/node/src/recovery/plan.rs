//! Decides what `quorate recover` does to each keyspace. Pure.

use super::archive_plan::ArchivePlan;
use super::named::{Obstacle, choose_survivor, survivor_choice};
use super::picture::{Kin, Picture, View};
use super::sides::{Side, was_kept};
use crate::cluster::Member;
use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
use crate::common::revision_clock::revision_at;
use crate::fleet::KeyspaceError;
use crate::fleet::survey::{Condition, Survey, Surveyed};
use crate::timeline::history::{self, recency};
use crate::timeline::relation::{Relation, is_empty, relation};
use quorate_core::{MemberId, Revision};
use quorate_proto::fleet_v1::{KeyspaceRecord, Replica, ReplicaState, ReplicaView, SurvivorChoice};
use quorate_proto::quorate_v1::{KeyspaceRecovery, RecoverResponse, TimelineSide};
use quorate_storage::{REVISION_BUMP, bump_amount, bump_to};
use sha2::{Digest, Sha256};
use std::time::Duration;

#[derive(Default)]
pub(super) struct Plan {
    pub response: RecoverResponse,
    /// The position of the view whose member begins the default keyspace's new timeline, if that needs one.
    pub survivor: Option<usize>,
    /// The position of the view with the catalog that the cluster continues with.
    pub newest: usize,
    pub choices: Vec<SurvivorChoice>,
    /// Whether an operator has chosen between timelines.
    pub ends_split_brain: bool,
    /// Whether a keyspace may be about to lose or to elect its leader, so that a later picture would differ.
    pub is_unsettled: bool,
    /// The named keyspaces that only lack a survivor.
    pub without_survivor: Vec<u32>,
    pub archive: ArchivePlan,
}

impl Plan {
    /// Adds what depends on the final choice of sources.
    pub fn seal(&mut self) {
        let response = &mut self.response;
        let silent = &response.unreachable_members;
        if !silent.is_empty() && response.keyspaces.iter().any(|entry| entry.obstacle.is_empty()) {
            response.warnings.push(format!(
                "a member that is only cut off looks the same as one that is lost. If clients can still reach {}, this \
                 causes a split brain",
                silent.join(", ")
            ));
        }
        let mut digest = Sha256::new();
        for entry in response.keyspaces.iter().filter(|entry| entry.obstacle.is_empty()) {
            // A side that serves may change its leader, and with that the source.
            let mut sides: Vec<_> = entry.sides.iter().map(|side| (&side.timeline, side.is_kept)).collect();
            sides.sort();
            digest.update(format!("{} {sides:?} {}\n", entry.name, if sides.is_empty() { &entry.source } else { "" }));
        }
        response.plan_id = format!("{:.16x}", digest.finalize());
    }
}

/// The revision at which a keyspace continues, if the highest that is known of it is `known`.
///
/// The bump covers what the lost replicas wrote. The clock covers restores and recoveries that no member here knows.
pub(super) fn first_revision(known: i64, now_ms: u64) -> u64 {
    (known.unsigned_abs() + REVISION_BUMP).max(revision_at(Duration::from_millis(now_ms)))
}

pub(super) fn plan(picture: &Picture, keep: &[String], now_ms: u64) -> Result<Plan, KeyspaceError> {
    let default = picture.default_kin();
    let mut planner = Planner { picture, default: &default, keep, now_ms, plan: Plan::default() };
    let sides = default.sides();
    let kept = planner.plan_default(&sides)?;
    planner.plan.newest = planner.newest(kept.unwrap_or(&sides[0]));
    let newest = &picture.views[planner.plan.newest];
    let related = (0..picture.views.len()).filter(|other| default.family.relation(0, *other) != Relation::Unrelated);
    let survey = survey(newest, related.map(|other| &picture.views[other]));
    let mut records: Vec<_> = newest.catalog.keyspaces().collect();
    records.sort_by_key(|record| &record.name);
    for record in records {
        planner.plan_named(record, &survey, kept.filter(|_| sides.len() > 1), kept.is_some())?;
    }
    planner.warn_of_strangers(newest);
    let answers_at =
        |url: &String| picture.views.iter().any(|view| view.has_answered && view.member.peer_urls.contains(url));
    let silent = survey
        .members
        .values()
        .filter(|surveyed| !surveyed.is_up() && !surveyed.member.peer_urls.iter().any(answers_at));
    planner.finish(silent.map(|surveyed| surveyed.member.name.clone()).collect())
}

/// The reports of those of `views` that are members according to `newest`.
fn survey<'a>(newest: &View, views: impl Iterator<Item = &'a View> + Clone) -> Survey {
    let members = newest.members.iter().map(|address| {
        let is_it =
            |view: &&View| view.member.id == address.id && view.standing.cluster_id == newest.standing.cluster_id;
        let view = views.clone().find(is_it);
        let member = Member {
            id: MemberId::new(address.id),
            name: view.map_or(&address.name, |view| &view.member.name).clone(),
            peer_urls: address.peer_urls.clone(),
            client_urls: Vec::new(),
            is_learner: !newest.raft_members.iter().any(|member| member.id.get() == address.id && member.voter),
        };
        let mut surveyed = Surveyed::new(member, view.and_then(|view| view.report.clone()));
        // A replica that is held takes no part in an election.
        for held in
            view.iter().flat_map(|view| view.named.values().chain([&view.default])).filter(|replica| replica.is_held)
        {
            if let Some(report) = surveyed.replicas.as_mut().and_then(|reports| reports.get_mut(&held.id)) {
                report.stall = "it is out of service".into();
            }
        }
        (address.id, surveyed)
    });
    Survey { members: members.collect() }
}

/// What a keyspace needs.
enum Need<T> {
    Nothing,
    Blocked(String),
    Recovery(T),
}

struct Planner<'a> {
    picture: &'a Picture,
    default: &'a Kin<'a>,
    keep: &'a [String],
    now_ms: u64,
    plan: Plan,
}

impl Planner<'_> {
    fn newest(&self, side: &Side) -> usize {
        let views = &self.picture.views;
        let answered = side.iter().copied().filter(|position| views[*position].has_answered);
        answered.max_by_key(|position| recency(views[*position].standing.applied)).unwrap_or(0)
    }

    /// Describes the sides of a split brain in `entry`, and picks the one that the operator named, or else `implied`.
    fn choose_side<'s>(
        &mut self,
        kin: &Kin,
        sides: &'s [Side],
        implied: Option<usize>,
        entry: &mut KeyspaceRecovery,
    ) -> Result<Option<&'s Side>, KeyspaceError> {
        entry.sides = kin.describe(sides, self.now_ms);
        let is_named = |position: &usize| self.keep.iter().any(|kept| is_name_of(kept, &entry.sides[*position]));
        let named: Vec<usize> = (0..sides.len()).filter(is_named).collect();
        if named.len() > 1 {
            return Err(KeyspaceError::Invalid(format!(
                "keyspace {:?} can keep only one of its timelines",
                entry.name
            )));
        }
        let Some(kept) = named.first().copied().or(implied) else { return Ok(None) };
        entry.sides[kept].is_kept = true;
        for TimelineSide { timeline, members, .. } in entry.sides.iter().filter(|side| !side.is_kept) {
            entry
                .warnings
                .push(format!("what only timeline {timeline} has goes to the trash on {}", members.join(", ")));
        }
        self.plan.ends_split_brain = true;
        Ok(Some(&sides[kept]))
    }

    /// What a keyspace with one timeline needs.
    fn check_quorum(&mut self, record: &KeyspaceRecord, survey: &Survey) -> Need<Replica> {
        match choose_survivor(record, survey) {
            Ok((survivor, _)) => Need::Recovery(*survivor),
            Err(Obstacle::NeverServed) => Need::Nothing,
            Err(Obstacle::HasQuorum) => {
                // A leader notices only after an election timeout that it has lost its quorum.
                let running = voters(record).filter(|voter| survey.condition(voter) == Condition::Running).count();
                self.plan.is_unsettled |= running <= voters(record).count() / 2;
                Need::Nothing
            }
            Err(obstacle @ (Obstacle::FollowsLeader | Obstacle::Electing)) => {
                self.plan.is_unsettled = true;
                Need::Blocked(obstacle.describe(&record.name))
            }
            Err(obstacle @ Obstacle::NoSurvivor) => {
                if record.replicas.iter().any(|replica| survey.condition(replica) == Condition::Starting) {
                    self.plan.is_unsettled = true;
                } else {
                    self.plan.without_survivor.push(record.id);
                }
                Need::Blocked(obstacle.describe(&record.name))
            }
        }
    }

    fn block(&mut self, mut entry: KeyspaceRecovery, obstacle: String) {
        entry.obstacle = obstacle;
        entry.warnings.clear();
        self.plan.response.keyspaces.push(entry);
    }

    /// Returns the side that the cluster continues with, or `None` if the default keyspace cannot be recovered.
    fn plan_default<'s>(&mut self, sides: &'s [Side]) -> Result<Option<&'s Side>, KeyspaceError> {
        let views = &self.picture.views;
        let mut entry = KeyspaceRecovery::default();
        entry.name = DEFAULT_KEYSPACE.into();
        let side =
            if sides.len() == 1 { sides.first() } else { self.choose_side(self.default, sides, None, &mut entry)? };
        let Some(side) = side else {
            self.block(entry, CHOOSE.into());
            return Ok(None);
        };
        let survey = survey(&views[self.newest(side)], side.iter().map(|position| &views[*position]));
        let replica = |(id, surveyed): (&u64, &Surveyed)| Replica {
            member_id: *id,
            is_joining: surveyed.member.is_learner,
            ..Replica::default()
        };
        let replicas = survey.members.iter().map(replica).collect();
        let record = KeyspaceRecord { name: entry.name.clone(), replicas, is_ready: true, ..KeyspaceRecord::default() };
        let survivor = side.iter().copied().find(|position| is_intact(&views[*position]));
        let need =
            if sides.len() == 1 { self.check_quorum(&record, &survey) } else { Need::Recovery(Replica::default()) };
        let survivor = match (need, survivor) {
            (Need::Nothing, _) => return Ok(Some(side)),
            (_, None) => {
                Err("no member with an intact copy of that timeline responds; start one, or restore a backup".into())
            }
            (Need::Blocked(obstacle), Some(_)) => Err(obstacle),
            (Need::Recovery(_), Some(survivor)) => Ok(survivor),
        };
        let survivor = match survivor {
            Ok(survivor) => survivor,
            Err(obstacle) => {
                self.block(entry, obstacle);
                return Ok(None);
            }
        };
        let view = &views[survivor];
        entry.source.clone_from(&view.member.name);
        entry.revision = view.standing.revision;
        entry.keys = view.default.keys;
        if view.standing.is_catalog_only {
            entry.warnings.push("all its keys and leases are lost, because only catalog-only members respond".into());
        } else if sides.len() == 1 && !history::is_forking(&view.standing) {
            entry.warnings.extend(possible_loss(&record, &survey, entry.revision));
        }
        let losers = sides.iter().filter(|other| *other != side).flatten().map(|position| &views[*position]);
        entry.warnings.extend(losers.filter(|loser| !view.includes(loser)).map(|loser| {
            format!(
                "{} is not a member of the side that stays. Without --join, it hands its trash to that side and exits",
                loser.member.name
            )
        }));
        self.plan.survivor = Some(survivor);
        self.plan.response.keyspaces.push(entry);
        Ok(Some(side))
    }

    /// If the default keyspace has a split brain, `kept_members` is its side that stays.
    fn plan_named(
        &mut self,
        record: &KeyspaceRecord,
        survey: &Survey,
        kept_members: Option<&Side>,
        has_catalog: bool,
    ) -> Result<(), KeyspaceError> {
        let picture = self.picture;
        let newest = &picture.views[self.plan.newest];
        let kin = picture.named_kin(self.default, self.plan.newest, &record.name, record.id);
        let sides = kin.sides();
        let mut entry = KeyspaceRecovery::default();
        entry.name.clone_from(&record.name);
        let need = if sides.len() > 1 {
            let is_kept = |replica: &usize| {
                kept_members
                    .into_iter()
                    .flatten()
                    .any(|kept| std::ptr::eq(&picture.views[*kept], kin.holders[*replica].0))
            };
            let implied: Vec<usize> = (0..sides.len()).filter(|side| sides[*side].iter().any(is_kept)).collect();
            let implied = implied.first().copied().filter(|_| implied.len() == 1);
            match self.choose_side(&kin, &sides, implied, &mut entry)? {
                Some(side) => best_listed(record, survey, &kin, side, newest.standing.cluster_id),
                None => Need::Blocked(CHOOSE.into()),
            }
        } else {
            let stranded = sides.first().filter(|side| record.is_ready && has_left_catalog(&kin, side, newest));
            match stranded.map(|side| best_listed(record, survey, &kin, side, newest.standing.cluster_id)) {
                Some(recovery @ Need::Recovery(_)) => recovery,
                Some(Need::Nothing | Need::Blocked(_)) | None => self.check_quorum(record, survey),
            }
        };
        match need {
            Need::Nothing => {}
            Need::Blocked(_) | Need::Recovery(_) if !has_catalog => {
                self.block(entry, "the default keyspace has to be recovered first".into());
            }
            Need::Blocked(obstacle) if kept_members.is_some() && self.plan.without_survivor.contains(&record.id) => {
                self.block(
                    entry,
                    format!("{obstacle}. With a continuous backup, first run `quorate recover` once more"),
                );
            }
            Need::Blocked(obstacle) => self.block(entry, obstacle),
            Need::Recovery(survivor) => {
                let report = survey.report(&survivor).cloned().unwrap_or_default();
                entry.source = survey.name(survivor.member_id);
                entry.revision = report.revision;
                entry.keys = report.keys;
                if report.failure.is_empty() {
                    entry.warnings.extend(possible_loss(record, survey, report.revision));
                } else {
                    entry
                        .warnings
                        .push(format!("that replica may lack any number of acknowledged writes: {}", report.failure));
                }
                let seen = kin.family.replicas.iter().map(|seen| seen.standing.revision).max().unwrap_or(0);
                // The survivor may have missed the previous recovery.
                let missed = record.recovery.filter(|previous| recency(report.last_log) < recency(previous.start));
                let skipped = missed.map_or(0, |previous| bump_amount(Revision::new(seen), previous.revision_bump));
                let bump = bump_to(first_revision(seen.saturating_add_unsigned(skipped), self.now_ms));
                self.plan.choices.push(survivor_choice(record, survivor.id, report.last_log.unwrap_or_default(), bump));
                self.plan.response.keyspaces.push(entry);
            }
        }
        Ok(())
    }

    /// An old disk may have returned to a cluster that was rebuilt without it.
    fn warn_of_strangers(&mut self, newest: &View) {
        let is_stranger = |view: &&View| {
            let mut urls = newest.members.iter().flat_map(|member| &member.peer_urls);
            relation(&newest.standing, &view.standing) == Relation::Unrelated
                && urls.any(|url| view.member.peer_urls.contains(url))
        };
        let names: Vec<_> =
            self.picture.views.iter().filter(is_stranger).map(|view| view.member.name.as_str()).collect();
        if !names.is_empty() && self.plan.survivor.is_some() {
            self.plan.response.warnings.push(format!(
                "another cluster runs at the addresses of {}, so two databases will serve side by side. If that one \
                 has replaced this cluster, stop this member instead",
                names.join(", ")
            ));
        }
    }

    fn finish(mut self, mut silent: Vec<String>) -> Result<Plan, KeyspaceError> {
        let response = &mut self.plan.response;
        let sides: Vec<_> = response.keyspaces.iter().flat_map(|entry| &entry.sides).collect();
        let answered = self.picture.views.iter().filter(|view| view.has_answered);
        let replicas = answered.flat_map(|view| view.named.values().chain([&view.default]));
        // A command may be repeated after it has succeeded.
        let is_known = |kept: &str| {
            sides.iter().any(|side| is_name_of(kept, side)) || replicas.clone().any(|replica| was_kept(kept, replica))
        };
        if let Some(unknown) = self.keep.iter().find(|kept| !is_known(kept)) {
            let advice = if sides.is_empty() {
                "there is no split brain now. If another command has ended it, `quorate trash list` shows what that gave up"
            } else {
                "`quorate recover --dry-run` lists them"
            };
            return Err(KeyspaceError::Invalid(format!(
                "no side of a split brain has the timeline {unknown:?}; {advice}"
            )));
        }
        silent.sort();
        response.unreachable_members = silent;
        Ok(self.plan)
    }
}

const CHOOSE: &str = "it has a split brain; choose the side to keep with --keep TIMELINE";

fn is_name_of(name: &str, side: &TimelineSide) -> bool {
    name.trim().eq_ignore_ascii_case(&side.timeline)
}

/// Whether the default keyspace could continue from this member.
pub(super) fn is_intact(view: &View) -> bool {
    let mut reports = view.report.iter().flat_map(|report| &report.replicas);
    !is_empty(&view.standing) && reports.any(|report| report.id == view.default.id && report.failure.is_empty())
}

fn voters(record: &KeyspaceRecord) -> impl Iterator<Item = &Replica> {
    record.replicas.iter().filter(|replica| !replica.is_joining && replica.state() != ReplicaState::Retired)
}

/// Whether the keyspace's only `side` went on under a catalog that the cluster of `newest` does not continue. Its quorum
/// then depends on members that have to leave, or the listed replicas wait for a recovery that is no longer recorded.
fn has_left_catalog(kin: &Kin, side: &Side, newest: &View) -> bool {
    let leaving = side.iter().filter(|replica| {
        let view = kin.holders[**replica].0;
        view.has_answered && !newest.includes(view) && relation(&newest.standing, &view.standing) != Relation::Same
    });
    let is_left_behind = |(position, (view, replica)): (usize, &(&View, &ReplicaView))| {
        let is_listed = view.has_answered && newest.includes(view) && !newest.has_given_up(replica);
        is_listed && kin.family.relation(side[0], position) == Relation::Superseded
    };
    leaving.count() * 2 >= side.len() || kin.holders.iter().enumerate().any(is_left_behind)
}

/// The best replica of `side` that the catalog of `cluster_id` can make the survivor.
fn best_listed(record: &KeyspaceRecord, survey: &Survey, kin: &Kin, side: &Side, cluster_id: u64) -> Need<Replica> {
    let holders =
        side.iter().map(|replica| kin.holders[*replica]).filter(|(view, _)| view.standing.cluster_id == cluster_id);
    let mut listed = holders.filter_map(|(_, held)| record.replicas.iter().find(|listed| listed.id == held.id));
    match listed.find(|replica| survey.report(replica).is_some_and(|report| report.last_log.is_some())) {
        Some(survivor) => Need::Recovery(*survivor),
        None => Need::Blocked(
            "the cluster that stays has no intact replica of that timeline; keep the other, and get this one back with \
             `quorate trash restore`"
                .into(),
        ),
    }
}

fn possible_loss(record: &KeyspaceRecord, survey: &Survey, revision: i64) -> Option<String> {
    let lost = voters(record).filter(|voter| survey.condition(voter) != Condition::Running);
    let mut names: Vec<_> = lost.map(|voter| survey.name(voter.member_id)).collect();
    names.sort();
    // Every acknowledged write is on a majority.
    (names.len() > voters(record).count() / 2)
        .then(|| format!("writes after revision {revision} are left out if they reached only {}", names.join(", ")))
}

#[cfg(test)]
mod tests;
