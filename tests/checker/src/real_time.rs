//! Checks in O(n log n) that revisions respect real-time order.
//!
//! A response's revision gives the call's position in the total order of writes, so no search is needed. A call that
//! starts after another has ended must not have a lower revision, and a write must have a higher one.

use std::time::Duration;

/// The timing and revisions of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// When the request was sent.
    pub start: Duration,
    /// When the response arrived.
    pub end: Duration,
    /// The revision that the response reported as current, if any. Later calls must not precede it.
    pub told: Option<i64>,
    /// The call's linearization point. `None` if it is unknown or the call is exempt from real-time order.
    pub place: Option<Position>,
}

/// A call's position in the total order of writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// A write that created this revision.
    At(i64),
    /// A read that observed this revision.
    After(i64),
}

/// A call that is ordered before a response that preceded its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Index of the call in the input.
    pub call: usize,
    /// The revision at which the call took effect.
    pub revision: i64,
    /// The highest revision returned before the call started.
    pub answered: i64,
}

/// Returns the calls that violate real-time order. Sweeps over all start and end times, tracking the highest revision
/// returned so far.
pub fn check(calls: &[Call]) -> Vec<Violation> {
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    enum Edge {
        // Starts sort first at equal times, because only a call that ended strictly earlier is known to precede.
        Start,
        End,
    }
    let mut edges: Vec<(Duration, Edge, usize)> = Vec::with_capacity(calls.len() * 2);
    for (index, call) in calls.iter().enumerate() {
        edges.push((call.start, Edge::Start, index));
        edges.push((call.end, Edge::End, index));
    }
    edges.sort();
    let mut highest = 0;
    let mut violations = Vec::new();
    for (_, edge, call) in edges {
        match edge {
            Edge::End => highest = highest.max(calls[call].told.unwrap_or(0)),
            Edge::Start => match calls[call].place {
                Some(Position::At(revision)) if revision <= highest => {
                    violations.push(Violation { call, revision, answered: highest });
                }
                Some(Position::After(revision)) if revision < highest => {
                    violations.push(Violation { call, revision, answered: highest });
                }
                Some(Position::At(_) | Position::After(_)) | None => {}
            },
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(start: u64, end: u64, revision: i64, position: Position) -> Call {
        let at = Duration::from_millis;
        Call { start: at(start), end: at(end), told: Some(revision), place: Some(position) }
    }

    #[test]
    fn concurrent_calls_may_take_either_order() {
        let calls =
            [call(0, 10, 3, Position::At(3)), call(5, 15, 2, Position::At(2)), call(15, 20, 3, Position::After(3))];
        assert_eq!(check(&calls), []);
    }

    #[test]
    fn sequential_calls_must_be_ordered() {
        let write = call(0, 1, 2, Position::At(2));
        assert_eq!(
            check(&[write, call(2, 3, 1, Position::After(1))]),
            [Violation { call: 1, revision: 1, answered: 2 }]
        );
        assert_eq!(check(&[write, call(2, 3, 2, Position::After(2))]), []);
        assert_eq!(check(&[write, call(2, 3, 2, Position::At(2))]), [Violation { call: 1, revision: 2, answered: 2 }]);
    }

    #[test]
    fn calls_without_revisions_impose_no_order() {
        let unknown = Call { told: None, place: None, ..call(0, 1, 9, Position::At(9)) };
        assert_eq!(check(&[unknown, call(2, 3, 1, Position::After(1))]), []);
        let exempt = Call { place: None, ..call(2, 3, 1, Position::After(1)) };
        assert_eq!(check(&[call(0, 1, 2, Position::At(2)), exempt]), []);
    }
}
