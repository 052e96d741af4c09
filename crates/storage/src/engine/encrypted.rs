//! Encrypts an engine's rows.
//!
//! [`EncryptedEngine`] seals values and passes keys through, so scans keep their order. The keys of index and system
//! rows end in a name, which is a user's key or a user name, so the store seals those itself with [`stored_name`]. No
//! engine key, and so no error message, then reveals a name.

use super::{Batch, DiskSpace, Engine, EngineUsage, ProgressFn, Visit};
use crate::EngineError;
use crate::keys::FORMAT_KEY;
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The authenticated ciphers for an engine's rows.
pub trait RowCipher: Send + Sync {
    /// Encrypts the value for `key`, which must be authenticated too. Keys are rewritten, so the cipher must choose its
    /// own nonces.
    fn seal_value(&self, key: &[u8], value: &[u8]) -> Vec<u8>;
    /// Appends the plaintext to `out`, or nothing if `sealed` fails authentication.
    fn open_value(&self, key: &[u8], sealed: &[u8], out: &mut Vec<u8>);
    /// Encrypts a name, always with the same result.
    fn seal_name(&self, name: &[u8]) -> Vec<u8>;
    /// Returns the name, or `None` if `sealed` fails authentication.
    fn open_name(&self, sealed: &[u8]) -> Option<Vec<u8>>;
}

/// An engine whose values are encrypted, except for the format version.
///
/// A value that fails authentication reads as empty, which no valid row is. The store then reports that one row as
/// corrupt, and scans continue past it, as with a wrong checksum.
pub struct EncryptedEngine {
    inner: Arc<dyn Engine>,
    cipher: Arc<dyn RowCipher>,
}

impl EncryptedEngine {
    /// Wraps an engine that is empty or was written with the same cipher.
    pub fn new(inner: Arc<dyn Engine>, cipher: Arc<dyn RowCipher>) -> Self {
        Self { inner, cipher }
    }

    fn open(&self, key: &[u8], stored: &[u8], out: &mut Vec<u8>) {
        if key == FORMAT_KEY { out.extend_from_slice(stored) } else { self.cipher.open_value(key, stored, out) }
    }
}

impl Engine for EncryptedEngine {
    fn name(&self) -> &'static str {
        self.inner.name()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.inner.get(key)?.map(|stored| {
            let mut value = Vec::new();
            self.open(key, &stored, &mut value);
            value.into()
        }))
    }

    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
        let mut value = Vec::new();
        self.inner.scan(from, until, &mut |key, stored| {
            value.clear();
            self.open(key, stored, &mut value);
            visit(key, &value)
        })
    }

    fn write(&self, batch: &Batch) -> Result<(), EngineError> {
        let mut sealed = batch.empty_copy();
        for (key, value) in batch.operations() {
            match value {
                Some(value) if key == FORMAT_KEY => sealed.put(key.to_vec(), value.to_vec()),
                Some(value) => _ = sealed.put_parts(key, &[&self.cipher.seal_value(key, value)]),
                None => sealed.delete(key.to_vec()),
            }
        }
        self.inner.write(&sealed)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.inner.flush()
    }

    fn usage(&self) -> Result<EngineUsage, EngineError> {
        self.inner.usage()
    }

    fn disk(&self) -> Result<Option<DiskSpace>, EngineError> {
        self.inner.disk()
    }

    fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        self.inner.compact(progress)
    }

    fn compact_step(&self) -> Result<bool, EngineError> {
        self.inner.compact_step()
    }

    fn trim(&self) -> Result<(), EngineError> {
        self.inner.trim()
    }

    fn cipher(&self) -> Option<&dyn RowCipher> {
        Some(self.cipher.as_ref())
    }
}

/// The name of an index or system row, as it appears in the row's key.
pub(crate) fn stored_name<'a>(engine: &dyn Engine, name: &'a [u8]) -> Cow<'a, [u8]> {
    engine.cipher().map_or(name.into(), |cipher| cipher.seal_name(name).into())
}

/// The inverse of [`stored_name`]. Returns `None` if the name is corrupt.
pub(crate) fn plain_name<'a>(engine: &dyn Engine, stored: &'a [u8]) -> Option<Cow<'a, [u8]>> {
    engine.cipher().map_or(Some(stored.into()), |cipher| cipher.open_name(stored).map(Cow::Owned))
}

/// A sort key that orders names nearly as their rows are ordered. Encryption scatters the rows, and writing them in the
/// order of their names would cost a page each.
pub(crate) fn stored_order(cipher: &dyn RowCipher, name: &[u8]) -> u64 {
    cipher.seal_name(name).first_chunk().map_or(0, |prefix| u64::from_be_bytes(*prefix))
}
