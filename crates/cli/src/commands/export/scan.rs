//! Reads the keys with a prefix at one revision, in order, in pages of limited size.
//!
//! `RangeStream` is preferred, because it does not count the remaining keys for each page. Where it is missing or
//! breaks, `Range` requests continue after the last key, at the same revision.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::{Client, Code, Error, KeyValue};
use quorate_proto::Span;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use tonic::Streaming;

use crate::error::CliError;
use crate::past::Past;

/// The size that `Range` pages aim for. A request can limit only the number of keys, so each limit follows from the
/// size of the previous page.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_KEYS_FIRST: i64 = 8;
const PAGE_KEYS_MAX: i64 = 4096;

pub struct Scan {
    /// The revision being read.
    pub revision: i64,
    /// The number of keys in the whole range.
    pub key_count: u64,
    client: Client,
    past: Past,
    message_timeout: Duration,
    /// The keys that have not been returned yet.
    remaining: RangeRequest,
    stream: Option<Streaming<RangeStreamResponse>>,
    has_range_stream: bool,
    page_keys: i64,
    is_finished: bool,
}

impl Scan {
    /// Checks that the range is readable.
    pub async fn start(client: &Client, prefix: Bytes, past: Past, timeout: Duration) -> Result<Self, CliError> {
        let (key, range_end) = Span::Prefix.bounds(prefix);
        let revision = past.revision;
        let all = RangeRequest { key, range_end, revision, ..Default::default() };
        let counted = match past.range(RangeRequest { count_only: true, ..all.clone() }).await {
            Ok(counted) => counted,
            Err(error) => return Err(past.failure(error).await),
        };
        let revision = if revision > 0 { revision } else { counted.header.map_or(0, |header| header.revision) };
        Ok(Scan {
            revision,
            key_count: counted.count.unsigned_abs(),
            client: client.clone(),
            message_timeout: timeout,
            remaining: RangeRequest { revision, ..all },
            stream: None,
            has_range_stream: !past.is_archived,
            past,
            page_keys: PAGE_KEYS_FIRST,
            is_finished: false,
        })
    }

    /// Returns `None` after the last page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<KeyValue>>, CliError> {
        if self.is_finished {
            return Ok(None);
        }
        // A stream's error is not reported: the `Range` request either gets past it or returns the cause.
        let page = match self.read_stream().await {
            Some(page) => page,
            None => self.read_page().await.map_err(|error| self.explain(error))?,
        };
        if let Some(last) = page.kvs.last() {
            self.remaining.key = [&last.key[..], b"\0"].concat().into();
        }
        // Only the last chunk of a stream has a header.
        self.is_finished = page.header.is_some() && !page.more;
        Ok(Some(page.kvs))
    }

    async fn read_stream(&mut self) -> Option<RangeResponse> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None if self.has_range_stream => {
                let opened = self.client.kv().range_stream(self.remaining.clone()).await;
                self.has_range_stream = !opened.as_ref().is_err_and(Error::is_unimplemented);
                opened.ok()?
            }
            None => return None,
        };
        let chunk = tokio::time::timeout(self.message_timeout, stream.message()).await.ok()?.ok()??;
        self.stream = Some(stream);
        chunk.range_response
    }

    async fn read_page(&mut self) -> Result<RangeResponse, Error> {
        self.stream = None;
        loop {
            match self.past.range(RangeRequest { limit: self.page_keys, ..self.remaining.clone() }).await {
                // The values have become larger, and the response does not fit.
                Err(error) if error.code() == Some(Code::ResourceExhausted) && self.page_keys > 1 => {
                    self.page_keys /= 2
                }
                Err(error) => return Err(error),
                Ok(page) => {
                    let fitting = (page.kvs.len() * PAGE_BYTES / page.encoded_len().max(1)) as i64;
                    self.page_keys = fitting.clamp(1, PAGE_KEYS_MAX.min(self.page_keys * 2));
                    return Ok(page);
                }
            }
        }
    }

    fn explain(&self, error: Error) -> CliError {
        if !error.is_compacted() {
            return error.into();
        }
        CliError::failed(format!(
            "revision {} was compacted during the export, so the export is incomplete; run it again, and keep more \
             history if this recurs",
            self.revision
        ))
    }
}
