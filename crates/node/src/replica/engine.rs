//! Opens a replica's engine, and decides how much of it to check first.

use crate::data_dir::encryption::Ciphers;
use crate::data_dir::replicas::stored_replicas;
use crate::data_dir::storage::open_store_with_retry;
use crate::data_dir::text_file::write_text;
use crate::env::Env;
use crate::integrity::rebuild::SUSPECT_FILE;
use crate::{Config, Error};
use quorate_storage::{StorageError, Store};
use std::sync::Arc;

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
    for replica in replicas.iter().filter(|replica| !replica.is_default() && replica.has_engine_dir(env)) {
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
