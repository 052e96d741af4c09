//! Recognizes recoveries in older archives, whose tracks and segments do not record them.
//!
//! A recovery from a lost quorum continues from one survivor, which may lack writes that were archived. It resets the
//! log, and usually bumps the revision. If the new log starts far ahead of the old one, the bump is optional.

use crate::format::Segment;
use quorate_core::Revision;

/// More entries than any log ever gains without being archived, and fewer than a recovery skips.
const INDEX_JUMP: u64 = 1 << 39;

/// More revisions than the commands of one log entry make.
const REVISIONS_PER_ENTRY: u64 = 1 << 16;

/// Whether a keyspace that has reached `next_index` and `revision` cannot have got there from `segment` by writes
/// alone.
pub(crate) fn was_recovered(segment: &Segment, next_index: u64, revision: Revision) -> bool {
    let entries = next_index.saturating_sub(segment.next);
    let explained = segment.revision.get().saturating_add_unsigned(entries.saturating_mul(REVISIONS_PER_ENTRY));
    entries >= INDEX_JUMP || segment.revision != Revision::ZERO && revision.get() > explained
}

/// Orders the points of one keyspace in a timeline without an origin, whose tracks may use the same indexes.
pub(crate) fn rank(next_index: u64, revision: Revision) -> (u64, Revision) {
    (next_index / INDEX_JUMP, revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_is_noticed_and_sorts_last() {
        let revision = Revision::new(50);
        let archived = Segment { first: 99, next: 100, time_ms: 0, revision, previous_hash: 1, last_hash: 1 };
        for (next_index, revision, is_recovered) in [
            (100, 50, false),
            (5000, 900_000, false),
            // With a bump, whether the indexes are used again or not.
            (90, 1_000_000_040, true),
            (102, 1_000_000_040, true),
            // Without one, from a survivor that lacked ten writes.
            ((1 << 40) + 90, 40, true),
        ] {
            let revision = Revision::new(revision);
            assert_eq!(was_recovered(&archived, next_index, revision), is_recovered, "{next_index} {revision}");
            assert!(rank(next_index, revision) >= rank(archived.next, archived.revision));
        }
    }
}
