//! Replaces `ciphers` in a build without the `encryption` feature, which refuses keys and encrypted data.

use super::Ciphers;
use crate::common::error::Error;
use crate::data_dir::error::DataDirError;
use crate::data_dir::identity::DataIdentity;
use quorate_crypto::{CryptoError, Keyring};
use std::path::Path;

impl Ciphers {
    /// A program can have a keyring if it also depends on `quorate-crypto`.
    pub fn generate(_keyring: &Keyring) -> Result<Self, Error> {
        Err(DataDirError::CannotEncrypt.into())
    }

    pub fn unlock(dir: &Path, identity: &DataIdentity, _keyring: Option<&Keyring>) -> Result<Option<Self>, Error> {
        match identity.data_key {
            Some(_) => Err(DataDirError::CannotDecrypt { dir: dir.into() }.into()),
            None => Ok(None),
        }
    }
}

/// Leaves a temporary file as plaintext, like all of this member's data.
pub(crate) struct SpoolCipher;

impl SpoolCipher {
    pub fn new(_context: &[u8]) -> Result<Self, CryptoError> {
        Ok(Self)
    }

    pub fn update(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), CryptoError> {
        out.extend_from_slice(data);
        Ok(())
    }

    pub fn finish(&mut self) -> Result<Vec<u8>, CryptoError> {
        Ok(Vec::new())
    }

    pub fn keyring(&self) -> Option<&Keyring> {
        None
    }
}
