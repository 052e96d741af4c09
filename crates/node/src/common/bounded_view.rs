//! A view that aborts a read once the read has used up its budget of time or memory.

use crate::common::error::Error;
use bytes::Bytes;
use quorate_core::{
    Alarm, AuthState, ClusterVersions, KeyMeta, KeyRange, KeyValue, Lease, LeaseId, Record, Rev, Revision, View,
};
use quorate_storage::{ReadView, StorageError};
use std::cell::{Cell, OnceCell};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Counting one chunk of the index takes about as long as reading this many keys.
const KEYS_PER_COUNT: usize = 1000;

/// A view with a budget for one read. Once over budget, lookups return nothing and the result must be discarded.
pub(crate) struct BoundedView<'a, V = ReadView> {
    view: &'a V,
    /// Called with the number of keys visited and bytes retained. An error aborts the read.
    spend: &'a dyn Fn(usize, usize) -> Result<(), Error>,
    aborted: OnceCell<Error>,
    /// Replaces [`View::record`] if the read must not wait for the disk.
    find_in_memory: Option<fn(&V, Rev) -> Option<Record>>,
    needs_disk: Cell<bool>,
}

impl<'a> BoundedView<'a> {
    /// Like [`BoundedView::new`], but also aborts the read at the first record that is not in memory.
    pub fn in_memory(view: &'a ReadView, spend: &'a dyn Fn(usize, usize) -> Result<(), Error>) -> Self {
        Self { find_in_memory: Some(ReadView::record_in_memory), ..Self::new(view, spend) }
    }

    /// Whether the read was aborted because a record is not in memory.
    pub fn needs_disk(&self) -> bool {
        self.needs_disk.get()
    }
}

impl<'a, V> BoundedView<'a, V> {
    pub fn new(view: &'a V, spend: &'a dyn Fn(usize, usize) -> Result<(), Error>) -> Self {
        Self { view, spend, aborted: OnceCell::new(), find_in_memory: None, needs_disk: Cell::new(false) }
    }

    /// The error with which the budget aborted the read, if it did.
    pub fn into_abort(self) -> Option<Error> {
        self.aborted.into_inner()
    }

    fn spend(&self, keys: usize, bytes: usize) -> Result<(), Error> {
        if let Some(error) = self.aborted.get() {
            return Err(error.clone());
        }
        (self.spend)(keys, bytes).inspect_err(|error| {
            self.aborted.get_or_init(|| error.clone());
        })
    }

    fn abort_for_disk(&self) -> Error {
        let abort = || {
            self.needs_disk.set(true);
            // The read is repeated, so the caller never sees this error.
            Error::Stopped
        };
        self.aborted.get_or_init(abort).clone()
    }

    fn spend_key(&self) -> ControlFlow<()> {
        if self.spend(1, 0).is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }
}

impl<V: View<Error = StorageError>> View for BoundedView<'_, V> {
    type Error = Error;

    fn revision(&self) -> Revision {
        self.view.revision()
    }

    fn compacted(&self) -> Revision {
        self.view.compacted()
    }

    fn jump_over(&self, revision: Revision) -> Option<Revision> {
        self.view.jump_over(revision)
    }

    fn key(&self, key: &[u8], at: Revision) -> Option<KeyMeta> {
        self.spend(1, 0).ok()?;
        self.view.key(key, at)
    }

    fn keys(&self, range: &KeyRange, at: Revision, visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>) {
        self.view.keys(range, at, &mut |key, meta| {
            self.spend_key()?;
            visit(key, meta)
        });
    }

    fn keys_descending(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        self.view.keys_descending(range, at, &mut |key, meta| {
            self.spend_key()?;
            visit(key, meta)
        });
    }

    fn count(&self, range: &KeyRange, at: Revision) -> i64 {
        let mut count = 0;
        let mut rest = range.clone();
        loop {
            let (partial, last) = self.count_some(&rest, at);
            count += partial;
            let Some(last) = last else { return count };
            rest = rest.after(&last);
        }
    }

    fn count_some(&self, range: &KeyRange, at: Revision) -> (i64, Option<Vec<u8>>) {
        let (count, last) = self.view.count_some(range, at);
        (count, last.filter(|_| self.spend(KEYS_PER_COUNT, 0).is_ok()))
    }

    fn keep(&self, bytes: usize) -> Result<(), Error> {
        self.spend(0, bytes)
    }

    fn record(&self, rev: Rev) -> Result<Record, Error> {
        let record = match self.find_in_memory {
            Some(find) => find(self.view, rev).ok_or_else(|| self.abort_for_disk())?,
            None => self.view.record(rev)?,
        };
        self.spend(0, size_of::<KeyValue>() + record.payload_bytes())?;
        Ok(record)
    }

    fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.view.lease(id)
    }

    fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        self.view.lease_keys(id)
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.view.alarms()
    }

    fn versions(&self) -> ClusterVersions {
        self.view.versions()
    }

    fn auth(&self) -> Arc<AuthState> {
        self.view.auth()
    }
}
