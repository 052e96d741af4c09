//! The `redb` engine: one table of rows in one file.
//!
//! Writes commit without an fsync. A flush is an empty durable commit with quick repair enabled, so that opening after
//! a crash does not scan the whole file.
//!
//! redb verifies its pages only on request, and then all of them ([`EngineConfig::check_bytes_max`]). Otherwise, row
//! checksums detect corrupt content, and the index and table digests detect missing or stale rows.

mod copy;
mod file;
mod table;

use self::copy::FileCopy;
use self::table::{Layout, Rows, apply};
use super::overlay::Overlay;
use super::space::Space;
use super::{Batch, DiskSpace, Engine, EngineConfig, EngineUsage, ProgressFn, REDB_FILE, Visit};
use crate::EngineError;
use bytes::Bytes;
use parking_lot::{MappedRwLockReadGuard, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{
    Builder, CompactionError, CompactionMode, Database, DatabaseError, Durability, ReadableDatabase, ReadableTable,
    StorageBackend, TableError, TableHandle,
};
use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The temporary name of a new or defragmented file until it is complete.
const COPY_NAME: &str = "engine.redb.new";

/// Defragmentation is skipped if rows fill more than this share of the file. Pages are never completely full, so a new
/// file would be barely smaller.
const COMPACT_USED_SHARE_MAX: f64 = 0.7;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// A check reads everything once, so a small cache is enough.
const CHECK_CONFIG: EngineConfig = EngineConfig::with_cache(64 << 20);
/// Bytes of rows per copied chunk. Writes wait while a chunk is copied.
const COPY_BYTES: usize = 1 << 20;
/// Bytes per fsync of a copy or a snapshot. A larger fsync delays those of the WAL.
const BULK_SYNC_BYTES: usize = 8 << 20;

/// How long a flush waits for a read that began before its commit, in milliseconds. That only makes later reads faster.
const READ_WAIT_MILLIS_MAX: u32 = 20;

/// The default engine.
pub struct RedbEngine {
    path: PathBuf,
    config: EngineConfig,
    /// A read transaction that all reads share until the next write, because opening one costs more than a lookup. Use
    /// it only while holding `database`. Declared first, so that it ends before the database closes.
    rows: Mutex<Option<Arc<Rows>>>,
    /// Write-locked only to reopen or replace the file. `None` if reopening failed.
    database: RwLock<Option<Database>>,
    /// The copy that a defragmentation is building. Every write holds this lock, so the copy misses none. Lock it
    /// before `database`.
    copy: Mutex<Option<FileCopy>>,
    /// Changes before the first write that splits a record.
    layout: Mutex<Layout>,
    /// Serializes compactions.
    compacting: Mutex<()>,
    /// The directory, if the file was renamed and that still needs an fsync.
    rename_unsynced: Mutex<Option<fs::File>>,
    /// `None` if the backend is not a file.
    space: Option<Space>,
}

impl RedbEngine {
    /// Opens `engine.redb` in `dir`, or creates it.
    pub fn open(dir: &Path, config: EngineConfig) -> Result<Self, EngineError> {
        let path = dir.join(REDB_FILE);
        copy::remove(&dir.join(COPY_NAME))?;
        let database = match fs::symlink_metadata(&path) {
            Ok(_) => {
                let len = path.metadata().ok().map(|file| file.len());
                file::open(&verifying_builder(config, len), &path).map_err(|error| open_error(&path, error))?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Rename the file only once it is complete. redb cannot open one whose creation was cut off by power
                // loss.
                let (new, database) = FileCopy::create(dir.join(COPY_NAME), Layout::Whole)?.finish(config)?;
                fs::rename(&new, &path).map_err(|source| EngineError::Io { path: new, source })?;
                sync_dir(dir)?;
                database
            }
            // Never create an empty file over one that may only be inaccessible.
            Err(source) => return Err(EngineError::Io { path, source }),
        };
        Self::start(path, config, database, Some(Space::new(dir)))
    }

    /// Opens the database in `backend`, or creates one if it is empty. Error messages use `name` as the path.
    pub fn with_backend(name: &str, backend: impl StorageBackend, config: EngineConfig) -> Result<Self, EngineError> {
        let path = PathBuf::from(name);
        let opened = verifying_builder(config, backend.len().ok()).create_with_backend(backend);
        let database = opened.map_err(|error| open_error(&path, error))?;
        Self::start(path, config, database, None)
    }

    /// Opens `engine.redb` in `dir` without writing to it. If redb finds corrupt pages, returns that error along with
    /// the engine, so that the readable rows can still be checked.
    pub(super) fn open_for_check(dir: &Path) -> Result<(Self, Option<EngineError>), EngineError> {
        let path = dir.join(REDB_FILE);
        let open = |check: bool| {
            let overlay = Overlay::open(&path).map_err(|source| EngineError::Io { path: path.clone(), source })?;
            let mut builder = builder(CHECK_CONFIG);
            let opened = builder.set_check_integrity_on_open(check).create_with_backend(overlay);
            Self::new(path.clone(), CHECK_CONFIG, opened.map_err(|error| open_error(&path, error))?, None)
        };
        match open(true) {
            Ok(engine) => Ok((engine, None)),
            Err(corruption @ EngineError::Corrupt { .. }) => match open(false) {
                Ok(engine) => Ok((engine, Some(corruption))),
                Err(_) => Err(corruption),
            },
            Err(error) => Err(error),
        }
    }

    fn new(path: PathBuf, config: EngineConfig, database: Database, space: Option<Space>) -> Result<Self, EngineError> {
        let engine = Self {
            path,
            config,
            rows: Mutex::default(),
            database: RwLock::new(Some(database)),
            copy: Mutex::default(),
            layout: Mutex::new(Layout::Whole),
            compacting: Mutex::default(),
            rename_unsynced: Mutex::default(),
            space,
        };
        if engine.has_table(table::SPLIT_MARKER)? {
            *engine.layout.lock() = Layout::Split;
        }
        Ok(engine)
    }

    fn start(
        path: PathBuf,
        config: EngineConfig,
        database: Database,
        space: Option<Space>,
    ) -> Result<Self, EngineError> {
        let engine = Self::new(path, config, database, space)?;
        if !engine.has_table(table::BYTES)? {
            engine.commit(Durability::Immediate, &Batch::default())?;
        }
        Ok(engine)
    }

    fn has_table(&self, table: impl TableHandle) -> Result<bool, EngineError> {
        let read = self.database()?.begin_read().map_err(|error| self.error(error.into()))?;
        match read.open_untyped_table(table) {
            Ok(_) => Ok(true),
            Err(TableError::TableDoesNotExist(_)) => Ok(false),
            Err(error) => Err(self.error(error.into())),
        }
    }

    fn layout(&self) -> Layout {
        *self.layout.lock()
    }

    fn database(&self) -> Result<MappedRwLockReadGuard<'_, Database>, EngineError> {
        RwLockReadGuard::try_map(self.database.read(), Option::as_ref).map_err(|_none| {
            let source = io::Error::other("the database could not be reopened");
            EngineError::Io { path: self.path.clone(), source }
        })
    }

    /// Returns the last read transaction that predates the commit.
    fn commit(&self, durability: Durability, batch: &Batch) -> Result<Weak<Rows>, EngineError> {
        let mut copy = self.copy.lock();
        let database = self.database()?;
        if batch.allows_split_records {
            *self.layout.lock() = Layout::Split;
        }
        // An open transaction would keep the write from reusing the pages that earlier ones freed.
        self.end_read();
        let sync_bytes = if batch.is_bulk { BULK_SYNC_BYTES } else { file::SYNC_BYTES };
        let result = file::write(sync_bytes, || apply(&database, durability, self.layout(), batch.operations()));
        let last_read = self.end_read();
        result.map_err(|error| self.error(error))?;
        if let Some(copy) = copy.as_mut() {
            copy.layout = self.layout();
            copy.mirror(batch);
        }
        Ok(last_read)
    }

    /// Commits a transaction that changes nothing.
    ///
    /// redb follows a durable commit that freed pages with a non-durable one. Until the next durable commit, each
    /// eviction from its cache then locks every stripe of the write buffer, which makes cache misses much slower.
    fn settle(&self, last_read: &Weak<Rows>) -> Result<(), EngineError> {
        // If that read ended during this commit, its pages would be freed by another non-durable one.
        for _ in (0..READ_WAIT_MILLIS_MAX).take_while(|_| last_read.strong_count() > 0) {
            std::thread::sleep(Duration::from_millis(1));
        }
        let (_no_writes, database) = (self.copy.lock(), self.database()?);
        let run = || -> Result<(), redb::Error> {
            let mut write = database.begin_write()?;
            write.set_quick_repair(true);
            Ok(write.commit()?)
        };
        run().map_err(|error| self.error(error))
    }

    fn read<T>(&self, read_table: impl FnOnce(&Rows) -> Result<T, redb::StorageError>) -> Result<T, EngineError> {
        let database = self.database()?;
        let run = || -> Result<T, redb::Error> {
            // Opening under the lock ensures that a write either precedes the transaction or ends it.
            let rows = match &mut *self.rows.lock() {
                Some(rows) => rows.clone(),
                none => {
                    let table = database.begin_read()?.open_table(table::ROWS)?;
                    none.insert(Arc::new(Rows { table, layout: self.layout() })).clone()
                }
            };
            Ok(read_table(&rows)?)
        };
        run().map_err(|error| self.error(error))
    }

    /// Makes later reads open a new transaction. Returns the current one, which ends with the reads that use it.
    fn end_read(&self) -> Weak<Rows> {
        self.rows.lock().take().as_ref().map_or_else(Weak::new, Arc::downgrade)
    }

    /// Blocks reads and writes, so that the database can be closed or replaced.
    fn database_mut(&self) -> RwLockWriteGuard<'_, Option<Database>> {
        let database = self.database.write();
        self.end_read();
        database
    }

    fn error(&self, error: redb::Error) -> EngineError {
        engine_error(&self.path, error)
    }
}

fn sync_dir(dir: &Path) -> Result<(), EngineError> {
    super::sync_dir(dir).map_err(|source| EngineError::Io { path: dir.to_path_buf(), source })
}

fn builder(config: EngineConfig) -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(config.cache_bytes);
    builder
}

/// A builder for this process's first open of a file of `len` bytes. If `len` is unknown, the open reports the cause.
fn verifying_builder(config: EngineConfig, len: Option<u64>) -> Builder {
    let mut builder = builder(config);
    builder.set_check_integrity_on_open(len.is_some_and(|len| (1..=config.check_bytes_max).contains(&len)));
    builder
}

fn open_error(path: &Path, error: DatabaseError) -> EngineError {
    match error {
        DatabaseError::DatabaseAlreadyOpen | DatabaseError::LockProtocolMismatch => {
            EngineError::InUse { path: path.to_path_buf() }
        }
        DatabaseError::UpgradeRequired(version) => {
            EngineError::Format { path: path.to_path_buf(), found: format!("redb file format {version}") }
        }
        other => engine_error(path, other.into()),
    }
}

fn engine_error(path: &Path, error: redb::Error) -> EngineError {
    match error {
        // A page pointer beyond the end of the file is corruption too.
        redb::Error::Io(source)
            if matches!(source.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
        {
            EngineError::Corrupt { place: path.display().to_string(), what: source.to_string() }
        }
        redb::Error::Io(source) => EngineError::Io { path: path.to_path_buf(), source },
        redb::Error::PreviousIo => {
            EngineError::Io { path: path.to_path_buf(), source: io::Error::other(error.to_string()) }
        }
        redb::Error::Corrupted(what) => EngineError::Corrupt { place: path.display().to_string(), what },
        // The remaining errors are API misuse (types, table names, transactions), which this module rules out. They can
        // therefore only come from a corrupt file.
        other => EngineError::Corrupt { place: path.display().to_string(), what: other.to_string() },
    }
}

impl Engine for RedbEngine {
    fn name(&self) -> &'static str {
        "redb"
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.read(|rows| rows.get(key))
    }

    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
        if from >= until {
            return Ok(());
        }
        self.read(|rows| rows.scan(from, Some(until), visit))
    }

    fn write(&self, batch: &Batch) -> Result<(), EngineError> {
        if let Some(space) = &self.space {
            space.admit(batch, || self.flush())?;
        }
        self.commit(Durability::None, batch).map(drop)
    }

    fn flush(&self) -> Result<(), EngineError> {
        let last_read = self.commit(Durability::Immediate, &Batch::default())?;
        if self.usage()?.file_bytes > self.config.cache_bytes as u64 {
            self.settle(&last_read)?;
        }
        // The data is not durable until the rename is. Hold the lock, or a rename during the fsync could be missed.
        let mut rename_unsynced = self.rename_unsynced.lock();
        if let Some(dir) = &*rename_unsynced {
            dir.sync_all().map_err(|source| self.error(source.into()))?;
            *rename_unsynced = None;
        }
        drop(rename_unsynced);
        self.space.iter().for_each(Space::flushed);
        Ok(())
    }

    fn usage(&self) -> Result<EngineUsage, EngineError> {
        let database = self.database()?;
        let run = || -> Result<u64, redb::Error> {
            let table = database.begin_read()?.open_table(table::BYTES)?;
            Ok(table.get(())?.map_or(0, |bytes| bytes.value()))
        };
        let used_bytes = run().map_err(|error| self.error(error))?;
        // Count allocated blocks, because the file doubles when it grows and the unwritten part is sparse. A backend
        // that is not a file has no size of its own.
        let file_bytes = match self.path.metadata() {
            Ok(file) => file.len().min(file.blocks() * BLOCK_BYTES),
            // Writes to a deleted file succeed. This error also fails the flush, so the log keeps its entries.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.space.is_some() => {
                let source = io::Error::new(error.kind(), "the file was deleted while it was in use");
                return Err(EngineError::Io { path: self.path.clone(), source });
            }
            Err(_) => used_bytes,
        };
        Ok(EngineUsage { file_bytes, used_bytes })
    }

    fn disk(&self) -> Result<Option<DiskSpace>, EngineError> {
        self.space.as_ref().map(Space::disk).transpose()
    }

    fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        // Lock first, so that a caller that waited for another compaction finds nothing left to do.
        let _compacting = self.compacting.lock();
        self.discard_copy()?;
        if !self.is_sparse()? {
            return Ok(());
        }
        match &self.space {
            Some(space) => self.replace_file(space, progress),
            None => self.compact_in_place(),
        }
    }

    fn compact_step(&self) -> Result<bool, EngineError> {
        // Any other holder of the lock discards the copy that earlier steps began.
        let (Some(space), Some(_compacting)) = (&self.space, self.compacting.try_lock()) else { return Ok(false) };
        let result = self.copy_step(space);
        if result.is_err() {
            self.discard_copy()?;
        }
        result
    }

    /// The file doubles when it grows, and redb may put new pages in its sparse part, which needs more disk space. A
    /// fresh copy has no such holes. If there is no space for a copy, this at least truncates the free pages at the
    /// end.
    fn trim(&self) -> Result<(), EngineError> {
        let Some(space) = &self.space else { return Ok(()) };
        // A running compaction is already building a new file.
        let Some(_compacting) = self.compacting.try_lock() else { return Ok(()) };
        self.discard_copy()?;
        if self.is_sparse()? {
            match self.replace_file(space, &mut |_, _| ()) {
                // The copy was removed, and nothing else changed.
                Err(EngineError::NoSpace { .. } | EngineError::Io { .. }) => {}
                result => return result,
            }
        }
        self.truncate_file(space)
    }
}

impl RedbEngine {
    /// Whether a new file would be much smaller.
    fn is_sparse(&self) -> Result<bool, EngineError> {
        let usage = self.usage()?;
        Ok(usage.used_bytes as f64 <= usage.file_bytes as f64 * COMPACT_USED_SHARE_MAX)
    }

    /// Copies all rows to a new file that replaces the current one. The caller must hold `compacting`.
    fn replace_file(&self, space: &Space, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        let result = self
            .begin_copy(space.disk()?.free_bytes)
            .and_then(|used_bytes| self.copy_rows(space, used_bytes, progress))
            .and_then(|()| self.switch());
        if result.is_err() {
            self.discard_copy()?;
        }
        result
    }

    /// Performs one step of [`Self::replace_file`], and returns whether more remain. No caller is waiting for the
    /// space, so the copy stays well clear of the reserve. The caller must hold `compacting`.
    fn copy_step(&self, space: &Space) -> Result<bool, EngineError> {
        let disk = space.disk()?;
        let Some(spare_bytes) = disk.free_bytes.checked_sub(2 * disk.reserve_bytes()) else {
            return Err(EngineError::NoSpace { path: self.path.clone() });
        };
        if self.copy.lock().is_none() {
            if !self.is_sparse()? {
                return Ok(false);
            }
            self.begin_copy(spare_bytes)?;
        }
        if self.copy_chunk(space)? < COPY_BYTES {
            self.switch()?;
            return Ok(false);
        }
        Ok(true)
    }

    /// Creates an empty copy if the rows are sure to fit in `free_bytes`, and returns their size.
    fn begin_copy(&self, free_bytes: u64) -> Result<u64, EngineError> {
        let used_bytes = self.usage()?.used_bytes;
        if free_bytes < used_bytes * 2 {
            return Err(EngineError::NoSpace { path: self.path.clone() });
        }
        *self.copy.lock() = Some(FileCopy::create(self.path.with_file_name(COPY_NAME), self.layout())?);
        Ok(used_bytes)
    }

    /// Removes an unfinished copy, if any. The caller must hold `compacting`.
    fn discard_copy(&self) -> Result<(), EngineError> {
        let unfinished = self.copy.lock().take();
        drop(unfinished);
        copy::remove(&self.path.with_file_name(COPY_NAME))
    }

    /// Closes and reopens the database, which makes redb truncate trailing free pages. Blocks all reads and writes.
    fn truncate_file(&self, space: &Space) -> Result<(), EngineError> {
        space.admit(&Batch::reclaiming(), || self.flush())?;
        self.flush()?;
        let _no_writes = self.copy.lock();
        // Flush again for writes since the last flush. redb silently loses them if closing fails.
        {
            let database = self.database()?;
            apply(&database, Durability::Immediate, self.layout(), Batch::default().operations())
                .map_err(|error| self.error(error))?;
        }
        // A connection could take the descriptor that closing frees. Without a second one, leave the file as it is.
        let Ok(file) = file::open_file(&self.path) else { return Ok(()) };
        let mut database = self.database_mut();
        drop(database.take());
        *database = Some(file::open_in(&builder(self.config), file).map_err(|error| open_error(&self.path, error))?);
        Ok(())
    }

    /// Compacts a backend that is not a file. Blocks all reads and writes.
    fn compact_in_place(&self) -> Result<(), EngineError> {
        match self.database_mut().as_mut().map_or(Ok(false), |database| database.compact(CompactionMode::Balanced)) {
            Ok(_) => Ok(()),
            Err(CompactionError::Storage(error)) => Err(self.error(error.into())),
            // Unreachable in practice: every transaction holds the lock, and savepoints are never used.
            Err(other) => Err(self.error(other.into())),
        }
    }

    /// Copies all rows. Writes wait for at most one chunk, and reads do not wait.
    fn copy_rows(&self, space: &Space, total: u64, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        let mut copied_bytes = 0;
        while let bytes @ 1.. = self.copy_chunk(space)? {
            copied_bytes += bytes as u64;
            // Concurrent writes may push the total above the initial estimate.
            progress(copied_bytes, total.max(copied_bytes));
        }
        Ok(())
    }

    /// Copies the next rows and returns their size, which is below [`COPY_BYTES`] only at the end of the table.
    fn copy_chunk(&self, space: &Space) -> Result<usize, EngineError> {
        let mut guard = self.copy.lock();
        // Only the holder of `compacting` removes the copy.
        let Some(copy) = guard.as_mut() else { return Ok(0) };
        let rows = self.rows_after(copy.copied())?;
        if rows.is_empty() {
            return Ok(0);
        }
        space.admit(&rows, || Ok(()))?;
        copy.unsynced_bytes += rows.bytes();
        let is_due = copy.unsynced_bytes >= BULK_SYNC_BYTES;
        copy.append(&rows, if is_due { Durability::Immediate } else { Durability::None })?;
        if is_due {
            space.mark_allocated(std::mem::take(&mut copy.unsynced_bytes));
        }
        MutexGuard::unlock_fair(guard);
        Ok(rows.bytes())
    }

    fn rows_after(&self, copied: Option<&[u8]>) -> Result<Batch, EngineError> {
        let from = copied.map_or(Vec::new(), |copied| [copied, &[0]].concat());
        let mut batch = Batch::reclaiming();
        self.read(|rows| {
            rows.scan(&from, None, &mut |key, value| {
                batch.put(key.to_vec(), value.to_vec());
                if batch.bytes() < COPY_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
        })?;
        Ok(batch)
    }

    /// Replaces the file with the finished copy.
    fn switch(&self) -> Result<(), EngineError> {
        let mut guard = self.copy.lock();
        let Some(mut copy) = guard.take() else { return Ok(()) };
        // The lock was briefly released, and writes beyond the last copied key are not mirrored.
        loop {
            let rows = self.rows_after(copy.copied())?;
            if rows.is_empty() {
                break;
            }
            copy.append(&rows, Durability::None)?;
        }
        let (path, database) = copy.finish(self.config)?;
        // Until the rename, running out of file descriptors only fails the defragmentation.
        let dir = fs::File::open(self.path.with_file_name(".")).map_err(|source| self.error(source.into()))?;
        fs::rename(&path, &self.path).map_err(|source| EngineError::Io { path, source })?;
        *self.rename_unsynced.lock() = Some(dir);
        let old = self.database_mut().replace(database);
        drop(guard);
        // Closing the unlinked file is slow, so do it outside the lock.
        drop(old);
        self.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_written_between_last_chunk_and_switch_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RedbEngine::open(dir.path(), EngineConfig::with_cache(1 << 20)).unwrap();
        let put = |key: &[u8]| {
            let mut batch = Batch::default();
            batch.put(key.to_vec(), b"value".to_vec());
            engine.write(&batch).unwrap();
        };
        put(b"a");
        *engine.copy.lock() = Some(FileCopy::create(dir.path().join(COPY_NAME), Layout::Whole).unwrap());
        engine.copy_rows(engine.space.as_ref().unwrap(), 0, &mut |_, _| ()).unwrap();
        put(b"b");
        engine.switch().unwrap();
        for key in [b"a", b"b"] {
            assert_eq!(engine.get(key).unwrap().as_deref(), Some(b"value".as_slice()));
        }
    }
}
