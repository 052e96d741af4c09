//! The in-memory key index, which maps each key to its version history.
//!
//! [`KeyIndex`] owns the index lock, and no guard leaves this module. Once the store is serving, every operation holds
//! the lock for a bounded number of keys, so large scans and large deletes do not block each other. Scans stay
//! consistent across chunks because they read at a fixed revision.

mod dirty;
mod tree;

pub(crate) use dirty::{DirtyKeys, RowState};
pub(crate) use tree::{History, IndexTree, Kind, Version};

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_core::{KeyMeta, KeyRange, LeaseId, Record, Rev, Revision};
use std::ops::ControlFlow;

/// Keys that a commit or a checkpoint step processes per lock acquisition.
const KEYS_PER_LOCK: usize = 512;
/// Keys that a scan copies per lock acquisition. Most reads are short, so the chunk starts small and doubles.
const SCAN_KEYS_MIN: usize = 32;
const SCAN_KEYS_MAX: usize = 512;
/// Keys counted per lock acquisition.
const COUNT_KEYS: usize = 4096;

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

// Startup.
impl KeyIndex {
    pub fn new(tree: IndexTree) -> Self {
        Self { tree: RwLock::new(tree) }
    }

    pub fn replace(&self, tree: IndexTree) {
        *self.tree.write() = tree;
    }

    /// Returns every live key that has a lease. Holds the lock for the whole scan, so call it only before serving.
    pub fn leased_keys(&self) -> Vec<(LeaseId, Bytes)> {
        let tree = self.tree.read();
        let mut leased = Vec::new();
        for (key, history) in tree.iter() {
            if let Some(meta) = history.newest().meta()
                && meta.lease.is_some()
            {
                leased.push((meta.lease, Bytes::copy_from_slice(key)));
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
            live_keys: tree.live(),
            total_keys: tree.len(),
            versions: tree.versions(),
            bytes: tree.bytes(),
            dirty_keys: tree.dirty_len() as u64,
        }
    }

    /// Returns the metadata of `key` if it is live at revision `at`.
    pub fn get(&self, key: &[u8], at: Revision) -> Option<KeyMeta> {
        self.tree.read().meta(key, at)
    }

    /// Visits the keys in `range` that are live at revision `at`, in order. `visit` runs outside the lock.
    pub fn range(&self, range: &KeyRange, at: Revision, visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>) {
        if let KeyRange::Single(key) = range {
            if let Some(meta) = self.get(key, at) {
                let _ = visit(key, meta);
            }
            return;
        }
        self.scan(range, &mut |history| history.at(at).and_then(|version| version.meta()), visit);
    }

    /// Returns up to `limit` versions of `key` at or below `at` that survive a compaction to `compacted`, newest first.
    pub fn versions(&self, key: &[u8], compacted: Revision, at: Revision, limit: usize) -> Vec<Rev> {
        let tree = self.tree.read();
        let versions = tree.history(key).map_or(&[][..], |history| history.retained(compacted, at));
        versions.iter().rev().take(limit).map(Version::rev).collect()
    }

    /// Counts the keys in `range` that are live at revision `at`.
    pub fn count(&self, range: &KeyRange, at: Revision) -> i64 {
        let (mut live, mut after) = self.count_chunk(range, None, at);
        while let Some(key) = after {
            let (more, last) = self.count_chunk(range, Some(&key), at);
            live += more;
            after = last;
        }
        live
    }

    /// Counts the live keys in one chunk, resuming after `after`. If more may remain, also returns the last key seen.
    pub fn count_chunk(&self, range: &KeyRange, after: Option<&[u8]>, at: Revision) -> (i64, Option<Vec<u8>>) {
        let tree = self.tree.read();
        let (mut live, mut seen, mut last) = (0, 0, None);
        for (key, history) in tree.range(range, after).take(COUNT_KEYS) {
            seen += 1;
            last = Some(key);
            live += i64::from(history.at(at).is_some_and(|version| version.meta().is_some()));
        }
        (live, last.filter(|_| seen == COUNT_KEYS).map(<[u8]>::to_vec))
    }

    /// Counts the versions at or below `revision` that survive a compaction to `compacted`.
    pub fn count_retained(&self, compacted: Revision, revision: Revision) -> u64 {
        let mut versions = 0;
        self.scan::<()>(
            &KeyRange::From { start: Bytes::new() },
            &mut |history| {
                versions += history.retained(compacted, revision).len() as u64;
                None
            },
            &mut |_, ()| ControlFlow::Continue(()),
        );
        versions
    }

    /// Whether `record` is at or below `revision` and survives a compaction to `compacted`.
    pub fn retains(&self, record: &Record, compacted: Revision, revision: Revision) -> bool {
        self.tree.read().history(&record.key).is_some_and(|history| {
            history.retained(compacted, revision).iter().any(|version| version.rev() == record.rev)
        })
    }

    /// Whether `record` is the newest version of its key at revision `at`.
    pub fn is_current(&self, record: &Record, at: Revision) -> bool {
        let tree = self.tree.read();
        tree.history(&record.key).and_then(|history| history.at(at)).is_some_and(|version| version.rev() == record.rev)
    }

    /// Runs `extract` on each history in `range` under the lock, and visits the results outside it. Writers only wait
    /// for one chunk to be copied, and `visit` may read the index again.
    fn scan<T>(
        &self,
        range: &KeyRange,
        extract: &mut dyn FnMut(&History) -> Option<T>,
        visit: &mut dyn FnMut(&[u8], T) -> ControlFlow<()>,
    ) {
        let mut keys = Vec::new();
        let mut found = Vec::new();
        let mut after: Option<Vec<u8>> = None;
        let mut count = SCAN_KEYS_MIN;
        loop {
            keys.clear();
            let mut seen = 0;
            let mut last = None;
            {
                let tree = self.tree.read();
                for (key, history) in tree.range(range, after.as_deref()).take(count) {
                    seen += 1;
                    last = Some(key);
                    if let Some(value) = extract(history) {
                        keys.extend_from_slice(key);
                        found.push((keys.len(), value));
                    }
                }
                let last = last.map(<[u8]>::to_vec);
                after = last.or(after);
            }
            let mut start = 0;
            for (end, value) in found.drain(..) {
                if visit(&keys[start..end], value).is_break() {
                    return;
                }
                start = end;
            }
            if seen < count {
                return;
            }
            count = (count * 2).min(SCAN_KEYS_MAX);
        }
    }
}

// Writes.
impl KeyIndex {
    /// Adds the records of one commit. Returns the previous metadata of each record's key.
    pub fn apply(&self, records: &[Record]) -> Vec<Option<KeyMeta>> {
        let mut before = Vec::with_capacity(records.len());
        for records in records.chunks(KEYS_PER_LOCK) {
            let mut tree = self.tree.write();
            before.extend(records.iter().map(|record| tree.apply(record)));
        }
        before
    }

    /// Removes the versions of `key` that a compaction to `compacted` removes.
    pub fn prune(&self, key: &[u8], compacted: Revision) {
        self.tree.write().prune(key, compacted);
    }
}

// Checkpointing.
impl KeyIndex {
    /// Whether [`KeyIndex::take_dirty`] has any keys to return for `upto`.
    pub fn has_dirty(&self, upto: Revision) -> bool {
        self.tree.write().dirty().has_work(upto)
    }

    pub fn sample_dirty(&self, keys_max: usize) -> DirtySample {
        let tree = self.tree.read();
        let (keys, versions) = tree.sample_dirty(keys_max);
        DirtySample { keys, versions, total_dirty_keys: tree.dirty_len() as u64 }
    }

    /// Dequeues up to `keys_max` keys, as [`DirtyKeys::take`] does; they may contain duplicates. Also returns the
    /// revision that the checkpoint reaches once they are written.
    pub fn take_dirty(&self, upto: Revision, keys_max: usize, with_unpruned: bool) -> (Vec<Box<[u8]>>, Revision) {
        let mut keys = Vec::new();
        loop {
            let before = keys.len();
            let mut tree = self.tree.write();
            tree.dirty().take(upto, KEYS_PER_LOCK.min(keys_max - before), with_unpruned, &mut keys);
            if keys.len() == before || keys.len() == keys_max {
                return (keys, tree.dirty().through(upto));
            }
        }
    }

    /// Visits `keys` from last to first, each with the update that its checkpoint row needs as of `revision`, or `None`
    /// if the row is clean. `visit` runs under the read lock, so it must not block or use the index.
    pub fn visit_row_updates(
        &self,
        keys: &[Box<[u8]>],
        revision: Revision,
        mut visit: impl FnMut(&[u8], Option<RowUpdate<'_>>) -> ControlFlow<()>,
    ) {
        for keys in keys.rchunks(KEYS_PER_LOCK) {
            let tree = self.tree.read();
            for key in keys.iter().rev() {
                if visit(key, row_update(&tree, key, revision)).is_break() {
                    return;
                }
            }
        }
    }

    /// Records that the checkpoint reflects the `written` keys as of `revision`. Each comes with whether it now has a
    /// row. `remaining` is the number of taken keys that are still to be written.
    pub fn mark_checkpointed(&self, written: &[(&[u8], bool)], revision: Revision, remaining: usize) {
        for chunk in written.chunks(KEYS_PER_LOCK) {
            let mut tree = self.tree.write();
            for &(key, has_row) in chunk {
                tree.mark_checkpointed(key, has_row, revision);
            }
        }
        self.tree.write().dirty().taken = remaining;
    }
}

fn row_update<'a>(tree: &'a IndexTree, key: &[u8], revision: Revision) -> Option<RowUpdate<'a>> {
    let versions = match tree.history(key) {
        Some(history) if history.row_state() == RowState::Clean => return None,
        Some(history) => {
            // Newer versions are still in the write buffer, and a row must not refer to records that the engine lacks.
            let versions = history.versions();
            &versions[..versions.partition_point(|version| version.main <= revision.get())]
        }
        None => &[],
    };
    Some(RowUpdate { had_row: tree.has_row(key), versions })
}
