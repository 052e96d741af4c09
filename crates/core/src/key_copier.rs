//! Copies keys out of the index.

use bytes::{Bytes, BytesMut};

/// The size to which the buffers grow.
const BUFFER_BYTES_MAX: usize = 16 << 10;

/// Copies keys into shared buffers, because an allocation for each would slow down a large read or delete.
#[derive(Debug, Default)]
pub struct KeyCopier {
    buffer: BytesMut,
    copied_bytes: usize,
}

impl KeyCopier {
    /// Returns a copy of `key`, which keeps at most 16 KiB of other keys in memory.
    pub fn copy(&mut self, key: &[u8]) -> Bytes {
        if self.buffer.capacity() < key.len() {
            self.buffer = BytesMut::with_capacity(self.copied_bytes.min(BUFFER_BYTES_MAX).max(key.len()));
        }
        self.copied_bytes += key.len();
        self.buffer.extend_from_slice(key);
        self.buffer.split().freeze()
    }
}
