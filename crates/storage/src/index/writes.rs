//! Finds the writes to a range of keys between two revisions, without reading a record.

use super::pages::{Order, Wanted};
use super::{Entry, KeyIndex, Kind, Version, history, span};
use quorate_core::{KeyRange, Rev, Revision};
use std::ops::ControlFlow;

/// A search keeps about this many of the earliest writes. It holds twice as many at most.
const WRITES_MAX: usize = 1024;

impl KeyIndex {
    /// Visits the writes to `range` in the revisions after `after`, up to `until`: in key order, and for each key the last
    /// write of each revision, newest first. A break skips the key's older writes. `visit` runs under the lock.
    pub fn visit_writes(
        &self,
        range: &KeyRange,
        after: Revision,
        until: Revision,
        mut visit: impl FnMut(Rev, Kind) -> ControlFlow<()>,
    ) {
        let _ = self.visit_changes(range, after, until, |versions| {
            let revisions = versions.chunk_by(|a, b| a.rev().main == b.rev().main);
            let mut writes = revisions.rev().filter_map(<[Version]>::last);
            let _ = writes.try_for_each(|write| visit(write.rev(), write.kind));
            ControlFlow::Continue(())
        });
    }

    /// Returns the earliest writes to `ranges` after revision `after`, in order, and the revision up to which they are
    /// complete, which is at most `until`. Gives up after looking at `keys_max` keys, or if the first revision is huge.
    pub fn first_writes(
        &self,
        ranges: &[&KeyRange],
        after: Revision,
        mut until: Revision,
        keys_max: usize,
    ) -> Option<(Vec<Rev>, Revision)> {
        let mut writes = Vec::new();
        let mut keys = 0;
        for range in ranges {
            let outcome = self.visit_changes(range, after, until, |versions| {
                for version in versions {
                    if version.rev().main > until {
                        break;
                    }
                    writes.push(version.rev());
                    if writes.len() == 2 * WRITES_MAX {
                        until = Revision::new(writes.select_nth_unstable(WRITES_MAX).1.main.get() - 1);
                        writes.retain(|write| write.main <= until);
                    }
                }
                keys += 1;
                if keys > keys_max || until <= after { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            outcome.continue_value()?;
        }
        writes.sort_unstable();
        // Ranges may overlap.
        writes.dedup();
        Some((writes, until))
    }

    /// Visits each key of `range` that may have changed, with its versions after `after`, up to `until`.
    pub(super) fn visit_changes(
        &self,
        range: &KeyRange,
        after: Revision,
        until: Revision,
        mut visit: impl FnMut(&[Version]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut outcome = ControlFlow::Continue(());
        let mut visit_key = |entry: Entry<'_>| {
            if outcome.is_continue() {
                let versions = entry.versions();
                let versions = history::until(&versions, until);
                outcome = visit(&versions[history::until(versions, after).len()..]);
            }
            outcome.break_value()
        };
        if let Some(span) = span(range) {
            let wanted = Wanted::Written { after, until };
            self.scan(span, Order::Ascending, wanted, visit_key, &mut |_, ()| ControlFlow::Break(()));
        } else if let Some(entry) = self.tree.read().pages.get(range.start()) {
            visit_key(entry);
        }
        outcome
    }
}
