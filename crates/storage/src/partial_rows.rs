//! The checkpoint rows that hold only the start of a long history.
//!
//! A row is read and written in one piece, so its size is limited. The versions that it leaves out are replayed from
//! the records at startup. The checkpoint therefore stays behind them until a compaction has shortened the history.

use crate::index::Version;
use quorate_core::Revision;
use std::collections::BTreeMap;

/// The oldest `versions_max` of `versions`, or more if it takes more to reach `required`. If that leaves any out, also
/// returns the last revision up to which none is missing.
pub(crate) fn fit_row(versions: &[Version], versions_max: usize, required: Revision) -> (&[Version], Option<Revision>) {
    if versions.len() <= versions_max {
        return (versions, None);
    }
    let len = versions.partition_point(|version| version.main <= required.get()).max(versions_max).max(1);
    (&versions[..len], versions.get(len).map(|omitted| Revision::new(omitted.main - 1)))
}

/// The keys whose rows are partial. They are in no queue of dirty keys, however often they change.
#[derive(Clone, Default)]
pub(crate) struct PartialRows {
    /// The revision up to which each key's row is complete.
    complete_through: BTreeMap<Box<[u8]>, Revision>,
    required: Revision,
    /// Whether `required` has risen since the rows were last queued.
    is_due: bool,
}

impl PartialRows {
    /// Lets the checkpoint reach `revision`, whatever the size of the rows then.
    pub fn require(&mut self, revision: Revision) {
        self.is_due |= revision > self.required;
        self.required = self.required.max(revision);
    }

    /// The revision that every new row must reach.
    pub fn required(&self) -> Revision {
        self.required
    }

    pub fn has_due(&self) -> bool {
        self.is_due && !self.complete_through.is_empty()
    }

    /// The keys whose rows must be written again.
    pub fn take_due(&mut self) -> impl Iterator<Item = &[u8]> {
        let is_due = std::mem::take(&mut self.is_due);
        self.complete_through.keys().filter(move |_| is_due).map(AsRef::as_ref)
    }

    /// Records a new row, with the result of [`fit_row`].
    pub fn record(&mut self, key: &[u8], complete_through: Option<Revision>) {
        match complete_through {
            Some(revision) => self.complete_through.insert(key.into(), revision),
            None => self.complete_through.remove(key),
        };
    }

    /// The part of `revision` that all rows have reached.
    pub fn limit(&self, revision: Revision) -> Revision {
        self.complete_through.values().copied().fold(revision, Revision::min)
    }
}
