//! Rejects writes before they can hit a full disk.
//!
//! Engines do not survive a failed write: redb must be reopened, and sled hangs. Rejecting early keeps reads working,
//! and lets writes resume as soon as space is freed.

use super::{Batch, DiskSpace};
use crate::EngineError;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Free space that a write must leave.
pub(super) const MARGIN_BYTES: u64 = 16 << 20;
/// The smaller margin for a batch that frees space.
const MARGIN_FREEING_BYTES: u64 = 4 << 20;
/// Disk bytes that each batch byte may use until the next flush, because whole pages are rewritten.
const WRITE_AMPLIFICATION: u64 = 2;
/// Disk bytes that even a tiny row may use until the next flush, if it is the only change in its page.
const PAGE_BYTES: u64 = 4 << 10;

/// Stands for a file system that reports no size.
const UNSIZED: DiskSpace = DiskSpace { total_bytes: 1 << 60, free_bytes: 1 << 60 };

pub(super) struct Space {
    dir: PathBuf,
    /// Bytes written since the last flush, for which disk space may not be allocated yet.
    unflushed_bytes: AtomicUsize,
    /// Rows that were written or deleted since the last flush.
    unflushed_rows: AtomicUsize,
}

impl Space {
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_path_buf(), unflushed_bytes: AtomicUsize::new(0), unflushed_rows: AtomicUsize::new(0) }
    }

    /// Returns the size and free space of the file system.
    pub fn disk(&self) -> Result<DiskSpace, EngineError> {
        let space =
            quorate_os::disk::space(&self.dir).map_err(|source| EngineError::Io { path: self.dir.clone(), source })?;
        Ok(space.map_or(UNSIZED, |space| DiskSpace { total_bytes: space.total_bytes, free_bytes: space.free_bytes }))
    }

    /// Reserves space for `batch`, or fails with [`EngineError::NoSpace`]. On a nearly full disk, may call `flush`
    /// first, which allocates space for earlier writes and makes the pages that they freed reusable.
    pub fn admit(&self, batch: &Batch, flush: impl FnOnce() -> Result<(), EngineError>) -> Result<(), EngineError> {
        let margin = if batch.frees_space() { MARGIN_FREEING_BYTES } else { MARGIN_BYTES };
        let wanted = batch.bytes() as u64 * WRITE_AMPLIFICATION + margin;
        let disk = self.disk()?;
        let pending = self.pending_bytes();
        let is_due = is_flush_due(disk, pending, self.unflushed_rows.load(Ordering::Relaxed) as u64, wanted);
        // A flush that runs out of space would leave the engine unusable.
        if is_due && pending > 0 && self.can_flush()? {
            flush()?;
        }
        if self.disk()?.free_bytes < self.pending_bytes() + wanted {
            return Err(EngineError::NoSpace { path: self.dir.clone() });
        }
        self.unflushed_bytes.fetch_add(batch.bytes(), Ordering::Relaxed);
        self.unflushed_rows.fetch_add(batch.len(), Ordering::Relaxed);
        Ok(())
    }

    /// Whether the disk has enough free space to flush what was written.
    pub fn can_flush(&self) -> Result<bool, EngineError> {
        Ok(self.disk()?.free_bytes >= self.pending_bytes().max(MARGIN_FREEING_BYTES))
    }

    /// The disk space that unflushed writes may still need.
    fn pending_bytes(&self) -> u64 {
        self.unflushed_bytes.load(Ordering::Relaxed) as u64 * WRITE_AMPLIFICATION
    }

    /// Releases the reservation for `bytes` of writes that have reached the disk.
    pub fn mark_allocated(&self, bytes: usize) {
        let less = |unflushed: usize| Some(unflushed.saturating_sub(bytes));
        // The closure always returns `Some`.
        let _ = self.unflushed_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// Releases all reservations after a flush.
    pub fn flushed(&self) {
        self.unflushed_bytes.store(0, Ordering::Relaxed);
        self.unflushed_rows.store(0, Ordering::Relaxed);
    }
}

/// Whether to flush before writing `wanted` more bytes, given the `rows` and `pending` bytes since the last flush. True
/// if the write would not fit otherwise, or if the disk is nearly full and unflushed writes could use a quarter of the
/// free space.
fn is_flush_due(disk: DiskSpace, pending: u64, rows: u64, wanted: u64) -> bool {
    let free = disk.free_bytes;
    let is_short = free < pending + wanted + disk.reserve_bytes();
    free < pending + wanted || is_short && pending + rows * PAGE_BYTES >= free / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn flush_is_due_only_when_it_helps() {
        // The reserve on this disk is 128 MiB.
        let disk = |free: u64| DiskSpace { total_bytes: 1024 * MIB, free_bytes: free * MIB };
        for (free, pending, rows, expected) in [
            (500, 200, 1_000_000, false),
            (120, 0, 0, false),
            (120, 20, 0, false),
            (120, 30, 0, true),
            // Each row may have replaced a page that stays allocated until the flush.
            (120, 1, 7000, false),
            (120, 1, 8000, true),
            (40, 16, 0, true),
        ] {
            let is_due = is_flush_due(disk(free), pending * MIB, rows, 25 * MIB);
            assert_eq!(is_due, expected, "{free} MiB free, {pending} pending, {rows} rows");
        }
    }
}
