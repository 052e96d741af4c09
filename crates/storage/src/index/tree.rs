//! The state behind the key index's lock: every key's history, and the keys that the checkpoint still has to write.
//!
//! Readers ignore versions newer than their own revision, so writers never copy.

use super::RowContent;
use super::dirty::{DirtyKeys, RowState};
use super::history::{History, Kind, SHORT_VERSIONS_MAX, Version};
use super::pages::{Entry, PageTree};
use quorate_core::{KeyMeta, Record, Revision};

/// Estimated memory per key, excluding the key's bytes: its offsets, and its share of a page's header and free space.
const KEY_BYTES: usize = 16;
/// Estimated memory per version of a short history. A lease doubles it.
const SHORT_VERSION_BYTES: usize = 8;
/// Estimated memory per version of a long history, given that vectors grow by doubling.
const LONG_VERSION_BYTES: usize = size_of::<Version>() * 2;

/// Every key that has retained versions or a checkpoint row, and the queues of keys that the checkpoint must write.
///
/// INVARIANT(checkpoint-rows): a key has a checkpoint row if and only if it is in `pages` and [`RowState::exists`]
/// holds. A key that compaction removed therefore stays, without versions, until its row is deleted.
#[derive(Default)]
pub(crate) struct IndexTree {
    pub(super) pages: PageTree,
    pub(super) dirty: DirtyKeys,
    pub(super) totals: Totals,
}

/// Sums over all keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// Keys with at least one version, including deleted ones that are not compacted yet.
    pub keys: usize,
    pub versions: usize,
    /// Estimated memory use. It counts keys at their full length, so it errs on the high side and does not depend on
    /// how they fall into pages.
    pub bytes: usize,
}

impl Totals {
    fn of(key: &[u8], history: &History) -> Self {
        let versions = history.versions();
        let short = |version: &Version| SHORT_VERSION_BYTES * if version.lease == 0 { 1 } else { 2 };
        let bytes = match versions {
            [] => 0,
            // Compacting a lone tombstone away may take another revision. If it counted, a client that deleted keys to
            // get under the memory limit would stay blocked forever.
            [only] if only.kind == Kind::Delete => 0,
            _ if versions.len() > SHORT_VERSIONS_MAX => KEY_BYTES + key.len() + versions.len() * LONG_VERSION_BYTES,
            _ => KEY_BYTES + key.len() + versions.iter().map(short).sum::<usize>(),
        };
        Self { keys: usize::from(!versions.is_empty()), versions: versions.len(), bytes }
    }

    fn replace(&mut self, before: Self, after: Self) {
        self.keys = self.keys + after.keys - before.keys;
        self.versions = self.versions + after.versions - before.versions;
        self.bytes = self.bytes + after.bytes - before.bytes;
    }
}

// Startup and snapshot installs.
impl IndexTree {
    /// Adds a row of the checkpoint, which may predate the compaction to `compacted`.
    pub fn load_row(&mut self, key: &[u8], row: History, compacted: Revision) {
        self.update(key, |history, dirty| {
            *history = row;
            history.row = RowState::Clean;
            prune(key, history, dirty, compacted);
        });
    }

    /// Adds a change that is newer than the checkpoint, although the key's row may already contain it. Call this in
    /// revision order, after loading all rows.
    pub fn replay(&mut self, record: &Record, compacted: Revision) {
        self.update(&record.key, |history, dirty| {
            let became_dirty = add(history, Version::of(record));
            prune(&record.key, history, dirty, compacted);
            // Queue the key even if compaction removed it. The checkpoint must not advance past the deletion while the
            // row exists, or the next startup would load the row without replaying the tombstone.
            if became_dirty {
                dirty.push_changed(record.rev.main, &record.key);
            }
        });
    }

    /// Adds a change without marking the key dirty. For snapshot installs, which write the whole checkpoint themselves.
    /// Returns the key's previous metadata.
    pub fn load(&mut self, record: &Record) -> Option<KeyMeta> {
        self.update(&record.key, |history, _| {
            let before = history.versions().last().and_then(Version::meta);
            history.push(Version::of(record));
            history.row = RowState::Clean;
            before
        })
    }

    /// Queues a [loaded](Self::load) key whose row lacks the versions from `since` on. `since` must not decrease between
    /// calls.
    pub fn fall_behind(&mut self, key: &[u8], since: Revision) {
        self.update(key, |history, dirty| {
            history.row = RowState::Behind;
            dirty.push_changed(since, key);
        });
    }

    /// The estimated memory use.
    pub fn bytes(&self) -> usize {
        self.totals.bytes
    }

    /// The number of keys with at least one version.
    pub fn keys(&self) -> usize {
        self.totals.keys
    }

    /// Iterates over all keys, in order.
    pub fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        self.pages.iter()
    }
}

// Serving.
impl IndexTree {
    /// Returns the metadata of `key` if it is live at revision `at`.
    pub fn meta(&self, key: &[u8], at: Revision) -> Option<KeyMeta> {
        self.pages.get(key)?.meta(at)
    }

    /// Adds a change and returns the key's previous metadata. Applying the same change again has no effect.
    pub(super) fn apply(&mut self, record: &Record) -> Option<KeyMeta> {
        self.update(&record.key, |history, dirty| {
            let before = history.versions().last().and_then(Version::meta);
            if add(history, Version::of(record)) {
                dirty.push_changed(record.rev.main, &record.key);
            }
            before
        })
    }

    /// Like [`IndexTree::apply`] for the first `records`, as far as [`PageTree::delete_run`] takes them. Returns their
    /// number.
    pub(super) fn delete_run(&mut self, records: &[Record], mut replaced: impl FnMut(Option<KeyMeta>)) -> usize {
        let deleted = self.pages.delete_run(records, &mut |record, before, row| {
            if row.fall_behind() {
                self.dirty.push_changed(record.rev.main, &record.key);
            }
            replaced(Some(before));
        });
        self.totals.versions += deleted;
        self.totals.bytes += deleted * SHORT_VERSION_BYTES;
        deleted
    }

    /// Removes the versions of `key` that a compaction to `compacted` removes.
    pub(super) fn prune(&mut self, key: &[u8], compacted: Revision) {
        self.update(key, |history, dirty| prune(key, history, dirty, compacted));
    }

    /// As [`Self::prune`], for a key that the checkpoint has taken and has yet to write. It is not queued again.
    pub(super) fn prune_taken(&mut self, key: &[u8], compacted: Revision) {
        self.update(key, |history, _| prune_history(history, compacted));
    }

    /// Records that the checkpoint reflects `key` as of `revision`.
    pub(super) fn mark_checkpointed(&mut self, key: &[u8], row: RowContent, revision: Revision) {
        let has_row = row != RowContent::Absent;
        self.update(key, |history, dirty| {
            history.row = if history.versions().is_empty() {
                RowState::Missing
            } else if row == RowContent::Partial {
                RowState::Behind
            } else if history.is_newer_than(revision) {
                dirty.push_requeued(revision.next(), key);
                if has_row { RowState::Behind } else { RowState::Missing }
            } else {
                debug_assert!(has_row, "a version that was written back must be in the checkpoint row");
                RowState::Clean
            };
        });
    }

    /// Like [`PageTree::update`], and maintains the totals.
    fn update<T>(&mut self, key: &[u8], change: impl FnOnce(&mut History, &mut DirtyKeys) -> T) -> T {
        self.pages.update(key, |history| {
            let before = Totals::of(key, history);
            let result = change(history, &mut self.dirty);
            self.totals.replace(before, Totals::of(key, history));
            result
        })
    }
}

/// Adds `version` unless the history already reaches it. Returns whether the key must be queued as changed.
fn add(history: &mut History, version: Version) -> bool {
    let newest = history.versions().last().map(Version::rev);
    if newest.is_some_and(|newest| newest >= version.rev()) {
        return false;
    }
    history.push(version);
    let is_new_key = newest.is_none() && !history.row.exists();
    history.row.fall_behind() || is_new_key
}

/// Compacts `history`, and queues the key if that outdates a clean row or leaves a row to delete.
fn prune(key: &[u8], history: &mut History, dirty: &mut DirtyKeys, compacted: Revision) {
    if prune_history(history, compacted) {
        dirty.push_unpruned(key);
    }
}

/// Returns whether the checkpoint must write the row because of this.
fn prune_history(history: &mut History, compacted: Revision) -> bool {
    let is_outdated = history.prune(compacted)
        && (history.row == RowState::Clean || history.versions().is_empty() && history.row.exists());
    if is_outdated {
        history.row = RowState::Unpruned;
    }
    is_outdated
}
