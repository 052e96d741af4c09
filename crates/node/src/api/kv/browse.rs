//! List, history, diff and usage: paged reads that etcd's API lacks.

use crate::api::forward::browse::query;
use crate::api::local::LocalKeyspace;
use crate::api::{Header, Keyspace};
use crate::common::error::Error;
use crate::keyspace::browse::{KeyChange, ListEntry, PAGE_ITEMS_MAX, PrefixUsage};
use bytes::Bytes;
use quorate_core::{KeyValue, Revision};
use quorate_proto::fleet_v1::BrowseQuery;
use quorate_proto::fleet_v1::call::Kind;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::SystemTime;

/// Options for [`Keyspace::list`], [`Keyspace::history`], [`Keyspace::diff`] and [`Keyspace::usage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct BrowseOptions {
    /// Separates the levels of the hierarchy. Empty means `/`.
    pub separator: Bytes,
    /// Skips the keys before this one.
    pub start: Bytes,
    /// The maximum number of items in a page. 0, or more than 1,000, means 1,000.
    pub limit: u32,
    /// The revision to read at. 0 means the latest.
    pub revision: Revision,
    /// Whether to read this member's state without contacting the leader. The result may be stale.
    pub serializable: bool,
    /// A diff skips the keys that lack these bytes.
    pub(crate) key_contains: Bytes,
}

impl BrowseOptions {
    /// A linearizable read of the first page at the latest revision.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the [separator](Self#structfield.separator).
    pub fn separator(self, separator: impl Into<Vec<u8>>) -> Self {
        Self { separator: separator.into().into(), ..self }
    }

    /// Skips the keys before `start`.
    pub fn start(self, start: impl Into<Vec<u8>>) -> Self {
        Self { start: start.into().into(), ..self }
    }

    /// Returns at most `limit` items in a page.
    pub fn limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// Reads at an earlier revision.
    pub fn revision(self, revision: Revision) -> Self {
        Self { revision, ..self }
    }

    /// Reads this member's state without contacting the leader.
    pub fn serializable(self) -> Self {
        Self { serializable: true, ..self }
    }

    pub(in crate::api) fn items_max(&self) -> usize {
        if self.limit == 0 { PAGE_ITEMS_MAX } else { PAGE_ITEMS_MAX.min(self.limit as usize) }
    }
}

/// One page of a result: at most 1,000 items and about 1 MiB.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The response header, with the store's latest revision.
    pub header: Header,
    /// The revision that was read.
    pub revision: Revision,
    /// The oldest revision that can still be read, or 0 if the history was never compacted.
    pub compacted: Revision,
    /// The items. A page of a diff can be empty without being the last.
    pub items: Vec<T>,
    /// The options that read the next page of the same result. `None` on the last page.
    pub next: Option<BrowseOptions>,
}

/// One write to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyVersion {
    /// The revision of the write.
    pub revision: Revision,
    /// The key-value pair, or `None` for a deletion.
    pub kv: Option<KeyValue>,
    /// The second of the write, by the leader's clock. `None` if the keyspace has no record of it.
    pub time: Option<SystemTime>,
}

impl Keyspace {
    /// Lists one level of the hierarchy under `prefix`, in key order. The cost depends on the entries returned, not on
    /// the keys below them.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate_node::Node::open(dir.path()).await?;
    /// # let db = node.keyspace();
    /// use quorate_node::kv::BrowseOptions;
    ///
    /// for key in ["app/name", "app/db/host", "app/db/port"] {
    ///     db.put(key, "").await?;
    /// }
    /// let (mut keys, mut next) = (Vec::new(), Some(BrowseOptions::new()));
    /// while let Some(options) = next {
    ///     let page = db.list("app/", options).await?;
    ///     keys.extend(page.items.into_iter().map(|entry| entry.key));
    ///     next = page.next;
    /// }
    /// assert_eq!(keys, ["app/db/", "app/name"]);
    /// # node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Keyspace::range`] for the whole prefix.
    pub async fn list(&self, prefix: impl Into<Vec<u8>>, options: BrowseOptions) -> Result<Page<ListEntry>, Error> {
        let prefix = Bytes::from(prefix.into());
        let is_serializable = options.serializable;
        let call = Kind::List(query(prefix.clone(), options.clone()));
        let here = |local: LocalKeyspace| async move { local.list(prefix, options).await };
        self.read(is_serializable, here, || self.forward_page(call)).await
    }

    /// Returns the versions of `key` that are not compacted, newest first, including deletions.
    ///
    /// # Errors
    /// As [`Keyspace::range`] for the key.
    pub async fn history(&self, key: impl Into<Vec<u8>>, options: BrowseOptions) -> Result<Page<KeyVersion>, Error> {
        let key = Bytes::from(key.into());
        let is_serializable = options.serializable;
        let call = Kind::History(query(key.clone(), options.clone()));
        let here = |local: LocalKeyspace| async move { local.history(key, options).await };
        self.read(is_serializable, here, || self.forward_page(call)).await
    }

    /// Returns the keys under `prefix` whose value or lease differs between revision `from` and the revision of
    /// `options`, in key order. The cost depends on the number of keys under the prefix.
    ///
    /// # Errors
    /// As [`Keyspace::range`] for the whole prefix, at both revisions.
    pub async fn diff(
        &self,
        prefix: impl Into<Vec<u8>>,
        from: Revision,
        options: BrowseOptions,
    ) -> Result<Page<KeyChange>, Error> {
        let prefix = Bytes::from(prefix.into());
        let is_serializable = options.serializable;
        let call = Kind::Diff(BrowseQuery { from_revision: from.get(), ..query(prefix.clone(), options.clone()) });
        let here = |local: LocalKeyspace| async move { local.diff(prefix, from, options).await };
        self.read(is_serializable, here, || self.forward_page(call)).await
    }

    /// Counts the keys and bytes under each prefix of one level, largest first. Reads every value, so it can be slow.
    ///
    /// # Errors
    /// As [`Keyspace::range`] for the whole prefix.
    pub async fn usage(&self, prefix: impl Into<Vec<u8>>, options: BrowseOptions) -> Result<Vec<PrefixUsage>, Error> {
        let prefix = prefix.into();
        let mut next = Some(options);
        let mut totals: BTreeMap<Bytes, PrefixUsage> = BTreeMap::new();
        while let Some(options) = next {
            let page = self.usage_page(prefix.clone(), options).await?;
            for PrefixUsage { prefix, keys, bytes } in page.items {
                let total = totals.entry(prefix.clone()).or_insert(PrefixUsage { prefix, keys: 0, bytes: 0 });
                total.keys += keys;
                total.bytes += bytes;
            }
            next = page.next;
        }
        let mut totals: Vec<_> = totals.into_values().collect();
        totals.sort_by_key(|total| Reverse(total.bytes));
        Ok(totals)
    }

    /// One step of [`Keyspace::usage`], in key order. Several pages can each count a part of the same prefix.
    ///
    /// # Errors
    /// As [`Keyspace::usage`].
    pub async fn usage_page(
        &self,
        prefix: impl Into<Vec<u8>>,
        options: BrowseOptions,
    ) -> Result<Page<PrefixUsage>, Error> {
        let prefix = Bytes::from(prefix.into());
        let is_serializable = options.serializable;
        let call = Kind::Usage(query(prefix.clone(), options.clone()));
        let here = |local: LocalKeyspace| async move { local.usage_page(prefix, options).await };
        self.read(is_serializable, here, || self.forward_page(call)).await
    }
}
