//! Counts the keys and bytes under each prefix of one level. The index has no value sizes, so it loads every record.

use super::{Items, PAGE_BYTES, Query, SCAN_BYTES_MAX, SCAN_KEYS_MAX};
use bytes::Bytes;
use quorate_core::View;
use std::ops::ControlFlow;

/// The live keys under one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixUsage {
    /// A prefix of the next level, or the requested prefix itself for the keys that are under none of those.
    pub prefix: Bytes,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and their values. Excludes older versions and storage overhead.
    pub bytes: u64,
}

pub(crate) fn usage<V: View>(view: &V, query: &Query) -> Result<Items<PrefixUsage>, V::Error> {
    let mut items: Vec<PrefixUsage> = Vec::new();
    let mut scanned_keys = 0;
    let mut scanned_bytes = 0;
    let mut page_bytes = 0;
    let mut outcome = Ok(None);
    view.keys(&query.range_from(&query.start), query.revision, &mut |key, meta| {
        let prefix = query.child_prefix(key).unwrap_or(&query.prefix);
        let found = items.binary_search_by(|item| item.prefix.as_ref().cmp(prefix));
        let is_full = items.len() == query.limit || page_bytes >= PAGE_BYTES;
        if (found.is_err() && is_full) || scanned_keys == SCAN_KEYS_MAX || scanned_bytes >= SCAN_BYTES_MAX {
            outcome = Ok(Some(Bytes::copy_from_slice(key)));
            return ControlFlow::Break(());
        }
        let bytes = match view.record(meta.modified) {
            Ok(record) => record.payload_bytes(),
            Err(error) => {
                outcome = Err(error);
                return ControlFlow::Break(());
            }
        };
        let index = found.unwrap_or_else(|index| {
            page_bytes += prefix.len();
            items.insert(index, PrefixUsage { prefix: Bytes::copy_from_slice(prefix), keys: 0, bytes: 0 });
            index
        });
        items[index].keys += 1;
        items[index].bytes += bytes as u64;
        scanned_keys += 1;
        scanned_bytes += bytes;
        ControlFlow::Continue(())
    });
    outcome.map(|next| Items { items, next })
}
