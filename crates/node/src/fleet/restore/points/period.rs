//! [`Period`]: the result of a replay, which answers for every revision that it has kept.

use crate::common::budget::Charge;
use crate::common::migration;
use crate::fleet::restore::staging::Staged;
use crate::snapshot::archive_reader::Moment;
use quorate_core::{Revision, View};
use quorate_storage::ReadView;

pub(crate) struct Period {
    pub view: ReadView,
    /// The oldest revision to read. The changes after it are known.
    pub first: Revision,
    /// After the view, so that the engine is closed before its files are deleted.
    pub(super) _engine: Staged,
    pub(super) _place: Charge,
}

impl Period {
    /// `None` unless the period has `moment` for certain.
    pub(super) fn revision_at(&self, moment: Moment, now_ms: u64) -> Option<Revision> {
        let last = self.view.revision();
        match moment {
            Moment::Revision(revision) => (self.first..=last).contains(&revision).then_some(revision),
            Moment::WriteUntil(revision) => (self.first.next()..=last).contains(&revision).then_some(revision),
            // Every time after the period also gives the last revision.
            Moment::TimeMillis(time_ms) => self
                .view
                .revision_at(time_ms, now_ms)
                .filter(|revision| (self.first..last).contains(revision) && self.has_times_at(*revision)),
        }
    }

    /// While a keyspace is new or `migrate` copies into it, the application's keys are elsewhere. Taking them for absent
    /// would make a revert delete them.
    pub(super) fn has_times_at(&self, revision: Revision) -> bool {
        revision > Revision::INITIAL && !migration::is_copying(&self.view)
    }
}
