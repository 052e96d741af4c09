//! The read interface behind [`apply`](crate::apply()) and [`range`](crate::range()), implemented by storage.

use crate::{Alarm, AuthState, ClusterVersions, KeyMeta, KeyRange, Lease, LeaseId, Record, Rev, Revision};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// A consistent view of one keyspace, readable at any revision from `compacted()` to `revision()`.
pub trait View {
    /// Why a record could not be read, such as an I/O error or corruption. Never a client error.
    type Error;

    /// The latest revision.
    fn revision(&self) -> Revision;

    /// The oldest readable revision, or 0 if the store has never been compacted.
    fn compacted(&self) -> Revision;

    /// If a forced recovery has jumped over `revision`, the revision at which it landed. Reading a skipped revision fails
    /// as for a compacted one.
    fn jump_over(&self, _revision: Revision) -> Option<Revision> {
        None
    }

    /// The key as of `at`, if it was live.
    fn key(&self, key: &[u8], at: Revision) -> Option<KeyMeta>;

    /// Visits the keys of `range` that were live at `at`, in key order, until `visit` breaks.
    fn keys(&self, range: &KeyRange, at: Revision, visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>);

    /// Like [`View::keys`], from the last key to the first. The default collects the whole range first.
    fn keys_descending(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        let mut keys = Vec::new();
        self.keys(range, at, &mut |key, meta| {
            keys.push((key.to_vec(), meta));
            ControlFlow::Continue(())
        });
        let _ = keys.into_iter().rev().try_for_each(|(key, meta)| visit(&key, meta));
    }

    /// Counts the keys of `range` that were live at `at`.
    fn count(&self, range: &KeyRange, at: Revision) -> i64 {
        let mut count = 0;
        self.keys(range, at, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        });
        count
    }

    /// Counts a bounded batch of the keys in `range` that were live at `at`, so that the call returns quickly. If more
    /// keys may follow, also returns the key to resume after.
    fn count_some(&self, range: &KeyRange, at: Revision) -> (i64, Option<Vec<u8>>) {
        (self.count(range, at), None)
    }

    /// Charges a read for the memory it holds per matched key, excluding the record.
    ///
    /// A view may return an error to abort a read that exceeds its budget. A view that commands are applied to must
    /// not, because an error there is fatal to the node.
    fn keep(&self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Loads the record at `rev`. Called only for records listed in the index, so a missing record is an error.
    fn record(&self, rev: Rev) -> Result<Record, Self::Error>;

    /// The lease, if granted.
    fn lease(&self, id: LeaseId) -> Option<Lease>;

    /// The keys attached to a lease, sorted.
    fn lease_keys(&self, id: LeaseId) -> Vec<Bytes>;

    /// The active alarms, sorted.
    fn alarms(&self) -> Vec<Alarm>;

    /// The cluster version and downgrade target.
    fn versions(&self) -> ClusterVersions;

    /// The auth store.
    fn auth(&self) -> Arc<AuthState>;
}
