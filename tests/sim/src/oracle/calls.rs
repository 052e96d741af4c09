//! Rules 2, 4 and 5: checks each call individually against the ledger.

use super::{Oracle, show, written};
use crate::history::{Entry, Event, KeyState, Op, Outcome, Span, StepResponse, Transaction};
use crate::model;
use std::collections::BTreeSet;

impl Oracle<'_> {
    pub(super) fn check_calls(&mut self, entries: &[Entry]) {
        for entry in entries {
            match &entry.outcome {
                Outcome::Done { revision, deleted } => self.check_done(entry, *revision, *deleted),
                Outcome::Read { revision, kvs } => self.check_read(entry, *revision, kvs),
                Outcome::Txn { revision, succeeded, responses } => {
                    self.check_txn(entry, *revision, *succeeded, responses);
                }
                Outcome::Page { revision, kvs, more, count } => self.check_page(entry, *revision, kvs, *more, *count),
                Outcome::Rejected(text) => self.check_not_applied(entry, text),
                Outcome::Unknown => {
                    self.check_swap_if_applied(entry);
                    self.check_txn_if_applied(entry);
                }
            }
        }
        self.check_compacted(entries);
    }

    fn check_done(&mut self, entry: &Entry, revision: i64, deleted: i64) {
        if revision > self.ledger.newest {
            let newest = self.ledger.newest;
            return self.violation(format!(
                "LOST: {} was acknowledged at {revision}, after final revision {newest}",
                show(entry)
            ));
        }
        if !self.is_known(revision) {
            return;
        }
        let ledger = self.ledger;
        let events = ledger.revisions.get(&revision).map_or(&[][..], Vec::as_slice);
        match &entry.op {
            Op::Put { key, value, lease } => {
                let put = |event: &Event| match event {
                    Event::Put(kv) => kv.key == *key && kv.value == *value && kv.lease == *lease,
                    Event::Delete { .. } => false,
                };
                if !matches!(events, [event] if put(event)) {
                    self.violation(format!(
                        "LOST: {} was acknowledged at {revision}, but the ledger has {events:?}",
                        show(entry)
                    ));
                }
            }
            Op::Swap { parts } => {
                let same = events.len() == parts.len()
                    && parts.iter().zip(events).all(|((key, _, value), event)| {
                        matches!(event, Event::Put(kv) if kv.key == *key && kv.value == *value)
                    });
                if !same {
                    self.violation(format!(
                        "LOST: {} was acknowledged at {revision}, but the ledger has {events:?}",
                        show(entry)
                    ));
                }
                self.check_condition(entry, parts, revision);
            }
            Op::Delete { span } => {
                let before = if deleted == 0 { revision } else { revision - 1 };
                let existing: Vec<&str> = self.state(span, before).iter().map(|kv| kv.key.as_str()).collect();
                if existing.len() as i64 != deleted {
                    let text =
                        format!("{} deleted {deleted} keys at {revision}, but {existing:?} existed", show(entry));
                    return self.violation(text);
                }
                if deleted > 0 {
                    let removed: Vec<&str> = events.iter().map(Event::key).collect();
                    if removed != existing || events.iter().any(|event| matches!(event, Event::Put(_))) {
                        self.violation(format!(
                            "LOST: {} deleted {existing:?}, but revision {revision} has {events:?}",
                            show(entry)
                        ));
                    }
                }
            }
            Op::Revoke { .. } | Op::Compact { .. } => {}
            Op::Get { .. } | Op::Txn(_) | Op::Page { .. } => {
                self.violation(format!("{} got a response of the wrong type", show(entry)))
            }
        }
    }

    fn condition_holds(&self, parts: &[(String, i64, String)], revision: i64) -> bool {
        parts.iter().all(|(key, expected, _)| self.at(key, revision).map_or(0, |kv| kv.mod_revision) == *expected)
    }

    fn check_condition(&mut self, entry: &Entry, parts: &[(String, i64, String)], revision: i64) {
        if self.is_known(revision - 1) && !self.condition_holds(parts, revision - 1) {
            self.violation(format!("{} wrote at {revision}, but its condition did not hold", show(entry)));
        }
    }

    fn check_swap_if_applied(&mut self, entry: &Entry) {
        let Op::Swap { parts } = &entry.op else { return };
        let revision = parts.first().and_then(|(_, _, value)| self.values.get(value.as_str()).copied());
        if let Some(revision) = revision {
            self.check_condition(entry, parts, revision);
            let together = parts.iter().all(|(_, _, value)| self.values.get(value.as_str()) == Some(&revision));
            if !together {
                self.violation(format!("{} was partially applied", show(entry)));
            }
        }
    }

    fn check_read(&mut self, entry: &Entry, revision: i64, kvs: &[KeyState]) {
        let (span, at) = match &entry.op {
            Op::Get { span, revision: requested, .. } => {
                (span.clone(), if *requested > 0 { *requested } else { revision })
            }
            Op::Swap { parts } => {
                if self.is_known(revision) && self.condition_holds(parts, revision) {
                    self.violation(format!("{} did not write at {revision}, but its condition held", show(entry)));
                }
                (Span::key(parts.first().map_or("", |(key, _, _)| key)), revision)
            }
            Op::Put { .. }
            | Op::Delete { .. }
            | Op::Revoke { .. }
            | Op::Txn(_)
            | Op::Page { .. }
            | Op::Compact { .. } => {
                return self.violation(format!("{} unexpectedly got a read response", show(entry)));
            }
        };
        if at > self.ledger.newest {
            return self.violation(format!(
                "LOST: {} read revision {at}, but the final revision is {}",
                show(entry),
                self.ledger.newest
            ));
        }
        if !self.is_known(at) {
            return;
        }
        let expected = self.state(&span, at);
        if expected.len() != kvs.len() || expected.iter().zip(kvs).any(|(expected, found)| **expected != *found) {
            self.violation(format!("{} at {at} found {kvs:?}, but the state is {expected:?}", show(entry)));
        }
    }

    /// A rejected request must have had no effect.
    fn check_not_applied(&mut self, entry: &Entry, text: &str) {
        for value in written(&entry.op) {
            if let Some(revision) = self.values.get(value) {
                let revision = *revision;
                self.violation(format!("{} was rejected ({text}), but was applied at {revision}", show(entry)));
            }
        }
    }

    /// Every value in the ledger must come from a request.
    pub(super) fn check_origins(&mut self, entries: &[Entry]) {
        let requested: BTreeSet<&str> = entries.iter().flat_map(|entry| written(&entry.op)).collect();
        let unexplained: Vec<String> = self
            .values
            .iter()
            .filter(|(value, _)| !requested.contains(**value))
            .map(|(value, revision)| format!("{value} at {revision} was not written by any client"))
            .collect();
        unexplained.into_iter().for_each(|text| self.violation(text));
    }

    /// Rule 5. A transaction that wrote ran on the state before its revision. One that did not write ran on the state
    /// at its revision.
    fn check_txn(&mut self, entry: &Entry, revision: i64, succeeded: bool, responses: &[StepResponse]) {
        let Op::Txn(transaction) = &entry.op else {
            return self.violation(format!("{} unexpectedly got a transaction response", show(entry)));
        };
        if revision > self.ledger.newest {
            let newest = self.ledger.newest;
            return self.violation(format!(
                "LOST: {} was acknowledged at {revision}, after final revision {newest}",
                show(entry)
            ));
        }
        let before = if wrote(responses) { revision - 1 } else { revision };
        if !self.is_known(before) {
            return;
        }
        let Some(effect) = model::run(&(&*self, before), transaction, before + 1) else {
            return self.violation(format!("{} was executed, but should have been rejected", show(entry)));
        };
        if effect.succeeded != succeeded || effect.responses != responses {
            self.violation(format!(
                "{} at {revision} returned {succeeded} {responses:?}, but should return {} {:?}",
                show(entry),
                effect.succeeded,
                effect.responses
            ));
        }
        if wrote(responses) && effect.events != self.events(revision) {
            let events = self.events(revision);
            self.violation(format!(
                "LOST: {} should produce {:?} at {revision}, but the ledger has {events:?}",
                show(entry),
                effect.events
            ));
        }
    }

    /// Checks a transaction with an unknown outcome, if one of its values appears in the ledger.
    fn check_txn_if_applied(&mut self, entry: &Entry) {
        let Op::Txn(transaction) = &entry.op else { return };
        let Some(revision) = self.revision_of(transaction).filter(|revision| self.is_known(revision - 1)) else {
            return;
        };
        let effect = model::run(&(&*self, revision - 1), transaction, revision);
        let events = self.events(revision);
        if effect.as_ref().is_none_or(|effect| effect.events != events) {
            self.violation(format!("{} produced {events:?} at {revision}, expected {effect:?}", show(entry)));
        }
    }

    /// The revision at which one of the transaction's values appears in the ledger.
    pub(super) fn revision_of(&self, transaction: &Transaction) -> Option<i64> {
        model::written(transaction).into_iter().find_map(|value| self.values.get(value)).copied()
    }

    /// Rule 4 for a paginated read.
    fn check_page(&mut self, entry: &Entry, revision: i64, kvs: &[KeyState], more: bool, count: i64) {
        let Op::Page { span, limit, revision: requested, count_only } = &entry.op else {
            return self.violation(format!("{} unexpectedly got a page response", show(entry)));
        };
        let at = if *requested > 0 { *requested } else { revision };
        if !self.is_known(at) || at > self.ledger.newest {
            return;
        }
        let all = self.state(span, at);
        let limit = if *limit > 0 { *limit as usize } else { usize::MAX };
        let page: Vec<KeyState> =
            all.iter().take(if *count_only { 0 } else { limit }).map(|kv| (*kv).clone()).collect();
        let rest = !count_only && all.len() > limit;
        if page != kvs || rest != more || all.len() as i64 != count {
            let total = all.len();
            self.violation(format!(
                "{} at {at} found {kvs:?}, more {more}, of {count}, expected {page:?}, more {rest}, of {total}",
                show(entry)
            ));
        }
    }

    /// Rule 4: reads below an acknowledged compaction must fail, and no other read may fail as compacted.
    fn check_compacted(&mut self, entries: &[Entry]) {
        let compactions: Vec<&Entry> = entries.iter().filter(|entry| matches!(entry.op, Op::Compact { .. })).collect();
        let compacted_to = |entry: &Entry| if let Op::Compact { revision } = entry.op { revision } else { 0 };
        let requested = compactions.iter().map(|entry| compacted_to(entry)).max().unwrap_or(0);
        for entry in entries {
            let (Op::Get { revision, serializable: false, .. } | Op::Page { revision, .. }) = entry.op else {
                continue;
            };
            if revision == 0 {
                continue;
            }
            let done = compactions
                .iter()
                .filter(|done| matches!(done.outcome, Outcome::Done { .. }) && done.end < entry.start)
                .map(|done| compacted_to(done))
                .max();
            match &entry.outcome {
                Outcome::Read { .. } | Outcome::Page { .. } if done.is_some_and(|done| revision < done) => {
                    self.violation(format!("{} succeeded after compaction to {done:?}", show(entry)));
                }
                Outcome::Rejected(text) if text.contains("compacted") && revision >= requested => {
                    self.violation(format!(
                        "{} was rejected ({text}), but compaction reached {requested}",
                        show(entry)
                    ));
                }
                Outcome::Read { .. }
                | Outcome::Page { .. }
                | Outcome::Rejected(_)
                | Outcome::Done { .. }
                | Outcome::Txn { .. }
                | Outcome::Unknown => {}
            }
        }
    }
}

/// Whether a transaction with these responses changed any key.
pub(super) fn wrote(responses: &[StepResponse]) -> bool {
    responses.iter().any(|response| match response {
        StepResponse::Put(_) => true,
        StepResponse::Deleted(removed) => !removed.is_empty(),
        StepResponse::Range(_) => false,
        StepResponse::Nested(_, responses) => wrote(responses),
    })
}
