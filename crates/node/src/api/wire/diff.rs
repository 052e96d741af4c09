//! The request and the response of a diff.

use super::{header, key_value};
use crate::api::kv::{BrowseOptions, KeyChange, Page};
use quorate_core::Revision;
use quorate_proto::quorate_v1 as pb;

/// Everything in the request but its prefix and the earlier point.
pub fn diff_options(request: &pb::DiffRequest) -> BrowseOptions {
    BrowseOptions {
        start: request.start.clone(),
        limit: request.limit,
        revision: Revision::new(request.revision),
        serializable: request.serializable,
        key_contains: request.key_contains.clone(),
        ..BrowseOptions::default()
    }
}

/// The response for one page.
pub fn diff_response(page: Page<KeyChange>) -> pb::DiffResponse {
    let mut response = pb::DiffResponse::default();
    response.header = Some(header(page.header));
    response.revision = page.revision.get();
    response.changes = page.items.into_iter().map(change).collect();
    response.next = page.next.map(|next| next.start).unwrap_or_default();
    response
}

fn change(change: KeyChange) -> pb::KeyChange {
    let mut converted = pb::KeyChange::default();
    converted.before = change.before.map(key_value);
    converted.after = change.after.map(key_value);
    converted
}
