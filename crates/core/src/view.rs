//! What [`apply`](crate::apply) and [`range`](crate::range) read. Storage implements it; tests have a naive one.

use crate::{Alarm, AuthState, ClusterVersions, KeyMeta, KeyRange, Lease, LeaseId, Record, Rev, Revision};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// A consistent read of one keyspace. Revisions between `compacted()` and `revision()` can be asked for.
pub trait View {
    /// Why a record could not be read: the disk, or corruption. Never a client's fault.
    type Error;

    /// The newest revision.
    fn revision(&self) -> Revision;

    /// The oldest revision that may be read (0 if nothing was compacted yet).
    fn compacted(&self) -> Revision;

    /// The key as of `at`, if it was live.
    fn key(&self, key: &[u8], at: Revision) -> Option<KeyMeta>;

    /// Visits the keys of `range` that were live at `at`, in key order, until `visit` breaks.
    fn keys(&self, range: &KeyRange, at: Revision, visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>);

    /// Counts the keys of `range` that were live at `at`.
    fn count(&self, range: &KeyRange, at: Revision) -> i64 {
        let mut count = 0;
        self.keys(range, at, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        });
        count
    }

    /// Counts the first keys of `range` that were live at `at`, as many as takes no time to speak of. With them comes the key
    /// behind which to go on, if there may be more.
    fn count_some(&self, range: &KeyRange, at: Revision) -> (i64, Option<Vec<u8>>) {
        (self.count(range, at), None)
    }

    /// Told what a read keeps in memory of a key that it has found, beside its record. A view may end a read of too much with an
    /// error; never one that commands are applied to, for that would be the end of the node.
    fn keep(&self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }

    /// The record that `rev` names. Only asked for records that the index says exist: that it is missing is an error.
    fn record(&self, rev: Rev) -> Result<Record, Self::Error>;

    /// The lease, if granted.
    fn lease(&self, id: LeaseId) -> Option<Lease>;

    /// The keys on a lease, sorted.
    fn lease_keys(&self, id: LeaseId) -> Vec<Bytes>;

    /// The alarms that are raised, sorted.
    fn alarms(&self) -> Vec<Alarm>;

    /// What the members have agreed on about versions.
    fn versions(&self) -> ClusterVersions;

    /// Users, roles, and whether permissions are asked for.
    fn auth(&self) -> Arc<AuthState>;
}
