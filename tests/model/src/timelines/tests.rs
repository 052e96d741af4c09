//! The bounds within which the model is checked.

use super::cluster::{ALL, Budget, Cluster};
use super::disk::Target::{self, Catalog, Key, UnrecordedCatalog, User};
use super::operator::Incident::{
    self, Drill, DrillOnRetiredMachine, Force, ForkHalfway, Keep, Recover, Restore, SwapAllDisks, SwapDisk,
};
use super::promises::{
    LOGS_MATCH, NOTHING_DESTROYED, NOTHING_REPLACED, OLD_DISKS_AGREE, ONE_SIDE_GOES_ON, ONE_SIDE_SERVES,
    UNUSED_SIDE_STOPS_NONE,
};
use super::raft::Rules;
use super::{Step, Timelines, promises, tenants};
use crate::check::{assert_fails, assert_holds, is_deep};
use stateright::Model;

const RECOVERIES: &[Incident] = &[Force, ForkHalfway, Recover, Keep];
const ANYTHING: &[Incident] = &[Force, ForkHalfway, Recover, Keep, SwapDisk, Restore, Drill];

/// The numbers of writes, elections, failures and copies. Every machine starts with a copy of its disk.
type Bounds = [u8; 4];

fn model(incidents: &[&'static [Incident]], [writes, elections, failures, copies]: Bounds) -> Timelines {
    let budget = Budget { writes, elections, failures, copies, incidents: incidents.len() as u8, ..Budget::default() };
    let incidents = incidents.to_vec();
    Timelines { rules: Rules::Timelines, budget, targets: &[Key], incidents, properties: promises::always }
}

/// Clients write to `targets`, and leaders move one replica.
fn with_targets(targets: &'static [Target], model: Timelines) -> Timelines {
    Timelines { targets, budget: Budget { placements: 1, ..model.budget }, ..model }
}

fn with_expiries(expiries: u8, model: Timelines) -> Timelines {
    Timelines { budget: Budget { expiries, ..model.budget }, ..model }
}

fn exhaust(incidents: &[&'static [Incident]], quick: Bounds, deep: Bounds) {
    assert_holds(model(incidents, if is_deep() { deep } else { quick }));
}

#[test]
fn crashes_and_partitions() {
    exhaust(&[], [1, 2, 1, 0], [2, 2, 1, 0]);
}

#[test]
fn one_recovery() {
    exhaust(&[RECOVERIES], [1, 1, 0, 0], [1, 1, 1, 0]);
}

#[test]
fn writes_on_both_sides() {
    exhaust(&[&[Force]], [2, 0, 1, 0], [2, 1, 0, 0]);
}

#[test]
fn a_second_recovery() {
    exhaust(&[&[Force], &[Force, Keep]], [1, 0, 0, 0], [2, 0, 0, 0]);
}

#[test]
fn a_rollback() {
    exhaust(&[&[SwapDisk]], [1, 2, 0, 0], [1, 2, 0, 1]);
}

#[test]
fn a_restore_and_the_return_of_the_old_disk() {
    exhaust(&[&[Restore, Drill], &[SwapDisk, Keep]], [1, 0, 0, 0], [2, 0, 0, 0]);
}

#[test]
fn leases_expire_on_both_sides() {
    assert_holds(with_expiries(if is_deep() { 2 } else { 1 }, model(&[&[Force, Recover]], [1, 0, 0, 0])));
}

#[test]
fn clients_change_the_catalog_and_users() {
    let bounds = [if is_deep() { 2 } else { 1 }, 0, 0, 0];
    assert_holds(with_targets(&[Catalog, User], model(&[&[Force, Recover]], bounds)));
}

#[test]
fn a_change_to_the_catalog_that_counts_as_housekeeping_is_lost() {
    let broken = with_targets(&[UnrecordedCatalog], model(&[&[Force]], [1, 0, 0, 0]));
    assert_fails(broken, NOTHING_DESTROYED, "without recording changes");
}

#[test]
fn a_drill_on_a_retired_machine() {
    exhaust(&[&[DrillOnRetiredMachine]], [2, 0, 0, 0], [2, 1, 0, 0]);
}

#[test]
fn all_disks_go_back_to_different_moments() {
    exhaust(&[&[SwapAllDisks]], [1, 1, 0, 1], [1, 2, 0, 2]);
}

#[test]
fn named_keyspaces_beside_the_default_one() {
    let bounds = [if is_deep() { 2 } else { 1 }, 0, 0, 0];
    let with = |properties| Timelines { properties, ..with_expiries(1, model(&[&[Force, Recover]], bounds)) };
    assert_holds(with(tenants::always));
    assert_fails(with(tenants::without_their_activity), tenants::USED_TENANT_GOES_ON, "without their activity");
}

#[test]
fn long_sequences_of_mistakes() {
    let sequences: [&[&[Incident]]; 5] = [
        &[RECOVERIES],
        &[RECOVERIES; 3],
        &[&[SwapDisk], &[SwapDisk], RECOVERIES],
        &[&[Force], &[Keep], &[SwapDisk]],
        &[ANYTHING; 5],
    ];
    for incidents in sequences {
        let model = with_targets(&[Key, User, Catalog], with_expiries(2, model(incidents, [4, 4, 2, 2])));
        model.assert_holds_on_walks(if is_deep() { 30_000 } else { 1_000 });
    }
}

#[test]
fn new_writes_on_an_older_copy_of_a_loser_go_to_the_trash() {
    let model = model(&[&[Force], &[Keep], &[SwapDisk]], [2, 1, 0, 1]);
    let alone = 0b100;
    let steps = [
        (2, Step::Operate { incident: Force, reached: alone }),
        (2, Step::CopyDisk),
        (2, Step::Watch { reached: alone }),
        (2, Step::Write(Key)),
        (0, Step::Operate { incident: Keep, reached: ALL }),
        (2, Step::Operate { incident: SwapDisk, reached: alone }),
        (2, Step::Watch { reached: alone }),
        (2, Step::Campaign { voter: 2 }),
        (2, Step::Write(Key)),
        (2, Step::Watch { reached: ALL }),
        (0, Step::Replicate { to: 2 }),
    ];
    let end = steps.into_iter().try_fold(Cluster::new(model.budget), |cluster, step| model.next_state(&cluster, step));
    let facts = end.unwrap().facts;
    assert_ne!(facts.replaced & facts.trashed, 0);
    assert_eq!(facts.destroyed, 0);
}

#[test]
fn every_decision_is_reached() {
    assert_holds(Timelines {
        properties: promises::every_decision,
        ..model(&[&[Force], &[Force, Keep, Drill]], [2, 0, 0, 0])
    });
}

#[test]
fn the_released_rules_break_every_promise() {
    for (broken, property) in [
        (model(&[&[Force]], [1, 0, 0, 0]), NOTHING_DESTROYED),
        (model(&[&[Restore]], [2, 0, 0, 0]), ONE_SIDE_SERVES),
        (model(&[&[Force]], [1, 0, 0, 0]), NOTHING_REPLACED),
        (model(&[&[SwapDisk]], [0, 2, 0, 0]), LOGS_MATCH),
    ] {
        assert_fails(Timelines { rules: Rules::Released, ..broken }, property, "with the released rules");
    }
}

#[test]
fn the_first_rules_for_timelines_stop_clusters_needlessly() {
    for (broken, property) in [
        (with_expiries(2, model(&[&[Recover]], [0, 0, 0, 0])), ONE_SIDE_GOES_ON),
        (model(&[&[DrillOnRetiredMachine]], [1, 0, 0, 0]), UNUSED_SIDE_STOPS_NONE),
        (model(&[&[SwapAllDisks]], [1, 1, 0, 1]), OLD_DISKS_AGREE),
    ] {
        assert_fails(Timelines { rules: Rules::FirstTimelines, ..broken }, property, "with the first rules");
    }
}

#[test]
fn the_released_rules_suffice_without_an_operator() {
    assert_holds(Timelines { rules: Rules::Released, ..model(&[], [1, 1, 1, 0]) });
}
