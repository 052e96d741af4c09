//! The interface to an embedded storage engine: an ordered byte map with atomic batches and an explicit flush.
//!
//! Engines know nothing of groups, user keys or revisions. They need no snapshot isolation, because a record
//! never changes its meaning.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "engines manage their own files")]

mod batch;
pub(crate) mod bulk;
mod encrypted;
mod lookup;
mod memory;
#[cfg(feature = "redb")]
mod overlay;
mod panic_guard;
#[cfg(feature = "redb")]
mod redb;
#[cfg(feature = "sled")]
mod sled;
mod space;

pub use self::batch::Batch;
pub use self::encrypted::{EncryptedEngine, RowCipher};
pub(crate) use self::encrypted::{plain_name, stored_name, stored_order};
pub(crate) use self::lookup::get_each;
pub use self::memory::MemoryEngine;
pub use self::panic_guard::is_panic_guarded;
#[cfg(feature = "redb")]
pub use self::redb::RedbEngine;
#[cfg(feature = "sled")]
pub use self::sled::SledEngine;

use crate::EngineError;
use bytes::Bytes;
use panic_guard::PanicGuard;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const REDB_FILE: &str = "engine.redb";
const SLED_DIR: &str = "engine.sled";

/// The subdirectory in which a replacement engine is built.
const REPLACEMENT_DIR: &str = "rebuild";

/// The smallest disk reserve: 1.5 times the margin at which engines reject writes.
const RESERVE_BYTES_MIN: u64 = space::MARGIN_BYTES / 2 * 3;

/// A callback that receives each row's key and value.
pub type Visit<'a, T> = &'a mut dyn FnMut(&[u8], &[u8]) -> T;

/// A callback that receives the work done so far and the total, which may be an estimate.
pub type ProgressFn<'a> = &'a mut dyn FnMut(u64, u64);

/// An ordered byte map. Values are up to about 1.6 MiB.
pub trait Engine: Send + Sync {
    /// `redb`, `sled` or `memory`.
    fn name(&self) -> &'static str;

    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Visits the rows in `from..until` in order, until `visit` breaks. `visit` must not call the engine. Concurrent
    /// writes may or may not be seen.
    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError>;

    /// Writes `batch` atomically. It is visible on return, and durable after [`Engine::flush`].
    ///
    /// Fails harmlessly with [`EngineError::NoSpace`] if the disk is nearly full. After any other error from this
    /// method or from [`Engine::flush`], the engine must be reopened.
    fn write(&self, batch: &Batch) -> Result<(), EngineError>;

    /// Makes all earlier writes durable.
    fn flush(&self) -> Result<(), EngineError>;

    /// Returns the size of the engine's files and of the rows in them.
    fn usage(&self) -> Result<EngineUsage, EngineError>;

    /// Returns the size and free space of the engine's file system, or `None` if it has no files.
    fn disk(&self) -> Result<Option<DiskSpace>, EngineError> {
        Ok(None)
    }

    /// Defragments the engine's files. Reads continue, and writes stall only briefly. Reports progress in bytes of
    /// rows, if known. Fails harmlessly with [`EngineError::NoSpace`] if there is too little free disk space.
    fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError>;

    /// Performs one short step of a defragmentation, and starts one if none is running. Returns whether more steps
    /// remain. Gives up harmlessly with [`EngineError::NoSpace`] if the disk runs low. An engine that wraps another
    /// must forward this.
    fn compact_step(&self) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Releases as much file space as possible right away, for use when the disk is nearly full. Briefly stalls writes
    /// and possibly reads. Fails harmlessly with [`EngineError::NoSpace`] if there is no space to write at all.
    fn trim(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// The cipher of an [`EncryptedEngine`]. An engine that wraps another must forward this.
    fn cipher(&self) -> Option<&dyn RowCipher> {
        None
    }
}

/// An engine's disk usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineUsage {
    /// Disk space allocated to the files.
    pub file_bytes: u64,
    /// The size of all keys and values, without engine overhead. Can exceed `file_bytes` if the engine compresses or
    /// has unflushed writes.
    pub used_bytes: u64,
}

impl EngineUsage {
    /// The part of `file_bytes` that holds rows.
    pub fn in_use_bytes(&self) -> u64 {
        self.used_bytes.min(self.file_bytes)
    }
}

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The total capacity.
    pub total_bytes: u64,
    /// The space available to this process.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// The space to keep free for deletes, compaction, restarts, and the WAL if it shares the disk. Even on tiny disks
    /// it exceeds the engine's own margin, so that the NOSPACE alarm is raised before the engine rejects writes.
    pub fn reserve_bytes(self) -> u64 {
        (self.total_bytes / 8).clamp(64 << 20, 256 << 20).min(self.total_bytes / 4).max(RESERVE_BYTES_MIN)
    }

    /// The free space beyond the [reserve](Self::reserve_bytes).
    pub fn spare_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes())
    }
}

/// The available engines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EngineKind {
    /// `redb`: bounded memory, stable format.
    #[default]
    Redb,
    /// `sled`: verifies everything that it reads.
    Sled,
    /// In memory, for tests.
    Memory,
}

impl EngineKind {
    /// All engines.
    pub const ALL: [Self; 3] = [Self::Redb, Self::Sled, Self::Memory];

    /// The name used in flags and configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Redb => "redb",
            Self::Sled => "sled",
            Self::Memory => "memory",
        }
    }

    /// The file or directory that the engine creates in `dir`, or `None` for the memory engine.
    pub fn path(self, dir: &Path) -> Option<PathBuf> {
        match self {
            Self::Redb => Some(dir.join(REDB_FILE)),
            Self::Sled => Some(dir.join(SLED_DIR)),
            Self::Memory => None,
        }
    }

    /// Whether this build has the engine. Each one on disk is a Cargo feature.
    pub fn is_available(self) -> bool {
        match self {
            Self::Redb => cfg!(feature = "redb"),
            Self::Sled => cfg!(feature = "sled"),
            Self::Memory => true,
        }
    }

    /// Parses an engine name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// Options for opening an engine.
#[derive(Clone, Copy, Debug)]
pub struct EngineConfig {
    /// The size of the engine's own page cache.
    pub cache_bytes: usize,
    /// A redb file up to this size is fully verified on open, and rejected with [`EngineError::Corrupt`] if any page is
    /// corrupt. In a larger file, corruption is detected when a read reaches it, and the rest stays readable. sled
    /// verifies everything that it reads.
    pub check_bytes_max: u64,
}

impl EngineConfig {
    /// Sets the cache size and disables verification on open.
    pub const fn with_cache(cache_bytes: usize) -> Self {
        Self { cache_bytes, check_bytes_max: 0 }
    }
}

impl Default for EngineConfig {
    fn default() -> Self {
        Self::with_cache(256 << 20)
    }
}

/// Opens the engine `kind` in the existing directory `dir`, creating its files if needed. If corrupt files make the
/// engine panic, the call returns [`EngineError::Corrupt`] instead, provided that panics unwind.
pub fn open_engine(kind: EngineKind, dir: &Path, config: EngineConfig) -> Result<Arc<dyn Engine>, EngineError> {
    let path = kind.path(dir);
    Ok(match kind {
        #[cfg(feature = "redb")]
        EngineKind::Redb => Arc::new(PanicGuard::open(path, || RedbEngine::open(dir, config))?),
        #[cfg(feature = "sled")]
        EngineKind::Sled => Arc::new(PanicGuard::open(path, || SledEngine::open(dir, config))?),
        EngineKind::Memory => Arc::new(MemoryEngine::default()),
        #[cfg(not(all(feature = "redb", feature = "sled")))]
        missing => {
            return Err(EngineError::Format {
                path: dir.into(),
                found: format!("this build has no {}", missing.name()),
            });
        }
    })
}

/// Creates an empty directory in which to build a replacement for the engine in `dir`, and returns its path. Removes
/// anything left by an earlier attempt.
///
/// # Errors
/// Fails on file system errors.
pub fn begin_replacement(dir: &Path) -> io::Result<PathBuf> {
    let new = dir.join(REPLACEMENT_DIR);
    remove_replacement(dir)?;
    private_dir().create(&new)?;
    Ok(new)
}

/// Durably replaces the engine in `dir` with the one built after [`begin_replacement`], which must be closed. A crash
/// before the swap completes leaves the old engine or none. Calling this again resumes the swap, or does nothing if it
/// is complete.
///
/// # Errors
/// Fails on file system errors.
pub fn finish_replacement(kind: EngineKind, dir: &Path) -> io::Result<()> {
    let new = dir.join(REPLACEMENT_DIR);
    let (Some(from), Some(to)) = (kind.path(&new), kind.path(dir)) else { return Ok(()) };
    if from.try_exists()? {
        sync_dir(&new)?;
        match std::fs::rename(&to, new.join("old")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        std::fs::rename(from, to)?;
    }
    sync_dir(dir)?;
    remove_replacement(dir)
}

/// Creates directories that are accessible only to their owner.
fn private_dir() -> std::fs::DirBuilder {
    let mut builder = std::fs::DirBuilder::new();
    builder.mode(0o700);
    builder
}

/// Makes the directory entries of `dir` durable.
fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn remove_replacement(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir.join(REPLACEMENT_DIR)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Opens the engine `kind` in `dir` without modifying its files, not even for crash recovery. No other process may have
/// it open. Also returns any corruption that the engine detects while opening.
///
/// sled has no read-only mode, so it opens a copy under `scratch`, which is deleted when the engine is dropped.
pub fn open_for_check(
    kind: EngineKind,
    dir: &Path,
    scratch: &Path,
) -> Result<(Arc<dyn Engine>, Option<EngineError>), EngineError> {
    let path = kind.path(dir);
    Ok(match kind {
        #[cfg(feature = "redb")]
        EngineKind::Redb => {
            let mut corruption = None;
            let open = || {
                let (engine, found) = RedbEngine::open_for_check(dir)?;
                corruption = found;
                Ok(engine)
            };
            (Arc::new(PanicGuard::open(path, open)?), corruption)
        }
        #[cfg(feature = "sled")]
        EngineKind::Sled => (Arc::new(PanicGuard::open(path, || SledEngine::open_copy(dir, scratch))?), None),
        EngineKind::Memory => (Arc::new(MemoryEngine::default()), None),
        #[cfg(not(all(feature = "redb", feature = "sled")))]
        missing => {
            return Err(EngineError::Format {
                path: dir.into(),
                found: format!("this build has no {}", missing.name()),
            });
        }
    })
}
