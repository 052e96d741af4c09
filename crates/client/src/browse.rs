//! List, history, diff, usage and put with a TTL: Quorate's additions to etcd's key operations.
//!
//! etcd and older members reject these with an error for which [`Error::is_unimplemented`] is true.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::quorate_v1::{self as pb, KeyChange, ListEntry, PrefixUsage};
use quorate_proto::unix_time::time_from_seconds;

use crate::kv::revision_of;
use crate::{Client, Error, PutOptions, PutResponse};

/// Options for [`Client::list`], [`Client::history`], [`Client::diff`] and [`Client::usage`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BrowseOptions {
    separator: Bytes,
    start: Bytes,
    limit: u32,
    pub(crate) revision: i64,
    serializable: bool,
    reads_backup: bool,
}

impl BrowseOptions {
    /// The defaults: a linearizable read of the first page at the latest revision.
    pub fn new() -> Self {
        Self::default()
    }

    /// Separates the levels of the hierarchy with this instead of `/`.
    pub fn separator(self, separator: impl Into<Vec<u8>>) -> Self {
        Self { separator: separator.into().into(), ..self }
    }

    /// Skips the keys before `start`.
    pub fn start(self, start: impl Into<Vec<u8>>) -> Self {
        Self { start: start.into().into(), ..self }
    }

    /// Returns at most `limit` items in a page. 0, or more than 1,000, means 1,000.
    pub fn limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// Reads at an earlier revision. 0 means the latest.
    pub fn revision(self, revision: i64) -> Self {
        Self { revision, ..self }
    }

    /// Reads the member's local state. This is cheaper and works without a leader, but the result may be stale.
    pub fn serializable(self) -> Self {
        Self { serializable: true, ..self }
    }

    /// Makes [`list`](Client::list), [`diff`](Client::diff) and [`usage`](Client::usage) read a compacted revision from the
    /// keyspace's continuous backup. That needs the root role, and waits until a member has replayed the backup.
    pub fn read_backup(self) -> Self {
        Self { reads_backup: true, ..self }
    }

    /// The page of a response that continues at the key `next`.
    fn page<T>(self, revision: i64, items: Vec<T>, next: Bytes) -> Page<T> {
        Page { revision, items, next: (!next.is_empty()).then_some(Self { start: next, revision, ..self }) }
    }
}

/// One page of a result: at most 1,000 items and about 1 MiB.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The revision that was read.
    pub revision: i64,
    /// The items. A page of a diff can be empty without being the last.
    pub items: Vec<T>,
    /// The options that read the next page of the same result. `None` on the last page.
    pub next: Option<BrowseOptions>,
}

/// One write to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyVersion {
    /// The revision of the write.
    pub revision: i64,
    /// The key-value pair, or `None` for a deletion.
    pub kv: Option<KeyValue>,
    /// The second of the write, by the leader's clock. `None` if the keyspace has no record of it.
    pub time: Option<SystemTime>,
}

/// The result of [`Client::put_with_ttl`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TtlPutResponse {
    /// The result of the put.
    pub put: PutResponse,
    /// The key's lease. Renew it to keep the key longer.
    pub lease: i64,
    /// The granted TTL.
    pub ttl_seconds: i64,
}

/// A request with the options that all four reads have, and the given fields.
macro_rules! request {
    ($type:ident, $options:ident, $($field:ident: $value:expr),*) => {{
        let mut request = pb::$type::default();
        request.limit = $options.limit;
        request.revision = $options.revision;
        request.serializable = $options.serializable;
        $(request.$field = $value;)*
        request
    }};
}

impl Client {
    /// Lists one level of the hierarchy under `prefix`, in key order. The cost depends on the entries returned, not on
    /// the keys below them.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// use quorate_client::BrowseOptions;
    ///
    /// let mut next = Some(BrowseOptions::new());
    /// while let Some(options) = next {
    ///     let page = client.list("config/", options).await?;
    ///     page.items.iter().for_each(|entry| println!("{:?}", entry.key));
    ///     next = page.next;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for a [`get`](Client::get) of the whole prefix.
    pub async fn list(
        &self,
        prefix: impl Into<Vec<u8>>,
        options: impl Into<Option<BrowseOptions>>,
    ) -> Result<Page<ListEntry>, Error> {
        let options = options.into().unwrap_or_default();
        let prefix = prefix.into().into();
        let separator = options.separator.clone();
        let start = options.start.clone();
        let request = request!(ListRequest, options, prefix: prefix, separator: separator, start: start);
        let response = match self.browse().list(request.clone()).await {
            Err(error) if error.is_compacted() && options.reads_backup => {
                self.read_archive(options.revision, |read| read.list = Some(request)).await?.list.unwrap_or_default()
            }
            response => response?,
        };
        Ok(options.page(response.revision, response.entries, response.next))
    }

    /// Returns the versions of `key` that are not compacted, newest first, including deletions.
    ///
    /// # Errors
    /// As for [`get`](Client::get).
    pub async fn history(
        &self,
        key: impl Into<Vec<u8>>,
        options: impl Into<Option<BrowseOptions>>,
    ) -> Result<Page<KeyVersion>, Error> {
        let options = options.into().unwrap_or_default();
        let response = self.browse().history(request!(HistoryRequest, options, key: key.into().into())).await?;
        let mut times = response.time_seconds.into_iter();
        let versions = response.events.into_iter().map(|event| {
            let is_put = event.r#type() == EventType::Put;
            let kv = event.kv.unwrap_or_default();
            KeyVersion {
                revision: kv.mod_revision,
                kv: is_put.then_some(kv),
                time: times.next().and_then(time_from_seconds),
            }
        });
        let next = (response.next != 0).then(|| options.revision(response.next));
        Ok(Page { revision: response.revision, items: versions.collect(), next })
    }

    /// Returns the keys under `prefix` whose value or lease differs between `from_revision` and the revision of
    /// `options`, in key order.
    ///
    /// # Errors
    /// As for a [`get`](Client::get) of the whole prefix, at both revisions.
    pub async fn diff(
        &self,
        prefix: impl Into<Vec<u8>>,
        from_revision: i64,
        options: impl Into<Option<BrowseOptions>>,
    ) -> Result<Page<KeyChange>, Error> {
        let options = options.into().unwrap_or_default();
        let prefix = prefix.into().into();
        let start = options.start.clone();
        let request = request!(DiffRequest, options, prefix: prefix, from_revision: from_revision, start: start);
        let response = match self.browse().diff(request.clone()).await {
            Err(error) if error.is_compacted() && options.reads_backup => self.diff_from_archive(request).await?,
            response => response?,
        };
        Ok(options.page(response.revision, response.changes, response.next))
    }

    async fn diff_from_archive(&self, request: pb::DiffRequest) -> Result<pb::DiffResponse, Error> {
        loop {
            match self.past().archive_diff(request.clone()).await {
                Ok(response) if response.replay.is_some() => {}
                // The later revision is compacted too.
                Err(error) if error.is_compacted() => {
                    let response = self.read_archive(request.revision, |read| read.diff = Some(request)).await?;
                    return Ok(response.diff.unwrap_or_default());
                }
                response => return response,
            }
        }
    }

    async fn read_archive(
        &self,
        revision: i64,
        add_read: impl FnOnce(&mut pb::ArchiveReadRequest),
    ) -> Result<pb::ArchiveReadResponse, Error> {
        let mut request = pb::ArchiveReadRequest::default();
        request.revision = revision;
        add_read(&mut request);
        self.archive_read(request, |_| {}).await
    }

    /// Repeats the request until a member has replayed the backup. Each call waits a moment for that.
    #[doc(hidden)]
    pub async fn archive_read(
        &self,
        request: pb::ArchiveReadRequest,
        mut on_progress: impl FnMut(pb::ReplayProgress),
    ) -> Result<pb::ArchiveReadResponse, Error> {
        loop {
            let response = self.change_log().archive_read(request.clone()).await?;
            match response.replay {
                Some(progress) => on_progress(progress),
                None => return Ok(response),
            }
        }
    }

    /// Counts the keys and bytes under each prefix of one level, largest first. The entry for `prefix` itself counts
    /// the keys that are under no longer prefix.
    ///
    /// The member reads every value, so this can be slow. It takes as many calls as it needs, each with the client's
    /// timeout, and returns them as one page.
    ///
    /// # Errors
    /// As for a [`get`](Client::get) of the whole prefix.
    pub async fn usage(
        &self,
        prefix: impl Into<Vec<u8>>,
        options: impl Into<Option<BrowseOptions>>,
    ) -> Result<Page<PrefixUsage>, Error> {
        let options = options.into().unwrap_or_default();
        let prefix = prefix.into().into();
        let separator = options.separator;
        let start = options.start;
        let mut request = request!(UsageRequest, options, prefix: prefix, separator: separator, start: start);
        let mut totals: BTreeMap<Bytes, PrefixUsage> = BTreeMap::new();
        loop {
            let response = match self.browse().usage(request.clone()).await {
                Err(error) if error.is_compacted() && options.reads_backup => {
                    let add_read = |read: &mut pb::ArchiveReadRequest| read.usage = Some(request.clone());
                    self.read_archive(request.revision, add_read).await?.usage.unwrap_or_default()
                }
                response => response?,
            };
            for part in response.prefixes {
                let total = totals.entry(part.prefix.clone()).or_default();
                total.prefix = part.prefix;
                total.keys += part.keys;
                total.bytes += part.bytes;
            }
            request.revision = response.revision;
            request.start = response.next;
            if request.start.is_empty() {
                break;
            }
        }
        let mut items: Vec<_> = totals.into_values().collect();
        items.sort_by_key(|total| Reverse(total.bytes));
        Ok(Page { revision: request.revision, items, next: None })
    }

    /// Writes a key that is deleted after `ttl`, by attaching it to a new lease. The TTL is rounded up to whole seconds,
    /// and is at least 1.5 election timeouts.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `options` select a lease. Otherwise as for [`put`](Client::put).
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        ttl: Duration,
        options: impl Into<Option<PutOptions>>,
    ) -> Result<TtlPutResponse, Error> {
        let put = options.into().unwrap_or_default().request(key.into(), value.into());
        if put.lease != 0 || put.ignore_lease {
            return Err(Error::InvalidArgument("a put with a TTL cannot use another lease".into()));
        }
        let mut request = pb::PutWithTtlRequest::default();
        request.key = put.key;
        request.value = put.value;
        request.prev_kv = put.prev_kv;
        request.ignore_value = put.ignore_value;
        request.ttl_seconds = whole_seconds(ttl);
        let response = self.browse().put_with_ttl(request).await?;
        let put = PutResponse { revision: revision_of(response.header), prev_kv: response.prev_kv };
        Ok(TtlPutResponse { put, lease: response.lease, ttl_seconds: response.ttl_seconds })
    }
}

/// Rounds a TTL up.
pub(crate) fn whole_seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
}
