//! The replicas that a data directory holds, for everything that works on it while Raft is not running.
//!
//! Each has a group in the shared WAL and an engine. The default keyspace's is group 0, with its engine in the data
//! directory itself. Replica `N` of a named keyspace is group `N`, with its engine in `keyspaces/N/` and the keyspace's
//! name in `keyspaces/N.replica`. The list needs neither the catalog nor any engine, which may be corrupt.

use crate::common::config::Config;
use crate::common::error::{Context, Error};
use crate::common::ids::ReplicaId;
use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::error::DataDirError;
use crate::data_dir::text_file::read_text;
use crate::env::Env;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// The folder of a data directory that holds the replicas of named keyspaces.
pub const KEYSPACES_DIR: &str = "keyspaces";

/// The extension of the marker that every replica of a named keyspace has.
pub(crate) const LIVE: &str = "replica";

/// Marks an engine that could not be read when the directory was encrypted, and that is therefore still plaintext.
pub(crate) const UNENCRYPTED: &str = "unencrypted";

/// Replaces [`UNENCRYPTED`] once an encrypted copy of that engine is complete, until the copy has been swapped in.
pub(crate) const ENCRYPTING: &str = "encrypting";

/// The files of one replica.
pub(crate) struct StoredReplica {
    /// Its group in the WAL.
    pub id: ReplicaId,
    pub keyspace: String,
    pub engine_dir: PathBuf,
}

/// Lists the default keyspace's replica, and then the others from oldest to newest. Blocks on the disk.
pub(crate) fn stored_replicas(data_dir: &Path, env: &dyn Env) -> Result<Vec<StoredReplica>, Error> {
    let default =
        StoredReplica { id: ReplicaId::DEFAULT, keyspace: DEFAULT_KEYSPACE.into(), engine_dir: data_dir.into() };
    let mut replicas = vec![default];
    let dir = data_dir.join(KEYSPACES_DIR);
    for id in ids_with_marker(&dir, LIVE, env)? {
        let engine_dir = dir.join(id.to_string());
        let marker = read_text(env.disk().as_ref(), &engine_dir.with_extension(LIVE))?.unwrap_or_default();
        let keyspace = marker.lines().next().unwrap_or_default().to_owned();
        replicas.push(StoredReplica { id: ReplicaId::new(id), keyspace, engine_dir });
    }
    Ok(replicas)
}

/// The IDs that have a file `ID.extension` in `dir`, which need not exist.
pub(crate) fn ids_with_marker(dir: &Path, extension: &str, env: &dyn Env) -> Result<BTreeSet<u32>, Error> {
    let names = match env.disk().list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.context(dir.display())?,
    };
    let id = |name: &String| name.split_once('.').filter(|(_, rest)| *rest == extension)?.0.parse().ok();
    Ok(names.iter().filter_map(id).collect())
}

impl StoredReplica {
    /// The member's configuration, with this replica's engine in place of the default keyspace's.
    pub fn config(&self, member: &Config) -> Config {
        Config { data_dir: self.engine_dir.clone(), ..member.clone() }
    }

    /// A replica gets its directory when it first starts, so a crash can leave it without one.
    pub fn has_engine_dir(&self, env: &dyn Env) -> bool {
        !env.disk().list(&self.engine_dir).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// The path of a marker. Only the replicas of named keyspaces have any.
    pub fn marker(&self, extension: &str) -> PathBuf {
        debug_assert!(self.id.kind().has_own_directory(), "the marker would be outside the data directory");
        self.engine_dir.with_extension(extension)
    }

    pub fn has_marker(&self, extension: &str, env: &dyn Env) -> Result<bool, Error> {
        Ok(self.id.kind().has_own_directory() && read_text(env.disk().as_ref(), &self.marker(extension))?.is_some())
    }

    /// The ciphers that open its engine, given those of the directory.
    pub fn engine_ciphers<'a>(
        &self,
        ciphers: Option<&'a Ciphers>,
        env: &dyn Env,
    ) -> Result<Option<&'a Ciphers>, Error> {
        if self.has_marker(ENCRYPTING, env)? {
            return Err(DataDirError::ReplicaEncryptionInterrupted {
                dir: self.engine_dir.clone(),
                keyspace: self.keyspace.clone(),
            }
            .into());
        }
        Ok(if self.has_marker(UNENCRYPTED, env)? { None } else { ciphers })
    }
}
