//! The histories of one leaf's keys.
//!
//! A short history is packed, newest version first. Each version is a flags byte and its revision, followed by the
//! fields that differ from their usual values, all as varints. A long history is a vector, so that adding a version
//! takes amortized constant time and finding one is a binary search.

use super::{OnDelete, buffer};
use crate::index::dirty::RowState;
use crate::index::encoding::{read_varint, write_varint};
use crate::index::history::{self, History, Kind, SHORT_VERSIONS_MAX, Version, Versions};
use quorate_core::{Change, Record, Revision};
use std::ops::{Deref, Range};

const IS_DELETE: u8 = 1;
const HAS_SUB: u8 = 2;
const HAS_CREATE: u8 = 4;
const HAS_LEASE: u8 = 8;

/// The size of a short history whose versions each have a flags byte, a 32-bit varint and four 64-bit ones.
pub(super) const PACKED_BYTES_MAX: usize = SHORT_VERSIONS_MAX * (1 + 5 + 4 * 10);

#[derive(Default)]
pub(super) struct HistoryColumn {
    slots: Vec<Slot>,
    /// The short histories, in key order.
    packed: Vec<u8>,
    /// The long histories, in key order.
    long: Vec<Vec<Version>>,
}

#[derive(Clone, Copy)]
struct Slot {
    /// Where the history ends in `packed`. A long history takes no space there.
    end: u16,
    row: RowState,
    is_long: bool,
}

/// A key's versions, oldest first.
pub(crate) enum VersionsRef<'a> {
    Short(Versions),
    Long(&'a [Version]),
}

impl Deref for VersionsRef<'_> {
    type Target = [Version];

    fn deref(&self) -> &[Version] {
        match self {
            Self::Short(versions) => versions,
            Self::Long(versions) => versions,
        }
    }
}

impl HistoryColumn {
    pub fn prefetch(&self) {
        buffer::prefetch(&self.slots);
        buffer::prefetch(&self.packed);
    }

    /// Whether the key is live at revision `at`.
    pub fn is_live(&self, index: usize, at: Revision) -> bool {
        // The start of the newest version usually decides it.
        if let [flags, rest @ ..] = &self.packed[self.range(index)]
            && read_varint(&mut &*rest).cast_signed() <= at.get()
        {
            return flags & IS_DELETE == 0;
        }
        self.at(index, at).is_some_and(|version| version.kind == Kind::Put)
    }

    pub fn row_state(&self, index: usize) -> RowState {
        self.slots[index].row
    }

    /// The newest version that is not newer than `at`.
    pub fn at(&self, index: usize, at: Revision) -> Option<Version> {
        if self.slots[index].is_long {
            return history::until(&self.long[self.long_index(index)], at).last().copied();
        }
        self.unpack(index).find(|version| version.main <= at.get())
    }

    pub fn versions(&self, index: usize) -> VersionsRef<'_> {
        if self.slots[index].is_long {
            return VersionsRef::Long(&self.long[self.long_index(index)]);
        }
        VersionsRef::Short(self.short_versions(index))
    }

    /// Returns a history without copying it if it is long. The caller must then replace or remove it.
    pub fn take(&mut self, index: usize) -> History {
        let Slot { row, is_long, .. } = self.slots[index];
        if !is_long {
            return History { versions: self.short_versions(index), row };
        }
        let long_index = self.long_index(index);
        History { versions: Versions::from_vec(std::mem::take(&mut self.long[long_index])), row }
    }

    pub fn replace(&mut self, index: usize, History { versions, row }: History) {
        let was_long = self.slots[index].is_long;
        let is_long = versions.len() > SHORT_VERSIONS_MAX;
        let mut bytes = [0; PACKED_BYTES_MAX];
        let mut len = 0;
        if is_long {
            let long_index = self.long_index(index);
            if !was_long {
                buffer::insert(&mut self.long, long_index, Vec::new());
            }
            self.long[long_index] = versions.into_vec();
        } else {
            if was_long {
                let long_index = self.long_index(index);
                buffer::remove(&mut self.long, long_index);
            }
            for version in versions.iter().rev() {
                pack(version, &mut |byte| {
                    bytes[len] = byte;
                    len += 1;
                });
            }
        }
        let range = self.range(index);
        let moved = buffer::splice(&mut self.packed, range, &bytes[..len]);
        self.slots[index] = Slot { row, is_long, ..self.slots[index] };
        if moved != 0 {
            shift(&mut self.slots[index..], moved as u16);
        }
    }

    /// Adds one of `records` to each history from `first` on, and returns how many it added. Stops at a record that is
    /// not the tombstone of a live key, or that needs a long history.
    pub fn add_tombstones<'a>(
        &mut self,
        first: usize,
        records: impl Iterator<Item = &'a Record>,
        on_delete: OnDelete<'_>,
    ) -> usize {
        let start = self.offset(first);
        let mut old_end = start;
        let mut new = Vec::with_capacity(2 * (self.packed.len() - start));
        let mut added = 0;
        for (slot, record) in self.slots[first..].iter_mut().zip(records) {
            let old = &self.packed[old_end..slot.end.into()];
            let mut older = old;
            let Some(before) = unpack(&mut older).and_then(|newest| newest.meta()) else { break };
            let versions = 1 + std::iter::from_fn(|| unpack(&mut older)).count();
            if record.change != Change::Delete || record.rev <= before.modified || versions == SHORT_VERSIONS_MAX {
                break;
            }
            pack(&Version::of(record), &mut |byte| new.push(byte));
            new.extend_from_slice(old);
            old_end = slot.end.into();
            slot.end = (start + new.len()) as u16;
            on_delete(record, before, &mut slot.row);
            added += 1;
        }
        let moved = buffer::splice(&mut self.packed, start..old_end, &new);
        shift(&mut self.slots[first + added..], moved as u16);
        added
    }

    pub fn insert(&mut self, index: usize, history: History) {
        let empty = Slot { end: self.offset(index) as u16, row: RowState::Missing, is_long: false };
        buffer::insert(&mut self.slots, index, empty);
        self.replace(index, history);
    }

    pub fn remove(&mut self, index: usize) {
        self.replace(index, History::vacant());
        buffer::remove(&mut self.slots, index);
    }

    /// Removes and returns the histories from `index` on.
    pub fn split_off(&mut self, index: usize) -> Self {
        let offset = self.offset(index);
        let long_index = self.long_index(index);
        let mut slots = buffer::split_off(&mut self.slots, index);
        shift(&mut slots, (offset as u16).wrapping_neg());
        let packed = buffer::split_off(&mut self.packed, offset);
        Self { slots, packed, long: buffer::split_off(&mut self.long, long_index) }
    }

    pub fn append(&mut self, mut next: Self) {
        shift(&mut next.slots, self.packed.len() as u16);
        buffer::append(&mut self.slots, next.slots);
        buffer::append(&mut self.packed, next.packed);
        buffer::append(&mut self.long, next.long);
    }

    /// Where the history at `index` starts in `packed`.
    fn offset(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |previous| usize::from(self.slots[previous].end))
    }

    fn range(&self, index: usize) -> Range<usize> {
        self.offset(index)..self.offset(index + 1)
    }

    /// Where the history at `index` is or would be in `long`.
    fn long_index(&self, index: usize) -> usize {
        self.slots[..index].iter().filter(|slot| slot.is_long).count()
    }

    /// Iterates over a short history, newest first.
    fn unpack(&self, index: usize) -> impl Iterator<Item = Version> {
        let mut bytes = &self.packed[self.range(index)];
        std::iter::from_fn(move || unpack(&mut bytes))
    }

    fn short_versions(&self, index: usize) -> Versions {
        let mut versions = Versions::new();
        self.unpack(index).for_each(|version| versions.push(version));
        versions.reverse();
        versions
    }

    #[cfg(test)]
    pub fn heap_bytes(&self) -> usize {
        let versions: usize = self.long.iter().map(Vec::capacity).sum();
        let long = self.long.capacity() * size_of::<Vec<Version>>() + versions * size_of::<Version>();
        self.slots.capacity() * size_of::<Slot>() + self.packed.capacity() + long
    }
}

fn shift(slots: &mut [Slot], moved: u16) {
    slots.iter_mut().for_each(|slot| slot.end = slot.end.wrapping_add(moved));
}

/// The `create` and `version` of a tombstone, or of the put that creates a key.
fn usual_create(kind: Kind, main: i64) -> (i64, i64) {
    match kind {
        Kind::Put => (main, 1),
        Kind::Delete => (0, 0),
    }
}

fn pack(version: &Version, write: &mut impl FnMut(u8)) {
    let Version { main, create, version, lease, sub, kind } = *version;
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let flags = flag(kind == Kind::Delete, IS_DELETE)
        | flag(sub != 0, HAS_SUB)
        | flag((create, version) != usual_create(kind, main), HAS_CREATE)
        | flag(lease != 0, HAS_LEASE);
    write(flags);
    write_varint(main.cast_unsigned(), write);
    let fields =
        [(HAS_SUB, sub.into()), (HAS_CREATE, main.wrapping_sub(create)), (HAS_CREATE, version), (HAS_LEASE, lease)];
    for (flag, value) in fields {
        if flags & flag != 0 {
            write_varint(value.cast_unsigned(), write);
        }
    }
}

#[inline]
fn unpack(bytes: &mut &[u8]) -> Option<Version> {
    let flags = *bytes.split_off_first()?;
    let mut read = || read_varint(bytes).cast_signed();
    let kind = if flags & IS_DELETE != 0 { Kind::Delete } else { Kind::Put };
    let main = read();
    let sub = if flags & HAS_SUB != 0 { read() as u32 } else { 0 };
    let (create, version) =
        if flags & HAS_CREATE != 0 { (main.wrapping_sub(read()), read()) } else { usual_create(kind, main) };
    let lease = if flags & HAS_LEASE != 0 { read() } else { 0 };
    Some(Version { main, create, version, lease, sub, kind })
}
