//! Merges the events of several members into one story that is short enough to read.
//!
//! What several members saw, or what happened in many keyspaces at once, becomes one event. Of an event that keeps
//! recurring, the first and the last stay, and one stands for all between them.

use quorate_proto::peer as pb;
use quorate_proto::quorate_v1::ClusterEvent;
use std::collections::{BTreeMap, BTreeSet};

/// Events with the same message are one if each follows the one before this closely.
const SAME_EVENT_MILLIS: u64 = 10_000;

/// After this time, an event is no repetition of an earlier one.
const SAME_RUN_MILLIS: u64 = 300_000;

/// A shorter run is told in full.
const FOLDED_RUN_MIN: usize = 5;

/// Events that can be merged have the same key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    message: String,
    is_in_named_keyspaces: bool,
    is_ongoing: bool,
}

impl Key {
    fn of(event: &pb::Event) -> Self {
        Self {
            message: event.message.clone(),
            is_in_named_keyspaces: !event.keyspaces.is_empty(),
            is_ongoing: event.is_ongoing,
        }
    }
}

/// The reports of one event.
struct Merged {
    /// The earliest.
    event: pb::Event,
    last_millis: u64,
    /// The keyspaces in which each member has reported it.
    reports: BTreeMap<u64, BTreeSet<String>>,
    repeats: u32,
}

impl Merged {
    fn new(mut event: pb::Event) -> Self {
        let keyspaces = std::mem::take(&mut event.keyspaces).into_iter().collect();
        Self { last_millis: event.time_millis, reports: [(event.member_id, keyspaces)].into(), repeats: 0, event }
    }

    fn keyspaces(&self) -> Vec<String> {
        let names: BTreeSet<&String> = self.reports.values().flatten().collect();
        names.into_iter().cloned().collect()
    }

    fn covers(&self, keyspaces: &[String]) -> bool {
        keyspaces.iter().all(|name| self.reports.values().any(|reported| reported.contains(name)))
    }

    fn is_same_event(&self, other: &pb::Event) -> bool {
        let has_reported_it = self.reports.get(&other.member_id).is_some_and(|reported| {
            other.keyspaces.is_empty() || other.keyspaces.iter().any(|name| reported.contains(name))
        });
        // A member that starts during a problem dates it from then.
        let is_same_problem = other.is_ongoing && self.covers(&other.keyspaces);
        let is_close = other.time_millis.saturating_sub(self.last_millis) <= SAME_EVENT_MILLIS;
        !has_reported_it && (is_close || is_same_problem)
    }

    fn add_report(&mut self, other: pb::Event) {
        // The detail of one keyspace, such as its term, is not true of the others.
        if other.detail != self.event.detail && !self.covers(&other.keyspaces) {
            self.event.detail.clear();
        }
        self.absorb(Self::new(other));
    }

    fn add_repetition(&mut self, other: Self) {
        if other.event.detail != self.event.detail {
            self.event.detail.clear();
        }
        self.repeats += 1;
        self.absorb(other);
    }

    fn absorb(&mut self, other: Self) {
        self.last_millis = other.last_millis;
        for (member, keyspaces) in other.reports {
            self.reports.entry(member).or_default().extend(keyspaces);
        }
    }
}

fn order(event: &pb::Event) -> (u64, u64, u64) {
    (event.time_millis, event.member_id, event.number)
}

/// Returns the occurrences of each message, oldest first.
fn merge(mut events: Vec<pb::Event>) -> impl Iterator<Item = Vec<Merged>> {
    events.sort_by_key(order);
    let mut by_key: BTreeMap<Key, Vec<Merged>> = BTreeMap::new();
    for event in events {
        let occurrences = by_key.entry(Key::of(&event)).or_default();
        let candidates = if event.is_ongoing { occurrences.len() } else { 1 };
        match occurrences.iter_mut().rev().take(candidates).find(|merged| merged.is_same_event(&event)) {
            Some(merged) => merged.add_report(event),
            None => occurrences.push(Merged::new(event)),
        }
    }
    by_key.into_values()
}

/// Merges one member's events across named keyspaces, which makes its reply smaller.
pub(super) fn condense(events: Vec<pb::Event>) -> impl Iterator<Item = pb::Event> {
    merge(events).flatten().map(|merged| pb::Event { keyspaces: merged.keyspaces(), ..merged.event })
}

/// Shortens the runs among the occurrences of one message.
fn fold(occurrences: Vec<Merged>) -> Vec<Merged> {
    let mut runs: Vec<Vec<Merged>> = Vec::new();
    for next in occurrences {
        let continues = |previous: &Merged| {
            next.event.is_ongoing || next.event.time_millis.saturating_sub(previous.last_millis) <= SAME_RUN_MILLIS
        };
        match runs.last_mut().filter(|run| run.last().is_some_and(continues)) {
            Some(run) => run.push(next),
            None => runs.push(vec![next]),
        }
    }
    for run in runs.iter_mut().filter(|run| run.len() >= FOLDED_RUN_MIN) {
        let between: Vec<Merged> = run.drain(2..run.len() - 1).collect();
        for repetition in between {
            run[1].add_repetition(repetition);
        }
    }
    runs.into_iter().flatten().collect()
}

/// Returns the story, oldest first. Each reply has a member's ID and events. A member's own version of an event
/// replaces the copies that its peers have.
pub(super) fn tell(replies: Vec<(u64, Vec<pb::Event>)>, name_of: impl Fn(u64) -> String) -> Vec<ClusterEvent> {
    let mut distinct = BTreeMap::new();
    for (member, events) in replies {
        for event in events {
            let id = (event.member_id, event.number);
            if event.member_id == member || !distinct.contains_key(&id) {
                distinct.insert(id, event);
            }
        }
    }
    let mut story: Vec<Merged> = merge(distinct.into_values().collect()).flat_map(fold).collect();
    story.sort_by_key(|merged| order(&merged.event));
    let publish = |merged: Merged| {
        let mut event = ClusterEvent::default();
        event.time_millis = merged.event.time_millis;
        event.kind = format!("{:?}", merged.event.kind()).to_lowercase();
        event.severity = format!("{:?}", merged.event.severity()).to_lowercase();
        event.keyspaces = merged.keyspaces();
        event.seen_by = merged.reports.keys().map(|member| name_of(*member)).collect();
        event.seen_by.sort();
        event.is_ongoing = merged.event.is_ongoing;
        event.repeats = merged.repeats;
        event.last_time_millis = if merged.repeats > 0 { merged.last_millis } else { event.time_millis };
        event.message = merged.event.message;
        event.detail = merged.event.detail;
        event
    };
    story.into_iter().map(publish).collect()
}

/// Keeps the newest `limit` events and the ongoing ones. Returns how many it has dropped.
pub(super) fn keep_newest(story: &mut Vec<ClusterEvent>, limit: usize) -> usize {
    let before = story.len();
    let newest = story.split_off(before.saturating_sub(limit));
    story.retain(|event| event.is_ongoing);
    story.extend(newest);
    before - story.len()
}
