//! Plans the recovery of all keyspaces, and reports the members that take no part in it.

use super::Plan;
use super::default::{DefaultOutcome, DefaultPlanner, newest_of};
use super::named::NamedPlanner;
use super::names::{label_sides, sides_of_members, warning_of_no_choice};
use super::quorum::survey;
use super::split_brain::Keep;
use crate::fleet::KeyspaceError;
use crate::fleet::survey::Survey;
use crate::recovery::picture::{Picture, View};
use crate::timeline::relation::{Relation, relation};
use quorate_proto::quorate_v1::RecoverRequest;

/// Fails if the sides that `request` keeps do not fit the picture.
pub(in crate::recovery) fn plan(
    picture: &Picture,
    request: &RecoverRequest,
    now_ms: u64,
) -> Result<Plan, KeyspaceError> {
    // In a restore, it names a timeline of the backup.
    let keep = if request.from_url.is_empty() { &request.keep[..] } else { &[] };
    let is_member = |name: &String| picture.views.iter().any(|view| view.member.name == *name);
    let (members, mut timelines): (Vec<_>, Vec<_>) = keep.iter().cloned().partition(is_member);
    // Which named keyspaces are split depends on the side that stays in the default keyspace.
    loop {
        let keep = Keep { timelines: &timelines, keeps_history: request.keep_history, now_ms };
        let mut plan = plan_keeping(picture, request, keep)?;
        let mut chosen = sides_of_members(&plan.response, &members);
        chosen.retain(|timeline| !timelines.contains(timeline));
        if chosen.is_empty() {
            keep.check_all_known(picture, &plan)?;
            let warning = warning_of_no_choice(&plan.response, &members);
            plan.response.warnings.extend(warning);
            return Ok(plan);
        }
        timelines.extend(chosen);
    }
}

fn plan_keeping(picture: &Picture, request: &RecoverRequest, keep: Keep) -> Result<Plan, KeyspaceError> {
    let mut plan = Plan { serving_elsewhere: request.serving_elsewhere.clone(), ..Plan::default() };
    let now_ms = keep.now_ms;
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

    label_sides(picture, &default_kin, &mut plan);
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
