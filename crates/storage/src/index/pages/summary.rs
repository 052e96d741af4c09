//! What a parent knows about a subtree: how many of its keys are live and since when, and when they were written.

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
    pub written: Written,
}

/// Bounds on the revisions of all writes to a subtree. They are not tightened when it is split or compacted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub first: Revision,
    pub last: Revision,
}

impl Default for Written {
    /// No writes.
    fn default() -> Self {
        Self { first: super::NEWEST, last: Revision::ZERO }
    }
}

/// The subtrees that a scan has to enter.
#[derive(Clone, Copy, Debug)]
pub(in crate::index) enum Wanted {
    All,
    /// Those with a key that is live at this revision.
    LiveAt(Revision),
    /// Those with a write in the revisions after `after`, up to `until`.
    Written {
        after: Revision,
        until: Revision,
    },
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

    /// Whether a scan can skip the subtree.
    pub fn lacks(&self, wanted: Wanted) -> bool {
        match wanted {
            Wanted::All => false,
            Wanted::LiveAt(at) => self.live_at(at) == Some(0),
            Wanted::Written { after, until } => self.written.last <= after || self.written.first > until,
        }
    }

    /// Combines the summaries of two subtrees, or of a subtree and an update to it.
    pub fn merge(self, other: Self) -> Self {
        let current = self.current.add(other.current);
        let before = |part: Self| if part.current.since == current.since { part.previous } else { part.current };
        let written = Written {
            first: self.written.first.min(other.written.first),
            last: self.written.last.max(other.written.last),
        };
        Self { current, previous: before(self).add(before(other)), written }
    }
}
