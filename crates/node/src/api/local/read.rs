//! Range reads. Large reads yield or move to another thread, so that they do not delay other requests.

use super::LocalKeyspace;
use crate::api::{Header, WithHeader};
use crate::common::bounded_view::BoundedView;
use crate::common::error::Error;
use crate::common::fair_share::Bulk;
use crate::common::stages::{self, Stage};
use crate::keyspace::long_read::{self, ReadPermit};
use crate::keyspace::{GroupState, validate};
#[cfg(doc)]
use quorate_core::Rejection;
use quorate_core::{KeyRange, RangeCursor, RangeReply, RangeRequest, View};
use quorate_storage::ReadView;
use std::sync::Arc;
use tokio::time::Instant;

impl LocalKeyspace {
    pub async fn range(&self, request: RangeRequest) -> Result<WithHeader<RangeReply>, Error> {
        validate::range(&request)?;
        self.check_not_lost().await?;
        if !request.serializable {
            self.check_serves_data()?;
            self.group().linearize_read(&self.caller).await?;
        }
        let is_one_key = matches!(request.range, KeyRange::Single(_));
        if !is_one_key && !request.count_only && !request.is_streamable() {
            let caller = self.caller.clone();
            // A sorted or filtered range cannot be read in steps.
            let read = self.read(move |view| {
                view.auth().check_read(&caller, &request.range)?;
                Ok(quorate_core::range(view, &request)??)
            });
            return Box::pin(read).await;
        }
        let mut permit = None;
        loop {
            self.check_running()?;
            let view = self.group().state.data_view()?;
            view.auth().check_read(&self.caller, &request.range)?;
            let header = self.header_at(view.revision());
            let began = Instant::now();
            let resources = &self.replica.resources;
            let body = long_read::range(&view, &request, &resources.budget, &resources.fair_share, permit).await;
            stages::record(Stage::Engine, began.elapsed());
            if let Some(body) = body? {
                return Ok(WithHeader { header, body });
            }
            // Hold nothing while waiting for a permit. The read then restarts, possibly at a later revision.
            drop(view);
            permit = Some(self.replica.resources.begin_long_read().await?);
        }
    }

    pub async fn range_chunks(&self, request: RangeRequest) -> Result<RangeReader, Error> {
        validate::range(&request)?;
        let view = self.read_view(&request.range, request.serializable).await?;
        let header = self.header_at(view.revision());
        let cursor = RangeCursor::new(&view, &request)?;
        Ok(RangeReader { header, state: self.group().state.clone(), cursor })
    }

    /// Opens a view in which the caller may read `range`.
    pub(super) async fn read_view(&self, range: &KeyRange, serializable: bool) -> Result<ReadView, Error> {
        self.check_not_lost().await?;
        if !serializable {
            self.check_serves_data()?;
            self.group().linearize_read(&self.caller).await?;
        }
        self.check_running()?;
        let view = self.group().state.data_view()?;
        view.auth().check_read(&self.caller, range)?;
        Ok(view)
    }

    /// Executes a read that cannot be split into steps: inline if it is short, otherwise on a dedicated thread.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&BoundedView<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<WithHeader<T>, Error> {
        self.check_running()?;
        let view = self.group().state.data_view()?;
        let began = Instant::now();
        let (outcome, read) = long_read::try_short(&view, &self.group().state.share, read).await?;
        stages::record(Stage::Engine, began.elapsed());
        if let Some(body) = outcome {
            return Ok(WithHeader { header: self.header_at(view.revision()), body: body? });
        }
        drop(view);
        Box::pin(self.read_long(read)).await
    }

    async fn read_long<T: Send + 'static>(
        &self,
        read: impl Fn(&BoundedView<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<WithHeader<T>, Error> {
        let permit = self.replica.resources.begin_long_read().await?;
        let _turn = self.group().state.share.turn(Bulk::Read).await;
        self.check_running()?;
        let view = self.group().state.data_view()?;
        let header = self.header_at(view.revision());
        Ok(WithHeader { header, body: self.read_on_thread(view, permit, read).await? })
    }

    /// Executes a long read of `view` on a dedicated thread.
    pub(super) async fn read_on_thread<T: Send + 'static>(
        &self,
        view: ReadView,
        permit: ReadPermit,
        read: impl Fn(&BoundedView<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let began = Instant::now();
        let share = self.group().state.share.clone();
        let work = move |is_canceled: &dyn Fn() -> bool| {
            long_read::run_to_completion(&view, &permit, &share, is_canceled, &read)
        };
        let body = self.spawn_blocking("quorate-read", work).await?;
        stages::record(Stage::Engine, began.elapsed());
        body
    }
}

/// Reads a range in chunks, all from one revision. It holds no view between chunks, so a slow or stalled reader cannot
/// block compaction.
pub struct RangeReader {
    header: Header,
    state: Arc<GroupState>,
    cursor: RangeCursor,
}

impl RangeReader {
    /// The response header.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Reads the next chunk, of at most `keys_max` keys and about `bytes_max` bytes. The last chunk carries the totals.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if the revision was compacted meanwhile; [`Error::Fatal`] if the disk fails.
    pub fn next_chunk(&mut self, keys_max: usize, bytes_max: usize) -> Result<quorate_core::RangeChunk, Error> {
        Ok(self.cursor.next_chunk(&self.state.data_view()?, keys_max, bytes_max)??)
    }

    /// Like [`RangeReader::next_chunk`], but does not block the thread while it waits for the disk. Cancel-safe.
    ///
    /// # Errors
    /// As [`RangeReader::next_chunk`].
    pub async fn read_chunk(&mut self, keys_max: usize, bytes_max: usize) -> Result<quorate_core::RangeChunk, Error> {
        let view = self.state.data_view()?;
        long_read::next_chunk_in_turn(&view, &mut self.cursor, &self.state.share, keys_max, bytes_max).await
    }
}
