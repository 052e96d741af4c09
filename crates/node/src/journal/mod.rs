//! The `Journal`: what a member remembers of the recent past. It has a fixed size, and is kept in memory only.
//! `docs/contributing/adr/2027-01-05-recent-past.md` gives the design.
//!
//! This folder only keeps and merges. The fleet's recorder and the server observe, and the peer transport sends copies.

mod event;
mod log;
mod pool;
mod story;
#[cfg(test)]
mod tests;
mod traffic;

pub use event::{Event, Mention, Problem};
pub(crate) use event::{Source, length};
pub use quorate_proto::peer::{EventKind, TrafficSample};
pub use traffic::{CallCounts, INTERVAL};

use crate::common::ids::KeyspaceId;
use crate::env::Env;
use log::EventLog;
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use quorate_proto::quorate_v1::{EventsRequest, EventsResponse, TrafficResponse};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use traffic::{INTERVAL_MILLIS, TrafficLog};

/// The limit of a response.
const STORY_EVENTS_MAX: u32 = 5000;

/// How long after the end of an interval every member should have taken its sample.
const SAMPLING_MILLIS: u64 = 250;

pub(crate) struct Journal {
    env: Arc<dyn Env>,
    started_millis: u64,
    events: Mutex<EventLog>,
    traffic: Mutex<TrafficLog>,
}

impl Journal {
    pub fn new(env: Arc<dyn Env>, me: MemberId) -> Self {
        let started_millis = env.wall_clock_ms();
        Self { env, started_millis, events: Mutex::new(EventLog::new(me, started_millis)), traffic: Mutex::default() }
    }

    pub fn now_millis(&self) -> u64 {
        self.env.wall_clock_ms()
    }

    /// The time since the member started.
    pub fn age(&self) -> Duration {
        Duration::from_millis(self.now_millis().saturating_sub(self.started_millis))
    }

    pub fn record(&self, source: Source, event: &Event) -> pb::Event {
        self.events.lock().record(source, event, self.now_millis())
    }

    /// Replaces the problems of a source. Returns the starts and the ends that this has recorded.
    pub fn report(&self, source: Source, problems: Vec<Problem>) -> Vec<pb::Event> {
        self.events.lock().report(source, problems, self.now_millis())
    }

    /// Closes problems without an end, because their member or replica is gone.
    pub fn abandon(&self, is_gone: impl Fn(&Source) -> bool) {
        self.events.lock().abandon(is_gone);
    }

    /// Keeps an event of a peer.
    pub fn keep_copy(&self, event: pb::Event) {
        self.events.lock().keep_copy(event);
    }

    /// The names of earlier members stay known.
    pub fn set_member_names(&self, current: BTreeMap<MemberId, String>) {
        self.events.lock().set_member_names(current);
    }

    pub fn set_keyspace_names(&self, names: BTreeMap<KeyspaceId, String>) {
        self.events.lock().keyspace_names = names;
    }

    /// The time until the next sample of the traffic is due.
    pub fn until_next_sample(&self) -> Duration {
        let now = self.now_millis();
        Duration::from_millis((traffic::nearest_end(now) + INTERVAL_MILLIS).saturating_sub(now))
    }

    /// Ends an interval, in which these keyspaces had calls.
    pub fn record_traffic(&self, samples: Vec<(KeyspaceId, TrafficSample)>) {
        self.traffic.lock().record(traffic::nearest_end(self.now_millis()), samples);
    }

    pub fn recall(&self, request: pb::Recall) -> pb::RecallReply {
        let now_millis = self.now_millis();
        let since_millis = now_millis.saturating_sub(request.age_millis_max);
        let keyspace = KeyspaceId::new(request.keyspace_id);
        let mut reply = pb::RecallReply { now_millis, started_millis: self.started_millis, ..Default::default() };
        if request.is_for_traffic {
            reply.samples = self.traffic.lock().recall(keyspace, since_millis);
        } else {
            reply.events = self.events.lock().recall(keyspace, since_millis);
        }
        reply
    }

    /// Merges the events of these members.
    pub fn tell(&self, request: &EventsRequest, replies: Vec<(MemberId, pb::RecallReply)>) -> EventsResponse {
        let mut response = EventsResponse::default();
        response.now_millis = self.now_millis();
        response.known_since_millis = replies.iter().map(|(_, reply)| reply.started_millis).min().unwrap_or_default();
        let mut selected = Vec::new();
        for (member, mut reply) in replies {
            reply.events.retain(|event| request.until_millis == 0 || event.time_millis <= request.until_millis);
            self.events.lock().resolve_mentions(&mut reply.events);
            selected.push((member.get(), reply.events));
        }
        response.events = story::tell(selected, |member| self.name_of(MemberId::new(member)));
        let limit = if request.limit == 0 { STORY_EVENTS_MAX } else { request.limit.min(STORY_EVENTS_MAX) };
        response.omitted = story::keep_newest(&mut response.events, limit as usize) as u32;
        response
    }

    /// Adds up the traffic of these members, which were asked at `asked_millis`.
    pub fn add_up(replies: Vec<(MemberId, pb::RecallReply)>, asked_millis: u64) -> TrafficResponse {
        let mut response = TrafficResponse::default();
        response.interval_millis = INTERVAL_MILLIS;
        response.intervals = traffic::combine(replies.into_iter().flat_map(|(_, reply)| reply.samples));
        response.intervals.retain(|interval| interval.end_millis.saturating_add(SAMPLING_MILLIS) <= asked_millis);
        response
    }

    /// A member's name, or its ID if it has none.
    pub fn name_of(&self, member: MemberId) -> String {
        self.events.lock().resolve(&Mention(member).to_string())
    }
}

/// Converts the times of a member's reply to the caller's clock, by which the member replied within `exchange`.
pub(crate) fn align_clock(member: MemberId, reply: &mut pb::RecallReply, exchange: RangeInclusive<u64>) {
    let theirs = reply.now_millis;
    let ours = theirs.min(*exchange.end()).max(*exchange.start());
    let own_events = reply.events.iter_mut().filter(|event| event.member_id == member.get());
    let event_times = own_events.map(|event| &mut event.time_millis);
    let sample_times = reply.samples.iter_mut().map(|sample| &mut sample.end_millis);
    for time in event_times.chain(sample_times).chain([&mut reply.started_millis]) {
        *time = time.saturating_add(ours).saturating_sub(theirs);
    }
}
