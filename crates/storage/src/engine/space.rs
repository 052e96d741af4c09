//! Keeps an engine from running into a full disk. Engines take a failed write badly (redb refuses to work until it is
//! opened again, sled waits forever), so that a write is refused before it can fail: reads go on, and so do writes, once
//! there is space.

use super::{Batch, DiskSpace};
use crate::EngineError;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Free space that a write must leave.
const MARGIN_BYTES: u64 = 16 << 20;
/// The same for a batch that mostly deletes: what frees space may take the last of it.
const MARGIN_DELETE_BYTES: u64 = 4 << 20;
/// Bytes on disk that a byte of a batch may take until the next flush: pages are rewritten as a whole.
const WRITE_AMPLIFICATION: u64 = 2;

pub(super) struct Space {
    dir: PathBuf,
    /// Bytes that were written since the last flush, and may not have taken their space yet.
    unflushed_bytes: AtomicUsize,
}

impl Space {
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_path_buf(), unflushed_bytes: AtomicUsize::new(0) }
    }

    /// How large the file system is, and how much of it is free.
    pub fn disk(&self) -> Result<DiskSpace, EngineError> {
        let stats = fs4::statvfs(&self.dir).map_err(|source| EngineError::Io { path: self.dir.clone(), source })?;
        Ok(DiskSpace { total_bytes: stats.total_space(), free_bytes: stats.available_space() })
    }

    /// Whether there is space for `batch`; if so, it counts as written. On a disk that is short of space `flush` comes first: what
    /// was written before has its space then, and what that has freed can be used again.
    pub fn admit(&self, batch: &Batch, flush: impl FnOnce() -> Result<(), EngineError>) -> Result<(), EngineError> {
        let margin = if batch.mostly_deletes() { MARGIN_DELETE_BYTES } else { MARGIN_BYTES };
        let wanted = batch.bytes() as u64 * WRITE_AMPLIFICATION + margin;
        let (disk, pending) = (self.disk()?, self.pending_bytes());
        let is_short = disk.free_bytes < pending + wanted + disk.reserve_bytes();
        // A flush that runs out of space would end the engine.
        if is_short && pending > 0 && disk.free_bytes >= pending.max(MARGIN_DELETE_BYTES) {
            flush()?;
        }
        if self.disk()?.free_bytes < self.pending_bytes() + wanted {
            return Err(EngineError::NoSpace { path: self.dir.clone() });
        }
        self.unflushed_bytes.fetch_add(batch.bytes(), Ordering::Relaxed);
        Ok(())
    }

    /// What the disk may still have to give for what was written.
    fn pending_bytes(&self) -> u64 {
        self.unflushed_bytes.load(Ordering::Relaxed) as u64 * WRITE_AMPLIFICATION
    }

    /// So many bytes of what was written have taken their space.
    pub fn settled(&self, bytes: usize) {
        let less = |unflushed: usize| Some(unflushed.saturating_sub(bytes));
        // The closure never refuses.
        let _ = self.unflushed_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// What was written before has taken its space.
    pub fn flushed(&self) {
        self.unflushed_bytes.store(0, Ordering::Relaxed);
    }
}
