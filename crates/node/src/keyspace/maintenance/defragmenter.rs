//! Shrinks the engine's files once compaction has left them mostly empty.

use quorate_storage::{EngineUsage, Progress, StorageError, Store};
use std::sync::Arc;

/// Files are shrunk if they are this many times the size of their rows. Anything less is normal for redb.
const FILE_TO_ROWS_RATIO: u64 = 3;

/// Less unused space than this is not worth a copy, and ordinary writes would soon need it again.
const UNUSED_BYTES_MIN: u64 = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    /// Rows may have been deleted since the last check.
    CheckDue,
    Running,
}

pub(super) struct Defragmenter {
    store: Arc<Store>,
    state: State,
}

impl Defragmenter {
    pub(super) fn new(store: Arc<Store>) -> Self {
        // The member may have stopped between a compaction and the check.
        Self { store, state: State::CheckDue }
    }

    /// Requests a check of the files' size, after rows were deleted.
    pub(super) fn request_check(&mut self) {
        if self.state == State::Idle {
            self.state = State::CheckDue;
        }
    }

    /// Performs a requested check, and returns whether it started a defragmentation.
    pub(super) fn start_if_due(&mut self) -> Result<bool, StorageError> {
        if self.state != State::CheckDue {
            return Ok(false);
        }
        let usage = self.store.engine_usage()?;
        self.state = State::Idle;
        if is_mostly_unused(usage) {
            let EngineUsage { file_bytes, used_bytes } = usage;
            tracing::info!(file_bytes, used_bytes, "the engine's files are mostly unused; defragmenting");
            self.state = State::Running;
        }
        Ok(self.state == State::Running)
    }

    /// Performs a step if a defragmentation is running, and returns whether one was.
    pub(super) fn step(&mut self) -> bool {
        if self.state != State::Running {
            return false;
        }
        match self.store.defragment_step() {
            Ok(Progress::Working) => return true,
            Ok(Progress::Idle | Progress::Blocked) => tracing::info!("automatic defragmentation finished"),
            // A failed copy is not fatal. A failed engine is, and it also rejects the next flush.
            Err(error) => {
                tracing::warn!(%error, "automatic defragmentation failed; retrying after the next compaction")
            }
        }
        self.state = State::Idle;
        true
    }
}

fn is_mostly_unused(EngineUsage { file_bytes, used_bytes }: EngineUsage) -> bool {
    file_bytes / FILE_TO_ROWS_RATIO >= used_bytes && file_bytes - used_bytes >= UNUSED_BYTES_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_and_mostly_unused_files_are_shrunk() {
        for (file_mib, used_mib, expected) in
            [(1000, 0, true), (900, 300, true), (900, 301, false), (64, 0, true), (64, 1, false), (10, 500, false)]
        {
            let usage = EngineUsage { file_bytes: file_mib << 20, used_bytes: used_mib << 20 };
            assert_eq!(is_mostly_unused(usage), expected, "{usage:?}");
        }
    }
}
