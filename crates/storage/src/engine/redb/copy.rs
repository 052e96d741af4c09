//! Builds a compact copy of a redb file while the original keeps serving reads and writes.
//!
//! Rows are copied in key order. Concurrent writes to keys that were already copied are mirrored to the copy, and the
//! copy picks up the others when it reaches them.

use super::table::{Layout, apply};
use super::{builder, engine_error, file, open_error};
use crate::EngineError;
use crate::engine::{Batch, EngineConfig};
use redb::{Database, Durability};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The copy is only written, so a small page cache is enough. The original keeps its own.
const CACHE_BYTES: usize = 16 << 20;

pub(super) struct FileCopy {
    path: PathBuf,
    database: Database,
    /// The same as the original's.
    pub layout: Layout,
    /// The last key copied. Writes up to this key must be mirrored.
    copied: Option<Vec<u8>>,
    /// The first failed mirror write, which makes the copy unusable.
    failure: Option<EngineError>,
    /// Bytes appended since the last fsync.
    pub unsynced_bytes: usize,
}

impl FileCopy {
    /// Creates an empty database at `path`, replacing any existing file.
    pub fn create(path: PathBuf, layout: Layout) -> Result<Self, EngineError> {
        remove(&path)?;
        // redb would create a file that other users can read.
        let created = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        created.map_err(|source| EngineError::Io { path: path.clone(), source })?;
        let config = EngineConfig::with_cache(CACHE_BYTES);
        let database = builder(config).create(&path).map_err(|error| open_error(&path, error))?;
        let copy = Self { path, database, layout, copied: None, failure: None, unsynced_bytes: 0 };
        // Create the tables, so that they exist even if no rows are copied.
        copy.apply(Durability::Immediate, &Batch::default(), |_| true)?;
        Ok(copy)
    }

    /// The last key copied.
    pub fn copied(&self) -> Option<&[u8]> {
        self.copied.as_deref()
    }

    /// Appends the next rows in key order.
    pub fn append(&mut self, rows: &Batch, durability: Durability) -> Result<(), EngineError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        self.apply(durability, rows, |_| true)?;
        if let Some((last, _)) = rows.operations().last() {
            self.copied = Some(last.to_vec());
        }
        Ok(())
    }

    /// Repeats a write to the original. That write succeeded, so a failure here is reported by the next `append`.
    pub fn mirror(&mut self, batch: &Batch) {
        let (Some(copied), None) = (&self.copied, &self.failure) else { return };
        self.failure = self.apply(Durability::None, batch, |key| key <= copied.as_slice()).err();
    }

    /// Makes the copy durable and reopens it with the engine's full cache.
    pub fn finish(mut self, config: EngineConfig) -> Result<(PathBuf, Database), EngineError> {
        self.append(&Batch::default(), Durability::Immediate)?;
        let Self { path, database, .. } = self;
        drop(database);
        let database = file::open(&builder(config), &path).map_err(|error| open_error(&path, error))?;
        Ok((path, database))
    }

    fn apply(
        &self,
        durability: Durability,
        batch: &Batch,
        includes: impl Fn(&[u8]) -> bool,
    ) -> Result<(), EngineError> {
        let operations = batch.operations().filter(|(key, _)| includes(key));
        apply(&self.database, durability, self.layout, operations).map_err(|error| engine_error(&self.path, error))
    }
}

/// Removes an abandoned copy, if any.
pub(super) fn remove(path: &Path) -> Result<(), EngineError> {
    match fs::remove_file(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(source) => Err(EngineError::Io { path: path.to_path_buf(), source }),
    }
}
