//! Rule 6: checks the events that watchers received.

use super::Oracle;
use crate::history::{Event, WatchLog};

impl Oracle<'_> {
    /// `compacted` is the highest revision in any compaction request.
    pub(super) fn check_watcher(&mut self, watch_log: &WatchLog, compacted: i64) {
        let name = &watch_log.name;
        for text in &watch_log.violations {
            self.violation(format!("{name}: {text}"));
        }
        self.check_prev_kvs(watch_log, compacted);
        let ledger = self.ledger;
        let known = |revision: i64| revision > ledger.compacted && !in_gap(watch_log, revision);
        let actual: Vec<&Event> = watch_log.events.iter().map(|(_, event)| event).collect();
        let last = actual.last().map_or(0, |event| event.revision());
        let promised = last.max(watch_log.complete_to);
        let wanted = |event: &Event| match event {
            Event::Put(_) => !watch_log.no_put,
            Event::Delete { .. } => !watch_log.no_delete,
        };
        let expected: Vec<&Event> = ledger
            .revisions
            .range(watch_log.from..)
            .take_while(|(revision, _)| **revision <= promised)
            .filter(|(revision, _)| known(**revision))
            .flat_map(|(_, events)| events)
            .filter(|event| watch_log.span.contains(event.key()) && wanted(event))
            .collect();
        let actual: Vec<&Event> = actual.into_iter().filter(|event| known(event.revision())).collect();
        if let Some(index) = (0..actual.len().max(expected.len())).find(|i| actual.get(*i) != expected.get(*i)) {
            self.violation(format!(
                "{name}: event {index} is {:?}, expected {:?} (delivery promised up to {promised})",
                actual.get(index),
                expected.get(index)
            ));
        }
    }

    /// `prev_kv` must match the ledger. It may be missing only if it could have been compacted.
    fn check_prev_kvs(&mut self, watch_log: &WatchLog, compacted: i64) {
        for (key, revision, prev_kv) in &watch_log.prev_kvs {
            if !self.is_known(revision - 1) {
                continue;
            }
            let expected = self.at(key, revision - 1);
            let may_be_compacted = prev_kv.is_none() && *revision <= compacted;
            if prev_kv.as_ref() != expected && !may_be_compacted {
                let name = &watch_log.name;
                let text = format!("{name}: {key} at {revision} has prev_kv {prev_kv:?}, expected {expected:?}");
                self.violation(text);
            }
        }
    }
}

fn in_gap(watch_log: &WatchLog, revision: i64) -> bool {
    watch_log.gaps.iter().any(|(from, to)| revision >= *from && revision <= *to)
}
