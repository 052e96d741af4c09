//! Encrypts a data directory that no member runs on, with the steps and the crash safety of a start.

use super::bootstrap::reject_missing_wal;
use super::encryption::{convert_skipped, discard_staged, stage, unlock};
use super::error::StartError;
use super::wal::{close_wal, open_wal};
use crate::common::config::Config;
use crate::common::error::Error;
use crate::data_dir::identity::stored_identity;
use crate::data_dir::lock::lock_data_dir_with_retry;
use crate::data_dir::replicas::{ENCRYPTING, UNENCRYPTED, stored_replicas};
use crate::data_dir::storage::{open_store_with_retry, wal_dir};
use crate::env::Env;
use futures::future::BoxFuture;
use quorate_crypto::Keyring;
use std::path::Path;
use std::sync::Arc;

/// Converts a plaintext directory, or moves an encrypted one to the keyring's current key.
///
/// # Errors
/// [`Error::Fatal`] if any of the data remains in plaintext, because it is unreadable or the disk is full.
#[doc(hidden)]
pub fn encrypt_unused(
    mut config: Config,
    keyring: Keyring,
    env: Arc<dyn Env>,
) -> BoxFuture<'static, Result<(), Error>> {
    // Boxed, so that it is compiled here and not in the caller's crate.
    Box::pin(async move {
        let dir = config.data_dir.clone();
        let read_identity = || -> Result<_, Error> {
            stored_identity(&dir, env.as_ref())?.ok_or_else(|| StartError::NoIdentity { dir: dir.clone() }.into())
        };
        // Without the lock, which would get in the way of an operator who reads the directory.
        let identity = read_identity()?;
        let has_current_key = identity.data_key.is_some_and(|key| key.key_id() == keyring.current_id());
        if has_current_key && !identity.is_converting && plaintext_replica(&dir, env.as_ref())?.is_none() {
            return Ok(());
        }
        let _lock = lock_data_dir_with_retry(&config, env.as_ref()).await?;
        let identity = read_identity()?;
        config.engine = identity.engine;
        if identity.data_key.is_none() {
            reject_missing_wal(env.as_ref(), &wal_dir(&config))?;
            discard_staged(&config, env.as_ref())?;
            let ((wal, ended), _preparer) = open_wal(&config, wal_dir(&config), &identity, None, &[], &env).await?;
            close_wal(&wal, &ended).await;
            let store = open_store_with_retry(&config, env.as_ref(), None, 0).await.map_err(Error::fatal)?;
            stage(&config, env.as_ref(), &identity, &keyring, &wal, &store).await?;
        }
        if let Some(ciphers) = unlock(&config, env.as_ref(), &mut read_identity()?, Some(&keyring)).await? {
            convert_skipped(&config, env.as_ref(), &ciphers).await?;
        }
        match plaintext_replica(&dir, env.as_ref())? {
            Some(keyspace) => Err(StartError::ReplicaUnreadable { keyspace }.into()),
            None => Ok(()),
        }
    })
}

/// The keyspace of a replica that the directory's conversion has skipped, if there is one.
fn plaintext_replica(dir: &Path, env: &dyn Env) -> Result<Option<String>, Error> {
    for replica in stored_replicas(dir, env)? {
        if replica.has_marker(UNENCRYPTED, env)? || replica.has_marker(ENCRYPTING, env)? {
            return Ok(Some(replica.keyspace));
        }
    }
    Ok(None)
}
