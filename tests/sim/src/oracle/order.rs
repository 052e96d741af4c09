//! Rule 3: each call takes effect between its start and its end.

use super::calls::wrote;
use super::{Oracle, show, written};
use crate::history::{Entry, Op, Outcome};
use quorate_checker::real_time::{Call, Position, check};

impl Oracle<'_> {
    pub(super) fn check_order(&mut self, entries: &[Entry]) {
        let calls: Vec<Call> = entries
            .iter()
            .map(|entry| Call {
                start: entry.start,
                end: entry.end,
                told: reported_revision(entry),
                place: self.position(entry),
            })
            .collect();
        for late in check(&calls) {
            self.violation(format!(
                "{} is at revision {}, but {} was returned before it started",
                show(&entries[late.call]),
                late.revision,
                late.answered
            ));
        }
    }

    /// The call's position in revision order, or `None` if real-time order does not constrain it.
    fn position(&self, entry: &Entry) -> Option<Position> {
        let read = |revision: i64| Some(Position::After(revision));
        let write = |revision: i64| Some(Position::At(revision));
        match (&entry.op, &entry.outcome) {
            (Op::Get { serializable: true, .. }, _) | (_, Outcome::Rejected(_)) => None,
            (Op::Delete { .. }, Outcome::Done { revision, deleted: 0 }) => read(*revision),
            (Op::Revoke { .. } | Op::Compact { .. }, Outcome::Done { revision, .. }) => read(*revision),
            (_, Outcome::Done { revision, .. }) => write(*revision),
            (_, Outcome::Txn { revision, responses, .. }) => {
                if wrote(responses) {
                    write(*revision)
                } else {
                    read(*revision)
                }
            }
            (_, Outcome::Read { revision, .. } | Outcome::Page { revision, .. }) => read(*revision),
            (op, Outcome::Unknown) => {
                written(op).first().and_then(|value| self.values.get(*value)).and_then(|revision| write(*revision))
            }
        }
    }
}

/// The current revision according to the response. A serializable read may be stale, so it reports none.
fn reported_revision(entry: &Entry) -> Option<i64> {
    match (&entry.op, &entry.outcome) {
        (Op::Get { serializable: true, .. }, _) => None,
        (
            _,
            Outcome::Done { revision, .. }
            | Outcome::Read { revision, .. }
            | Outcome::Txn { revision, .. }
            | Outcome::Page { revision, .. },
        ) => Some(*revision),
        (_, Outcome::Rejected(_) | Outcome::Unknown) => None,
    }
}
