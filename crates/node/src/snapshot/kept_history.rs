//! Keeps the revisions of a replay readable, although the replay repeats the keyspace's compactions.
//!
//! It must repeat them, because a transaction that read a compacted revision failed. So a view delays only the deletion
//! of the records.

use crate::common::migration;
use quorate_core::{Revision, View};
use quorate_storage::{ReadView, Store};

pub(super) struct KeptHistory {
    /// The revision of the base. The times of earlier ones are not known.
    base: Revision,
    pin: Option<ReadView>,
    /// The size of the entries since `pin` was taken.
    bytes: u64,
    bytes_max: u64,
}

impl KeptHistory {
    /// Beyond `bytes_max`, it gives up the older revisions.
    pub fn new(store: &Store, bytes_max: u64) -> Self {
        let mut kept = Self { base: store.revision(), pin: None, bytes: 0, bytes_max };
        kept.pin(store);
        kept
    }

    /// Call after each entry, before the store deletes compacted records.
    pub fn release_if_due(&mut self, store: &Store, entry_bytes: usize) {
        self.bytes += entry_bytes as u64;
        // The newest write always stays, so that a reader who goes back from there makes progress.
        let is_too_large = self.bytes > self.bytes_max && store.compacted() < store.revision();
        if is_too_large || migration::may_be_made_up(&store.view()) {
            self.pin = None;
            self.bytes = 0;
        }
    }

    /// Call once the store has deleted what it can.
    pub fn pin(&mut self, store: &Store) {
        if self.pin.is_none() {
            self.pin = Some(store.view()).filter(|view| !migration::may_be_made_up(view));
        }
    }

    /// A view of all that was kept, and the first revision to read in it. `None` if the history may be made up.
    pub fn finish(self) -> Option<(ReadView, Revision)> {
        let view = self.pin?.extended();
        let first = self.base.max(view.compacted());
        Some((view, first))
    }
}
