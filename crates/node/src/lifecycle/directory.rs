//! Takes hold of a data directory so that it can be read: locks and unlocks it, and opens its WAL.
//!
//! This completes what a crash interrupted, and gives an empty directory its identity. It never replaces data.

use super::start_plan::Markers;
use super::wal::{open_wal, reject_stale_wal, retry_space};
use super::{bootstrap, encryption};
use crate::cluster::autopilot::{self, Rpc};
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::identity::{self, DataIdentity};
use crate::data_dir::lock::{lock_data_dir_with_retry, lock_wal_dir_with_retry};
use crate::data_dir::storage::wal_dir;
use crate::env::{Env, blocking};
use crate::peer::open_listeners;
use crate::replica::{has_replicas, suspect_all_engines};
use crate::trash::Trash;
use quorate_wal::Wal;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(super) struct Directory {
    pub identity: DataIdentity,
    pub markers: Markers,
    pub wal: Wal,
    pub log_ended: watch::Receiver<bool>,
    /// Runs [`retry_space`] until it is dropped.
    pub log_retries: JoinSet<()>,
    pub ciphers: Option<Ciphers>,
    pub trash: Arc<Trash>,
    pub lock: Arc<dyn Send + Sync>,
}

/// The WAL of a start that may yet fail or be canceled. Until it is closed, no other start may get the directory.
pub(super) struct LockedWal {
    pub wal: Wal,
    pub ended: watch::Receiver<bool>,
    _lock: Arc<dyn Send + Sync>,
}

impl Directory {
    /// Sets `log` as soon as the WAL is open, even if a later step fails.
    pub async fn open(
        config: &Arc<Settings>,
        env: &Arc<dyn Env>,
        rpc: Option<&Rpc>,
        log: &mut Option<LockedWal>,
    ) -> Result<Self, Error> {
        let keyring = config.options.encryption.as_ref();
        let lock = lock_data_dir_with_retry(config, env.as_ref()).await?;
        let (mut identity, fresh) = bootstrap::identity(config, env.as_ref(), rpc).await?;
        let wal_dir = wal_dir(config);
        let ciphers = if fresh {
            // Test the listeners before storing the identity, which would outlive a correction of the flags.
            drop(open_listeners(config, env.as_ref()).await?);
            keyring.map(Ciphers::generate).transpose()?.inspect(|ciphers| identity.data_key = Some(ciphers.data_key))
        } else {
            let ciphers = encryption::unlock(config, env.as_ref(), &mut identity, keyring).await?;
            bootstrap::reject_missing_wal(env.as_ref(), &wal_dir)?;
            ciphers
        };
        let ciphers = ciphers.as_ref();
        let log_lock = lock_wal_dir_with_retry(config, env.as_ref()).await?;
        match ciphers {
            Some(ciphers) => tracing::info!(key_id = %ciphers.data_key.key_id(), "encryption at rest is on"),
            None if fresh => {}
            None => encryption::discard_staged(config, env.as_ref())?,
        }
        if let Some(ciphers) = ciphers
            && has_replicas(config, env.as_ref())?
        {
            encryption::convert_skipped(config, env.as_ref(), ciphers).await?;
        }
        suspect_all_engines(config, env.as_ref())?;
        let markers = Markers::read(config, env.as_ref(), &identity)?;
        let others = markers.rebuild_sources();
        let ((wal, ended), preparer) = open_wal(config, wal_dir.clone(), &identity, ciphers, others, env).await?;
        // It would create and rename files while a conversion replaces them.
        if keyring.is_none() || ciphers.is_some() {
            env.spawn_dedicated("quorate-prepare", Box::pin(preparer.run()));
        }
        // The data directory's lock is released last, so a process waiting for it finds the WAL unlocked.
        let lock = Arc::new((log_lock, lock));
        *log = Some(LockedWal { wal: wal.clone(), ended: ended.clone(), _lock: lock.clone() });
        let mut log_retries = JoinSet::new();
        log_retries.spawn(retry_space(wal.clone()));
        if fresh {
            reject_stale_wal(&wal, &wal_dir)?;
            identity::store_identity(config, env.as_ref(), &identity)?;
        }
        autopilot::remove_candidate_file(&config.data_dir, env.as_ref())?;
        let trash = blocking(|| Trash::open(config, env, &identity, ciphers))?;
        Ok(Self { identity, markers, wal, log_ended: ended, log_retries, ciphers: ciphers.cloned(), trash, lock })
    }
}
