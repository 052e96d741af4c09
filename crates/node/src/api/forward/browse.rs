//! Converts the queries and pages of list, history, diff and usage to and from the messages of `forward.proto`.

use super::{Effect, codec};
use crate::api::kv::{BrowseOptions, KeyChange, KeyVersion, ListEntry, Page, PrefixUsage};
use crate::api::{Keyspace, WithHeader, wire};
use crate::common::error::Error;
use bytes::Bytes;
use quorate_core::{KeyMeta, KeyValue, Rev, Revision};
use quorate_proto::fleet_v1::call::Kind;
use quorate_proto::fleet_v1::{BrowseItem, BrowseQuery, CallReply};
use quorate_proto::unix_time::{time_from_seconds, time_to_seconds};

impl Keyspace {
    pub(in crate::api) async fn forward_page<T: Item>(&self, kind: Kind) -> Result<Page<T>, Error> {
        let WithHeader { header, body } = self.forward(kind, Effect::Idempotent).await?;
        Ok(Page {
            header,
            revision: Revision::new(body.revision),
            compacted: Revision::new(body.compacted),
            items: body.items.into_iter().map(T::from_pb).collect(),
            next: body.next.map(options),
        })
    }
}

pub(in crate::api) fn query(key: Bytes, options: BrowseOptions) -> BrowseQuery {
    let BrowseOptions { separator, start, limit, revision, serializable: _, key_contains } = options;
    BrowseQuery { key, separator, start, limit, revision: revision.get(), from_revision: 0, key_contains }
}

pub(super) fn options(query: BrowseQuery) -> BrowseOptions {
    let BrowseQuery { separator, start, limit, revision, key_contains, .. } = query;
    BrowseOptions { separator, start, limit, revision: Revision::new(revision), serializable: false, key_contains }
}

pub(super) fn to_reply<T: Item>(page: Page<T>) -> CallReply {
    CallReply {
        header: Some(wire::header(page.header)),
        revision: page.revision.get(),
        compacted: page.compacted.get(),
        items: page.items.into_iter().map(T::into_pb).collect(),
        next: page.next.map(|options| query(Bytes::new(), options)),
        ..CallReply::default()
    }
}

/// An item of a page.
pub(in crate::api) trait Item {
    fn into_pb(self) -> BrowseItem;
    fn from_pb(item: BrowseItem) -> Self;
}

impl Item for ListEntry {
    fn into_pb(self) -> BrowseItem {
        let prefix = BrowseItem { key: self.key, ..BrowseItem::default() };
        let Some(KeyMeta { create_revision, modified, version, lease }) = self.meta else { return prefix };
        let kv = KeyValue { create_revision, mod_revision: modified.main, version, lease, ..KeyValue::default() };
        BrowseItem { kv: Some(wire::key_value(kv)), sub_revision: modified.sub, ..prefix }
    }

    fn from_pb(item: BrowseItem) -> Self {
        let meta = item.kv.map(codec::key_value).map(|kv| KeyMeta {
            create_revision: kv.create_revision,
            modified: Rev::new(kv.mod_revision, item.sub_revision),
            version: kv.version,
            lease: kv.lease,
        });
        Self { key: item.key, meta }
    }
}

impl Item for KeyVersion {
    fn into_pb(self) -> BrowseItem {
        BrowseItem {
            revision: self.revision.get(),
            kv: self.kv.map(wire::key_value),
            time_seconds: time_to_seconds(self.time),
            ..BrowseItem::default()
        }
    }

    fn from_pb(item: BrowseItem) -> Self {
        Self {
            revision: Revision::new(item.revision),
            kv: item.kv.map(codec::key_value),
            time: time_from_seconds(item.time_seconds),
        }
    }
}

impl Item for KeyChange {
    fn into_pb(self) -> BrowseItem {
        BrowseItem {
            prev_kv: self.before.map(wire::key_value),
            kv: self.after.map(wire::key_value),
            ..BrowseItem::default()
        }
    }

    fn from_pb(item: BrowseItem) -> Self {
        Self { before: item.prev_kv.map(codec::key_value), after: item.kv.map(codec::key_value) }
    }
}

impl Item for PrefixUsage {
    fn into_pb(self) -> BrowseItem {
        BrowseItem { key: self.prefix, keys: self.keys, bytes: self.bytes, ..BrowseItem::default() }
    }

    fn from_pb(item: BrowseItem) -> Self {
        Self { prefix: item.key, keys: item.keys, bytes: item.bytes }
    }
}
