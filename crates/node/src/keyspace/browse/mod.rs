//! Paged reads of the key hierarchy: list, diff, usage and changes.
//!
//! Each function reads one page from a view. A page is limited in its size, and in the records that it loads.

mod changes;
mod diff;
mod list;
#[cfg(test)]
mod tests;
mod usage;

pub(crate) use changes::{changed_range, changes};
pub use diff::KeyChange;
pub(crate) use diff::{diff, diff_between};
pub use list::ListEntry;
pub(crate) use list::list;
pub use usage::PrefixUsage;
pub(crate) use usage::usage;

use bytes::Bytes;
use quorate_core::{KeyRange, Revision};
use quorate_proto::Span;

/// The maximum number of items in a page.
pub(crate) const PAGE_ITEMS_MAX: usize = 1000;

/// A page ends with the item that takes its keys and values past this size.
pub(crate) const PAGE_BYTES: usize = 1 << 20;

/// A page that has to scan ends after this many keys, or after loading this many bytes.
const SCAN_KEYS_MAX: usize = 50_000;
const SCAN_BYTES_MAX: usize = 64 << 20;

/// Limits the cost of searching one key for [`Query::key_contains`].
const KEY_PART_BYTES_MAX: usize = 128;

/// What one page reads.
pub(crate) struct Query {
    pub prefix: Bytes,
    /// Never empty.
    pub separator: Bytes,
    /// The first key to consider. Ignored if it is before the prefix.
    pub start: Bytes,
    /// A diff skips the keys that lack these bytes.
    pub key_contains: Bytes,
    /// At least 1.
    pub limit: usize,
    pub revision: Revision,
}

/// The items of a page, and the key at which the next page starts.
pub(crate) struct Items<T> {
    pub items: Vec<T>,
    pub next: Option<Bytes>,
}

impl Query {
    fn selects(&self, key: &[u8]) -> bool {
        let part = &self.key_contains[..self.key_contains.len().min(KEY_PART_BYTES_MAX)];
        part.is_empty() || key.windows(part.len()).any(|window| window == part)
    }

    /// The keys with the prefix, from `start` on.
    fn range_from(&self, start: &Bytes) -> KeyRange {
        let all = prefix_range(&self.prefix);
        KeyRange::from_wire(all.start().max(start).clone(), all.wire_end())
    }

    /// The next level's prefix of `key`, which ends with the separator. `None` if the key is directly on this level.
    fn child_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let rest = key.get(self.prefix.len()..)?;
        let offset = rest.windows(self.separator.len()).position(|window| window == self.separator)?;
        key.get(..self.prefix.len() + offset + self.separator.len())
    }
}

/// All keys with `prefix`.
pub(crate) fn prefix_range(prefix: &Bytes) -> KeyRange {
    let (key, range_end) = Span::Prefix.bounds(prefix.clone());
    KeyRange::from_wire(key, range_end)
}
