//! Plans the recovery of all keyspaces, and reports the members that take no part in it.

use super::Plan;
use super::default::{DefaultOutcome, DefaultPlanner, newest_of};
use super::named::NamedPlanner;
use super::quorum::survey;
use super::split_brain::Keep;
use crate::fleet::KeyspaceError;
use crate::fleet::survey::Survey;
use crate::recovery::picture::{Picture, View};
use crate::timeline::relation::{Relation, relation};

/// `keep` has the timelines that the operator has named. Fails if they do not fit the picture.
pub(in crate::recovery) fn plan(picture: &Picture, keep: &[String], now_ms: u64) -> Result<Plan, KeyspaceError> {
    let mut plan = Plan::default();
    let keep = Keep { timelines: keep, now_ms };
    let default_kin = picture.default_kin();
    let sides = default_kin.sides();
    let default = DefaultPlanner { picture, kin: &default_kin, sides: &sides, keep }.plan(&mut plan)?;
    plan.newest = match default {
        DefaultOutcome::OneTimeline(side) | DefaultOutcome::Kept(side) => newest_of(picture, side),
        DefaultOutcome::Blocked => newest_of(picture, &sides[0]),
    };

    let newest = &picture.views[plan.newest];
    let is_relative = |view: &&View| relation(&picture.own().standing, &view.standing) != Relation::Unrelated;
    let survey = survey(newest, picture.views.iter().filter(is_relative));
    let named = NamedPlanner { picture, default_kin: &default_kin, default, newest, survey: &survey, keep, now_ms };
    let mut records: Vec<_> = newest.catalog.keyspaces().collect();
    records.sort_by_key(|record| &record.name);
    for record in records {
        named.plan(&mut plan, record)?;
    }

    keep.check_all_known(picture, &plan)?;
    if plan.survivor.is_some() {
        plan.response.warnings.extend(warning_of_strangers(picture, newest));
    }
    plan.response.unreachable_members = silent_members(picture, &survey);
    Ok(plan)
}

/// An old disk may have returned to a cluster that was rebuilt without it.
fn warning_of_strangers(picture: &Picture, newest: &View) -> Option<String> {
    let is_stranger = |view: &&View| relation(&newest.standing, &view.standing) == Relation::Unrelated;
    let has_address_of_member = |view: &&View| {
        newest.members.iter().flat_map(|member| &member.peer_urls).any(|url| view.member.peer_urls.contains(url))
    };
    let strangers = picture.views.iter().filter(is_stranger).filter(has_address_of_member);
    let names: Vec<_> = strangers.map(|view| view.member.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "another cluster runs at the addresses of {}, so two databases will serve side by side. If that one has \
         replaced this cluster, stop this member instead",
        names.join(", ")
    ))
}

/// The names of the members at whose addresses nothing has answered.
fn silent_members(picture: &Picture, survey: &Survey) -> Vec<String> {
    let has_answered_at =
        |url: &String| picture.views.iter().any(|view| view.has_answered && view.member.peer_urls.contains(url));
    let down = survey.members.values().filter(|surveyed| !surveyed.is_up()).map(|surveyed| &surveyed.member);
    let silent = down.filter(|member| !member.peer_urls.iter().any(has_answered_at));
    let mut names: Vec<_> = silent.map(|member| member.name.clone()).collect();
    names.sort();
    names
}
