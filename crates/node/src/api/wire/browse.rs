//! The requests and the responses of list, diff and usage.

use super::{header, key_value};
use crate::api::kv::{BrowseOptions, KeyChange, ListEntry, Page, PrefixUsage};
use quorate_core::Revision;
use quorate_proto::quorate_v1 as pb;

/// The options that all three requests have.
macro_rules! options {
    ($request:ident) => {
        BrowseOptions {
            start: $request.start.clone(),
            limit: $request.limit,
            revision: Revision::new($request.revision),
            serializable: $request.serializable,
            ..BrowseOptions::default()
        }
    };
}

/// The response for a page that continues at a key.
macro_rules! response {
    ($type:ident, $page:ident, $field:ident = $convert:expr) => {{
        let mut response = pb::$type::default();
        response.header = Some(header($page.header));
        response.revision = $page.revision.get();
        response.$field = $page.items.into_iter().map($convert).collect();
        response.next = $page.next.map(|next| next.start).unwrap_or_default();
        response
    }};
}

/// Everything in the request but its prefix.
pub fn list_options(request: &pb::ListRequest) -> BrowseOptions {
    BrowseOptions { separator: request.separator.clone(), ..options!(request) }
}

/// Everything in the request but its prefix.
pub fn usage_options(request: &pb::UsageRequest) -> BrowseOptions {
    BrowseOptions { separator: request.separator.clone(), ..options!(request) }
}

/// Everything in the request but its prefix and the earlier point.
pub fn diff_options(request: &pb::DiffRequest) -> BrowseOptions {
    BrowseOptions { key_contains: request.key_contains.clone(), ..options!(request) }
}

/// The response for one page.
pub fn list_response(page: Page<ListEntry>) -> pb::ListResponse {
    response!(ListResponse, page, entries = entry)
}

/// The response for one page.
pub fn usage_response(page: Page<PrefixUsage>) -> pb::UsageResponse {
    response!(UsageResponse, page, prefixes = prefix_usage)
}

/// The response for one page.
pub fn diff_response(page: Page<KeyChange>) -> pb::DiffResponse {
    response!(DiffResponse, page, changes = change)
}

fn entry(entry: ListEntry) -> pb::ListEntry {
    let mut converted = pb::ListEntry::default();
    converted.is_prefix = entry.is_prefix();
    converted.key = entry.key;
    if let Some(meta) = entry.meta {
        converted.mod_revision = meta.modified.main.get();
        converted.version = meta.version;
        converted.lease = meta.lease.get();
    }
    converted
}

fn prefix_usage(usage: PrefixUsage) -> pb::PrefixUsage {
    let mut converted = pb::PrefixUsage::default();
    converted.prefix = usage.prefix;
    converted.keys = usage.keys;
    converted.bytes = usage.bytes;
    converted
}

fn change(change: KeyChange) -> pb::KeyChange {
    let mut converted = pb::KeyChange::default();
    converted.before = change.before.map(key_value);
    converted.after = change.after.map(key_value);
    converted
}
