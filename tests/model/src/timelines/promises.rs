//! The properties of the timeline model.

use super::Timelines;
use super::cluster::{ALL, Cluster, MEMBERS, Machine, each};
use super::disk::writes_in;
use super::operator::Incident;
use super::raft::Rules;
use super::watcher::Hold;
use crate::timeline::course::Course;
use crate::timeline::relation::{Relation, is_contained, relation};
use quorate_proto::fleet_v1::Activity;
use stateright::Property;

pub const NOTHING_DESTROYED: &str = "promise 1: a replica drops an acknowledged write only into the trash";
pub const ONE_SIDE_SERVES: &str = "promise 2: members that reach each other do not serve two timelines";
pub const NOTHING_REPLACED: &str = "promise 3: only an operator replaces served data";
pub const UNUSED_SIDE_STOPS_NONE: &str = "promise 4: a drill or a side without client writes stops no side with them";
pub const ONE_SIDE_GOES_ON: &str = "promise 4: two sides that serve both stop only if clients have written to both";
pub const OLD_DISKS_AGREE: &str = "machines that all go back and start together have no rival";
pub const LOGS_MATCH: &str = "an append neither mixes two logs nor overwrites an applied entry";

pub type Promise = Property<Timelines>;

pub fn always() -> Vec<Promise> {
    vec![
        Promise::always(NOTHING_DESTROYED, |_, cluster| cluster.facts.destroyed == 0),
        Promise::always("promise 1: a replica is deleted only if its heir has its writes", heirs_have_all_writes),
        Promise::always(ONE_SIDE_SERVES, one_side_serves),
        Promise::always(NOTHING_REPLACED, |_, Cluster { facts, .. }| {
            facts.replaced == 0 || (facts.has_rolled_back && facts.given_up != 0)
        }),
        Promise::always("promise 3: a machine that comes back stops no serving member", only_active_rivals_stop_others),
        Promise::always(UNUSED_SIDE_STOPS_NONE, unused_sides_stop_no_used_one),
        Promise::always(ONE_SIDE_GOES_ON, one_side_goes_on),
        Promise::always(OLD_DISKS_AGREE, |model, cluster| {
            model.incidents != [[Incident::SwapAllDisks]] || relations(cluster).all(|found| found == Relation::Same)
        }),
        Promise::always(LOGS_MATCH, |_, cluster| !cluster.facts.has_mixed_logs),
        Promise::always("all participants can follow a recovery", |_, cluster| {
            cluster.facts.has_rolled_back || !cluster.facts.has_left_participant_behind
        }),
        Promise::always("crashes and partitions alone give no rival", |model, cluster| {
            cluster.budget.incidents < model.budget.incidents || relations(cluster).all(|found| found == Relation::Same)
        }),
    ]
}

pub fn every_decision() -> Vec<Promise> {
    macro_rules! reach {
        ($decisions:ident: $($pattern:pat),+) => {
            [$(Promise::sometimes(stringify!($pattern), |_, cluster| {
                $decisions(cluster).any(|found| matches!(found, $pattern))
            })),+]
        };
    }
    let relations = reach!(relations:
        Relation::Same,
        Relation::Successor,
        Relation::Winner,
        Relation::Superseded,
        Relation::Rival,
        Relation::Unrelated
    );
    let courses = reach!(courses:
        Course::Serve,
        Course::Prevail,
        Course::StayOut(Activity::Yielded),
        Course::StayOut(Activity::Waiting),
        Course::StayOut(Activity::Serving),
        Course::StayOut(Activity::Writing),
        Course::Follow { needs_trash: false, .. },
        Course::Follow { needs_trash: true, .. }
    );
    let trash = Promise::sometimes("only the trash has an acknowledged write", |_, cluster| {
        let stored = cluster.machines.iter().fold(0, |writes, machine| writes | writes_in(&machine.disk.entries));
        cluster.facts.acknowledged & cluster.facts.trashed & !stored != 0
    });
    relations.into_iter().chain(courses).chain([trash]).collect()
}

pub fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..MEMBERS).flat_map(|a| (0..MEMBERS).map(move |b| (a, b))).filter(|(a, b)| a != b)
}

fn relations(cluster: &Cluster) -> impl Iterator<Item = Relation> {
    pairs().map(|(a, b)| relation(cluster.machines[a].disk.standing(), cluster.machines[b].disk.standing()))
}

fn courses(cluster: &Cluster) -> impl Iterator<Item = Course> {
    each(ALL).map(|member| cluster.course(member, ALL))
}

/// Rebuilds and retired replicas ask `is_contained`. On one timeline, Raft answers for the unapplied entries.
fn heirs_have_all_writes(_: &Timelines, cluster: &Cluster) -> bool {
    pairs().all(|(a, b)| {
        let [own, heir] = [a, b].map(|member| &cluster.machines[member].disk);
        let mut lacking = cluster.protected_writes(own) & !writes_in(heir.applied());
        if lacking != 0 && !own.has_diverged_from(heir) {
            lacking &= writes_in(own.applied());
        }
        lacking == 0 || !is_contained(own.standing(), heir.standing())
    })
}

/// If two members serve different timelines, the next contact stops one, whether or not they reach the third.
fn one_side_serves(model: &Timelines, cluster: &Cluster) -> bool {
    pairs().filter(|(a, b)| a < b).all(|(a, b)| {
        let [of_a, of_b] = [a, b].map(|member| &cluster.machines[member]);
        if of_a.hold.is_some() || of_b.hold.is_some() || !of_a.disk.has_diverged_from(&of_b.disk) {
            return true;
        }
        match model.rules {
            Rules::Timelines | Rules::FirstTimelines => [(1 << a) | (1 << b), ALL]
                .into_iter()
                .all(|reached| !(cluster.keeps_serving(a, reached) && cluster.keeps_serving(b, reached))),
            Rules::Released => {
                let deposes = |leader, other| cluster.clone().replicate(model.rules, leader, other).is_some();
                let both_write = [of_a, of_b].iter().all(|side| side.is_leader && side.has_acknowledged_write);
                !both_write || deposes(a, b) || deposes(b, a)
            }
        }
    })
}

/// Machines that have just started stop no member that serves. A member that has acknowledged a write, and has one
/// that the other side lacks, stops only if that side has acknowledged one too.
fn only_active_rivals_stop_others(_: &Timelines, cluster: &Cluster) -> bool {
    cluster.machines.iter().enumerate().filter(|(_, own)| own.hold.is_none() && own.has_leader).all(|(me, own)| {
        let may_stop_it = |member: usize| {
            let other = &cluster.machines[member];
            let has_written = other.has_acknowledged_write || other.hold == Some(Hold::Out(Activity::Writing));
            let is_in_use = own.has_acknowledged_write && is_ahead(own, other);
            let is_active = other.hold != Some(Hold::Unchecked) && (has_written || !is_in_use);
            is_active
                && (cluster.facts.has_rolled_back && other.disk != own.disk || other.disk.has_diverged_from(&own.disk))
        };
        let mut harmless = (1..=ALL).filter(|reached| reached & (1 << me) != 0 && !each(*reached).any(may_stop_it));
        harmless.all(|reached| !matches!(cluster.course(me, reached), Course::StayOut(_)))
    })
}

pub fn serves(machine: &Machine) -> bool {
    machine.hold.is_none() && machine.has_leader
}

/// Whether `own` has applied a client's write that `other` lacks.
fn is_ahead(own: &Machine, other: &Machine) -> bool {
    writes_in(own.disk.applied()) & !writes_in(&other.disk.entries) != 0
}

/// Whether `own` may have a client's write that `other` lacks. A restore undoes writes on purpose, which counts too.
pub fn may_be_written(cluster: &Cluster, own: &Machine, other: &Machine) -> bool {
    cluster.facts.has_restored_backup || writes_in(&own.disk.entries) & !writes_in(other.disk.applied()) != 0
}

fn unused_sides_stop_no_used_one(_: &Timelines, cluster: &Cluster) -> bool {
    cluster.machines.iter().enumerate().filter(|(_, own)| serves(own)).all(|(me, own)| {
        let is_harmless = |member: usize| {
            let other = &cluster.machines[member];
            member == me
                || other.disk.drill() != own.disk.drill()
                || (is_ahead(own, other) && !may_be_written(cluster, other, own))
        };
        let mut harmless = (1..=ALL).filter(|reached| reached & (1 << me) != 0 && each(*reached).all(is_harmless));
        harmless.all(|reached| !matches!(cluster.course(me, reached), Course::StayOut(_)))
    })
}

/// Sides that a rollback has parted have no later timeline to prefer.
fn one_side_goes_on(_: &Timelines, cluster: &Cluster) -> bool {
    pairs().filter(|(a, b)| a < b).all(|(a, b)| {
        let [of_a, of_b] = [a, b].map(|member| &cluster.machines[member]);
        let stops = |member| matches!(cluster.course(member, (1 << a) | (1 << b)), Course::StayOut(_));
        let may_tie = of_a.disk.fork_id() == of_b.disk.fork_id()
            || (may_be_written(cluster, of_a, of_b) && may_be_written(cluster, of_b, of_a));
        !serves(of_a) || !serves(of_b) || may_tie || !stops(a) || !stops(b)
    })
}
