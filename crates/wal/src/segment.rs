//! Segment files: naming, creation, and the pool of freed and spare files.
//!
//! A file is renamed to a segment only after its header and preamble are durable. Every segment is therefore fully
//! initialized, and a file left half-written by a power loss is only a spare, whose content does not matter.

use crate::disk::DiskFile;
use crate::error::WalError;
use crate::format::{RECORD_ALIGN, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::shared::Shared;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Notify;

/// Files are zero-filled in steps of this size, because a write of any group can wait behind one.
const ZERO_STEP_BYTES: u64 = 256 << 10;
/// Linux caches the file in units of these writes, and counts a whole unit as written whenever a batch touches it.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

const SUFFIX: &str = ".wal";
const SPARE_PREFIX: &str = "spare-";

/// A parsed file name from the log's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileName {
    Segment(u64),
    Spare(u64),
    /// Ends in `.wal`, but is not a name that the log generates.
    Invalid,
    /// Unrelated to the log, such as `lost+found` or an operator's notes.
    Other,
}

impl FileName {
    pub fn parse(name: &str) -> FileName {
        let Some(stem) = name.strip_suffix(SUFFIX) else { return FileName::Other };
        let number = |digits: &str| {
            let is_hex = digits.len() == 16 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
            is_hex.then(|| u64::from_str_radix(digits, 16).ok()).flatten()
        };
        match stem.strip_prefix(SPARE_PREFIX) {
            Some(digits) => number(digits).map_or(FileName::Invalid, FileName::Spare),
            None => match number(stem) {
                Some(sequence) if sequence > 0 => FileName::Segment(sequence),
                Some(_) | None => FileName::Invalid,
            },
        }
    }

    pub fn segment(sequence: u64) -> String {
        format!("{sequence:016x}{SUFFIX}")
    }

    pub fn spare(number: u64) -> String {
        format!("{SPARE_PREFIX}{number:016x}{SUFFIX}")
    }
}

/// An open segment, shared with readers. Its file is recycled only if no reader holds it.
#[derive(Clone)]
pub(crate) struct Segment {
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    pub sequence: u64,
    pub nonce: u64,
}

impl Segment {
    /// Whether the path no longer leads to this segment. A read error or a damaged header does not count, because the
    /// records may be intact.
    pub fn is_lost(&self) -> bool {
        if self.file.is_gone_from(&self.path) {
            return true;
        }
        let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
        let Ok(length) = self.file.read_at(0, &mut bytes) else { return false };
        match SegmentHeader::decode(&self.path, &bytes[..length]) {
            Ok(header) => header.sequence != self.sequence || header.nonce != self.nonce,
            Err(error) => matches!(error, WalError::Foreign { .. }),
        }
    }
}

/// A file reserved for a future segment. It holds zeros or the stale records of a freed segment.
pub(crate) struct Spare {
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    /// Blocks are allocated below this offset, so writing there changes no metadata.
    pub allocated_to: u64,
}

#[derive(Default)]
struct PoolState {
    spares: Vec<Spare>,
    /// Segments that no group needs, oldest first. Releasing them out of order could leave a gap after a power loss.
    freed: VecDeque<Arc<Segment>>,
    /// Releasing the oldest freed segment failed. Blocks the queue until the next `free` or `want_spare`.
    freeing_failed: bool,
    /// A spare will soon be needed.
    spare_wanted: bool,
    /// The disk is low on space, so at most one spare is kept.
    low_space: bool,
    next_spare: u64,
    closed: bool,
}

/// The preparer's next job.
pub(crate) enum Job {
    /// Recycle or remove this segment.
    Free(Arc<Segment>),
    /// Create a spare, or finish zero-filling this one.
    Spare(Option<Spare>),
    Wait,
    Stop,
}

/// Holds the spare files, and the freed segments that are waiting to be recycled or removed.
#[derive(Default)]
pub(crate) struct SegmentPool {
    state: Mutex<PoolState>,
    wake: Notify,
}

impl SegmentPool {
    pub fn new(spares: Vec<Spare>, next_spare: u64) -> SegmentPool {
        SegmentPool { state: Mutex::new(PoolState { spares, next_spare, ..PoolState::default() }), wake: Notify::new() }
    }

    pub fn take_spare(&self) -> Option<Spare> {
        self.state.lock().spares.pop()
    }

    pub fn put_spare(&self, spare: Spare) {
        let spares = &mut self.state.lock().spares;
        spares.push(spare);
        // The longest is used first, so a small segment that is freed does not displace the spare that was prepared.
        spares.sort_by_key(|spare| spare.allocated_to);
    }

    pub fn spares(&self) -> usize {
        self.state.lock().spares.len()
    }

    /// The current limit on spares, given the `configured` one.
    pub fn spares_max(&self, configured: usize) -> usize {
        if self.state.lock().low_space { configured.min(1) } else { configured }
    }

    /// While space is low, all spares but one are queued for removal like freed segments.
    pub fn set_low_space(&self, low_space: bool) {
        let mut state = self.state.lock();
        state.low_space = low_space;
        let surplus = if low_space { state.spares.len().saturating_sub(1) } else { 0 };
        if surplus > 0 {
            let surplus: Vec<Spare> = state.spares.drain(..surplus).collect();
            let as_freed = |Spare { path, file, .. }| Arc::new(Segment { path, file, sequence: 0, nonce: 0 });
            state.freed.extend(surplus.into_iter().map(as_freed));
            self.wake.notify_one();
        }
    }

    pub fn next_spare_path(&self, dir: &Path) -> PathBuf {
        let mut state = self.state.lock();
        state.next_spare += 1;
        dir.join(FileName::spare(state.next_spare))
    }

    pub fn want_spare(&self) {
        let mut state = self.state.lock();
        state.spare_wanted = true;
        state.freeing_failed = false;
        self.wake.notify_one();
    }

    pub fn free(&self, segments: impl IntoIterator<Item = Arc<Segment>>) {
        let mut state = self.state.lock();
        state.freed.extend(segments);
        state.freeing_failed = false;
        self.wake.notify_one();
    }

    /// Requeues the oldest segment after a failure. It is retried after the next `free` or `want_spare`.
    pub fn requeue(&self, segment: Arc<Segment>) {
        let mut state = self.state.lock();
        state.freed.push_front(segment);
        state.freeing_failed = true;
    }

    pub fn close(&self) {
        self.state.lock().closed = true;
        self.wake.notify_one();
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    pub async fn changed(&self) {
        self.wake.notified().await;
    }

    /// Freeing comes first, because a recycled segment may provide the spare.
    pub fn next_job(&self) -> Job {
        let mut state = self.state.lock();
        if state.closed {
            return Job::Stop;
        }
        if !state.freeing_failed
            && let Some(segment) = state.freed.pop_front()
        {
            return Job::Free(segment);
        }
        if !std::mem::take(&mut state.spare_wanted) {
            return Job::Wait;
        }
        // An already zero-filled spare needs no IO, but returning it lets the preparer clear the out-of-space flag.
        Job::Spare(state.spares.pop())
    }
}

impl Shared {
    pub fn segment_path(&self, sequence: u64) -> PathBuf {
        self.options.dir.join(FileName::segment(sequence))
    }

    /// Creates an empty spare.
    pub fn create_spare(&self) -> Result<Spare, WalError> {
        let path = self.pool.next_spare_path(&self.options.dir);
        let file = self.disk.create(&path).map_err(|error| WalError::io("create", &path, error))?;
        Ok(Spare { path, file, allocated_to: 0 })
    }

    /// Creates a segment: writes the header and first batch to a spare, syncs it, then renames it durably. If the write
    /// or the rename fails, the spare returns to the pool and the log is unchanged.
    ///
    /// Returns the segment, the end offset of its records and its allocated length.
    pub fn create_segment(
        &self,
        sequence: u64,
        previous_end: u64,
        allows_compression: bool,
        first_batch: impl FnOnce(&mut Vec<u8>, u64),
    ) -> Result<(Arc<Segment>, u64, u64), WalError> {
        let nonce = segment_nonce(self.options.node_nonce, sequence);
        let mut bytes = vec![0; SEGMENT_HEADER_BYTES as usize];
        first_batch(&mut bytes, nonce);
        debug_assert_eq!(bytes.len() % RECORD_ALIGN, 0);
        let end = bytes.len() as u64;
        let header = SegmentHeader { sequence, nonce, previous_end, preamble_end: end, allows_compression };
        bytes[..SEGMENT_HEADER_BYTES as usize].copy_from_slice(&header.encode());

        let mut spare = match self.pool.take_spare() {
            Some(spare) => spare,
            None => self.create_spare()?,
        };
        let written = spare.file.write_at(0, &bytes).map_err(|error| WalError::io("write", &spare.path, error));
        let allocated = written.and_then(|()| match spare.allocated_to.max(end) {
            // A new file: allocate its first step under the same fsync.
            to if spare.allocated_to < end => {
                zero_step(&spare.path, &*spare.file, to, self.options.bytes_of_segment(sequence))
            }
            to => Ok(to),
        });
        match allocated {
            Ok(to) => spare.allocated_to = to,
            Err(error) => {
                self.pool.put_spare(spare);
                return Err(error);
            }
        }
        self.sync(&spare.path, &*spare.file)?;
        let path = self.segment_path(sequence);
        if let Err(error) = self.disk.rename(&spare.path, &path) {
            let error = WalError::io("rename", &spare.path, error);
            self.pool.put_spare(spare);
            return Err(error);
        }
        self.sync_dir()?;
        self.metrics.wrote(end);
        self.metrics.set_short_of_space(false);
        Ok((Arc::new(Segment { path, file: spare.file, sequence, nonce }), end, spare.allocated_to))
    }
}

/// Zero-fills from `allocated_to` to the next step boundary, capped at `segment_bytes`. Returns the new allocated length.
pub(crate) fn zero_step(
    path: &Path,
    file: &dyn DiskFile,
    allocated_to: u64,
    segment_bytes: u64,
) -> Result<u64, WalError> {
    let step = (allocated_to + 1).next_multiple_of(ZERO_STEP_BYTES);
    let end = step.min(segment_bytes).max(allocated_to);
    write_zeros(path, file, allocated_to, end)?;
    Ok(end)
}

pub(crate) fn write_zeros(path: &Path, file: &dyn DiskFile, from: u64, to: u64) -> Result<(), WalError> {
    let mut at = from;
    while at < to {
        let n = (to - at).min(ZEROS.len() as u64);
        file.write_at(at, &ZEROS[..n as usize]).map_err(|error| WalError::io("write", path, error))?;
        at += n;
    }
    Ok(())
}

/// Returns a nonce unique among this node's segments: a bijection of the sequence number (the splitmix64 finalizer),
/// offset by the node's nonce.
pub(crate) fn segment_nonce(node_nonce: u64, sequence: u64) -> u64 {
    let mut z = node_nonce.wrapping_add(sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
