//! The in-memory key index, which maps each key to its version history.
//!
//! [`KeyIndex`] owns the index lock, and no guard leaves this module. Once the store is serving, every operation holds
//! the lock for a bounded number of keys, so large scans and large deletes do not block each other. Scans stay
//! consistent across chunks because they read at a fixed revision.

mod dirty;
mod encoding;
mod history;
mod pages;
mod queue;
mod rev_heap;
#[cfg(test)]
mod tests;
mod tree;
mod writes;

pub(crate) use history::{History, Kind, Version};
pub(crate) use pages::Entry;
pub(crate) use queue::KeyQueue;
pub(crate) use rev_heap::RevHeap;
pub(crate) use tree::IndexTree;

use crate::low_priority::yield_if_due;
use dirty::RowState;
use pages::{NEWEST, Order, Span, Wanted};
use parking_lot::{RwLock, RwLockWriteGuard};
use quorate_core::{Change, KeyMeta, KeyRange, LeaseId, Record, Rev, Revision};
use std::ops::ControlFlow;

/// Keys that a commit or a checkpoint step processes per lock acquisition.
const KEYS_PER_LOCK: usize = 512;
/// Fewer for pruning, which rewrites each key's whole history.
const PRUNED_KEYS_PER_LOCK: usize = 32;
/// Keys that a scan copies per lock acquisition. Most reads are short, so the chunk starts small and doubles.
const SCAN_KEYS_MIN: usize = 4;
const SCAN_KEYS_MAX: usize = 512;
/// Keys that a scan or a count looks at per lock acquisition. Subtrees that it does not enter are free.
const EXAMINED_KEYS_MAX: usize = 4096;
/// Bytes of keys copied per lock acquisition, give or take one key.
const BYTES_PER_LOCK: usize = 256 << 10;

/// The index of one generation, shared by the writer, readers and background maintenance.
pub(crate) struct KeyIndex {
    tree: RwLock<IndexTree>,
}

pub(crate) struct IndexStats {
    pub live_keys: u64,
    /// Includes deleted keys that are not compacted yet.
    pub total_keys: usize,
    pub versions: u64,
    /// Estimated memory use.
    pub bytes: u64,
    /// The approximate number of keys whose checkpoint row is out of date.
    pub dirty_keys: u64,
    /// The memory of their queues.
    pub dirty_bytes: u64,
}

/// A sample of the changed keys, for estimating the cost of a checkpoint.
pub(crate) struct DirtySample {
    pub keys: u64,
    /// The total number of versions of the sampled keys.
    pub versions: u64,
    pub total_dirty_keys: u64,
}

/// The change that brings a key's checkpoint row up to date.
pub(crate) struct RowUpdate<'a> {
    pub had_row: bool,
    /// The row's new content. Empty if the key should have no row.
    pub versions: &'a [Version],
}

/// What a key's checkpoint row holds after it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowContent {
    /// The key had no versions, so it has no row.
    Absent,
    /// The [start of a long history](crate::partial_rows).
    Partial,
    Whole,
}

// Startup.
impl KeyIndex {
    pub fn new(tree: IndexTree) -> Self {
        Self { tree: RwLock::new(tree) }
    }

    pub fn replace(&self, tree: IndexTree) {
        *self.tree.write() = tree;
    }

    /// Returns every live key that has a lease. Holds the lock for the whole scan, so call it only before serving.
    pub fn leased_keys(&self) -> Vec<(LeaseId, Box<[u8]>)> {
        let tree = self.tree.read();
        let mut leased = Vec::new();
        for entry in tree.iter() {
            if let Some(meta) = entry.meta(NEWEST)
                && meta.lease.is_some()
            {
                leased.push((meta.lease, entry.key().into()));
            }
        }
        leased
    }
}

// Reads.
impl KeyIndex {
    pub fn stats(&self) -> IndexStats {
        let tree = self.tree.read();
        IndexStats {
            live_keys: tree.pages.live(),
            total_keys: tree.totals.keys,
            versions: tree.totals.versions as u64,
            bytes: tree.totals.bytes as u64,
            dirty_keys: tree.dirty.len() as u64,
            dirty_bytes: tree.dirty.bytes() as u64,
        }
    }

    /// Returns the metadata of `key` if it is live at revision `at`.
    pub fn get(&self, key: &[u8], at: Revision) -> Option<KeyMeta> {
        self.tree.read().meta(key, at)
    }

    /// Visits the keys in `range` that are live at revision `at`, in order. `visit` runs outside the lock.
    pub fn range(&self, range: &KeyRange, at: Revision, visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>) {
        self.live_keys(range, Order::Ascending, at, visit);
    }

    /// Like [`KeyIndex::range`], from the last key to the first.
    pub fn range_descending(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        self.live_keys(range, Order::Descending, at, visit);
    }

    fn live_keys(
        &self,
        range: &KeyRange,
        order: Order,
        at: Revision,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        if let Some(span) = span(range) {
            self.scan(span, order, Wanted::LiveAt(at), |entry| entry.meta(at), visit);
        } else if let Some(meta) = self.get(range.start(), at) {
            let _ = visit(range.start(), meta);
        }
    }

    /// Returns the versions of `key` at or below `at` that survive a compaction to `compacted`, newest first. `limit`
    /// counts revisions, each of which can write the key more than once.
    pub fn versions(&self, key: &[u8], compacted: Revision, at: Revision, limit: usize) -> Vec<Rev> {
        let tree = self.tree.read();
        let Some(entry) = tree.pages.get(key) else { return Vec::new() };
        let versions = entry.versions();
        let revisions = history::retained(&versions, compacted, at).chunk_by(|a, b| a.rev().main == b.rev().main);
        revisions.rev().take(limit).flat_map(|writes| writes.iter().rev()).map(Version::rev).collect()
    }

    /// Counts the keys in `range` that are live at revision `at`.
    pub fn count(&self, range: &KeyRange, at: Revision) -> i64 {
        let (mut live, mut after) = self.count_chunk(range, at);
        while let Some(key) = after {
            let (more, last) = self.count_chunk(&range.clone().after(&key), at);
            live += more;
            after = last;
        }
        live
    }

    /// Counts the live keys in one chunk at the start of `range`. If more may remain, also returns the key to resume
    /// after. One chunk covers any range unless many of its keys were created or deleted after `at`.
    pub fn count_chunk(&self, range: &KeyRange, at: Revision) -> (i64, Option<Vec<u8>>) {
        let Some(span) = span(range) else { return (self.get(range.start(), at).is_some().into(), None) };
        let tree = self.tree.read();
        let (live, last) = tree.pages.count(span, at, EXAMINED_KEYS_MAX);
        (live, last.map(Entry::key))
    }

    /// Visits the versions at or below `revision` that survive a compaction to `compacted`. `visit` runs under the lock.
    pub fn visit_retained(&self, compacted: Revision, revision: Revision, mut visit: impl FnMut(Rev)) {
        let visit_key = |entry: Entry<'_>| {
            history::retained(&entry.versions(), compacted, revision).iter().map(Version::rev).for_each(&mut visit);
            None
        };
        self.scan(Span::default(), Order::Ascending, Wanted::All, visit_key, &mut |_, ()| ControlFlow::Continue(()));
    }

    /// Whether `record` is at or below `revision` and survives a compaction to `compacted`.
    pub fn retains(&self, record: &Record, compacted: Revision, revision: Revision) -> bool {
        self.tree.read().pages.get(&record.key).is_some_and(|entry| {
            let versions = entry.versions();
            history::retained(&versions, compacted, revision).binary_search_by_key(&record.rev, Version::rev).is_ok()
        })
    }

    /// Whether `record` is the newest version of its key at revision `at`.
    pub fn is_current(&self, record: &Record, at: Revision) -> bool {
        let tree = self.tree.read();
        tree.pages.get(&record.key).and_then(|entry| entry.at(at)).is_some_and(|version| version.rev() == record.rev)
    }

    /// Runs `extract` on the keys in `span` under the lock, and visits the results outside it. Writers only wait for one
    /// chunk to be copied, and `visit` may read the index again. Keys that are not `wanted` may be skipped.
    fn scan<T>(
        &self,
        span: Span<'_>,
        order: Order,
        wanted: Wanted,
        mut extract: impl FnMut(Entry<'_>) -> Option<T>,
        visit: &mut dyn FnMut(&[u8], T) -> ControlFlow<()>,
    ) {
        let mut keys = Vec::with_capacity(512);
        let mut found = Vec::new();
        let mut resume: Option<Vec<u8>> = None;
        let mut found_max = SCAN_KEYS_MIN;
        loop {
            let rest = match (resume.as_deref(), order) {
                (None, _) => span,
                (start, Order::Ascending) => Span { start, ..span },
                (end, Order::Descending) => Span { end, ..span },
            };
            let mut examined = 0;
            let copy = |entry: Entry<'_>| {
                if let Some(value) = extract(entry) {
                    entry.key_parts().iter().for_each(|part| keys.extend_from_slice(part));
                    found.push((keys.len(), value));
                }
                examined += 1;
                let is_full = found.len() == found_max || examined == EXAMINED_KEYS_MAX || keys.len() >= BYTES_PER_LOCK;
                if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            let last = self.tree.read().pages.scan(rest, order, wanted, copy).map(Entry::key);
            let mut start = 0;
            for (end, value) in found.drain(..) {
                if visit(&keys[start..end], value).is_break() {
                    return;
                }
                start = end;
            }
            keys.clear();
            let Some(mut last) = last else { return };
            if order == Order::Ascending {
                // The start of a span is inclusive, and this gives the key's immediate successor.
                last.push(0);
            }
            yield_if_due();
            resume = Some(last);
            found_max = (found_max * 2).min(SCAN_KEYS_MAX);
        }
    }
}

/// Returns `None` for a single key.
fn span(range: &KeyRange) -> Option<Span<'_>> {
    match range {
        KeyRange::Single(_) => None,
        KeyRange::Interval { start, end } => Some(Span { start: Some(start), end: Some(end) }),
        KeyRange::From { start } => Some(Span { start: Some(start), end: None }),
    }
}

// Writes.
impl KeyIndex {
    /// Adds the records of one commit. Calls `replaced`, under the lock, with the previous metadata of each one's key.
    pub fn apply(&self, records: &[Record], mut replaced: impl FnMut(Option<KeyMeta>)) {
        self.change_in_parts(records, KEYS_PER_LOCK, |tree, mut records| {
            while let Some(first) = records.first() {
                let deleted = if first.change == Change::Delete { tree.delete_run(records, &mut replaced) } else { 0 };
                if deleted == 0 {
                    replaced(tree.apply(first));
                }
                records = &records[deleted.max(1)..];
            }
        });
    }

    /// Removes the versions of `keys` that a compaction to `compacted` removes.
    pub fn prune<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>, compacted: Revision) {
        self.change_in_parts(&Vec::from_iter(keys), PRUNED_KEYS_PER_LOCK, |tree, keys| {
            keys.iter().for_each(|key| tree.prune(key, compacted));
        });
    }

    /// Calls `change` under the lock for each part of `items`. Threads that wait for the lock get it between the parts.
    fn change_in_parts<T>(&self, items: &[T], part_len: usize, mut change: impl FnMut(&mut IndexTree, &[T])) {
        let mut parts = items.chunks(part_len);
        while let Some(part) = parts.next() {
            yield_if_due();
            let mut tree = self.tree.write();
            change(&mut tree, part);
            if parts.len() > 0 {
                // After a plain unlock, this thread would have the lock again before they wake up.
                RwLockWriteGuard::unlock_fair(tree);
            }
        }
    }
}

// Checkpointing.
impl KeyIndex {
    /// Whether [`KeyIndex::take_dirty`] has any keys to return for `upto`.
    pub fn has_dirty(&self, upto: Revision) -> bool {
        self.tree.read().dirty.has_work(upto)
    }

    pub fn sample_dirty(&self, keys_max: usize) -> DirtySample {
        let tree = self.tree.read();
        let mut sample = DirtySample { keys: 0, versions: 0, total_dirty_keys: tree.dirty.len() as u64 };
        tree.dirty.peek_changed(keys_max, |key| {
            sample.keys += 1;
            sample.versions += tree.pages.get(key).map_or(0, |entry| entry.versions().len() as u64);
        });
        sample
    }

    /// Dequeues up to `keys_max` keys: first those that changed at or before `upto`, oldest first, and then unpruned
    /// ones if `with_unpruned` is set. They may contain duplicates. Also returns the revision that the checkpoint
    /// reaches once they are written.
    pub fn take_dirty(&self, upto: Revision, keys_max: usize, with_unpruned: bool) -> (KeyQueue, Revision) {
        let mut keys = KeyQueue::default();
        loop {
            yield_if_due();
            let before = keys.len();
            let mut bytes = 0;
            let mut tree = self.tree.write();
            let dirty = &mut tree.dirty;
            while keys.len() < keys_max.min(before + KEYS_PER_LOCK)
                && bytes < BYTES_PER_LOCK
                && let Some(len) = dirty.take(upto, with_unpruned, &mut keys)
            {
                bytes += len;
            }
            dirty.taken = keys.len();
            if keys.len() == before || keys.len() == keys_max {
                return (keys, dirty.through(upto));
            }
            RwLockWriteGuard::unlock_fair(tree);
        }
    }

    /// As [`KeyIndex::prune`], for keys from [`KeyIndex::take_dirty`] that have yet to be written.
    pub fn prune_taken(&self, keys: &[Box<[u8]>], compacted: Revision) {
        self.change_in_parts(keys, PRUNED_KEYS_PER_LOCK, |tree, keys| {
            keys.iter().for_each(|key| tree.prune_taken(key, compacted));
        });
    }

    /// Visits `keys` in order, each with the update that its checkpoint row needs as of `revision`, or `None` if the row
    /// is clean. `visit` runs under the read lock, so it must not block or use the index.
    pub fn visit_row_updates(
        &self,
        keys: &[Box<[u8]>],
        revision: Revision,
        mut visit: impl FnMut(&[u8], Option<RowUpdate<'_>>) -> ControlFlow<()>,
    ) {
        for keys in keys.chunks(KEYS_PER_LOCK) {
            yield_if_due();
            let tree = self.tree.read();
            for key in keys {
                let entry = tree.pages.get(key);
                let row = entry.map_or(RowState::Missing, Entry::row_state);
                let versions = entry.map(Entry::versions);
                // Newer versions are still in the write buffer, and a row must not refer to records that the engine
                // lacks.
                let versions = history::until(versions.as_deref().unwrap_or_default(), revision);
                let update = (row != RowState::Clean).then_some(RowUpdate { had_row: row.exists(), versions });
                if visit(key, update).is_break() {
                    return;
                }
            }
        }
    }

    /// Records that the checkpoint reflects the `written` keys as of `revision`. `remaining` is
    /// the number of taken keys that are still to be written.
    pub fn mark_checkpointed(&self, written: &[(&[u8], RowContent)], revision: Revision, remaining: usize) {
        self.change_in_parts(written, KEYS_PER_LOCK, |tree, written| {
            written.iter().for_each(|&(key, row)| tree.mark_checkpointed(key, row, revision));
        });
        self.tree.write().dirty.taken = remaining;
    }
}
