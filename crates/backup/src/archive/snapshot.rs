//! Turns a point in an archive into a snapshot file.

use super::plan::Plan;
use super::replay::Replayed;
use crate::error::{BackupError, Result};
use bytes::Bytes;
use quorate_crypto::{Keyring, MasterKey, Sha256};
use quorate_node::archive::{BaseInstall, Replay, keyspaces_in_base};
use quorate_node::env::{Env, OsEnv};
use quorate_node::{Config, HashedSnapshot};
use std::sync::Arc;
use tempfile::TempDir;

/// Streams an unencrypted snapshot file. Get one from [`Plan::snapshot`]. Dropping it deletes its temporary files.
pub struct PointSnapshot {
    reader: HashedSnapshot,
    damaged_bases: Vec<String>,
    named_keyspaces: Vec<String>,
    replay: Replay,
    _scratch: TempDir,
}

impl Plan {
    /// Replays the point of one keyspace in a temporary directory, which needs as much space as the data. Its files are
    /// encrypted with a key that is never saved. Calls `progress` with the completed and total bytes, and blocks on disk
    /// I/O.
    ///
    /// # Errors
    /// An object is missing or corrupt, a key is missing, or the store or the disk fails.
    pub async fn snapshot(
        &self,
        keyring: Option<&Keyring>,
        mut progress: impl FnMut(u64, u64) + Send,
    ) -> Result<PointSnapshot> {
        let scratch = tempfile::Builder::new().prefix("quorate-replay-").tempdir();
        let scratch = scratch.map_err(|error| BackupError::io(&std::env::temp_dir(), error))?;
        let config = Config { data_dir: scratch.path().join("data"), ..Config::default() };
        let env: Arc<dyn Env> = Arc::new(OsEnv::new());
        let _lock = quorate_node::claim(&config, env.as_ref())?;
        let temporary = Keyring::new(MasterKey::new(rand::random()));
        let total = self.replayer.bytes();
        let mut progress = |done| progress(done, total);
        let mut named_keyspaces = Vec::new();
        let begin = |header: &[u8]| {
            named_keyspaces = keyspaces_in_base(header)?;
            BaseInstall::new(&config, Some(&temporary), env.clone(), header)
        };
        let Replayed { replay, damaged_bases, .. } = self.replayer.run(begin, keyring, &mut progress).await?;
        Ok(PointSnapshot {
            reader: HashedSnapshot::new(replay.snapshot()?),
            damaged_bases,
            named_keyspaces,
            replay,
            _scratch: scratch,
        })
    }
}

impl PointSnapshot {
    /// The snapshot's revision.
    pub fn revision(&self) -> quorate_node::core::Revision {
        self.replay.revision()
    }

    /// As [`RestoredCluster::damaged_bases`](super::RestoredCluster::damaged_bases).
    pub fn damaged_bases(&self) -> &[String] {
        &self.damaged_bases
    }

    /// If this is a cluster's default keyspace, the named keyspaces that existed beside it at its base. The snapshot does
    /// not hold their data.
    pub fn named_keyspaces(&self) -> &[String] {
        &self.named_keyspaces
    }

    /// The bytes that have not been returned yet.
    pub fn remaining_bytes(&self) -> u64 {
        self.reader.remaining_bytes() + if self.reader.has_ended() { 0 } else { Sha256::BYTES as u64 }
    }

    /// The next chunk, or `None` at the end.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        Ok(self.reader.next().await?)
    }
}
