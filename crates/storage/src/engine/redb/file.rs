//! The database file, which is synced in small parts.
//!
//! A transaction can dirty tens of megabytes of scattered pages. One fsync for all of them fills the disk's queue, and
//! the WAL's fsync, which clients wait for, would be stuck behind it for hundreds of milliseconds. Each part is
//! synced in the background while the next one is written, so that the disk and the processor work at the same time.

use crate::low_priority::{sync_bytes_max, yield_if_due};
use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{BackendError, Builder, Database, DatabaseError, StorageBackend};
use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};

/// Bytes of scattered pages per fsync.
pub(super) const SYNC_BYTES: usize = 2 << 20;

thread_local! {
    /// Readers write pages too, to make room in the cache. They must not wait for an fsync.
    static UNSYNCED_BYTES_MAX: Cell<usize> = const { Cell::new(usize::MAX) };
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
    builder.create_with_backend(PacedFile::new(FileBackend::new(file)))
}

/// Runs a write transaction, with an fsync for every `sync_bytes` at most.
pub(super) fn write<T>(sync_bytes: usize, transaction: impl FnOnce() -> T) -> T {
    UNSYNCED_BYTES_MAX.set(sync_bytes.min(sync_bytes_max()));
    let result = transaction();
    UNSYNCED_BYTES_MAX.set(usize::MAX);
    result
}

#[derive(Debug)]
struct PacedFile<B> {
    file: Arc<B>,
    unsynced_bytes: AtomicUsize,
    syncs: Mutex<Syncs>,
}

/// Linux reports a failed write-back only once. Fsyncs therefore never overlap, and none succeeds after a failure.
#[derive(Debug, Default)]
struct Syncs {
    background: Option<JoinHandle<Result<(), BackendError>>>,
    has_failed: bool,
}

impl Syncs {
    /// Waits for the background fsync. Fails if that one or any before it has failed.
    fn wait(&mut self) -> Result<(), BackendError> {
        if self.has_failed {
            return Err(io::Error::other("an earlier fsync failed").into());
        }
        let Some(background) = self.background.take() else { return Ok(()) };
        self.record(background.join().unwrap_or_else(|_| Err(io::Error::other("an fsync panicked").into())))
    }

    fn record(&mut self, outcome: Result<(), BackendError>) -> Result<(), BackendError> {
        outcome.inspect_err(|_| self.has_failed = true)
    }
}

impl<B: StorageBackend> PacedFile<B> {
    fn new(file: B) -> Self {
        Self { file: Arc::new(file), unsynced_bytes: AtomicUsize::new(0), syncs: Mutex::default() }
    }

    fn sync_in_background(&self) -> Result<(), BackendError> {
        let mut syncs = self.syncs.lock();
        syncs.wait()?;
        self.unsynced_bytes.store(0, Relaxed);
        let file = self.file.clone();
        syncs.background = thread::Builder::new().name("quorate-sync".into()).spawn(move || file.sync_data()).ok();
        // The process may be at its limit of threads.
        if syncs.background.is_none() { syncs.record(self.file.sync_data()) } else { Ok(()) }
    }
}

impl<B: StorageBackend> StorageBackend for PacedFile<B> {
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.unsynced_bytes.load(Relaxed) >= UNSYNCED_BYTES_MAX.get() {
            self.sync_in_background()?;
        }
        yield_if_due();
        self.unsynced_bytes.fetch_add(data.len(), Relaxed);
        self.file.write(offset, data)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut syncs = self.syncs.lock();
        syncs.wait()?;
        self.unsynced_bytes.store(0, Relaxed);
        syncs.record(self.file.sync_data())
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn close(&self) -> Result<(), BackendError> {
        let synced = self.syncs.lock().wait();
        self.file.close().and(synced)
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
    use crate::low_priority::{SMALL_SYNC_BYTES, with_low_priority};

    /// Counts fsyncs, and fails the third.
    #[derive(Debug, Default)]
    struct Disk(AtomicUsize);

    impl StorageBackend for Disk {
        fn sync_data(&self) -> Result<(), BackendError> {
            if self.0.fetch_add(1, Relaxed) == 2 { Err(io::Error::other("lost pages").into()) } else { Ok(()) }
        }

        fn write(&self, _: u64, _: &[u8]) -> Result<(), BackendError> {
            Ok(())
        }

        fn len(&self) -> Result<u64, BackendError> {
            unreachable!()
        }

        fn read(&self, _: u64, _: &mut [u8]) -> Result<(), BackendError> {
            unreachable!()
        }

        fn set_len(&self, _: u64) -> Result<(), BackendError> {
            unreachable!()
        }
    }

    #[test]
    fn only_the_writer_syncs_early_and_a_failure_is_permanent() {
        let file = PacedFile::new(Disk::default());
        let write_halves = |count| (0..count).try_for_each(|_| file.write(0, &vec![0; SYNC_BYTES / 2]));
        write_halves(8).unwrap();
        assert_eq!(file.file.0.load(Relaxed), 0);
        write(SYNC_BYTES, || write_halves(4)).unwrap();
        file.syncs.lock().wait().unwrap();
        assert_eq!(file.file.0.load(Relaxed), 2);
        // The third fails in the background, and the disk would report the fourth as a success.
        write(SYNC_BYTES, || write_halves(1)).unwrap();
        assert_eq!(io::Error::from(file.sync_data().unwrap_err()).to_string(), "lost pages");
        assert!(file.sync_data().is_err());
    }

    #[test]
    fn small_syncs_last_only_as_long_as_their_work() {
        let file = PacedFile::new(Disk::default());
        let write_three_parts = || {
            write(SYNC_BYTES, || (0..3).try_for_each(|_| file.write(0, &vec![0; SMALL_SYNC_BYTES]))).unwrap();
            file.syncs.lock().wait().unwrap();
            file.file.0.swap(0, Relaxed)
        };
        assert_eq!(with_low_priority(write_three_parts), 2);
        assert_eq!(write_three_parts(), 0);
    }
}
