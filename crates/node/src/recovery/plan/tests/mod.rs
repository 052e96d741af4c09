//! Checks the tables of situations and decisions in this folder.
//!
//! Each case is a comment, a [`Situation`], a line `---` and the decision, and ends at an empty line. Run with
//! `UPDATE_EXPECT=1` to fill in the decision of a new case, and then review it.

mod situation;

use super::Plan;
use super::cluster::plan;
use crate::fleet::KeyspaceError;
use expect_test::expect_file;
use quorate_core::Revision;
use quorate_proto::quorate_v1::{KeyspaceRecovery, TimelineSide};
use quorate_storage::bump_amount;
use situation::Situation;
use std::path::Path;

#[test]
fn the_default_keyspace() {
    check_table("default.txt");
}

#[test]
fn named_keyspaces() {
    check_table("named.txt");
}

#[test]
fn split_brains() {
    check_table("split_brain.txt");
}

#[test]
fn sides_that_are_chosen_by_member() {
    check_table("names.txt");
}

#[test]
fn a_side_has_one_name_in_all_keyspaces_that_are_split_alike() {
    let labels = |situation: &str| -> Vec<String> {
        let label = |side: &TimelineSide| format!("{}:{}", side.name, side.disk_bytes);
        let entries = sealed(situation).response.keyspaces;
        entries.iter().map(|entry| entry.sides.iter().map(label).collect::<Vec<_>>().join(" ")).collect()
    };
    let alike =
        "cluster a b c\nkeyspace orders b c\na log=11 fork=f1@10\nb log=12 fork=f1@10\nb/orders log=13 fork=a1@10
        c log=15 fork=f2@10\nc/orders log=16 fork=a2@10";
    assert_eq!(labels(alike), ["c:1500 a:1200", "c:1600 a:1300"]);
    let within_one_side = "cluster a b c\nkeyspace orders a b\na log=12 fork=f1@10\na/orders log=12 fork=a1@10
        b log=12 fork=f1@10\nb/orders log=15 fork=a2@10\nc log=15 fork=f2@10\nkeep a2";
    assert_eq!(labels(within_one_side), ["c:1500 a:1200", "b:1500 a:1200"]);
    let namesakes = "cluster a\nkeyspace orders a\na log=12 fork=f1@10\na/orders log=12 fork=a1@10
        cluster a id=2\na log=15 fork=f2@10 at=b\na/orders log=15 fork=a2@10";
    assert_eq!(labels(namesakes), ["f2:1500 f1:1200", "f2:1500 f1:1200"]);
}

#[test]
fn the_plan_id_changes_with_the_data_that_survives() {
    let id = |situation: &str| sealed(situation).response.plan_id;
    let from_a = id("cluster a b c d e\na log=11\nb");
    assert_eq!(from_a, id("cluster a b c d e\na log=12\nb"), "the same source");
    assert_ne!(from_a, id("cluster a b c d e\na\nb log=11"), "another source");

    let split_brain = |leader: &str, kept: &str| {
        id(&format!(
            "cluster a b c\na log=12 leader={leader}\nb log=12 leader={leader}\nc log=15 fork=f1@10\nkeep {kept}"
        ))
    };
    assert_eq!(split_brain("a", "f0"), split_brain("b", "f0"), "another leader of the side that stays");
    assert_ne!(split_brain("a", "f0"), split_brain("a", "f1"), "another side");
}

#[test]
fn a_recovery_warns_that_silent_members_may_only_be_cut_off() {
    let warnings = |situation: &str| sealed(situation).response.warnings.join("\n");
    assert!(warnings("cluster a b c\na").contains("If clients can still reach b, c, this causes a split brain"));
    assert_eq!(warnings("cluster a b c\na failed"), "", "nothing is recovered");
    assert_eq!(warnings("cluster a b c\na\nb failed\nc failed"), "", "all respond");
}

fn sealed(situation: &str) -> Plan {
    let mut plan = decide(&Situation::parse(situation)).unwrap();
    plan.seal();
    plan
}

fn decide(situation: &Situation) -> Result<Plan, KeyspaceError> {
    plan(&situation.picture, &situation.request, situation.now_ms)
}

fn check_table(name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/recovery/plan/tests").join(name);
    let table = std::fs::read_to_string(&path).unwrap();
    let cases = table.trim_end().split("\n\n").map(|case| match case.split_once("\n---") {
        Some((situation, _)) => format!("{situation}\n---\n{}", describe(&Situation::parse(situation))),
        None => case.to_owned(),
    });
    expect_file![path].assert_eq(&(cases.collect::<Vec<_>>().join("\n\n") + "\n"));
}

fn describe(situation: &Situation) -> String {
    let plan = match decide(situation) {
        Ok(plan) => plan,
        Err(error) => return format!("refused: {error}"),
    };
    let views = &situation.picture.views;
    let newest = &views[plan.newest];
    let keyspace = |id: u32| newest.catalog.get(id).map_or("default", |record| &record.name);
    let mut lines: Vec<String> = plan.response.keyspaces.iter().flat_map(describe_entry).collect();
    if lines.is_empty() {
        lines.push("nothing to recover".into());
    }
    lines.extend(plan.survivor.map(|survivor| format!("{} forks default", views[survivor].member.name)));
    for choice in &plan.choices {
        lines.push(format!(
            "{} forks {} after entry {}, at revision {}",
            situation::holder_of(choice.replica_id),
            keyspace(choice.keyspace_id),
            choice.last_log.unwrap().index,
            bump_amount(Revision::ZERO, choice.revision_bump)
        ));
    }
    let dismissed = plan.dismissed_replica_ids.iter().map(|id| situation::holder_of(*id));
    lines.extend(dismissed.map(|holder| format!("the replica on {holder} is replaced")));
    if newest.catalog.keyspaces().len() > 0 {
        lines.push(format!("the catalog is that of {}", newest.member.name));
    }
    lines.extend(plan.without_survivor.iter().map(|id| format!("{} only lacks a survivor", keyspace(*id))));
    lines.extend(plan.ends_split_brain.then(|| "ends a split brain".into()));
    lines.extend(plan.is_unsettled.then(|| "unsettled: look again".into()));
    if !plan.response.unreachable_members.is_empty() {
        lines.push(format!("silent: {}", plan.response.unreachable_members.join(", ")));
    }
    lines.extend(plan.response.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.join("\n")
}

fn describe_entry(entry: &KeyspaceRecovery) -> Vec<String> {
    let KeyspaceRecovery { name, obstacle, source, revision, keys, .. } = entry;
    let mut lines = vec![if obstacle.is_empty() {
        format!("{name}: keeps the data of {source} (revision {revision}, {keys} keys)")
    } else {
        format!("{name}: blocked: {obstacle}")
    }];
    lines.extend(entry.keeps_history.then(|| "  keeps its history".into()));
    for side in &entry.sides {
        let kept = if side.is_kept { ", kept" } else { "" };
        lines.push(format!("  timeline {} on {}{kept}", side.timeline, side.members.join(", ")));
    }
    lines.extend(entry.warnings.iter().map(|warning| format!("  warning: {warning}")));
    lines
}
