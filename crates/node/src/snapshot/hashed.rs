//! Completes a snapshot file with the SHA-256 that etcd's tools expect at its end.

use super::SnapshotReader;
use crate::common::error::Error;
use crate::env::is_multi_thread;
use bytes::Bytes;
use quorate_crypto::Sha256;
use tokio::task::{JoinHandle, spawn_blocking};

/// Returns the chunks of a [`SnapshotReader`], and then their hash.
///
/// Without SHA instructions, hashing is the slowest stage. Each chunk is therefore hashed on another thread while the
/// next one is read, unless the runtime has a single thread, as a simulation does.
#[doc(hidden)]
pub struct HashedSnapshot {
    reader: SnapshotReader,
    /// A chunk that waits for the hash of the previous one. It is kept here so that a canceled call loses nothing.
    unhashed: Option<Bytes>,
    /// `None` once it has been returned.
    hash: Option<Hash>,
}

enum Hash {
    Current(Box<Sha256>),
    Updating(JoinHandle<Box<Sha256>>),
}

impl HashedSnapshot {
    /// `reader` must be at its start.
    pub fn new(reader: SnapshotReader) -> Self {
        Self { reader, unhashed: None, hash: Some(Hash::Current(Box::default())) }
    }

    /// Bytes not yet returned, without the hash.
    pub fn remaining_bytes(&self) -> u64 {
        self.reader.remaining_bytes() + self.unhashed.as_ref().map_or(0, |chunk| chunk.len() as u64)
    }

    /// Whether the hash has been returned.
    pub fn has_ended(&self) -> bool {
        self.hash.is_none()
    }

    /// The next chunk; `None` at the end.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if self.unhashed.is_none() {
            self.unhashed = self.reader.next().await?;
        }
        let mut hash = match &mut self.hash {
            Some(Hash::Current(hash)) => std::mem::take(hash),
            Some(Hash::Updating(hash)) => hash.await.map_err(|_| Error::Stopped)?,
            None => return Ok(None),
        };
        self.hash = None;
        let chunk = self.unhashed.take();
        let Some(bytes) = chunk.clone() else { return Ok(Some(Bytes::copy_from_slice(&hash.finish()))) };
        let update = move || {
            hash.update(&bytes);
            hash
        };
        self.hash =
            Some(if is_multi_thread() { Hash::Updating(spawn_blocking(update)) } else { Hash::Current(update()) });
        Ok(chunk)
    }
}
