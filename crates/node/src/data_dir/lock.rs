//! Locks the data and WAL directories, so that only one process uses each.

use crate::common::config::Config;
use crate::common::error::Error;
use crate::data_dir::error::DataDirError;
use crate::env::Env;
use quorate_endpoint::Backoff;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How long startup waits for a locked data directory or engine, whose previous owner may still be exiting.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn lock_data_dir(config: &Config, env: &dyn Env) -> Result<Box<dyn Send + Sync>, Error> {
    let dir = &config.data_dir;
    env.disk().create_dir_all(dir).map_err(|error| lock_error(dir, error))?;
    env.lock_dir(dir).map_err(|error| lock_error(dir, error))
}

pub(crate) async fn lock_data_dir_with_retry(config: &Config, env: &dyn Env) -> Result<Box<dyn Send + Sync>, Error> {
    let dir = &config.data_dir;
    lock_with_retry(dir, env).await.map_err(|error| lock_error(dir, error))
}

/// Locks a separate `--wal-dir`, which the data directory's lock does not cover. Otherwise a second member could
/// overwrite acknowledged entries, since even opening and closing a log writes to it.
pub(crate) async fn lock_wal_dir_with_retry(
    config: &Config,
    env: &dyn Env,
) -> Result<Option<Box<dyn Send + Sync>>, Error> {
    let Some(dir) = config.wal_dir.as_ref().filter(|dir| **dir != config.data_dir) else { return Ok(None) };
    let guard = lock_with_retry(dir, env).await.map_err(|error| {
        Error::from(if error.kind() == std::io::ErrorKind::WouldBlock {
            DataDirError::WalInUse { dir: dir.into() }
        } else {
            DataDirError::WalInaccessible { dir: dir.into(), source: error }
        })
    })?;
    Ok(Some(guard))
}

/// Locks a directory for a tool that must not change it. Without a lock file no member has run there, and none is
/// created.
pub(crate) fn lock_if_used(dir: &Path, env: &dyn Env) -> Result<Option<Box<dyn Send + Sync>>, Error> {
    let is_used = env.disk().open_read(&dir.join("LOCK")).is_ok();
    is_used.then(|| env.lock_dir(dir).map_err(|error| lock_error(dir, error))).transpose()
}

async fn lock_with_retry(dir: &Path, env: &dyn Env) -> std::io::Result<Box<dyn Send + Sync>> {
    env.disk().create_dir_all(dir)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    let mut backoff = Backoff::URGENT;
    loop {
        match env.lock_dir(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock && Instant::now() < deadline => {
                backoff.wait().await;
            }
            outcome => return outcome,
        }
    }
}

/// Explains why a data directory cannot be locked.
pub(crate) fn lock_error(dir: &Path, error: std::io::Error) -> Error {
    Error::from(if error.kind() == std::io::ErrorKind::WouldBlock {
        DataDirError::InUse { dir: dir.into() }
    } else {
        DataDirError::Inaccessible { dir: dir.into(), source: error }
    })
}
