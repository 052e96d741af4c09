//! Opens a replica's engine, checks it, and makes the log continue from it.

use crate::common::config::Config;
use crate::common::error::Error;
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::lock::lock_error;
use crate::data_dir::replicas::stored_replicas;
use crate::data_dir::storage::open_store_with_retry;
use crate::data_dir::text_file::write_text;
use crate::env::{Env, blocking};
use crate::integrity::rebuild::{self, SUSPECT_FILE};
use quorate_storage::{StorageError, Store};
use quorate_wal::GroupLog;
use std::sync::Arc;

/// Why a replica's state cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Engine(#[from] StorageError),
    #[error("{0}")]
    BehindLog(String),
}

/// Opens the engine as [`open_engine`] does, and checks that no entries are missing between it and `log`. Call
/// [`align_log`] before Raft starts.
pub(crate) async fn open_state(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
    log: &GroupLog,
    has_other_replicas: bool,
) -> Result<Arc<Store>, OpenError> {
    let store = open_engine(config, env, ciphers, has_other_replicas).await?;
    rebuild::gap_before_log(log, &store).map_or(Ok(store), |gap| Err(OpenError::BehindLog(gap)))
}

/// A follower applies committed entries even before its own log has synced them. If it crashes after an engine flush,
/// the state is ahead of the log, which may still hold a deposed leader's entries at those indexes.
pub(crate) async fn align_log(config: &Config, env: &dyn Env, log: &GroupLog, store: &Store) -> Result<(), Error> {
    // Engines do not sync the directory entry of a new file, and an earlier process may have crashed before it did.
    // Without this, a power failure could lose the state after the log has been purged.
    blocking(|| env.disk().sync_dir(&config.data_dir)).map_err(|error| lock_error(&config.data_dir, error))?;
    let make_durable = || {
        let durable = blocking(|| store.flush()).map_err(Error::fatal)?;
        tracing::info!(index = durable.index, "the state is ahead of the log; the log now continues after it");
        Ok(())
    };
    rebuild::align_log(log, store.applied(), make_durable).await
}

/// Opens the engine in `config.data_dir`. If the keyspace has other replicas, checks all pages of an engine that is
/// small or marked as suspect.
pub(crate) async fn open_engine(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
    has_other_replicas: bool,
) -> Result<Arc<Store>, StorageError> {
    if !has_other_replicas {
        // This is the only copy, so one corrupt page must not make the rest inaccessible.
        return open_store_with_retry(config, env, ciphers, 0).await;
    }
    let suspect = config.data_dir.join(SUSPECT_FILE);
    if env.disk().open_read(&suspect).is_err() {
        return open_store_with_retry(config, env, ciphers, config.initial_corrupt_check_bytes_max).await;
    }
    let store = open_store_with_retry(config, env, ciphers, u64::MAX).await?;
    // If this fails, the next start only repeats the check.
    let _ = env.disk().remove(&suspect);
    Ok(store)
}

/// Copies the data directory's [`SUSPECT_FILE`] to every named keyspace, because the panic hook that created it cannot
/// tell the engines apart.
pub(crate) fn suspect_all_engines(config: &Config, env: &dyn Env) -> Result<(), Error> {
    let disk = env.disk();
    if disk.open_read(&config.data_dir.join(SUSPECT_FILE)).is_err() {
        return Ok(());
    }
    let replicas = stored_replicas(&config.data_dir, env)?;
    for replica in
        replicas.iter().filter(|replica| replica.id.kind().has_own_directory() && replica.has_engine_dir(env))
    {
        write_text(disk.as_ref(), &replica.engine_dir, &replica.engine_dir.join(SUSPECT_FILE), "")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::OsEnv;
    use crate::replica::ReplicaFiles;

    #[tokio::test]
    async fn a_panic_makes_every_engine_suspect_until_it_has_been_checked() {
        let dir = tempfile::tempdir().unwrap();
        let env = OsEnv::new();
        let member = Config { data_dir: dir.path().into(), ..Config::default() };
        let files = ReplicaFiles::new(&member, &env);
        files.create(7, "a").unwrap();
        let replica = Config { data_dir: files.engine_dir(7), ..Config::default() };
        env.disk().create_dir_all(&replica.data_dir).unwrap();
        let marker = replica.data_dir.join(SUSPECT_FILE);
        suspect_all_engines(&member, &env).unwrap();
        assert!(!marker.exists());

        write_text(env.disk().as_ref(), dir.path(), &dir.path().join(SUSPECT_FILE), "").unwrap();
        suspect_all_engines(&member, &env).unwrap();
        assert!(marker.exists());
        open_engine(&replica, &env, None, true).await.unwrap();
        assert!(!marker.exists());
    }
}
