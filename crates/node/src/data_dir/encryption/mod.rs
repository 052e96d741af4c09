//! The data key of an encrypted data directory, and the ciphers that it yields.
//!
//! INVARIANT(key-first): the master key is checked against the identity before the log or the engine is opened. A wrong
//! or missing key therefore changes nothing, and cannot look like corruption.

#[cfg_attr(not(feature = "encryption"), path = "without_ciphers.rs")]
mod ciphers;

pub(crate) use ciphers::SpoolCipher;

use crate::common::error::Error;
use crate::data_dir::error::DataDirError;
use crate::data_dir::identity::{DataIdentity, stored_identity};
use crate::env::Env;
use quorate_crypto::{Keyring, WrappedKey};
use quorate_storage::Engine;
use quorate_storage::engine::{EncryptedEngine, RowCipher};
use quorate_wal::BodyCipher;
use std::path::Path;
use std::sync::Arc;

/// The ciphers of one data directory. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Ciphers {
    /// The data key, wrapped with the keyring's current key.
    pub data_key: WrappedKey,
    pub log: Arc<dyn BodyCipher>,
    rows: Arc<dyn RowCipher>,
}

impl Ciphers {
    /// Like [`unlock`](Self::unlock), for tools that cannot finish an interrupted conversion.
    pub fn unlock_offline(
        dir: &Path,
        identity: &DataIdentity,
        keyring: Option<&Keyring>,
    ) -> Result<Option<Self>, Error> {
        let ciphers = Self::unlock(dir, identity, keyring)?;
        if identity.is_converting {
            return Err(DataDirError::EncryptionInterrupted { dir: dir.into() }.into());
        }
        Ok(ciphers)
    }
}

/// Wraps `engine` so that its rows are encrypted, if there are `ciphers`.
pub(crate) fn with_ciphers(engine: Arc<dyn Engine>, ciphers: Option<&Ciphers>) -> Arc<dyn Engine> {
    match ciphers {
        Some(ciphers) => Arc::new(EncryptedEngine::new(engine, ciphers.rows.clone())),
        None => engine,
    }
}

/// Checks that `keyring` opens the data directory, without locking or modifying it. Any keyring, or none, opens a
/// directory that is new or not encrypted.
///
/// # Errors
/// [`Error::Fatal`] if the key is missing or wrong, or the identity is unreadable.
pub fn check_key(data_dir: &Path, keyring: Option<&Keyring>, env: &dyn Env) -> Result<(), Error> {
    let Some(identity) = stored_identity(data_dir, env)? else { return Ok(()) };
    Ciphers::unlock(data_dir, &identity, keyring).map(drop)
}
