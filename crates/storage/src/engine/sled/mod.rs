//! The `sled` engine (1.0 alpha), stored in its own directory. sled compresses data and verifies what it reads.
//!
//! Limitations of sled, and their workarounds:
//! - Leaves written since the database was opened stay in memory regardless of the cache size. We recycle (close and
//!   reopen) the handle after a bounded number of written bytes, which stalls callers for tens of milliseconds.
//! - The cache does not evict enough large leaves. Reads that load them count towards the same limit: see [`reader`].
//! - Reading one value decompresses its whole leaf, so we keep leaves small.
//! - An iterator with an upper bound keeps walking to the end of the tree, so we use open ranges and stop ourselves.
//! - A batch never merges the leaves that it empties, so we merge them one by one.
//! - Opening a database runs `sync`, which waits for all pending writes on the machine. sled relies on that for some
//!   of its files, but the program may be missing, so we sync them too.
//! - Handles are not `Sync`, so each call borrows one from a pool.
//! - After a failed write the next flush hangs, and closing flushes. We never reuse or close a handle that failed.
//! - Without a flush interval, every dropped handle flushes, including those inside iterators. We set an effectively
//!   infinite interval instead.

mod reader;

use self::reader::Reader;
use super::space::Space;
use super::{Batch, DiskSpace, Engine, EngineConfig, EngineUsage, ProgressFn, SLED_DIR, Visit, private_dir};
use crate::EngineError;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Rows per leaf.
const LEAF_FANOUT: usize = 16;
/// A private row that sorts last and holds the total size of all rows as a u64 LE. sled does not report it.
const BYTES_KEY: &[u8] = &[0xff];
/// Effectively never, because all flushes are explicit.
const FLUSH_EVERY_MS: usize = 1 << 40;
/// The handle is recycled once its pinned bytes reach the size of the cache, or this if the cache is smaller.
const RECYCLE_BYTES_MIN: usize = 8 << 20;
/// A scan releases the handle after this many bytes, so that it can be recycled.
const SCAN_STEP_BYTES: usize = 1 << 20;
/// The minimum memory charged for a delete. It pins the leaf that it touches, and deletes rarely share a leaf.
const DELETE_BYTES_MIN: usize = 1 << 10;
/// A delete is charged as this many rows of its size. The true cost ranges from one row, if whole leaves are deleted,
/// to [`LEAF_FANOUT`], if one row of each leaf is.
const DELETE_ROWS: usize = 4;
/// The cache size for a copy, which a check reads only once.
const COPY_CACHE_BYTES: usize = 64 << 20;
/// Retries when reopening. Background threads of the closed handle may hold the file lock a little longer.
const REOPEN_TRIES: u32 = 200;
const REOPEN_BACKOFF: Duration = Duration::from_millis(10);
/// With fewer free file descriptors, connections would probably take those that closing the handle frees.
const SPARE_DESCRIPTORS: usize = 16;
/// `ENFILE` and `EMFILE`.
const OUT_OF_DESCRIPTORS: [Option<i32>; 2] = [Some(23), Some(24)];
/// How often a caller that waits for another flush checks whether the database has failed.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(50);

type Tree = sled::Tree<LEAF_FANOUT>;
type Db = sled::Db<LEAF_FANOUT>;

/// The alternative to the default engine.
pub struct SledEngine {
    path: PathBuf,
    config: EngineConfig,
    /// Shared by every call; exclusive while the handle is recycled. `None` if reopening failed.
    handle: RwLock<Option<Handle>>,
    /// Estimated memory that only closing the handle frees: written leaves, and large leaves that were read.
    pinned_bytes: AtomicUsize,
    /// Whether a write or flush has failed. Set before the failing call releases the handle.
    failed: AtomicBool,
    /// Serializes flushes. Inside sled, a second flush would wait forever if the first one failed.
    flushing: Mutex<()>,
    space: Space,
    /// The total size of all rows. Locked while a batch is written, to keep the [`BYTES_KEY`] row accurate.
    used_bytes: Mutex<u64>,
    /// The last size of the files that could be measured.
    file_bytes: AtomicU64,
    /// Set if the files are a temporary copy. Declared after `handle`, which must be dropped first.
    copy: Option<Scratch>,
}

/// A temporary directory that holds a copy of a database. Removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    /// Copies the directory `from` into a new directory under `scratch`.
    fn make(from: &Path, scratch: &Path) -> io::Result<Self> {
        let copy = Self(scratch.join(format!("quorate-check-{}", std::process::id())));
        private_dir().create(&copy.0)?;
        copy_dir(from, &copy.0.join(SLED_DIR))?;
        Ok(copy)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Best effort, since this is scratch space.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    private_dir().create(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Sets `failed` on drop unless the call succeeded. This covers panics, because other threads may already be past
/// [`super::panic_guard`] and waiting.
struct FailureGuard<'a> {
    failed: &'a AtomicBool,
    succeeded: bool,
}

impl Drop for FailureGuard<'_> {
    fn drop(&mut self) {
        if !self.succeeded {
            self.failed.store(true, Ordering::Relaxed);
        }
    }
}

struct Handle {
    db: Mutex<Db>,
    /// Unused clones. The pool never exceeds the peak number of concurrent calls.
    idle: Mutex<Vec<Tree>>,
}

impl SledEngine {
    /// Opens `engine.sled` in `dir`, or creates it.
    pub fn open(dir: &Path, config: EngineConfig) -> Result<Self, EngineError> {
        let path = dir.join(SLED_DIR);
        // sled has no option for the mode of its files, so their directory protects them.
        private_dir().recursive(true).create(&path).map_err(|source| error(&path, source))?;
        let handle = Handle::open(&path, config)?;
        let engine = Self {
            config,
            handle: RwLock::new(Some(handle)),
            pinned_bytes: AtomicUsize::new(0),
            failed: AtomicBool::new(false),
            flushing: Mutex::new(()),
            space: Space::new(dir),
            used_bytes: Mutex::new(0),
            file_bytes: AtomicU64::new(0),
            path,
            copy: None,
        };
        let used_bytes = engine.load_used_bytes()?;
        *engine.used_bytes.lock() = used_bytes;
        Ok(engine)
    }

    /// Returns the total size of all rows. Scans the database if it predates the [`BYTES_KEY`] row.
    fn load_used_bytes(&self) -> Result<u64, EngineError> {
        if let Some(row) = self.with_tree(|tree| tree.get(BYTES_KEY))? {
            let bytes = row.as_ref().try_into().map_err(|_| error(&self.path, io::ErrorKind::InvalidData.into()))?;
            return Ok(u64::from_le_bytes(bytes));
        }
        let mut bytes = 0;
        self.scan(&[], BYTES_KEY, &mut |key, value| {
            bytes += (key.len() + value.len()) as u64;
            ControlFlow::Continue(())
        })?;
        Ok(bytes)
    }

    /// Copies `engine.sled` from `dir` to `scratch` and opens the copy, which is deleted when the engine is dropped.
    pub(super) fn open_copy(dir: &Path, scratch: &Path) -> Result<Self, EngineError> {
        let io_error = |path: &Path, source| EngineError::Io { path: path.to_path_buf(), source };
        let copy = Scratch::make(&dir.join(SLED_DIR), scratch).map_err(|source| io_error(scratch, source))?;
        let mut engine = Self::open(&copy.0, EngineConfig::with_cache(COPY_CACHE_BYTES))?;
        engine.copy = Some(copy);
        Ok(engine)
    }

    /// Runs a call that modifies the database or its files. A failure poisons the engine.
    fn mutate<T>(&self, call: impl FnOnce(&Tree) -> io::Result<T>) -> Result<T, EngineError> {
        self.with_tree(|tree| {
            let mut attempt = FailureGuard { failed: &self.failed, succeeded: false };
            let result = call(tree);
            attempt.succeeded = result.is_ok();
            result
        })
    }

    fn poisoned_error(&self) -> EngineError {
        let source = io::Error::other("an earlier write failed; the database must be reopened");
        EngineError::Io { path: self.path.clone(), source }
    }

    fn with_tree<T>(&self, call: impl FnOnce(&Tree) -> io::Result<T>) -> Result<T, EngineError> {
        let guard = self.handle.read();
        let Some(handle) = guard.as_ref().filter(|_| !self.failed.load(Ordering::Relaxed)) else {
            return Err(self.poisoned_error());
        };
        let idle = handle.idle.lock().pop();
        let tree = idle.unwrap_or_else(|| Tree::clone(&handle.db.lock()));
        let result = call(&tree);
        handle.idle.lock().push(tree);
        result.map_err(|source| error(&self.path, source))
    }

    /// Visits about [`SCAN_STEP_BYTES`] of rows. Returns the key to resume from, unless the scan is complete.
    fn scan_step(
        &self,
        tree: &Tree,
        from: &[u8],
        until: &[u8],
        visit: Visit<'_, ControlFlow<()>>,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut reader = Reader::new(tree, self.config.cache_bytes);
        // Registers the first leaf with the cache even if it yields no row.
        tree.get(from)?;
        let mut rows = tree.range::<&[u8], _>(from..);
        let mut last = None;
        let mut resume = None;
        while let Some((key, value)) = reader.next(&mut rows)? {
            let key: &[u8] = last.insert(key);
            if key >= until || visit(key, &value).is_break() {
                break;
            }
            if reader.total_bytes() >= SCAN_STEP_BYTES {
                resume = Some([key, &[0]].concat());
                break;
            }
        }
        self.charge_read(reader.pinned_bytes(from, last.as_deref().unwrap_or(from)));
        Ok(resume)
    }

    fn charge_read(&self, pinned_bytes: usize) {
        // One leaf alone must not reach the limit, or each of its rows would cost a reopen.
        self.pinned_bytes.fetch_add(pinned_bytes.min(self.recycle_bytes() - 1), Ordering::Relaxed);
    }

    /// Reopens the database if it pins too much memory. The caller must not hold the handle.
    fn recycle_if_due(&self) -> Result<(), EngineError> {
        if !self.is_recycle_due() {
            return Ok(());
        }
        // Closing flushes on a sled thread that aborts the process on failure, so no write may follow our own flush.
        let _no_writes = self.used_bytes.lock();
        // Opening writes files. Without space or descriptors for them, exceeding the memory limit is better than
        // failing every read.
        if !self.is_recycle_due() || !self.space.can_flush()? || !self.has_spare_descriptors() {
            return Ok(());
        }
        self.flush()?;
        self.reopen()
    }

    fn has_spare_descriptors(&self) -> bool {
        (0..SPARE_DESCRIPTORS).map(|_| std::fs::File::open(&self.path)).collect::<io::Result<Vec<_>>>().is_ok()
    }

    fn is_recycle_due(&self) -> bool {
        self.pinned_bytes.load(Ordering::Relaxed) >= self.recycle_bytes()
    }

    fn reopen(&self) -> Result<(), EngineError> {
        let mut guard = self.handle.write();
        // Another call may have failed since the flush. Closing would then hang and block every caller.
        if self.failed.load(Ordering::Relaxed) {
            return Err(self.poisoned_error());
        }
        *guard = None;
        let mut tries = 0;
        let handle = loop {
            match Handle::open(&self.path, self.config) {
                Err(EngineError::InUse { .. }) if tries < REOPEN_TRIES => {
                    tries += 1;
                    std::thread::sleep(REOPEN_BACKOFF);
                }
                result => break result?,
            }
        };
        *guard = Some(handle);
        self.pinned_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn recycle_bytes(&self) -> usize {
        self.config.cache_bytes.max(RECYCLE_BYTES_MIN)
    }
}

impl Drop for SledEngine {
    fn drop(&mut self) {
        if self.failed.load(Ordering::Relaxed) {
            std::mem::forget(self.handle.get_mut().take());
        }
    }
}

impl Handle {
    fn open(path: &Path, config: EngineConfig) -> Result<Self, EngineError> {
        // Before, because recovery builds on what a killed process left in the page cache. After, for the new files.
        let sync = || sync_tree(path).map_err(|source| error(path, source));
        sync()?;
        let db = sled::Config::new()
            .path(path)
            .cache_capacity_bytes(config.cache_bytes)
            .flush_every_ms(Some(FLUSH_EVERY_MS))
            .open::<LEAF_FANOUT>()
            .map_err(|source| error(path, source))?;
        sync()?;
        Ok(Self { db: Mutex::new(db), idle: Mutex::new(Vec::new()) })
    }
}

/// Makes `path` and everything below it durable. It may be missing, and sled may delete files meanwhile.
fn sync_tree(path: &Path) -> io::Result<()> {
    let sync = || {
        if path.is_dir() {
            std::fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
            std::fs::File::open(path.join(".."))?.sync_all()?;
        }
        std::fs::File::open(path)?.sync_all()
    };
    sync().or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

struct BatchCost {
    /// The total size of all rows after the batch.
    used_bytes: u64,
    /// The memory that the batch may pin beyond its own rows.
    pinned_by_deletes: usize,
    pinned_by_puts: usize,
}

/// `before` is the total size of all rows so far.
fn batch_cost(tree: &Tree, before: u64, batch: &Batch) -> io::Result<BatchCost> {
    let mut used = before;
    let mut pinned = 0;
    let mut put_bytes = 0;
    let misses = || tree.storage_stats().cache.cache_misses;
    let misses_before = misses();
    let mut written: HashMap<&[u8], usize> = HashMap::new();
    for (key, value) in batch.operations() {
        let new = value.map_or(0, |value| key.len() + value.len());
        let old = match written.insert(key, new) {
            Some(old) => old,
            None => tree.get(key)?.map_or(0, |value| key.len() + value.len()),
        };
        used = (used + new as u64).saturating_sub(old as u64);
        if value.is_none() {
            pinned += DELETE_BYTES_MIN.max(DELETE_ROWS * old);
        }
        put_bytes += new;
    }
    // Scattered puts each load a leaf, and pin its other rows too. Assume that it is half full of similar ones.
    let loaded_leaves = ((misses() - misses_before) as usize).min(written.len());
    let neighbour_bytes = loaded_leaves * (LEAF_FANOUT / 2) * (put_bytes / written.len().max(1));
    Ok(BatchCost { used_bytes: used, pinned_by_deletes: pinned, pinned_by_puts: neighbour_bytes })
}

/// A compare-and-swap from `None` to `None` changes no row, but makes sled merge the key's leaf if it is empty. A merge
/// locks two leaves, so there must be no concurrent writes. Returns the number of leaves merged.
fn merge_emptied_leaves(tree: &Tree, batch: &Batch) -> io::Result<usize> {
    let merged = || tree.storage_stats().cache.tree_leaves_merged;
    let before = merged();
    for (key, _) in batch.operations().filter(|(_, value)| value.is_none()) {
        // The comparison fails harmlessly if the same batch put the row again.
        let _ = tree.compare_and_swap(key, None::<&[u8]>, None::<&[u8]>)?;
    }
    Ok((merged() - before) as usize)
}

fn error(path: &Path, source: io::Error) -> EngineError {
    match source.kind() {
        io::ErrorKind::WouldBlock => EngineError::InUse { path: path.to_path_buf() },
        io::ErrorKind::Unsupported => EngineError::Format { path: path.to_path_buf(), found: source.to_string() },
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            EngineError::Corrupt { place: path.display().to_string(), what: source.to_string() }
        }
        _ => EngineError::Io { path: path.to_path_buf(), source },
    }
}

impl Engine for SledEngine {
    fn name(&self) -> &'static str {
        "sled"
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.recycle_if_due()?;
        self.with_tree(|tree| {
            let mut reader = Reader::new(tree, self.config.cache_bytes);
            let value = reader.get(key)?;
            self.charge_read(reader.pinned_bytes(key, key));
            Ok(value.map(|value| Bytes::copy_from_slice(&value)))
        })
    }

    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
        let mut resume = Some(from.to_vec());
        while let Some(from) = resume.filter(|from| from.as_slice() < until) {
            self.recycle_if_due()?;
            resume = self.with_tree(|tree| self.scan_step(tree, &from, until, visit))?;
        }
        Ok(())
    }

    fn write(&self, batch: &Batch) -> Result<(), EngineError> {
        self.space.admit(batch, || self.flush())?;
        let mut used_bytes = self.used_bytes.lock();
        let BatchCost { used_bytes: after, pinned_by_deletes, pinned_by_puts } =
            self.with_tree(|tree| batch_cost(tree, *used_bytes, batch))?;
        let mut writes = sled::Batch::default();
        for (key, value) in batch.operations() {
            match value {
                Some(value) => writes.insert(key, value),
                None => writes.remove(key),
            }
        }
        writes.insert(BYTES_KEY, after.to_le_bytes().as_slice());
        let merged = self.mutate(|tree| {
            tree.apply_batch(writes)?;
            merge_emptied_leaves(tree, batch)
        })?;
        *used_bytes = after;
        // A merged leaf is freed, so the deletes that emptied it pin nothing. Assume that it was half full.
        let pinning_deletes = batch.deletes.saturating_sub(merged * LEAF_FANOUT / 2);
        let pinned = batch.bytes() + pinned_by_puts + pinned_by_deletes / batch.deletes.max(1) * pinning_deletes;
        self.pinned_bytes.fetch_add(pinned, Ordering::Relaxed);
        drop(used_bytes);
        self.recycle_if_due()
    }

    fn flush(&self) -> Result<(), EngineError> {
        // Poll, because the running flush hangs forever if a concurrent write fails.
        let _flushing = loop {
            if let Some(guard) = self.flushing.try_lock_for(FLUSH_POLL_INTERVAL) {
                break guard;
            }
            if self.failed.load(Ordering::Relaxed) {
                return Err(self.poisoned_error());
            }
        };
        self.mutate(|tree| tree.flush().map(drop))?;
        self.space.flushed();
        Ok(())
    }

    fn usage(&self) -> Result<EngineUsage, EngineError> {
        // Lock `used_bytes` before the handle, in the same order as writers.
        let used_bytes = *self.used_bytes.lock();
        let guard = self.handle.read();
        let Some(handle) = guard.as_ref() else { return Ok(EngineUsage::default()) };
        match handle.db.lock().size_on_disk() {
            Ok(file_bytes) => self.file_bytes.store(file_bytes, Ordering::Relaxed),
            Err(source) if OUT_OF_DESCRIPTORS.contains(&source.raw_os_error()) => {}
            Err(source) => return Err(error(&self.path, source)),
        }
        Ok(EngineUsage { file_bytes: self.file_bytes.load(Ordering::Relaxed), used_bytes })
    }

    fn disk(&self) -> Result<Option<DiskSpace>, EngineError> {
        self.space.disk().map(Some)
    }

    fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        // A flush rewrites sparse parts of the files. sled offers no other compaction and reports no progress.
        let total = self.usage()?.used_bytes;
        progress(0, total);
        self.flush()?;
        progress(total, total);
        Ok(())
    }

    fn compact_step(&self) -> Result<bool, EngineError> {
        self.flush().map(|()| false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_flush_fails_when_another_call_fails() {
        let dir = tempfile::tempdir().unwrap();
        let engine = SledEngine::open(dir.path(), EngineConfig::with_cache(1 << 20)).unwrap();
        std::thread::scope(|threads| {
            let first = engine.flushing.lock();
            let second = threads.spawn(|| engine.flush());
            std::thread::sleep(Duration::from_millis(100));
            assert!(engine.mutate::<()>(|_| Err(io::Error::other("the disk is gone"))).is_err());
            assert!(second.join().unwrap().is_err(), "the second flush must not wait forever");
            drop(first);
        });
        assert!(engine.reopen().is_err());
        assert!(engine.handle.read().is_some(), "a handle that failed is not closed");
    }

    #[test]
    fn handle_is_not_closed_after_a_panic() {
        let dir = tempfile::tempdir().unwrap();
        let engine = SledEngine::open(dir.path(), EngineConfig::with_cache(1 << 20)).unwrap();
        let flush = || engine.mutate::<()>(|_| panic!("half done"));
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(flush)).is_err());
        assert!(engine.reopen().is_err());
    }

    /// An engine with `rows` rows on disk and none in memory.
    fn cold_engine(dir: &Path, rows: u32, value_bytes: usize) -> SledEngine {
        let engine = SledEngine::open(dir, EngineConfig::with_cache(1 << 20)).unwrap();
        let mut batch = Batch::default();
        (0..rows).for_each(|row| batch.put(row.to_be_bytes().to_vec(), vec![7; value_bytes]));
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
        engine.reopen().unwrap();
        engine
    }

    #[test]
    fn short_scans_of_small_rows_are_evicted_without_reopening() {
        const ROWS: u32 = 30_000;
        let dir = tempfile::tempdir().unwrap();
        let engine = cold_engine(dir.path(), ROWS, 500);
        let [first, both] = [(); 2].map(|()| {
            for row in (0..ROWS).step_by(100) {
                engine
                    .scan(&row.to_be_bytes(), &(row + 100).to_be_bytes(), &mut |_, _| ControlFlow::Continue(()))
                    .unwrap();
                assert_eq!(engine.pinned_bytes.load(Ordering::Relaxed), 0);
            }
            engine.with_tree(|tree| Ok(tree.storage_stats().cache.cache_misses)).unwrap()
        });
        assert!(both - first > first / 2, "only {} of {first} leaves were evicted", both - first);
    }

    #[test]
    fn a_cached_leaf_is_charged_once() {
        let dir = tempfile::tempdir().unwrap();
        let engine = cold_engine(dir.path(), 40, 300_000);
        let [first, second] = [(); 2].map(|()| {
            engine.get(&5_u32.to_be_bytes()).unwrap().unwrap();
            engine.pinned_bytes.load(Ordering::Relaxed)
        });
        assert!(first > 0);
        assert_eq!(first, second);
    }

    #[test]
    fn deletes_that_empty_their_leaves_count_less_towards_reopening() {
        let [whole_leaves, scattered] = [1, 4].map(|stride| {
            let dir = tempfile::tempdir().unwrap();
            let engine = cold_engine(dir.path(), 4000, 100);
            let mut deletes = Batch::default();
            (0..1000_u32).for_each(|row| deletes.delete((row * stride).to_be_bytes().to_vec()));
            engine.write(&deletes).unwrap();
            engine.pinned_bytes.load(Ordering::Relaxed)
        });
        assert!(scattered >= 1000 * DELETE_BYTES_MIN, "{scattered}");
        assert!(whole_leaves < scattered / 2, "{whole_leaves} of {scattered}");
    }

    #[test]
    fn emptied_leaves_are_merged() {
        let dir = tempfile::tempdir().unwrap();
        let engine = SledEngine::open(dir.path(), EngineConfig::with_cache(1 << 20)).unwrap();
        let keys = || (0..4096_u32).map(u32::to_be_bytes);
        let mut puts = Batch::default();
        keys().for_each(|key| puts.put(key.to_vec(), vec![7; 20]));
        engine.write(&puts).unwrap();
        engine.flush().unwrap();
        for part in keys().collect::<Vec<_>>().chunks(100) {
            let mut deletes = Batch::default();
            part.iter().for_each(|key| deletes.delete(key.to_vec()));
            engine.write(&deletes).unwrap();
        }
        engine.flush().unwrap();
        let merged = engine.handle.read().as_ref().unwrap().db.lock().stats().cache.tree_leaves_merged;
        assert!(merged >= 4096 / LEAF_FANOUT as u64 - 1, "{merged}");
        let mut left = 0;
        engine
            .scan(&[], &[0xff], &mut |_, _| {
                left += 1;
                ControlFlow::Continue(())
            })
            .unwrap();
        assert_eq!(left, 0);
    }
}
