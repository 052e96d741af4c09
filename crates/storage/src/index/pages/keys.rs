//! The sorted keys of a leaf or separators of a branch, stored as a shared prefix and a suffix for each key.

use super::buffer;
use crate::index::encoding::common_prefix_len;
use std::cmp::Ordering;
use std::ops::Range;

/// An integer type for positions among the suffixes.
pub(super) trait Offset: Copy + Default + Into<usize> {
    /// Truncates `value`.
    fn wrap(value: usize) -> Self;
}

impl Offset for u16 {
    fn wrap(value: usize) -> Self {
        value as Self
    }
}

impl Offset for usize {
    fn wrap(value: usize) -> Self {
        value
    }
}

/// The total length of the suffixes must fit in `O`. A lone key can have any length, because all of it is prefix.
#[derive(Default)]
pub(super) struct KeyColumn<O> {
    /// The prefix, then the suffixes.
    bytes: Vec<u8>,
    prefix_len: usize,
    /// Where each suffix ends, counted from the end of the prefix.
    ends: Vec<O>,
    /// The index that the last update found. Only a hint, so other changes need not maintain it.
    last_update: u32,
    /// Whether the last two updates were at the same or adjacent indexes.
    is_sequential: bool,
}

impl<O: Offset> KeyColumn<O> {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    pub fn suffix(&self, index: usize) -> &[u8] {
        &self.bytes[self.offset(index)..self.offset(index + 1)]
    }

    pub fn key(&self, index: usize) -> Vec<u8> {
        [self.prefix(), self.suffix(index)].concat()
    }

    pub fn prefetch(&self) {
        buffer::prefetch(&self.ends);
        buffer::prefetch(&self.bytes);
    }

    /// Where the suffix at `index` starts in `bytes`.
    fn offset(&self, index: usize) -> usize {
        self.prefix_len + index.checked_sub(1).map_or(0, |previous| self.ends[previous].into())
    }

    /// Finds `key` or the index to insert it at, like [`slice::binary_search`].
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.len() });
        };
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            match compare(self.suffix(middle), suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Like [`KeyColumn::search`], but faster if updates come in key order, as they do in a bulk delete or at startup.
    /// Calls `prefetch` before any other search.
    pub fn search_to_update(&mut self, key: &[u8], prefetch: impl FnOnce()) -> Result<usize, usize> {
        let last = self.last_update as usize;
        let found = self.is_sequential.then(|| self.search_from(last, key)).flatten().unwrap_or_else(|| {
            self.prefetch();
            prefetch();
            self.search(key)
        });
        let (Ok(index) | Err(index)) = found;
        self.last_update = index as u32;
        self.is_sequential = index.wrapping_sub(last) <= 1;
        found
    }

    /// Like [`KeyColumn::search_to_update`], but only finds a key that continues a sequence of updates.
    pub fn continue_sequence(&mut self, key: &[u8]) -> Option<usize> {
        let index = self.is_sequential.then(|| self.search_from(self.last_update as usize, key))??.ok()?;
        self.last_update = index as u32;
        Some(index)
    }

    /// The result of [`KeyColumn::search`], if its index is `first` or the next.
    fn search_from(&self, first: usize, key: &[u8]) -> Option<Result<usize, usize>> {
        let suffix = key.strip_prefix(self.prefix())?;
        let order = |index| if index < self.len() { compare(self.suffix(index), suffix) } else { Ordering::Greater };
        match order(first) {
            Ordering::Equal => Some(Ok(first)),
            Ordering::Greater => (first == 0 || order(first - 1).is_lt()).then_some(Err(first)),
            Ordering::Less => match order(first + 1) {
                Ordering::Equal => Some(Ok(first + 1)),
                Ordering::Greater => Some(Err(first + 1)),
                Ordering::Less => None,
            },
        }
    }

    /// The number of keys that are less than `key`.
    pub fn rank(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|index| index)
    }

    /// The total length of the suffixes in `range`, if the prefix had `prefix_len` bytes.
    fn suffix_bytes(&self, range: Range<usize>, prefix_len: usize) -> usize {
        self.offset(range.end) - self.offset(range.start) + range.len() * self.prefix_len - range.len() * prefix_len
    }

    /// The total length of the suffixes after inserting `key`.
    pub fn suffix_bytes_with(&self, key: &[u8]) -> usize {
        if self.ends.is_empty() {
            return 0;
        }
        let prefix_len = common_prefix_len(self.prefix(), key);
        self.suffix_bytes(0..self.len(), prefix_len) + key.len() - prefix_len
    }

    /// The total length of the suffixes after appending `next`.
    pub fn suffix_bytes_merged(&self, next: &Self) -> usize {
        let prefix_len = common_prefix_len(self.prefix(), next.prefix());
        self.suffix_bytes(0..self.len(), prefix_len) + next.suffix_bytes(0..next.len(), prefix_len)
    }

    pub fn insert(&mut self, index: usize, key: &[u8]) {
        if self.ends.is_empty() {
            *self = Self::pack(key, &[]);
        } else if !key.starts_with(self.prefix()) {
            *self = Self::pack(&key[..common_prefix_len(self.prefix(), key)], &[(self, 0..self.len())]);
        }
        let start = self.offset(index);
        let moved = buffer::splice(&mut self.bytes, start..start, &key[self.prefix_len..]);
        buffer::insert(&mut self.ends, index, O::wrap(start - self.prefix_len));
        self.shift(index, moved);
    }

    pub fn remove(&mut self, index: usize) {
        let range = self.offset(index)..self.offset(index + 1);
        let moved = buffer::splice(&mut self.bytes, range, &[]);
        buffer::remove(&mut self.ends, index);
        self.shift(index, moved);
        if self.ends.is_empty() {
            *self = Self::default();
        }
    }

    fn shift(&mut self, from: usize, moved: usize) {
        self.ends[from..].iter_mut().for_each(|end| *end = O::wrap(moved.wrapping_add((*end).into())));
    }

    /// Removes and returns the keys from `index` on. Neither part may be empty.
    pub fn split_off(&mut self, index: usize) -> Self {
        let [head, tail] = [0..index, index..self.len()].map(|range| {
            let first = self.suffix(range.start);
            let last = self.suffix(range.end - 1);
            let prefix = [self.prefix(), &first[..common_prefix_len(first, last)]].concat();
            Self::pack(&prefix, &[(self, range)])
        });
        *self = head;
        tail
    }

    /// Adds the keys of `next`, which are all greater.
    pub fn append(&mut self, next: &Self) {
        let prefix = &next.prefix()[..common_prefix_len(self.prefix(), next.prefix())];
        *self = Self::pack(prefix, &[(self, 0..self.len()), (next, 0..next.len())]);
    }

    /// Copies ranges of keys that all start with `prefix` into a new column.
    fn pack(prefix: &[u8], sources: &[(&Self, Range<usize>)]) -> Self {
        let suffix_bytes = sources.iter().map(|(source, range)| source.suffix_bytes(range.clone(), prefix.len()));
        let mut bytes = Vec::with_capacity(prefix.len() + suffix_bytes.sum::<usize>());
        let mut ends = Vec::with_capacity(sources.iter().map(|(_, range)| range.len()).sum());
        bytes.extend_from_slice(prefix);
        for (source, range) in sources {
            let unshared = source.prefix().get(prefix.len()..).unwrap_or_default();
            let newly_shared = prefix.len().saturating_sub(source.prefix_len);
            for index in range.clone() {
                bytes.extend_from_slice(unshared);
                bytes.extend_from_slice(&source.suffix(index)[newly_shared..]);
                ends.push(O::wrap(bytes.len() - prefix.len()));
            }
        }
        Self { bytes, prefix_len: prefix.len(), ends, ..Self::default() }
    }

    #[cfg(test)]
    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<O>()
    }
}

/// Like [`Ord::cmp`]. Suffixes usually differ in their first bytes, where a call to `memcmp` costs more than it saves.
fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let equal = common_prefix_len(a, b);
    a.get(equal).cmp(&b.get(equal))
}
