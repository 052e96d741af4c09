//! Reads the pages of list, history, diff, usage and changes.

use super::LocalKeyspace;
use crate::api::kv::{BrowseOptions, KeyVersion, Page};
use crate::api::wire;
use crate::common::error::Error;
use crate::fleet::Period;
use crate::keyspace::browse::{self, Items, KeyChange, ListEntry, PAGE_BYTES, PrefixUsage, Query};
use bytes::Bytes;
use quorate_core::{KeyRange, Rejection, Revision, View, check_embedded_key, resolve_revision};
use quorate_proto::quorate_v1::{ChangesRequest, ChangesResponse};
use quorate_proto::unix_time::time_from_seconds;
use quorate_storage::ReadView;
use std::sync::Arc;

impl LocalKeyspace {
    pub(in crate::api) async fn list(&self, prefix: Bytes, options: BrowseOptions) -> Result<Page<ListEntry>, Error> {
        let view = self.read_view(&browse::prefix_range(&prefix), options.serializable).await?;
        let query = query(&view, prefix, &options)?;
        Ok(self.page(&view, query.revision, browse::list(&view, &query), options))
    }

    pub(in crate::api) async fn history(&self, key: Bytes, options: BrowseOptions) -> Result<Page<KeyVersion>, Error> {
        let range = KeyRange::Single(key);
        check_embedded_key(&range)?;
        let view = self.read_view(&range, options.serializable).await?;
        let revision = resolve_revision(&view, options.revision)?;
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        let revs = view.key_history(range.start(), revision, options.items_max() + 1);
        let ascending: Vec<_> = revs.iter().rev().map(|rev| rev.main).collect();
        let times_ms = view.times_of(&ascending, self.running.env.wall_clock_ms());
        for (rev, time_ms) in revs.into_iter().zip(times_ms.into_iter().rev()) {
            if items.len() == options.items_max() || bytes >= PAGE_BYTES {
                // The oldest version can predate the compaction, which is the oldest revision that can be requested.
                next = Some(options.clone().revision(rev.main.max(view.compacted())));
                break;
            }
            let record = view.record(rev)?;
            bytes += record.payload_bytes();
            let time = time_ms.and_then(|time_ms| time_from_seconds(time_ms / 1000));
            items.push(KeyVersion { revision: rev.main, kv: record.into_key_value(), time });
        }
        Ok(Page { next, ..self.page(&view, revision, Items { items, next: None }, options) })
    }

    pub(in crate::api) async fn diff(
        &self,
        prefix: Bytes,
        from: Revision,
        options: BrowseOptions,
    ) -> Result<Page<KeyChange>, Error> {
        let read = move |view: &ReadView, query: &Query| Ok(browse::diff(view, query, resolve_revision(view, from)?)?);
        self.scan(prefix, options, read).await
    }

    pub(in crate::api) async fn usage_page(
        &self,
        prefix: Bytes,
        options: BrowseOptions,
    ) -> Result<Page<PrefixUsage>, Error> {
        self.scan(prefix, options, |view, query| Ok(browse::usage(view, query)?)).await
    }

    pub async fn changes(&self, request: ChangesRequest) -> Result<ChangesResponse, Error> {
        let range = browse::changed_range(&request);
        check_embedded_key(&range)?;
        let now_ms = self.running.env.wall_clock_ms();
        let serializable = request.serializable;
        let read = move |view: &ReadView| {
            let revisions =
                (view.compacted().max(Revision::INITIAL), resolve_revision(view, Revision::new(request.revision))?);
            Ok(browse::changes(view, &request, revisions, now_ms, wire::key_value)?)
        };
        let (view, mut response) = self.long_read(&range, serializable, read).await?;
        response.header = Some(wire::header(self.header_at(view.revision())));
        Ok(response)
    }

    /// Reads a page on a dedicated thread.
    pub(super) async fn scan<T: Send + 'static>(
        &self,
        prefix: Bytes,
        options: BrowseOptions,
        read: impl FnOnce(&ReadView, &Query) -> Result<Items<T>, Error> + Send + 'static,
    ) -> Result<Page<T>, Error> {
        self.scan_in(None, prefix, options, read).await
    }

    /// As [`Self::scan`], in a replayed period instead of the history, if there is one.
    pub(super) async fn scan_in<T: Send + 'static>(
        &self,
        period: Option<Arc<Period>>,
        prefix: Bytes,
        options: BrowseOptions,
        read: impl FnOnce(&ReadView, &Query) -> Result<Items<T>, Error> + Send + 'static,
    ) -> Result<Page<T>, Error> {
        let range = browse::prefix_range(&prefix);
        let read_page = {
            let options = options.clone();
            move |present: &ReadView| {
                let view = period.as_ref().map_or(present, |period| &period.view);
                let query = query(view, prefix, &options)?;
                Ok((query.revision, read(view, &query)?))
            }
        };
        let (view, (revision, items)) = self.long_read(&range, options.serializable, read_page).await?;
        Ok(self.page(&view, revision, items, options))
    }

    /// Runs one of the node's few long reads on a dedicated thread, if the caller may read `range`.
    pub(super) async fn long_read<T: Send + 'static>(
        &self,
        range: &KeyRange,
        serializable: bool,
        read: impl FnOnce(&ReadView) -> Result<T, Error> + Send + 'static,
    ) -> Result<(ReadView, T), Error> {
        // Hold no view while waiting for a permit, and no permit while waiting for the leader.
        drop(self.read_view(range, serializable).await?);
        let permit = self.replica.resources.begin_long_read().await?;
        let view = self.read_view(range, true).await?;
        let work = move |_: &dyn Fn() -> bool| {
            let _permit = permit;
            read(&view).map(|result| (view, result))
        };
        self.spawn_blocking("quorate-read", work).await?
    }

    fn page<T>(&self, view: &ReadView, revision: Revision, page: Items<T>, options: BrowseOptions) -> Page<T> {
        let next = page.next.map(|start| BrowseOptions { start, revision, ..options });
        Page { header: self.header_at(view.revision()), revision, compacted: view.compacted(), items: page.items, next }
    }
}

fn query(view: &ReadView, prefix: Bytes, options: &BrowseOptions) -> Result<Query, Rejection> {
    Ok(Query {
        prefix,
        separator: if options.separator.is_empty() { "/".into() } else { options.separator.clone() },
        start: options.start.clone(),
        key_contains: options.key_contains.clone(),
        limit: options.items_max(),
        revision: resolve_revision(view, options.revision)?,
    })
}
