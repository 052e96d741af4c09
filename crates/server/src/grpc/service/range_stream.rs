//! Streams a range in chunks, all read at one revision. Memory use depends on the chunk size, not on the range.
//!
//! The header, `more` and `count` travel with the last keys, never after them. Kubernetes stops reading as soon as it
//! has a full page.

use crate::grpc::convert;
use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, Refusal, ResponseStream, body};
use crate::request::status::status;
use crate::transport::Body;
use quorate_core::{RangeRequest, Revision, SortOrder, SortTarget};
use quorate_node::RangeReader;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

const FIRST_CHUNK_KEYS: usize = 10;

/// Reads a range as a stream of chunks.
pub async fn range_stream(mut session: Session, request: pb::RangeRequest) -> Result<Body, Refusal> {
    let keys_left = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let request = match convert::range_request(request).and_then(check_supported) {
        Ok(request) => request,
        Err(failure) => return Err(Box::new((session, failure))),
    };
    if !request.is_streamable() {
        return sorted_range_stream(session, request).await;
    }
    let range = request.range.clone();
    match session.ctx.execute(request, |keyspace, request| async move { keyspace.range_chunks(request).await }).await {
        Ok(reader) => {
            session.end.rights.add_read(&session.ctx, 0, range);
            Ok(body(RangeResponses { session, reader: Some(reader), chunk_keys: FIRST_CHUNK_KEYS, keys_left }))
        }
        Err(failure) => Err(Box::new((session, failure))),
    }
}

/// Serves a sort target without an order, which etcd accepts. Sorting needs the whole result in memory, so this has
/// the response limit of `Range`.
async fn sorted_range_stream(session: Session, request: RangeRequest) -> Result<Body, Refusal> {
    match session.ctx.execute(request, |keyspace, request| async move { keyspace.range(request).await }).await {
        Ok(reply) => {
            let response = convert::range_response(convert::header(reply.header), reply.body);
            Ok(body(SortedResponses { session, response: Some(response) }))
        }
        Err(failure) => Err(Box::new((session, failure))),
    }
}

/// The chunks of one range, read on demand.
struct RangeResponses {
    session: Session,
    /// `None` once the totals have been sent.
    reader: Option<RangeReader>,
    chunk_keys: usize,
    /// How many more keys the request's limit allows.
    keys_left: usize,
}

/// The chunks of a range that has already been read.
struct SortedResponses {
    session: Session,
    /// `None` once it has been sent.
    response: Option<pb::RangeResponse>,
}

impl ResponseStream for SortedResponses {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    /// Queues all chunks at once, so that they count as response memory while the client is slow.
    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        let Some(mut last) = self.response.take() else { return Ok(false) };
        let mut bytes = 0;
        for kv in std::mem::take(&mut last.kvs) {
            if bytes >= self.session.ctx.request_bytes_max {
                let chunk = pb::RangeResponse { kvs: std::mem::take(&mut last.kvs), ..Default::default() };
                out.push(&pb::RangeStreamResponse { range_response: Some(chunk) });
                bytes = 0;
            }
            bytes += prost::Message::encoded_len(&kv);
            last.kvs.push(kv);
        }
        out.push(&pb::RangeStreamResponse { range_response: Some(last) });
        Ok(true)
    }
}

/// Returns the request if `RangeStream` supports it.
///
/// # Errors
/// As in etcd, fails on revision filters and on any explicit sort order other than ascending by key.
fn check_supported(request: RangeRequest) -> Result<RangeRequest, Status> {
    let is_default_order = match request.sort_order {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !is_default_order {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if filters.iter().any(|revision| *revision != Revision::ZERO) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(request)
}

impl ResponseStream for RangeResponses {
    const WORKING_BYTES: usize = 4 << 20;

    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        let bytes_max = self.session.ctx.request_bytes_max;
        let Some(reader) = &mut self.reader else { return Ok(false) };
        let mut chunk = reader.read_chunk(self.chunk_keys, bytes_max).await.map_err(status)?;
        self.keys_left = self.keys_left.saturating_sub(chunk.kvs.len());
        // Hold the last keys back while the reader counts those beyond the limit.
        while chunk.totals.is_none() && (self.keys_left == 0 || chunk.kvs.is_empty()) {
            tokio::task::yield_now().await;
            let next = reader.read_chunk(self.chunk_keys, bytes_max).await.map_err(status)?;
            self.keys_left = self.keys_left.saturating_sub(next.kvs.len());
            chunk.kvs.extend(next.kvs);
            chunk.totals = next.totals;
        }
        let mut response =
            pb::RangeResponse { kvs: chunk.kvs.into_iter().map(convert::key_value).collect(), ..Default::default() };
        // Only the last message carries `header`, `more` and `count`.
        if let Some(totals) = chunk.totals {
            response.header = Some(convert::header(reader.header()));
            response.more = totals.more;
            response.count = totals.count;
            self.reader = None;
        }
        out.push(&pb::RangeStreamResponse { range_response: Some(response) });
        self.chunk_keys = next_chunk_keys(self.chunk_keys, out.bytes(), bytes_max);
        Ok(true)
    }
}

/// Doubles the keys per chunk after a small chunk, and halves them after an oversized one.
fn next_chunk_keys(keys: usize, bytes: usize, bytes_max: usize) -> usize {
    if bytes > bytes_max {
        (keys / 2).max(1)
    } else if bytes < bytes_max / 2 {
        keys.saturating_mul(2)
    } else {
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_while_small_and_shrink_when_large() {
        assert_eq!(next_chunk_keys(10, 100, 1000), 20);
        assert_eq!(next_chunk_keys(10, 700, 1000), 10);
        assert_eq!(next_chunk_keys(10, 1100, 1000), 5);
        assert_eq!(next_chunk_keys(1, 1100, 1000), 1);
    }
}
