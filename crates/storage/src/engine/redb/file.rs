//! The database file, which is synced in small parts.
//!
//! A transaction can dirty tens of megabytes of scattered pages. One fsync for all of them fills the disk's queue, and
//! the WAL's fsync, which clients wait for, would be stuck behind it for hundreds of milliseconds.

use redb::backends::FileBackend;
use redb::{BackendError, Builder, Database, DatabaseError, StorageBackend};
use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// Bytes written per fsync.
const SYNC_BYTES: usize = 2 << 20;

thread_local! {
    /// Readers write pages too, to make room in the cache. They must not wait for an fsync.
    static IS_WRITER: Cell<bool> = const { Cell::new(false) };
}

/// Opens an existing database.
pub(super) fn open(builder: &Builder, path: &Path) -> Result<Database, DatabaseError> {
    open_in(builder, open_file(path)?)
}

pub(super) fn open_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}

/// As [`open`], with the result of [`open_file`].
pub(super) fn open_in(builder: &Builder, file: File) -> Result<Database, DatabaseError> {
    // redb would take a file that has lost its contents for a new database.
    if file.metadata()?.len() == 0 {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the database file is empty").into());
    }
    builder.create_with_backend(PacedFile::new(FileBackend::new(file)?))
}

/// Runs a write transaction.
pub(super) fn write<T>(transaction: impl FnOnce() -> T) -> T {
    IS_WRITER.set(true);
    let result = transaction();
    IS_WRITER.set(false);
    result
}

#[derive(Debug)]
struct PacedFile<B> {
    file: B,
    unsynced_bytes: AtomicUsize,
    /// Linux reports a failed write-back only once, so no later fsync may claim success.
    has_failed: AtomicBool,
}

impl<B> PacedFile<B> {
    fn new(file: B) -> Self {
        Self { file, unsynced_bytes: AtomicUsize::new(0), has_failed: AtomicBool::new(false) }
    }
}

impl<B: StorageBackend> StorageBackend for PacedFile<B> {
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.unsynced_bytes.load(Relaxed) >= SYNC_BYTES && IS_WRITER.get() {
            self.sync_data()?;
        }
        self.unsynced_bytes.fetch_add(data.len(), Relaxed);
        self.file.write(offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.has_failed.load(Relaxed) {
            return Err(io::Error::other("an earlier fsync failed"));
        }
        self.unsynced_bytes.store(0, Relaxed);
        self.file.sync_data().inspect_err(|_| self.has_failed.store(true, Relaxed))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts fsyncs, and fails the third.
    #[derive(Debug, Default)]
    struct Disk(AtomicUsize);

    impl StorageBackend for Disk {
        fn sync_data(&self) -> io::Result<()> {
            if self.0.fetch_add(1, Relaxed) == 2 { Err(io::Error::other("lost pages")) } else { Ok(()) }
        }

        fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn len(&self) -> io::Result<u64> {
            unreachable!()
        }

        fn read(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
            unreachable!()
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
    }

    #[test]
    fn only_the_writer_syncs_early_and_a_failure_is_permanent() {
        let file = PacedFile::new(Disk::default());
        let write_halves = |count| (0..count).try_for_each(|_| file.write(0, &vec![0; SYNC_BYTES / 2]));
        write_halves(8).unwrap();
        assert_eq!(file.file.0.load(Relaxed), 0);
        write(|| write_halves(4)).unwrap();
        assert_eq!(file.file.0.load(Relaxed), 2);
        assert!(write(|| write_halves(1)).is_err());
        assert!(file.sync_data().is_err());
    }
}
