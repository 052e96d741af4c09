//! [`Pool`]: a limited number of events, which their sources share fairly.

use super::event::Source;
use quorate_proto::peer as pb;
use std::collections::{BTreeMap, VecDeque};

/// A source with at most this many events loses one only if that is the oldest of all.
const FAIR_SHARE: usize = 16;

pub(super) struct Pool {
    by_source: BTreeMap<Source, VecDeque<pb::Event>>,
    len: usize,
    len_max: usize,
}

impl Pool {
    pub fn new(len_max: usize) -> Self {
        Self { by_source: BTreeMap::new(), len: 0, len_max }
    }

    /// At the limit, this drops the oldest event of the source that has most.
    pub fn push(&mut self, source: Source, event: pb::Event) {
        self.by_source.entry(source).or_insert_with(|| VecDeque::with_capacity(1)).push_back(event);
        if self.len < self.len_max {
            self.len += 1;
        } else {
            self.drop_one();
        }
    }

    fn drop_one(&mut self) {
        let sources = || self.by_source.iter();
        let noisiest = sources().max_by_key(|(_, events)| events.len()).filter(|(_, events)| events.len() > FAIR_SHARE);
        let oldest = || sources().min_by_key(|(_, events)| events.front().map(|event| event.time_millis));
        let Some((&source, _)) = noisiest.or_else(oldest) else { return };
        let Some(events) = self.by_source.get_mut(&source) else { return };
        events.pop_front();
        if events.is_empty() {
            self.by_source.remove(&source);
        } else {
            events.shrink_to(events.len() * 2);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Source, &pb::Event)> {
        self.by_source.iter().flat_map(|(source, events)| events.iter().map(move |event| (source, event)))
    }
}
