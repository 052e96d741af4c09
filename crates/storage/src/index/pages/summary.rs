//! What a parent knows about a subtree: how many of its keys are live, and since when.

use quorate_core::Revision;

/// The number of live keys now, and before the latest revision that created or deleted one.
///
/// The earlier count matters because writes scatter. In a large index, most leaves that changed since a recent revision
/// changed only once, so a count at that revision need not enter them.
///
/// A summary says nothing reliable about compacted revisions. It can also describe one update, with a negative count
/// for a deletion.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    pub current: Count,
    /// Holds until `current.since`.
    pub previous: Count,
}

/// A number of live keys that has held since a revision, or longer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    pub live: i64,
    pub since: Revision,
}

impl Count {
    fn add(self, other: Self) -> Self {
        Self { live: self.live + other.live, since: self.since.max(other.since) }
    }
}

impl Summary {
    /// The number of keys that are live at revision `at`, if the summary determines it.
    pub fn live_at(&self, at: Revision) -> Option<i64> {
        [self.current, self.previous].into_iter().find(|count| count.since <= at).map(|count| count.live)
    }

    /// Combines the summaries of two subtrees, or of a subtree and an update to it.
    pub fn merge(self, other: Self) -> Self {
        let current = self.current.add(other.current);
        let before = |part: Self| if part.current.since == current.since { part.previous } else { part.current };
        Self { current, previous: before(self).add(before(other)) }
    }
}
