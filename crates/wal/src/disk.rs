//! The file system abstraction. It is synchronous because the log's tasks do their IO inline, and object safe so that
//! the simulation can substitute its own disk.
//!
//! File content is durable after [`DiskFile::sync_data`]. A create, rename or remove is durable after
//! [`Disk::sync_dir`]. Until then, a power loss may leave either the old or the new state.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "`OsDisk` is the real disk")]

use crate::descriptors::with_reserve;
use std::fs::{File, OpenOptions};
use std::future::Future;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

/// A future that models the latency of a sync on a simulated disk.
pub type SyncTime = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A file system.
pub trait Disk: Send + Sync {
    /// Durably creates the directory and any missing parents, accessible only to their owner.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Names (not paths) of the regular files in `dir`, in ascending order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file read-only.
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates and opens an empty file, accessible only to its owner. Fails with `AlreadyExists` if the path exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file within one directory, replacing `to` if it exists. Open handles stay valid.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file; open handles stay valid.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the entries of `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// The simulated latency of the next sync. The caller awaits it between its write and the sync, so that other tasks
    /// can run and the power can fail in that window. Real disks return `None`.
    fn sync_time(&self) -> Option<SyncTime> {
        None
    }
}

/// An open file. Offsets and lengths are in bytes.
pub trait DiskFile: Send + Sync {
    /// Reads into `buf` at `offset` and returns the byte count, which is short only at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
    /// Writes all of `bytes`, extending the file if needed. Not durable until synced.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes all previous writes and the file length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// The length of the file.
    fn len(&self) -> io::Result<u64>;
    /// Truncates or zero-extends the file to `len`. Not durable until synced.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Whether `path` is known to name another file than this one, or none. Writes to a file that was deleted or
    /// replaced keep succeeding, but the next process will not find them.
    fn is_gone_from(&self, _path: &Path) -> bool {
        false
    }
}

/// The operating system's file system: `pread`, `pwrite`, `fdatasync`.
#[derive(Debug, Default, Clone, Copy)]
pub struct OsDisk;

impl Disk for OsDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
        }
        // Create and sync each level from the top down, so that a power loss cannot drop the tree.
        let parent = dir.parent().filter(|parent| !parent.is_empty()).unwrap_or(Path::new("."));
        self.create_dir_all(parent)?;
        // The directory will hold user data and password hashes.
        match std::fs::DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => self.sync_dir(parent),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_reserve(|| std::fs::read_dir(dir))? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                // The log's own names are UTF-8, so a lossy conversion is enough to report a foreign file.
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OsFile(with_reserve(|| OpenOptions::new().read(true).write(true).open(path))?)))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OsFile(with_reserve(|| File::open(path))?)))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OsFile(with_reserve(|| {
            OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
        })?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        // Closing the directory inside lets the reserve take its descriptor back. Only the open can be retried.
        with_reserve(|| File::open(dir)?.sync_all())
    }
}

struct OsFile(File);

impl DiskFile for OsFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.0.read_at(&mut buf[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn is_gone_from(&self, path: &Path) -> bool {
        match std::fs::metadata(path) {
            Ok(named) => self.0.metadata().is_ok_and(|open| (open.dev(), open.ino()) != (named.dev(), named.ino())),
            // Other errors, such as a changed permission, say nothing about the file.
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        }
    }
}
