//! Connects the ciphers of `quorate-crypto` to the log, the engine and temporary files.

use super::Ciphers;
use crate::common::error::{Context, Error};
use crate::data_dir::identity::DataIdentity;
use crate::env::thread_random_u64;
use quorate_crypto::{CryptoError, DataKey, Encryptor, KEY_BYTES, Keyring, MasterKey, NameCipher, RecordCipher};
use quorate_storage::engine::RowCipher;
use quorate_wal::BodyCipher;
use std::path::Path;
use std::sync::Arc;

impl Ciphers {
    /// Generates the data key for a new directory.
    pub fn generate(keyring: &Keyring) -> Result<Self, Error> {
        let mut key = [0; KEY_BYTES];
        fill_random(&mut key);
        Ok(Self::new(keyring, &DataKey::from_random(key), true))
    }

    /// Opens the data key of the directory `dir`. Returns `None` if it is not encrypted.
    pub fn unlock(dir: &Path, identity: &DataIdentity, keyring: Option<&Keyring>) -> Result<Option<Self>, Error> {
        let Some(wrapped) = &identity.data_key else { return Ok(None) };
        let key = wrapped.open(keyring).context(dir.display())?;
        Ok(keyring.map(|keyring| Self::new(keyring, &key, !identity.has_single_keys)))
    }

    fn new(keyring: &Keyring, key: &DataKey, has_subkeys: bool) -> Self {
        let cipher = if has_subkeys { RecordCipher::with_subkeys } else { RecordCipher::new };
        let records = |purpose| {
            let mut random = [0; 16];
            fill_random(&mut random);
            cipher(key, purpose, u128::from_le_bytes(random))
        };
        Self {
            data_key: keyring.wrap(key),
            log: Arc::new(LogCipher(records("quorate log"))),
            rows: Arc::new(EngineCipher {
                values: records("quorate rows"),
                names: NameCipher::new(key, "quorate names"),
            }),
        }
    }
}

/// Encrypts a temporary snapshot file with a key that exists only in memory.
pub(crate) struct SpoolCipher {
    keyring: Keyring,
    /// `None` once the file is complete.
    encryptor: Option<Encryptor>,
}

impl SpoolCipher {
    pub fn new(context: &[u8]) -> Result<Self, CryptoError> {
        let mut key = [0; KEY_BYTES];
        fill_random(&mut key);
        let keyring = Keyring::new(MasterKey::new(key));
        Ok(Self { encryptor: Some(Encryptor::new(&keyring, context)?), keyring })
    }

    pub fn update(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), CryptoError> {
        self.encryptor.as_mut().map_or(Ok(()), |encryptor| encryptor.update(data, out))
    }

    /// Returns the end of the file.
    pub fn finish(&mut self) -> Result<Vec<u8>, CryptoError> {
        let mut out = Vec::new();
        self.encryptor.take().map_or(Ok(()), |encryptor| encryptor.finish(&mut out)).map(|()| out)
    }

    pub fn keyring(&self) -> Option<&Keyring> {
        Some(&self.keyring)
    }
}

/// `Env::random_u64` need not be a cryptographic source. This one is, except in a simulation.
fn fill_random(bytes: &mut [u8]) {
    bytes.as_chunks_mut().0.fill_with(|| thread_random_u64().to_le_bytes());
}

struct LogCipher(RecordCipher);

impl BodyCipher for LogCipher {
    fn overhead_bytes(&self) -> usize {
        RecordCipher::OVERHEAD_BYTES
    }

    fn seal(&self, context: &[u8], body: &[u8], out: &mut Vec<u8>) {
        self.0.seal(context, body, out);
    }

    fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        self.0.open(context, sealed, &mut body).map(|()| body)
    }
}

struct EngineCipher {
    values: RecordCipher,
    names: NameCipher,
}

impl RowCipher for EngineCipher {
    fn seal_value(&self, key: &[u8], value: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        self.values.seal(key, value, &mut sealed);
        sealed
    }

    fn open_value(&self, key: &[u8], sealed: &[u8], out: &mut Vec<u8>) {
        // A failure appends nothing, which is how the engine expects to learn of it.
        let _ = self.values.open(key, sealed, out);
    }

    fn seal_name(&self, name: &[u8]) -> Vec<u8> {
        self.names.seal(name)
    }

    fn open_name(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.names.open(sealed)
    }
}
