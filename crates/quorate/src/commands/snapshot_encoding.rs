//! Compresses or encrypts a snapshot while it is saved.

use std::io::Write as _;

use quorate_cli::error::CliError;
use quorate_crypto::{Encryptor, Keyring};
use quorate_server::offline::SNAPSHOT_CONTEXT;

pub(super) enum Encoder {
    Plain,
    Compressed(zstd::Encoder<'static, Vec<u8>>),
    Encrypted(Box<Encryptor>),
}

impl Encoder {
    pub fn new(compress: bool, keyring: Option<&Keyring>) -> Result<Self, CliError> {
        match (compress, keyring) {
            (false, None) => Ok(Self::Plain),
            (false, Some(keyring)) => {
                Ok(Self::Encrypted(Encryptor::new(keyring, SNAPSHOT_CONTEXT).map_err(CliError::failed)?.into()))
            }
            (true, None) => zstd::Encoder::new(Vec::new(), 0).map(Self::Compressed).map_err(CliError::failed),
            // A restore reads an encrypted snapshot in place, so that no plaintext reaches the disk.
            (true, Some(_)) => Err(CliError::usage(
                "--compress cannot be combined with an encryption key; the continuous backup (--backup-url) does both",
            )),
        }
    }

    /// Returns the output that `bytes` complete.
    pub fn update(&mut self, bytes: &[u8]) -> Result<Vec<u8>, String> {
        let mut out = Vec::new();
        match self {
            Self::Plain => out.extend_from_slice(bytes),
            Self::Compressed(encoder) => {
                encoder.write_all(bytes).map_err(|error| error.to_string())?;
                out = std::mem::take(encoder.get_mut());
            }
            Self::Encrypted(encryptor) => encryptor.update(bytes, &mut out).map_err(|error| error.to_string())?,
        }
        Ok(out)
    }

    /// Returns the remaining output.
    pub fn finish(self) -> Result<Vec<u8>, String> {
        let mut out = Vec::new();
        match self {
            Self::Plain => {}
            Self::Compressed(encoder) => out = encoder.finish().map_err(|error| error.to_string())?,
            Self::Encrypted(encryptor) => encryptor.finish(&mut out).map_err(|error| error.to_string())?,
        }
        Ok(out)
    }
}
