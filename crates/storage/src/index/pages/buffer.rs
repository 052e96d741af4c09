//! Operations on a page's vectors. They resize in small steps, because doubling would leave a quarter of the index
//! unused.

use std::ops::Range;

const CACHE_LINE_BYTES: usize = 64;
const PREFETCH_BYTES_MAX: usize = 2048;

/// Reads one item from each cache line at the start of `items`.
///
/// A page of a large index is rarely in the CPU's cache. A binary search waits for each of its cache misses in turn,
/// whereas the misses of these independent reads overlap.
pub(super) fn prefetch<T: Copy>(items: &[T]) {
    let items = &items[..items.len().min(PREFETCH_BYTES_MAX / size_of::<T>())];
    for line in items.chunks(CACHE_LINE_BYTES / size_of::<T>()) {
        std::hint::black_box(line[0]);
    }
}

/// Makes space for `additional` items.
fn reserve<T>(items: &mut Vec<T>, additional: usize) {
    if items.capacity() - items.len() < additional {
        items.reserve_exact(additional + slack(items));
    }
}

/// Releases excess capacity, but leaves enough that alternating inserts and removals do not reallocate.
fn trim<T>(items: &mut Vec<T>) {
    if items.capacity() > items.len() + 3 * slack(items) {
        items.shrink_to(items.len() + slack(items));
    }
}

fn slack<T>(items: &[T]) -> usize {
    items.len() / 8 + 32 / size_of::<T>()
}

pub(super) fn insert<T>(items: &mut Vec<T>, index: usize, item: T) {
    reserve(items, 1);
    items.insert(index, item);
}

pub(super) fn remove<T>(items: &mut Vec<T>, index: usize) -> T {
    let item = items.remove(index);
    trim(items);
    item
}

pub(super) fn split_off<T>(items: &mut Vec<T>, index: usize) -> Vec<T> {
    let tail = items.split_off(index);
    trim(items);
    tail
}

pub(super) fn append<T>(items: &mut Vec<T>, tail: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>) {
    let tail = tail.into_iter();
    reserve(items, tail.len());
    items.extend(tail);
}

/// Replaces `bytes[range]` with `new`. Returns the distance that later bytes moved, to be added with wrapping.
pub(super) fn splice(bytes: &mut Vec<u8>, range: Range<usize>, new: &[u8]) -> usize {
    let old_len = bytes.len();
    let new_end = range.start + new.len();
    if new_end > range.end {
        reserve(bytes, new_end - range.end);
        bytes.resize(old_len + new_end - range.end, 0);
        bytes.copy_within(range.end..old_len, new_end);
    } else if new_end < range.end {
        bytes.drain(new_end..range.end);
        trim(bytes);
    }
    bytes[range.start..new_end].copy_from_slice(new);
    new_end.wrapping_sub(range.end)
}
