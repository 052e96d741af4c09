//! Translates the configuration into WAL options and an open store.

use crate::common::config::{Config, WAL_SEGMENT_BYTES_DEFAULT, fitted};
use crate::common::error::Error;
use crate::data_dir::encryption::{Ciphers, with_ciphers};
use crate::data_dir::error::DataDirError;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::lock::LOCK_TIMEOUT;
use crate::env::Env;
use quorate_core::GroupId;
use quorate_endpoint::Backoff;
use quorate_storage::{EngineConfig, EngineError, StorageError, Store, StoreConfig};
use quorate_wal::{Completion, WalError, WalOptions};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Size of the in-memory cache of log entries, which serves slightly lagging followers.
const WAL_CACHE_BYTES: usize = 8 << 20;

/// The directory of the write-ahead log.
pub(crate) fn wal_dir(config: &Config) -> PathBuf {
    config.wal_dir.clone().unwrap_or_else(|| config.data_dir.join("wal"))
}

pub(crate) fn wal_options(config: &Config, dir: PathBuf, identity: &DataIdentity, env: &Arc<dyn Env>) -> WalOptions {
    let clock = env.clone();
    let disk_bytes = env.disk_bytes(&dir);
    WalOptions {
        segment_bytes: fitted(config.wal_segment_bytes, WAL_SEGMENT_BYTES_DEFAULT, disk_bytes.map(|bytes| bytes / 32)),
        disk_bytes,
        cache_bytes: config.within_memory(WAL_CACHE_BYTES, 64) as u64,
        no_fsync: config.unsafe_no_fsync,
        node_nonce: identity.data_dir_id,
        clock: Some(Arc::new(move || clock.monotonic())),
        fsync_observer: config.fsync_observer.clone().map(|observer| observer.0),
        ..WalOptions::new(dir)
    }
}

/// A completion for a WAL write, and the receiver of its result.
pub(crate) fn wal_completion() -> (Completion, oneshot::Receiver<Result<(), WalError>>) {
    let (done, durable) = oneshot::channel();
    // The send fails only if the caller has stopped waiting.
    (Completion::new(move |result| drop(done.send(result))), durable)
}

pub(crate) fn open_store(config: &Config, env: &dyn Env, ciphers: Option<&Ciphers>) -> Result<Arc<Store>, Error> {
    try_open_store(config, env, ciphers, 0).map_err(Error::fatal)
}

/// Creates an empty store beside the current one, for [`Env::finish_replacement`] to swap in.
pub(crate) fn create_replacement(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
) -> Result<Arc<Store>, Error> {
    let dir = env.begin_replacement(&config.data_dir).map_err(|error| replacement_error(config, error))?;
    let engine = EngineConfig::with_cache(config.effective_engine_cache_bytes());
    let engine = env.open_engine(config.engine, &dir, engine).map_err(Error::fatal)?;
    // Engines do not sync the directory entries of new files, and the caller may commit to the swap before it begins.
    for dir in [&dir, &config.data_dir] {
        env.disk().sync_dir(dir).map_err(|error| replacement_error(config, error))?;
    }
    Ok(Arc::new(Store::open(with_ciphers(engine, ciphers), GroupId::DEFAULT, StoreConfig::default())?))
}

pub(crate) fn replacement_error(config: &Config, error: std::io::Error) -> Error {
    DataDirError::EngineNotReplaced { dir: config.data_dir.clone(), error }.into()
}

pub(crate) async fn open_store_with_retry(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
    check_bytes_max: u64,
) -> Result<Arc<Store>, StorageError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    let mut backoff = Backoff::URGENT;
    loop {
        match crate::env::blocking(|| try_open_store(config, env, ciphers, check_bytes_max)) {
            Err(StorageError::Engine(EngineError::InUse { .. })) if Instant::now() < deadline => {
                backoff.wait().await;
            }
            outcome => return outcome,
        }
    }
}

fn try_open_store(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
    check_bytes_max: u64,
) -> Result<Arc<Store>, StorageError> {
    let engine_config = EngineConfig { cache_bytes: config.effective_engine_cache_bytes(), check_bytes_max };
    let engine = with_ciphers(env.open_engine(config.engine, &config.data_dir, engine_config)?, ciphers);
    let store_config = StoreConfig {
        tail_bytes_max: config.tail_bytes_max,
        cache_bytes_max: config.record_cache_bytes,
        ..StoreConfig::default()
    };
    Ok(Arc::new(Store::open(engine, GroupId::DEFAULT, store_config)?))
}
