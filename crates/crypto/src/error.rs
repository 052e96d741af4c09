//! Errors, which keep a missing or wrong key apart from corrupt data.

use crate::KeyId;

/// Why encryption or decryption failed. No message contains key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CryptoError {
    /// The input is not a master key.
    #[error("the encryption key must be 32 bytes (raw, hex or base64), but {0}")]
    InvalidKey(String),
    /// The data is encrypted, and no key was given.
    #[error(
        "the data is encrypted with key {needed}, but no encryption key was given; set --encryption-key-file or \
         --encryption-key-command"
    )]
    MissingKey {
        /// The key that the data needs.
        needed: KeyId,
    },
    /// The keyring does not hold the key that the data needs.
    #[error(
        "wrong encryption key: the data is encrypted with key {needed}, but the given key is {given}; use the right \
         key, or add it with --encryption-old-key-file if the key was rotated"
    )]
    WrongKey {
        /// The key that the data needs.
        needed: KeyId,
        /// The keyring's current key.
        given: KeyId,
    },
    /// The data was modified or truncated, or belongs to another context.
    #[error("the encrypted data is corrupt: {0}")]
    Corrupt(String),
    /// The data was written by a newer version.
    #[error("the data has encryption format {0}, which this version does not support; run the version that wrote it")]
    NewerFormat(u32),
    /// The cryptographic library or the system's random source failed.
    #[error("the cryptographic library failed to {0}")]
    Library(&'static str),
}

impl CryptoError {
    /// Whether the key is at fault, and not the data.
    pub fn is_key_error(&self) -> bool {
        match self {
            Self::InvalidKey(_) | Self::MissingKey { .. } | Self::WrongKey { .. } => true,
            Self::Corrupt(_) | Self::NewerFormat(_) | Self::Library(_) => false,
        }
    }

    #[cfg(feature = "ciphers")]
    pub(crate) fn corrupt(problem: impl Into<String>) -> Self {
        Self::Corrupt(problem.into())
    }
}
