//! Lists one level of the hierarchy. It seeks past each prefix, so the keys below cost nothing.

use super::{Items, PAGE_BYTES, Query, prefix_range};
use bytes::Bytes;
use quorate_core::{KeyMeta, KeyRange, View};
use std::ops::ControlFlow;

/// A key, or a prefix that stands for all the keys below it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListEntry {
    /// The whole key. A prefix ends with the separator.
    pub key: Bytes,
    /// The key's revisions, version and lease. `None` for a prefix.
    pub meta: Option<KeyMeta>,
}

impl ListEntry {
    /// Whether the entry is a prefix rather than a key.
    pub fn is_prefix(&self) -> bool {
        self.meta.is_none()
    }
}

pub(crate) fn list(view: &impl View, query: &Query) -> Items<ListEntry> {
    let mut page = Items { items: Vec::new(), next: None };
    let mut bytes = 0;
    let mut seek = Some(query.start.clone());
    while let Some(start) = seek.take() {
        view.keys(&query.range_from(&start), query.revision, &mut |key, meta| {
            if page.items.len() == query.limit || bytes >= PAGE_BYTES {
                page.next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            let Some(prefix) = query.child_prefix(key).map(Bytes::copy_from_slice) else {
                bytes += key.len();
                page.items.push(ListEntry { key: Bytes::copy_from_slice(key), meta: Some(meta) });
                return ControlFlow::Continue(());
            };
            // No key follows a prefix that consists of 0xff bytes.
            if let KeyRange::Interval { end, .. } = prefix_range(&prefix) {
                seek = Some(end);
            }
            bytes += prefix.len();
            page.items.push(ListEntry { key: prefix, meta: None });
            ControlFlow::Break(())
        });
    }
    page
}
