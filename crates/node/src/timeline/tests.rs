//! Examples of each rule. `tests/model` checks how the rules work together.

use super::course::{Course, Family, Seen, Usage};
use super::history;
use super::relation::Relation::{Rival, Same, Successor, Superseded, Unrelated, Winner};
use super::relation::{changes_of_its_own, discard_of, has_client_writes, is_contained, lacks_applied, relation};
use crate::timeline::jump::fork_start;
use quorate_proto::fleet_v1::Activity::{Serving, Waiting, Writing, Yielded};
use quorate_proto::fleet_v1::{Discard, Fork, ForkCause, History, LogPosition, Stamp, Standing, TermMark};

/// Builds a standing from the events in a replica's life.
struct Replica(Standing);

fn empty() -> Replica {
    Replica(Standing { cluster_id: 1, revision: 1, writes: 1, knows_changes: true, ..Standing::default() })
}

fn original() -> Replica {
    empty().elect(1, 11).write()
}

impl Replica {
    fn with(mut self, change: impl FnOnce(&mut Standing)) -> Self {
        change(&mut self.0);
        self
    }

    fn last(&self) -> LogPosition {
        self.0.last_log.unwrap_or_default()
    }

    fn applied_to(self, position: LogPosition) -> Self {
        Self(Standing { applied: Some(position), last_log: Some(position), ..self.0 })
    }

    fn elect(mut self, term: u64, nonce: u64) -> Self {
        let position = LogPosition { term, index: self.last().index + 1 };
        let mark = TermMark { position: Some(position), previous_term: self.last().term, writes: self.0.writes, nonce };
        let own = self.0.history.get_or_insert_default();
        history::apply_stamp(own, history::stamp(own, position.index, nonce), mark);
        self.applied_to(position)
    }

    fn log_write(self) -> Self {
        let position = Some(LogPosition { index: self.last().index + 1, ..self.last() });
        Self(Standing { last_log: position, unapplied_write: position, ..self.0 })
    }

    fn write(self) -> Self {
        let position = LogPosition { index: self.last().index + 1, ..self.last() };
        Self(Standing { revision: self.0.revision + 1, writes: self.0.writes + 1, ..self.0 }).applied_to(position)
    }

    /// An entry that no client asked for, such as the move of a replica.
    fn housekeep(self) -> Self {
        let position = LogPosition { index: self.last().index + 1, ..self.last() };
        self.applied_to(position)
    }

    /// A client changes the catalog.
    fn change(self) -> Self {
        self.housekeep().with(|standing| {
            history::record_change(standing.history.get_or_insert_default(), standing.applied.unwrap());
        })
    }

    fn expire_lease(self) -> Self {
        self.write().with(|standing| {
            history::record_automatic_writes(
                standing.history.get_or_insert_default(),
                standing.writes - 1,
                standing.writes,
            );
        })
    }

    fn retire(self, url: &str) -> Self {
        let stamp = Stamp { retired_urls: vec![url.into()], ..Stamp::default() };
        self.with(|standing| history::apply_stamp(standing.history.get_or_insert_default(), stamp, TermMark::default()))
    }

    /// An undeclared restore, whose members have these URLs of the original's.
    fn restore_at(self, urls: &[&str]) -> Self {
        self.restore(ForkCause::Restored).with(|standing| {
            standing.history.get_or_insert_default().forks[0].shared_urls =
                urls.iter().map(ToString::to_string).collect();
        })
    }

    fn fork_with(mut self, id: u64, change: impl FnOnce(&mut Fork)) -> Self {
        let start = fork_start(self.last(), 0);
        let mut fork = Fork {
            id,
            parent_end: self.0.last_log,
            parent_writes: self.0.writes,
            start: Some(start),
            ..Fork::default()
        };
        change(&mut fork);
        history::push_fork(self.0.history.get_or_insert_default(), fork);
        self.applied_to(start)
    }

    fn fork(self, id: u64) -> Self {
        self.fork_with(id, |_| {})
    }

    fn restore(self, cause: ForkCause) -> Self {
        let restored = self.fork_with(2, |fork| {
            fork.parent_end = None;
            fork.set_cause(cause);
        });
        restored.with(|standing| standing.cluster_id = 2)
    }

    fn without_history(self) -> Self {
        self.with(|standing| standing.history = None)
    }
}

fn recovered() -> Replica {
    original().fork(7)
}

/// An operator has chosen it over `original().write()`.
fn kept() -> Replica {
    kept_over(discard_of(&original().write().0))
}

fn kept_over(discard: Discard) -> Replica {
    recovered().fork_with(8, |fork| fork.discards.push(discard))
}

#[test]
fn a_change_outside_the_keys_is_a_write() {
    let changed = || original().change();
    let keyless = || empty().elect(1, 11);
    let without_keys = |survivor: Replica| survivor.fork_with(7, |fork| fork.changes_end = fork.parent_end.take());
    let seen = discard_of(&changed().0);
    let catalog_only = changed().with(|standing| standing.is_catalog_only = true);
    for (case, own, other, expected) in [
        ("a change past the fork", changed(), recovered(), Rival),
        ("housekeeping past the fork", changed().housekeep(), changed().fork(7), Successor),
        ("another entry in its place", changed(), original().elect(2, 12).change().fork(7), Rival),
        ("a survivor that did not record it", changed(), original().housekeep().fork(7), Successor),
        ("a keyspace without keys", keyless().change(), keyless().fork(7), Rival),
        ("a survivor without keys that has it", keyless().change(), without_keys(keyless().change()), Successor),
        ("one that lacks it", keyless().change(), without_keys(keyless()), Rival),
        ("a catalog-only member", catalog_only, recovered(), Successor),
        ("the operator's choice", changed().housekeep(), kept_over(seen), Winner),
        ("a change after that choice", changed().change(), kept_over(seen), Rival),
        ("a choice through version 0.4.0", changed(), kept_over(Discard { last_log: None, ..seen }), Winner),
    ] {
        assert_eq!(relation(&own.0, &other.0), expected, "{case}");
    }
}

#[test]
fn only_the_changes_since_two_replicas_parted_are_counted() {
    let shared = || original().change();
    for (case, own, other, expected) in [
        ("the original", shared().change().housekeep().change(), shared().fork(7), 2),
        ("the recovery", shared().fork(7).change(), shared(), 1),
        ("an unused one", shared().fork(7).housekeep(), shared().write(), 0),
        ("two survivors", shared().change().fork(7).change(), shared().fork(8), 2),
        ("a rollback", shared().change(), shared().elect(2, 12).change(), 1),
    ] {
        assert_eq!(changes_of_its_own(&own.0, &other.0), expected, "{case}");
        assert_eq!(has_client_writes(&own.0, &other.0), expected > 0, "{case}");
    }
}

#[test]
fn a_side_with_only_changes_keeps_them_but_yields_to_version_0_4() {
    let own = original().change().0;
    for (knows_changes, expected) in [(true, Course::Prevail), (false, Course::StayOut(Yielded))] {
        let other = Standing { knows_changes, ..recovered().0 };
        let seen = [&own, &other].map(|standing| Seen { standing, activity: Serving, is_held: false });
        assert_eq!(Family::new(seen.into()).course(0), expected);
    }
}

#[test]
fn relations_follow_from_the_histories() {
    let catalog_only = original().write().with(|standing| standing.is_catalog_only = true);
    let rehired = original()
        .retire("c")
        .with(|standing| history::record_members(standing.history.get_or_insert_default(), &[&"c".to_owned()]));
    for (case, own, other, expected) in [
        ("a lagging follower", original(), original().elect(2, 12).write(), Same),
        ("a deposed leader", original().log_write(), original().elect(2, 12), Same),
        ("a new member", empty(), recovered(), Same),
        ("an earlier version", original().without_history(), original(), Same),
        ("one that took the fork", recovered().without_history(), recovered(), Same),
        ("a recovery", original(), recovered().write(), Successor),
        ("two in a row", original(), recovered().fork(8), Successor),
        ("an election past the fork", original().elect(2, 12), recovered(), Successor),
        ("a logged write that it took", original().log_write(), original().write().fork(7), Successor),
        ("a write that lost an election", original().log_write(), original().elect(2, 12).fork(7), Successor),
        ("a catalog-only member", catalog_only, recovered(), Successor),
        ("a write past the fork", original().write(), recovered(), Rival),
        ("a logged write past the fork", original().log_write(), recovered(), Rival),
        ("as many writes, but others", original().write(), original().elect(2, 12).write().fork(7), Rival),
        ("a survivor without keys", original(), original().fork_with(7, |fork| fork.parent_end = None), Rival),
        ("two survivors", recovered(), original().fork(8), Rival),
        ("a forgotten fork", original(), (1..=17).fold(original(), Replica::fork), Rival),
        ("a reused term", original().elect(2, 12), original().elect(2, 13), Rival),
        ("an overwritten entry", original().write(), original().elect(2, 12), Rival),
        ("a restore in place", original(), original().restore(ForkCause::Restored), Rival),
        ("the operator's choice", original().write(), kept(), Winner),
        ("a write after that choice", original().write().write(), kept(), Rival),
        ("a drill", original(), original().restore(ForkCause::Copied), Unrelated),
        ("a restore on a retired machine", original().retire("c"), original().restore_at(&["c"]), Unrelated),
        ("one that includes a member's", original().retire("c"), original().restore_at(&["b", "c"]), Rival),
        ("a declared replacement", original().retire("c"), original().restore(ForkCause::Restored), Rival),
        ("a machine that has a member again", rehired, original().restore_at(&["c"]), Rival),
        ("a reused address", original(), empty().elect(1, 21), Unrelated),
    ] {
        assert_eq!(relation(&own.0, &other.0), expected, "{case}");
        let inverse = if matches!(expected, Successor | Winner) { Superseded } else { expected };
        assert_eq!(relation(&other.0, &own.0), inverse, "{case}, seen from the other side");
    }
}

#[test]
fn a_replica_is_contained_only_in_one_with_all_its_writes() {
    for (case, own, heir, expected) in [
        ("a replica that is ahead", original(), original().write(), true),
        ("one that lags", original().write(), original(), false),
        ("a successor", original(), recovered(), true),
        ("a rival", original().write(), recovered(), false),
        ("a winner", original().write(), kept(), false),
        ("the parent", recovered(), original(), false),
    ] {
        assert_eq!(is_contained(&own.0, &heir.0), expected, "{case}");
    }
}

#[test]
fn one_entry_can_show_that_a_leader_lacks_an_applied_one() {
    // Term 1 has the indexes 1 and 2, and term 2 has 3 and 4.
    let own = original().elect(2, 12).write().0;
    for (case, term, index, expected) in [
        ("an earlier entry", 1, 2, false),
        ("the last applied one", 2, 4, false),
        ("a new leader's first", 3, 5, false),
        ("a later term in its place", 3, 4, true),
        ("an earlier term in its place", 1, 4, true),
        ("an earlier term that lasted longer", 1, 3, true),
    ] {
        assert_eq!(lacks_applied(&[LogPosition { term, index }], &own), expected, "{case}");
    }
}

#[test]
fn only_the_writes_of_clients_since_two_replicas_parted_count() {
    for (case, own, other, expected) in [
        ("a write", original().write(), recovered(), true),
        ("expired leases", original().expire_lease().elect(2, 12).expire_lease(), recovered(), false),
        ("a write before them", original().write().expire_lease(), recovered(), true),
        ("a write after them", original().expire_lease().write(), recovered(), true),
        ("an unused recovery", recovered().expire_lease(), original().write(), false),
        ("what a recovery took along", original().write().fork(7), original().elect(2, 12), false),
        ("fewer writes, but others", original().elect(2, 12).write(), original().write().write().fork(7), true),
        ("a restore, which undoes writes", original().restore(ForkCause::Restored), original().write(), true),
    ] {
        assert_eq!(has_client_writes(&own.0, &other.0), expected, "{case}");
    }
}

#[test]
fn a_rival_without_client_writes_stops_no_side_that_is_as_active() {
    let [old_wins, new_wins] =
        [[Course::Prevail, Course::StayOut(Yielded)], [Course::StayOut(Yielded), Course::Prevail]];
    let idle = || original().expire_lease();
    let [none, in_use] = [Usage::default(), Usage::new(Serving, true)];
    for (case, old, new, tenant_of_old, expected) in [
        ("a used recovery", (idle(), Serving), (recovered().write(), Serving), none, new_wins),
        ("an unused one", (original().write(), Serving), (recovered(), Serving), none, old_wins),
        ("neither is used", (idle(), Serving), (recovered(), Serving), none, new_wins),
        ("writes from before they parted", (idle(), Writing), (recovered().write(), Writing), none, new_wins),
        ("both have just started", (idle(), Waiting), (recovered().write(), Waiting), none, new_wins),
        ("a machine that comes back", (idle(), Serving), (recovered().write(), Waiting), none, old_wins),
        ("a used tenant", (idle(), Serving), (recovered(), Serving), in_use, old_wins),
        ("one on a machine that comes back", (idle(), Waiting), (recovered(), Serving), in_use, new_wins),
    ] {
        let seen =
            [&old, &new].map(|(replica, activity)| Seen { standing: &replica.0, activity: *activity, is_held: false });
        let mut family = Family::new(seen.into());
        family.add_tenant(0, 1, tenant_of_old);
        assert_eq!([0, 1].map(|own| family.course(own)), expected, "{case}");
    }
}

#[test]
fn of_rivals_with_client_writes_only_the_more_active_one_serves() {
    let [old, new] = [original().write().0, recovered().write().0];
    for (activities, expected) in [
        ([Writing, Serving], [Course::Prevail, Course::StayOut(Yielded)]),
        ([Waiting, Serving], [Course::StayOut(Yielded), Course::Prevail]),
        ([Waiting, Yielded], [Course::Prevail, Course::StayOut(Yielded)]),
        ([Writing, Writing], [Course::StayOut(Writing); 2]),
        ([Waiting, Waiting], [Course::StayOut(Waiting); 2]),
    ] {
        let seen = [&old, &new].into_iter().zip(activities);
        let family =
            Family::new(seen.map(|(standing, activity)| Seen { standing, activity, is_held: false }).collect());
        assert_eq!([0, 1].map(|own| family.course(own)), expected, "{activities:?}");
    }
}

#[test]
fn a_replica_follows_only_a_timeline_that_serves() {
    let follow = |needs_trash| Course::Follow { replica: 1, needs_trash };
    let unfinished = || recovered().applied_to(original().last());
    for (case, replicas, expected) in [
        ("a successor", vec![(original(), Waiting), (recovered(), Serving)], follow(false)),
        ("a winner", vec![(original().write(), Writing), (kept(), Serving)], follow(true)),
        ("the parent", vec![(recovered(), Waiting), (original(), Serving)], Course::Serve),
        ("a held successor", vec![(original(), Serving), (recovered(), Yielded)], Course::Prevail),
        ("an unfinished fork", vec![(original(), Serving), (unfinished(), Waiting)], Course::Prevail),
        ("its own unfinished fork", vec![(unfinished(), Waiting)], Course::StayOut(Yielded)),
        (
            "its leader's rival",
            vec![(original(), Serving), (recovered(), Serving), (original().write(), Writing)],
            Course::Prevail,
        ),
    ] {
        let seen = replicas.iter().map(|(replica, activity)| Seen {
            standing: &replica.0,
            activity: *activity,
            is_held: *activity == Yielded,
        });
        assert_eq!(Family::new(seen.collect()).course(0), expected, "{case}");
    }
}

#[test]
fn a_history_replaces_the_one_in_a_stored_membership() {
    let [first, second] = [recovered(), kept()].map(|replica| replica.0.history.unwrap());
    let stored = history::attach(&history::attach(&[], first).unwrap(), second.clone()).unwrap();
    assert_eq!(history::read(&stored).unwrap(), second);
    assert!(history::attach(&stored, History::default()).unwrap().is_empty());
}
