//! The files of named keyspaces. Replica `N` has its engine in `keyspaces/N/`, and its log is group `N` of the WAL.
//!
//! `keyspaces/N.replica` exists from before either is written. Renaming it to `N.deleted` commits to their deletion.

use crate::common::config::Config;
use crate::common::error::{Context, Error};
use crate::data_dir::replicas::{KEYSPACES_DIR, LIVE, UNENCRYPTED, ids_with_marker};
use crate::data_dir::text_file::{remove_file, write_text};
use crate::env::Env;
use quorate_wal::Wal;
use std::collections::BTreeSet;
use std::path::PathBuf;

const DELETED: &str = "deleted";
/// What [`write_text`] leaves if it is interrupted.
const INCOMPLETE: &str = "new";

/// Every method blocks on the disk.
pub(crate) struct ReplicaFiles<'a> {
    dir: PathBuf,
    env: &'a dyn Env,
}

/// Whether the data directory holds a replica of a named keyspace.
pub(crate) fn has_replicas(config: &Config, env: &dyn Env) -> Result<bool, Error> {
    Ok(!ReplicaFiles::new(config, env).list()?.is_empty())
}

/// The IDs of the named keyspaces' replicas that have files in the data directory.
pub(crate) fn stored_replica_ids(config: &Config, env: &dyn Env) -> Result<BTreeSet<u32>, Error> {
    ReplicaFiles::new(config, env).list()
}

impl<'a> ReplicaFiles<'a> {
    pub fn new(config: &Config, env: &'a dyn Env) -> Self {
        Self { dir: config.data_dir.join(KEYSPACES_DIR), env }
    }

    pub fn engine_dir(&self, id: u32) -> PathBuf {
        self.dir.join(id.to_string())
    }

    fn marker(&self, id: u32, extension: &str) -> PathBuf {
        self.engine_dir(id).with_extension(extension)
    }

    /// The replicas that exist.
    pub fn list(&self) -> Result<BTreeSet<u32>, Error> {
        self.with_marker(LIVE)
    }

    fn with_marker(&self, extension: &str) -> Result<BTreeSet<u32>, Error> {
        ids_with_marker(&self.dir, extension, self.env)
    }

    /// The marker holds the keyspace's name, for operators.
    pub fn create(&self, id: u32, keyspace: &str) -> Result<(), Error> {
        let disk = self.env.disk();
        disk.create_dir_all(&self.dir).context(self.dir.display())?;
        write_text(disk.as_ref(), &self.dir, &self.marker(id, LIVE), &format!("{keyspace}\n"))
    }

    /// Deletes a replica that has stopped.
    pub fn delete(&self, id: u32, wal: &Wal) -> Result<(), Error> {
        let disk = self.env.disk();
        let marker = self.marker(id, LIVE);
        let renamed = disk.rename(&marker, &self.marker(id, DELETED)).and_then(|()| disk.sync_dir(&self.dir));
        renamed.context(marker.display())?;
        self.finish_deletion(id, wal)
    }

    /// Completes the deletions, and undoes the creations, that a crash or an error interrupted.
    pub fn finish_deletions(&self, wal: &Wal) -> Result<(), Error> {
        for id in self.with_marker(INCOMPLETE)? {
            remove_file(self.env.disk().as_ref(), &self.dir, &self.marker(id, INCOMPLETE))?;
        }
        self.with_marker(DELETED)?.into_iter().try_for_each(|id| self.finish_deletion(id, wal))
    }

    fn finish_deletion(&self, id: u32, wal: &Wal) -> Result<(), Error> {
        wal.remove_group(id)?;
        let dir = self.engine_dir(id);
        self.env.remove_engine_dir(&dir).context(dir.display())?;
        if self.with_marker(UNENCRYPTED)?.contains(&id) {
            remove_file(self.env.disk().as_ref(), &self.dir, &self.marker(id, UNENCRYPTED))?;
        }
        remove_file(self.env.disk().as_ref(), &self.dir, &self.marker(id, DELETED))
    }
}
