//! Reads the verified frames of a sequence of objects.

use crate::Location;
use crate::error::Result;
use crate::format::FrameReader;
use crate::store::{Chunk, Downloads};
use bytes::Bytes;
use quorate_crypto::Keyring;
use std::collections::VecDeque;
use std::ops::Range;

/// Where a base or a segment is stored.
pub(super) struct Extent {
    /// The name that starts its hash chain.
    pub name: String,
    /// The object with that name, or the pack that holds it.
    pub object: String,
    pub range: Range<u64>,
}

pub(super) struct Objects<'a> {
    names: VecDeque<String>,
    downloads: Downloads,
    keyring: Option<&'a Keyring>,
    reader: Option<FrameReader>,
    frames: VecDeque<Bytes>,
    /// Whether `frames` holds all that is left of the current object.
    is_ending: bool,
    done_bytes: u64,
    progress: &'a mut (dyn FnMut(u64) + Send),
}

impl<'a> Objects<'a> {
    /// `progress` receives the bytes read so far.
    pub(super) fn new(
        location: &Location,
        objects: Vec<Extent>,
        keyring: Option<&'a Keyring>,
        progress: &'a mut (dyn FnMut(u64) + Send),
    ) -> Self {
        let (names, objects) = objects.into_iter().map(|it| (it.name, (it.object, it.range))).unzip();
        let downloads = Downloads::new(location, objects);
        let frames = VecDeque::new();
        Self { names, downloads, keyring, reader: None, frames, is_ending: false, done_bytes: 0, progress }
    }

    /// Reads another object in between, and counts it in the same progress.
    pub(super) fn interleave(&mut self, location: &Location, object: Extent) -> Objects<'_> {
        let done_bytes = self.done_bytes;
        self.done_bytes += object.range.end - object.range.start;
        Objects { done_bytes, ..Objects::new(location, vec![object], self.keyring, &mut *self.progress) }
    }

    /// Returns the next frame of the current object. `None` ends it, and the next call starts the following object.
    pub(super) async fn next_frame(&mut self) -> Result<Option<Bytes>> {
        // The caller's work blocks, so give the downloads and a cancellation their turn.
        tokio::task::yield_now().await;
        loop {
            if let Some(reader) = &self.reader
                && let Some(frame) = self.frames.pop_front()
            {
                return reader.content(frame).map(Some);
            }
            if std::mem::take(&mut self.is_ending) {
                self.reader = None;
                return Ok(None);
            }
            let Some(Chunk { bytes, ends_object }) = self.downloads.next().await? else { return Ok(None) };
            let reader = self.reader.get_or_insert_with(|| {
                FrameReader::new(self.names.pop_front().unwrap_or_default(), self.keyring, &bytes)
            });
            self.frames = reader.push(&bytes, ends_object)?.into();
            self.is_ending = ends_object;
            self.done_bytes += bytes.len() as u64;
            (self.progress)(self.done_bytes);
        }
    }
}
