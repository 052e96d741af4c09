//! Opens and closes the node's write-ahead log.

use crate::common::DISK_FULL_BACKOFF;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::ReplicaId;
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::identity::{self, DataIdentity};
use crate::data_dir::replicas::{StoredReplica, stored_replicas};
use crate::data_dir::storage::wal_options;
use crate::env::Env;
use crate::integrity::rebuild::RebuildMarker;
use crate::lifecycle::error::StartError;
use crate::raft::{LogId, last_of};
use crate::replica::open_engine;
use quorate_wal::{FatalHook, LogState, Preparer, Wal, WalError, WalOptions};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long shutdown waits for the final writes.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// An open log, and a flag that is set when its writer has finished.
pub(super) type OpenWal = (Wal, watch::Receiver<bool>);

/// Opens the log and starts its writer. Discards a corrupt part if the storage engines already have its entries.
/// The caller starts the preparer.
pub(super) async fn open_wal(
    config: &Config,
    dir: PathBuf,
    identity: &DataIdentity,
    ciphers: Option<&Ciphers>,
    others: &[String],
    env: &Arc<dyn Env>,
) -> Result<(OpenWal, Preparer), Error> {
    let options = wal_options(config, dir, identity, env);
    let fatal = env.clone();
    let on_fatal: FatalHook = Arc::new(move |error: &WalError| fatal.fatal(&error.to_string()));
    let cipher = ciphers.map(|ciphers| ciphers.log.clone());
    let open = |options| Wal::open_with_cipher(env.disk(), options, on_fatal.clone(), cipher.clone());
    let opened = match open(options.clone()) {
        Err(damage @ WalError::Corrupt { .. }) => {
            let state_has = durable_positions(config, env.as_ref(), ciphers, others).await?;
            let opened = open(WalOptions { state_has: state_has.clone(), ..options });
            if opened.is_ok() {
                tracing::warn!(
                    %damage,
                    ?state_has,
                    "the write-ahead log is corrupt in a part that the storage engine already has; going on without \
                     that part. Check the disk"
                );
            }
            opened
        }
        opened => opened,
    };
    let (wal, writer, preparer) = opened?;
    let (end, ended) = watch::channel(false);
    let writing = async move {
        writer.run().await;
        end.send_replace(true);
    };
    env.spawn_dedicated("quorate-wal", Box::pin(writing));
    Ok(((wal, ended), preparer))
}

/// Closes the log and waits for its writer to finish.
pub(super) async fn close_wal(wal: &Wal, ended: &watch::Receiver<bool>) {
    wal.close();
    // An error means that the writer is gone.
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, ended.clone().wait_for(|ended| *ended)).await;
}

/// Periodically retries writes while the disk is full. The log has no timer of its own.
pub(super) async fn retry_space(wal: Wal) {
    let mut was_full = false;
    loop {
        tokio::time::sleep(DISK_FULL_BACKOFF).await;
        let is_full = wal.metrics().short_of_space;
        if is_full && !was_full {
            tracing::error!("the WAL disk is full; writes may block until space is freed");
        }
        if is_full {
            wal.retry_space();
        }
        was_full = is_full;
    }
}

/// A new member must not adopt an existing log, even its own from before a wipe. It would vote and apply based on it.
pub(super) fn reject_stale_wal(wal: &Wal, wal_dir: &Path) -> Result<(), Error> {
    // An interrupted first start leaves an empty log.
    if wal.group(ReplicaId::DEFAULT.get()).state() == LogState::default() {
        return Ok(());
    }
    Err(StartError::WalOfAnotherMember { dir: wal_dir.into() }.into())
}

/// The term and index of the last durable entry in each engine, by group. Omits the engines that cannot be read.
async fn durable_positions(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
    others: &[String],
) -> Result<BTreeMap<u32, (u64, u64)>, Error> {
    let mut positions = BTreeMap::new();
    // Opening an engine creates its files. Without an identity, the next start would mistake them for an interrupted
    // restore.
    if identity::is_unclaimed(&config.data_dir, env) {
        return Ok(positions);
    }
    for replica in stored_replicas(&config.data_dir, env)? {
        match durable_position(config, env, &replica, ciphers, others).await {
            Ok(last) => positions.extend(last.map(|last| (replica.id.get(), (last.term.get(), last.index)))),
            Err(error) => tracing::warn!(
                keyspace = replica.keyspace,
                %error,
                "cannot read the storage engine, so none of this keyspace's log entries can be discarded"
            ),
        }
    }
    Ok(positions)
}

/// `None` if the engine has applied nothing, or is about to be replaced.
async fn durable_position(
    member: &Config,
    env: &dyn Env,
    replica: &StoredReplica,
    ciphers: Option<&Ciphers>,
    others: &[String],
) -> Result<Option<LogId>, Error> {
    let is_rebuild_due = RebuildMarker::read(&replica.engine_dir, env)?.is_some_and(|marker| marker.due.is_some());
    if is_rebuild_due || !replica.has_engine_dir(env) {
        return Ok(None);
    }
    let ciphers = replica.engine_ciphers(ciphers, env)?;
    let store = open_engine(&replica.config(member), env, ciphers, !others.is_empty()).await?;
    Ok(last_of(store.flush()?))
}
