//! Layers a command's pending writes over a [`View`], so that each op in a transaction sees the ops before it.

use crate::{
    Alarm, AuthState, Change, ClusterVersions, KeyMeta, KeyRange, Lease, LeaseId, Record, Rev, Revision, View,
};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use core::ops::{Bound, ControlFlow};

/// A view plus the writes of the command being executed.
///
/// Pushed records become readable after [`Overlay::index_pending`], which ops call before they read. Indexing is
/// deferred so that a command with a single write does not pay for it.
pub(crate) struct Overlay<'a, V> {
    view: &'a V,
    before: Revision,
    records: Vec<Record>,
    /// For each key, the position in `records` of its latest indexed record.
    latest: BTreeMap<Bytes, usize>,
    indexed: usize,
}

impl<'a, V: View> Overlay<'a, V> {
    pub(crate) fn new(view: &'a V) -> Self {
        Self::at(view, view.revision())
    }

    /// Starts from the keys as they were at revision `before`.
    pub(crate) fn at(view: &'a V, before: Revision) -> Self {
        Self { view, before, records: Vec::new(), latest: BTreeMap::new(), indexed: 0 }
    }

    /// The revision that the command creates if it writes anything.
    pub(crate) fn next_revision(&self) -> Revision {
        self.before.next()
    }

    /// Allocates for `count` more changes at once.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.records.reserve_exact(count);
    }

    /// The position of the next change.
    pub(crate) fn next_rev(&self) -> Rev {
        // A command's records are all in memory, so there are far fewer than 2^32.
        Rev::new(self.next_revision(), self.records.len() as u32)
    }

    /// Adds a change. `replaces` is the put that it supersedes, if the key was live.
    pub(crate) fn push(&mut self, key: Bytes, change: Change, replaces: Option<Rev>) {
        self.records.push(Record { rev: self.next_rev(), key, change, replaces });
    }

    /// Adds changes that are numbered from [`Overlay::next_rev`]. The first ones are not copied.
    pub(crate) fn append(&mut self, mut records: Vec<Record>) {
        if self.records.is_empty() && !records.is_empty() {
            self.records = records;
        } else {
            self.records.append(&mut records);
        }
    }

    /// Makes everything pushed so far readable.
    pub(crate) fn index_pending(&mut self) {
        for (index, record) in self.records.iter().enumerate().skip(self.indexed) {
            self.latest.insert(record.key.clone(), index);
        }
        self.indexed = self.records.len();
    }

    pub(crate) fn into_records(self) -> Vec<Record> {
        self.records
    }

    /// Whether a read at `at` must look at the pending records.
    fn sees_pending(&self, at: Revision) -> bool {
        debug_assert!(self.indexed == self.records.len(), "unindexed pending writes");
        at > self.before && self.indexed > 0
    }

    /// The keys in `range` with pending writes, in key order, each with its new state (`None` if deleted).
    fn pending<'b>(
        &'b self,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&'b Bytes, Option<KeyMeta>)> + use<'b, 'a, V> {
        let bounds: (Bound<&[u8]>, Bound<&[u8]>) = match range {
            KeyRange::Single(key) => (Bound::Included(key), Bound::Included(key)),
            // `BTreeMap::range` panics on inverted bounds, so substitute a valid empty range.
            KeyRange::Interval { start, end } if start >= end => (Bound::Included(start), Bound::Excluded(start)),
            KeyRange::Interval { start, end } => (Bound::Included(start), Bound::Excluded(end)),
            KeyRange::From { start } => (Bound::Included(start), Bound::Unbounded),
        };
        self.latest.range::<[u8], _>(bounds).map(|(key, &index)| (key, self.records[index].meta()))
    }
}

type Visit<'a> = &'a mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>;

/// Visits the keys of `scan` and the `pending` writes together. In both, each key compares as `later` to the one before.
fn merge<'a>(
    pending: impl Iterator<Item = (&'a Bytes, Option<KeyMeta>)>,
    later: Ordering,
    scan: impl FnOnce(Visit<'_>),
    visit: Visit<'_>,
) {
    let mut pending = pending.peekable();
    let mut flow = ControlFlow::Continue(());
    scan(&mut |key, meta| {
        // Visit pending keys up to this one first. A pending write shadows the same key in the view.
        let mut shadowed = false;
        while let Some((pending_key, state)) = pending.next_if(|(pending_key, _)| pending_key[..].cmp(key) != later) {
            shadowed = pending_key.as_ref() == key;
            if let Some(state) = state {
                flow = visit(pending_key, state);
                flow?;
            }
        }
        if !shadowed {
            flow = visit(key, meta);
        }
        flow
    });
    for (key, state) in pending {
        if flow.is_break() {
            return;
        }
        if let Some(state) = state {
            flow = visit(key, state);
        }
    }
}

impl<V: View> View for Overlay<'_, V> {
    type Error = V::Error;

    fn revision(&self) -> Revision {
        if self.records.is_empty() { self.before } else { self.next_revision() }
    }

    fn compacted(&self) -> Revision {
        self.view.compacted()
    }

    fn jump_over(&self, revision: Revision) -> Option<Revision> {
        self.view.jump_over(revision)
    }

    fn key(&self, key: &[u8], at: Revision) -> Option<KeyMeta> {
        if self.sees_pending(at)
            && let Some(&index) = self.latest.get(key)
        {
            return self.records[index].meta();
        }
        self.view.key(key, at.min(self.before))
    }

    fn keys(&self, range: &KeyRange, at: Revision, visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>) {
        if !self.sees_pending(at) {
            return self.view.keys(range, at.min(self.before), visit);
        }
        merge(self.pending(range), Ordering::Greater, |visit| self.view.keys(range, self.before, visit), visit);
    }

    fn keys_descending(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        if !self.sees_pending(at) {
            return self.view.keys_descending(range, at.min(self.before), visit);
        }
        let pending = self.pending(range).rev();
        merge(pending, Ordering::Less, |visit| self.view.keys_descending(range, self.before, visit), visit);
    }

    fn count(&self, range: &KeyRange, at: Revision) -> i64 {
        let before = self.view.count(range, at.min(self.before));
        if !self.sees_pending(at) {
            return before;
        }
        self.pending(range).fold(before, |count, (key, state)| {
            let was_live = self.view.key(key, self.before).is_some();
            count + i64::from(state.is_some()) - i64::from(was_live)
        })
    }

    fn keep(&self, bytes: usize) -> Result<(), Self::Error> {
        self.view.keep(bytes)
    }

    fn record(&self, rev: Rev) -> Result<Record, Self::Error> {
        if rev.main > self.before
            && let Some(record) = self.records.get(rev.sub as usize)
        {
            return Ok(record.clone());
        }
        self.view.record(rev)
    }

    fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.view.lease(id)
    }

    fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        // Ignores pending writes, which is safe because no transaction op calls this.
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
