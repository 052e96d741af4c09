//! Names the sides of a split brain after their members. Each keyspace has its own IDs for its sides, but an operator
//! chooses between machines.

use super::Plan;
use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
use crate::recovery::picture::{Kin, Picture, View};
use crate::recovery::sides::Side;
use quorate_proto::quorate_v1::{RecoverResponse, TimelineSide};
use std::collections::BTreeSet;

/// Fills in the name and the size of every side in `plan`.
pub(super) fn label_sides(picture: &Picture, default: &Kin, plan: &mut Plan) {
    let catalog = &picture.views[plan.newest].catalog;
    let default_sides = default.sides();
    let mut default_names = Vec::new();
    for entry in plan.response.keyspaces.iter_mut().filter(|entry| !entry.sides.is_empty()) {
        let Some(record) = catalog.find(&entry.name) else {
            default_names = own_names(&entry.sides);
            label(&mut entry.sides, default, &default_sides, default_names.clone());
            continue;
        };
        let kin = picture.named_kin(default, plan.newest, &record.name, record.id);
        let sides = kin.sides();
        let inherited = sides.iter().map(|side| {
            let is_on = |holder: &View, of_default: &Side| {
                of_default.iter().any(|position| std::ptr::eq(&picture.views[*position], holder))
            };
            let holds_side = |of_default: &Side| side.iter().all(|replica| is_on(kin.holders[*replica].0, of_default));
            default_names.get(default_sides.iter().position(holds_side)?).cloned()
        });
        let are_distinct = |names: &Vec<String>| BTreeSet::from_iter(names).len() == names.len();
        let inherited = inherited.collect::<Option<Vec<String>>>().filter(are_distinct);
        let names = inherited.unwrap_or_else(|| own_names(&entry.sides));
        label(&mut entry.sides, &kin, &sides, names);
    }
}

/// A cluster that was restored with the same flags has the same member names, so its side needs its ID.
fn own_names(sides: &[TimelineSide]) -> Vec<String> {
    let is_unique = |member: &&String| sides.iter().filter(|side| side.members.contains(member)).count() == 1;
    sides.iter().map(|side| side.members.iter().find(is_unique).unwrap_or(&side.timeline).clone()).collect()
}

fn label(described: &mut [TimelineSide], kin: &Kin, sides: &[Side], names: Vec<String>) {
    let disk_bytes = |replica: &usize| {
        let (holder, replica) = kin.holders[*replica];
        Some(holder.report.as_ref()?.replicas.iter().find(|report| report.id == replica.id)?.disk_bytes)
    };
    for ((described, side), name) in described.iter_mut().zip(sides).zip(names) {
        described.name = name;
        described.disk_bytes = side.iter().filter_map(disk_bytes).max().unwrap_or(0);
    }
}

/// The IDs of the sides that `members` are on, where no side is chosen yet. The default keyspace is decided first.
pub(super) fn sides_of_members(response: &RecoverResponse, members: &[String]) -> Vec<String> {
    let mut timelines = Vec::new();
    for entry in response.keyspaces.iter().filter(|entry| entry.sides.iter().all(|side| !side.is_kept)) {
        let chosen = entry.sides.iter().filter(|side| side.members.iter().any(|member| members.contains(member)));
        timelines.extend(chosen.map(|side| side.timeline.clone()));
        if entry.name == DEFAULT_KEYSPACE && !entry.sides.is_empty() {
            break;
        }
    }
    timelines
}

/// This is no error, because a command may be repeated after it has succeeded.
pub(super) fn warning_of_no_choice(response: &RecoverResponse, members: &[String]) -> Option<String> {
    let has_split_brain = response.keyspaces.iter().any(|entry| !entry.sides.is_empty());
    (!members.is_empty() && !has_split_brain).then(|| {
        "--keep has no effect, because no split brain is in reach. If another command has ended one, `quorate trash \
         list` shows what that gave up"
            .to_owned()
    })
}
