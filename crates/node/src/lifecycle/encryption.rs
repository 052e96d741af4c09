//! Encrypts an existing data directory, and rotates its master key, before the member joins Raft.
//!
//! The log and every engine are copied, because encrypting them in place would leave plaintext in recycled segments and
//! free pages. The identity is the commit record:
//!
//! 1. [`stage`] writes encrypted copies beside the originals. After a failure, the directory is still a plaintext one.
//! 2. It then stores the data key in the identity, marked as converting.
//! 3. [`unlock`], at this start or after a crash, swaps the copies in and clears the mark.
//!
//! One unreadable engine of a named keyspace must not stop the member, and may be the only copy of its data. It is left
//! as it is and marked [`UNENCRYPTED`], so its replica fails to start. Either the cluster then replaces that replica,
//! which deletes the plaintext, or [`convert_skipped`] succeeds at a later start.

use super::bootstrap::reject_missing_wal;
use crate::common::config::Config;
use crate::common::error::{Context, Error, FatalError};
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::identity::{DataIdentity, store_identity};
use crate::data_dir::lock::lock_wal_dir_with_retry;
use crate::data_dir::replicas::{ENCRYPTING, KEYSPACES_DIR, StoredReplica, UNENCRYPTED, stored_replicas};
use crate::data_dir::storage::{create_replacement, open_store_with_retry, replacement_error, wal_dir};
use crate::data_dir::text_file::{remove_file, write_text};
use crate::env::Env;
use crate::lifecycle::error::StartError;
use quorate_crypto::Keyring;
use quorate_storage::{StorageError, Store};
use quorate_wal::{StagedLog, Wal};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Record bytes copied between yields.
const STEP_BYTES: usize = 1 << 20;

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Why an engine was not copied.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    /// The original is at fault.
    #[error(transparent)]
    Unreadable(StorageError),
    /// The copy cannot be written, usually for lack of space.
    #[error(transparent)]
    Unwritable(#[from] Error),
}

impl CopyError {
    fn of_original(error: StorageError) -> Self {
        if error.is_disk_full() { Self::Unwritable(error.into()) } else { Self::Unreadable(error) }
    }

    /// An installer reports corruption if the records that it is given are inconsistent.
    fn of_copy(error: StorageError) -> Self {
        if error.is_corruption() { Self::Unreadable(error) } else { Self::Unwritable(error.into()) }
    }
}

/// Returns the ciphers of an existing directory, if it is encrypted. Finishes a conversion, and moves the data key to
/// the keyring's current key.
pub(super) async fn unlock(
    config: &Config,
    env: &dyn Env,
    identity: &mut DataIdentity,
    keyring: Option<&Keyring>,
) -> Result<Option<Ciphers>, Error> {
    let Some(ciphers) = Ciphers::unlock(&config.data_dir, identity, keyring)? else { return Ok(None) };
    if identity.is_converting {
        install(config, env).await?;
        identity.is_converting = false;
        store_identity(config, env, identity)?;
        tracing::info!("the data directory is now encrypted");
    }
    let key_id = ciphers.data_key.key_id();
    if let Some(old) = identity.data_key.replace(ciphers.data_key).filter(|old| old.key_id() != key_id) {
        store_identity(config, env, identity)?;
        let old_key_id = old.key_id();
        tracing::info!(%old_key_id, %key_id, "rotated the master key; this member no longer needs the old one");
    }
    Ok(Some(ciphers))
}

async fn install(config: &Config, env: &dyn Env) -> Result<(), Error> {
    let _lock = lock_wal_dir_with_retry(config, env).await?;
    let wal_dir = wal_dir(config);
    StagedLog::new(env.disk().as_ref(), &wal_dir).install()?;
    // With a wrong --wal-dir there was nothing to install, and the real log is still plaintext.
    reject_missing_wal(env, &wal_dir)?;
    for replica in replicas_with_engines(config, env)? {
        if !replica.has_marker(UNENCRYPTED, env)? {
            install_copy(&replica.config(config), env)?;
        }
    }
    Ok(())
}

fn install_copy(config: &Config, env: &dyn Env) -> Result<(), Error> {
    env.finish_replacement(config.engine, &config.data_dir).map_err(|error| replacement_error(config, error))
}

fn replicas_with_engines(config: &Config, env: &dyn Env) -> Result<Vec<StoredReplica>, Error> {
    let mut replicas = stored_replicas(&config.data_dir, env)?;
    replicas.retain(|replica| replica.has_engine_dir(env));
    Ok(replicas)
}

/// Writes encrypted copies of `wal` and of every engine, and commits to them. `default` is the default keyspace's
/// store. Both must be idle, and the other engines closed.
pub(super) async fn stage(
    config: &Config,
    env: &dyn Env,
    identity: &DataIdentity,
    keyring: &Keyring,
    wal: &Wal,
    default: &Arc<Store>,
) -> Result<(), Error> {
    let ciphers = Ciphers::generate(keyring)?;
    tracing::info!(key_id = %ciphers.data_key.key_id(), "encrypting the data directory");
    if let Err(cause) = copy_all(config, env, wal, default, &ciphers).await {
        if let Err(error) = discard_staged(config, env) {
            tracing::warn!(%error, "cannot remove the partial encrypted copy");
        }
        return Err(StartError::EncryptionFailed { dir: config.data_dir.clone(), cause }.into());
    }
    store_identity(
        config,
        env,
        &DataIdentity { data_key: Some(ciphers.data_key), is_converting: true, ..identity.clone() },
    )
}

async fn copy_all(
    config: &Config,
    env: &dyn Env,
    wal: &Wal,
    default: &Arc<Store>,
    ciphers: &Ciphers,
) -> Result<(), Error> {
    let disk = env.disk();
    let markers_dir = config.data_dir.join(KEYSPACES_DIR);
    // The log goes first, because `discard_staged` takes it as the sign of an attempt.
    StagedLog::new(disk.as_ref(), &wal_dir(config)).write(wal, ciphers.log.as_ref())?;
    for replica in replicas_with_engines(config, env)? {
        if replica.has_marker(UNENCRYPTED, env)? {
            // An earlier attempt wrote it, and then failed.
            remove_file(disk.as_ref(), &markers_dir, &replica.marker(UNENCRYPTED))?;
        }
        let config = replica.config(config);
        let is_essential = replica.id.kind().is_essential();
        let copied = if is_essential {
            // The start has already opened it.
            copy_store(&config, env, &replica.keyspace, default, ciphers).await
        } else {
            open_and_copy(&config, env, &replica.keyspace, ciphers).await
        };
        match copied {
            Ok(()) => {}
            Err(CopyError::Unreadable(error)) if !is_essential => {
                discard_copy(&config, env);
                write_text(disk.as_ref(), &markers_dir, &replica.marker(UNENCRYPTED), &format!("{error}\n"))?;
            }
            Err(error) => {
                return Err(FatalError::Failed {
                    context: format!("keyspace {}", replica.keyspace),
                    source: error.into(),
                }
                .into());
            }
        }
    }
    Ok(())
}

/// Tries again to encrypt the engines that the conversion of the directory skipped, and reports those that remain.
pub(super) async fn convert_skipped(config: &Config, env: &dyn Env, ciphers: &Ciphers) -> Result<(), Error> {
    for replica in stored_replicas(&config.data_dir, env)? {
        if replica.has_marker(UNENCRYPTED, env)?
            && let Err(error) = stage_skipped(config, env, &replica, ciphers).await
        {
            tracing::error!(
                keyspace = replica.keyspace,
                path = %replica.engine_dir.display(),
                %error,
                "cannot encrypt a replica. It does not start, and its files stay UNENCRYPTED until it is replaced, its \
                 keyspace is deleted, or a restart can read them"
            );
        }
        if replica.has_marker(ENCRYPTING, env)? {
            // A failure is fatal, because a replica that started during the swap would create an empty engine.
            let markers_dir = config.data_dir.join(KEYSPACES_DIR);
            env.disk().sync_dir(&markers_dir).context(markers_dir.display())?;
            install_copy(&replica.config(config), env)?;
            remove_file(env.disk().as_ref(), &markers_dir, &replica.marker(ENCRYPTING))?;
            tracing::info!(keyspace = replica.keyspace, "the replica is now encrypted");
        }
    }
    Ok(())
}

/// Copies a skipped engine, and commits to the copy by renaming the marker.
async fn stage_skipped(
    member: &Config,
    env: &dyn Env,
    replica: &StoredReplica,
    ciphers: &Ciphers,
) -> Result<(), Error> {
    let config = replica.config(member);
    let marker = replica.marker(UNENCRYPTED);
    // If an operator has deleted the plaintext, the replica creates an encrypted engine in its place.
    if !replica.has_engine_dir(env) || open_store_with_retry(&config, env, Some(ciphers), 0).await.is_ok() {
        return remove_file(env.disk().as_ref(), &member.data_dir.join(KEYSPACES_DIR), &marker);
    }
    if let Err(error) = open_and_copy(&config, env, &replica.keyspace, ciphers).await {
        discard_copy(&config, env);
        return Err(Error::fatal(error));
    }
    Ok(env.disk().rename(&marker, &replica.marker(ENCRYPTING)).context(marker.display())?)
}

async fn open_and_copy(config: &Config, env: &dyn Env, keyspace: &str, ciphers: &Ciphers) -> Result<(), CopyError> {
    // The copy verifies each row that it needs, so a corrupt page elsewhere does not matter.
    let store = open_store_with_retry(config, env, None, 0).await.map_err(CopyError::of_original)?;
    copy_store(config, env, keyspace, &store, ciphers).await
}

async fn copy_store(
    config: &Config,
    env: &dyn Env,
    keyspace: &str,
    store: &Arc<Store>,
    ciphers: &Ciphers,
) -> Result<(), CopyError> {
    if config.engine.path(&config.data_dir).is_none() {
        return Ok(());
    }
    let mut export = store.export();
    let copy = create_replacement(config, env, Some(ciphers))?;
    copy.set_compression(store.is_compressing()).map_err(CopyError::of_copy)?;
    let mut installer = copy.begin_install().map_err(CopyError::of_copy)?;
    let mut reported = Instant::now();
    loop {
        let items = export.next_encoded(STEP_BYTES).map_err(CopyError::of_original)?;
        if items.is_empty() {
            break;
        }
        items.iter().try_for_each(|item| installer.push_encoded(item)).map_err(CopyError::of_copy)?;
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            tracing::info!(keyspace, copied = installer.records(), total = export.meta().records, "encrypting records");
        }
        // Let a signal cancel the start.
        tokio::task::yield_now().await;
    }
    installer.finish(export.meta()).map_err(CopyError::of_copy)?;
    Ok(())
}

/// Frees the space of copies that were never committed to. The directory must not be encrypted.
pub(super) fn discard_staged(config: &Config, env: &dyn Env) -> Result<(), Error> {
    let disk = env.disk();
    let wal_dir = wal_dir(config);
    let staged = StagedLog::new(disk.as_ref(), &wal_dir);
    if staged.exists()? {
        replicas_with_engines(config, env)?.iter().for_each(|replica| discard_copy(&replica.config(config), env));
        staged.discard()?;
    }
    Ok(())
}

/// A copy that remains only takes up space, because the next attempt starts by removing it.
fn discard_copy(config: &Config, env: &dyn Env) {
    if let Err(error) = env.begin_replacement(&config.data_dir) {
        tracing::warn!(path = %config.data_dir.display(), %error, "cannot remove the partial encrypted copy");
    }
}
