//! [`EventLog`]: one member's events, its ongoing problems, and copies of its peers' events.
//!
//! It reads no clock. The start of a problem stays for as long as the problem does, however many events follow.

use super::event::{Event, Mention, Problem, Source, length};
use super::pool::Pool;
use super::story::condense;
use crate::common::ids::KeyspaceId;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use std::collections::BTreeMap;
use std::time::Duration;

/// For the member and the default keyspace.
const MEMBER_EVENTS_MAX: usize = 2048;

/// For all named keyspaces together. If a thousand lose their quorum and regain it, they need about half.
const NAMED_EVENTS_MAX: usize = 6144;

/// The limit of a message, and of a detail.
const TEXT_CHARS_MAX: usize = 200;

/// Beyond this many names, those of removed members are forgotten.
const MEMBER_NAMES_MAX: usize = 256;

struct Ongoing {
    problem: Problem,
    start: pb::Event,
}

pub(super) struct EventLog {
    me: MemberId,
    next_number: u64,
    of_member: Pool,
    of_named: Pool,
    ongoing: BTreeMap<Source, Vec<Ongoing>>,
    member_names: BTreeMap<MemberId, String>,
    pub keyspace_names: BTreeMap<KeyspaceId, String>,
}

impl EventLog {
    pub fn new(me: MemberId, now_millis: u64) -> Self {
        Self {
            me,
            // Peers still have copies from before a restart.
            next_number: now_millis.wrapping_mul(1000),
            of_member: Pool::new(MEMBER_EVENTS_MAX),
            of_named: Pool::new(NAMED_EVENTS_MAX),
            ongoing: BTreeMap::new(),
            member_names: BTreeMap::new(),
            keyspace_names: BTreeMap::new(),
        }
    }

    pub fn record(&mut self, source: Source, event: &Event, now_millis: u64) -> pb::Event {
        let stamped = self.stamp(source, event, now_millis);
        self.store(source, stamped.clone());
        stamped
    }

    /// Replaces the problems of a source. Returns the starts and the ends that this has recorded.
    pub fn report(&mut self, source: Source, problems: Vec<Problem>, now_millis: u64) -> Vec<pb::Event> {
        let mut before = self.ongoing.remove(&source).unwrap_or_default();
        let mut ongoing = Vec::new();
        let mut recorded = Vec::new();
        for problem in problems {
            let known = before.iter().position(|old| old.problem.start.message == problem.start.message);
            let start = match known {
                Some(index) => pb::Event { detail: shorten(&problem.start.detail), ..before.remove(index).start },
                None => {
                    let start = self.stamp(source, &problem.start, now_millis);
                    recorded.push(start.clone());
                    start
                }
            };
            ongoing.push(Ongoing { problem, start });
        }
        for Ongoing { problem: Problem { end, .. }, start } in before {
            let lasted_millis = millis_before(now_millis, end.age).saturating_sub(start.time_millis);
            self.store(source, start);
            // One fault has turned into another.
            if ongoing.iter().any(|other| other.problem.end.message == end.message) {
                continue;
            }
            let end = end.detail(format!("after {}", length(Duration::from_millis(lasted_millis))));
            recorded.push(self.record(source, &end, now_millis));
        }
        if !ongoing.is_empty() {
            self.ongoing.insert(source, ongoing);
        }
        recorded
    }

    /// Closes problems without an end, because their member or replica is gone.
    pub fn abandon(&mut self, is_gone: impl Fn(&Source) -> bool) {
        let gone: Vec<Source> = self.ongoing.keys().copied().filter(is_gone).collect();
        for source in gone {
            for Ongoing { start, .. } in self.ongoing.remove(&source).unwrap_or_default() {
                self.store(source, start);
            }
        }
    }

    pub fn keep_copy(&mut self, event: pb::Event) {
        let source =
            Source { keyspace: KeyspaceId::DEFAULT, kind: event.kind(), member: MemberId::new(event.member_id) };
        let message = shorten(&event.message);
        let detail = shorten(&event.detail);
        self.store(source, pb::Event { message, detail, keyspaces: Vec::new(), is_ongoing: false, ..event });
    }

    /// The events of a named keyspace, or all of them for the default one.
    pub fn recall(&self, keyspace: KeyspaceId, since_millis: u64) -> Vec<pb::Event> {
        let is_wanted = |source: &Source| keyspace == KeyspaceId::DEFAULT || source.keyspace == keyspace;
        let stored = self.of_member.iter().chain(self.of_named.iter());
        let stored = stored.filter(|(source, event)| is_wanted(source) && event.time_millis >= since_millis);
        let ongoing = self.ongoing.iter().filter(|(source, _)| is_wanted(source)).flat_map(|(_, problems)| problems);
        let ongoing = ongoing.map(|problem| pb::Event { is_ongoing: true, ..problem.start.clone() });
        let all = stored.map(|(_, event)| event.clone()).chain(ongoing);
        let (mut events, of_named): (Vec<_>, Vec<_>) = all.partition(|event| event.keyspaces.is_empty());
        events.extend(condense(of_named));
        self.resolve_mentions(&mut events);
        events
    }

    pub fn resolve_mentions(&self, events: &mut [pb::Event]) {
        for event in events {
            event.message = self.resolve(&event.message);
            event.detail = self.resolve(&event.detail);
        }
    }

    pub fn resolve(&self, text: &str) -> String {
        Mention::resolve(text, |member| self.member_names.get(&member).map(String::as_str))
    }

    pub fn set_member_names(&mut self, mut current: BTreeMap<MemberId, String>) {
        current.retain(|_, name| !name.is_empty());
        if self.member_names.len() > MEMBER_NAMES_MAX {
            self.member_names.clear();
        }
        self.member_names.append(&mut current);
    }

    fn stamp(&mut self, source: Source, event: &Event, now_millis: u64) -> pb::Event {
        self.next_number = self.next_number.wrapping_add(1);
        let name = || self.keyspace_names.get(&source.keyspace).cloned().unwrap_or_else(|| source.keyspace.to_string());
        pb::Event {
            member_id: self.me.get(),
            number: self.next_number,
            time_millis: millis_before(now_millis, event.age),
            kind: source.kind.into(),
            severity: event.severity.into(),
            message: shorten(&event.message),
            detail: shorten(&event.detail),
            keyspaces: if source.keyspace == KeyspaceId::DEFAULT { Vec::new() } else { vec![name()] },
            is_ongoing: false,
        }
    }

    fn store(&mut self, source: Source, event: pb::Event) {
        let pool = if source.keyspace == KeyspaceId::DEFAULT { &mut self.of_member } else { &mut self.of_named };
        pool.push(source, event);
    }
}

fn millis_before(now_millis: u64, age: Duration) -> u64 {
    now_millis.saturating_sub(age.as_millis() as u64)
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
