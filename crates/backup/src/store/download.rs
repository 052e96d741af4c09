//! Downloads a sequence of objects in order, with several requests in flight.

use super::{Location, PART_BYTES};
use crate::error::Result;
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use std::ops::Range;

/// With [`PART_BYTES`], this limits the memory of a download.
pub(super) const REQUESTS_MAX: usize = 12;

/// A part of an object.
pub(crate) struct Chunk {
    pub bytes: Bytes,
    pub ends_object: bool,
}

pub(crate) struct Downloads(BoxStream<'static, Result<Chunk>>);

impl Downloads {
    /// `objects` are names and the bytes to read of each. Each part is a request of its own, so that a failure repeats
    /// only that part.
    pub(crate) fn new(location: &Location, objects: Vec<(String, Range<u64>)>) -> Self {
        let requests_max = location.parts_ahead;
        let location = location.clone();
        let parts = objects.into_iter().flat_map(|(name, Range { start, end })| {
            (start..end.max(start + 1)).step_by(PART_BYTES).map(move |start| (name.clone(), start, end))
        });
        let requests = futures::stream::iter(parts).map(move |(name, start, object_end)| {
            let location = location.clone();
            let end = object_end.min(start + PART_BYTES as u64);
            async move {
                let bytes = if start == end { Bytes::new() } else { location.get(&name, start..end).await? };
                Ok(Chunk { bytes, ends_object: end == object_end })
            }
        });
        Self(requests.buffered(requests_max).boxed())
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Chunk>> {
        self.0.try_next().await
    }
}
