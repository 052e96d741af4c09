//! A leaf page: a run of adjacent keys with their histories.

use super::histories::{HistoryColumn, VersionsRef};
use super::keys::KeyColumn;
use super::{Limits, Span};
use crate::index::dirty::RowState;
use crate::index::encoding::common_prefix_len;
use crate::index::history::{History, Version};
use quorate_core::{KeyMeta, Revision};
use std::ops::Range;

#[derive(Default)]
pub(super) struct Leaf {
    pub keys: KeyColumn<u16>,
    pub histories: HistoryColumn,
}

impl Leaf {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn entry(&self, index: usize) -> Entry<'_> {
        Entry { leaf: self, index }
    }

    pub fn prefetch(&self) {
        self.keys.prefetch();
        self.histories.prefetch();
    }

    /// Finds `key` or the index to insert it at.
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.prefetch();
        self.keys.search(key)
    }

    /// The indexes of the keys in `span`.
    pub fn overlap(&self, span: Span<'_>) -> Range<usize> {
        span.start.map_or(0, |key| self.keys.rank(key))..span.end.map_or(self.len(), |key| self.keys.rank(key))
    }

    /// Counts the keys in `range` that are live at revision `at`.
    pub fn count(&self, range: Range<usize>, at: Revision) -> i64 {
        self.histories.prefetch();
        range.filter(|index| self.histories.is_live(*index, at)).count() as i64
    }

    /// Inserts a key at `index`. If it does not fit, splits the leaf and returns the new leaves that follow it.
    ///
    /// Splitting first means that no leaf is ever over its limits. It takes several splits to isolate a huge key.
    pub fn insert(&mut self, index: usize, key: &[u8], history: History, limits: Limits) -> Vec<Self> {
        if self.len() < limits.keys && self.keys.suffix_bytes_with(key) <= limits.suffix_bytes {
            self.keys.insert(index, key);
            self.histories.insert(index, history);
            return Vec::new();
        }
        let middle = self.len().div_ceil(2);
        let mut right = match (self.len(), index) {
            (1, 0) => std::mem::take(self),
            (1, _) => Self::default(),
            _ => Self { keys: self.keys.split_off(middle), histories: self.histories.split_off(middle) },
        };
        let mut siblings;
        if index < middle {
            siblings = self.insert(index, key, history, limits);
            siblings.push(right);
        } else {
            siblings = right.insert(index - middle, key, history, limits);
            siblings.insert(0, right);
        }
        siblings
    }

    pub fn remove(&mut self, index: usize) {
        self.keys.remove(index);
        self.histories.remove(index);
        if self.len() == 0 {
            // The root is the one leaf that outlives its keys, and its prefix may be huge.
            *self = Self::default();
        }
    }

    /// Adds the keys of the next leaf.
    pub fn append(&mut self, next: Self) {
        self.keys.append(&next.keys);
        self.histories.append(next.histories);
    }

    /// The shortest string that is greater than this leaf's keys and not greater than those of `next`.
    pub fn separator(&self, next: &Self) -> Vec<u8> {
        let last = self.keys.key(self.len() - 1);
        let mut first = next.keys.key(0);
        first.truncate(common_prefix_len(&last, &first) + 1);
        first
    }
}

/// A key in the index.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    leaf: &'a Leaf,
    index: usize,
}

impl<'a> Entry<'a> {
    pub fn key(self) -> Vec<u8> {
        self.leaf.keys.key(self.index)
    }

    /// Two slices that together form the key.
    pub fn key_parts(self) -> [&'a [u8]; 2] {
        [self.leaf.keys.prefix(), self.leaf.keys.suffix(self.index)]
    }

    pub fn row_state(self) -> RowState {
        self.leaf.histories.row_state(self.index)
    }

    pub fn versions(self) -> VersionsRef<'a> {
        self.leaf.histories.versions(self.index)
    }

    /// The newest version that is not newer than `at`.
    pub fn at(self, at: Revision) -> Option<Version> {
        self.leaf.histories.at(self.index, at)
    }

    /// The key's metadata if it is live at revision `at`.
    pub fn meta(self, at: Revision) -> Option<KeyMeta> {
        self.at(at)?.meta()
    }
}
