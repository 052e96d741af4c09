//! What can be read of encrypted data without a key or a cipher.

use crate::{KEY_BYTES, TAG_BYTES};
use std::fmt;

/// The first bytes of every encrypted stream.
pub const MAGIC: &[u8; 8] = b"QRTECRYP";

/// Whether `prefix`, the start of a file, is that of an encrypted stream.
pub fn is_encrypted(prefix: &[u8]) -> bool {
    prefix.starts_with(MAGIC)
}

/// Identifies a master key without revealing anything about it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct KeyId(pub(crate) [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A data key that is encrypted with a master key, and that master key's id. Store it with a checksum, because a
/// corrupt id is indistinguishable from a wrong key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrappedKey {
    pub(crate) id: KeyId,
    pub(crate) sealed: [u8; KEY_BYTES + TAG_BYTES],
}

impl WrappedKey {
    /// The encoded size.
    pub const BYTES: usize = 8 + KEY_BYTES + TAG_BYTES;

    /// The master key that is needed to open it.
    pub fn key_id(&self) -> KeyId {
        self.id
    }

    /// The id, followed by the encrypted key.
    pub fn to_bytes(&self) -> Vec<u8> {
        [self.id.0.as_slice(), &self.sealed].concat()
    }

    /// The inverse of [`to_bytes`](Self::to_bytes). Returns `None` unless there are exactly [`Self::BYTES`] bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (id, sealed) = bytes.split_first_chunk()?;
        Some(Self { id: KeyId(*id), sealed: sealed.try_into().ok()? })
    }
}
