//! redb on a simulated disk.

use bytes::Bytes;
use quorate_storage::engine::{Batch, EngineUsage, ProgressFn, RedbEngine, Visit};
use quorate_storage::{Engine, EngineError};
use quorate_wal::DiskFile;
use quorate_wal::fault::FaultDisk;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An engine whose writes can fail. redb otherwise touches its disk in a write only if the file has to grow.
pub struct SimEngine {
    pub redb: RedbEngine,
    pub disk: FaultDisk,
    pub fails_next_write: Arc<AtomicBool>,
}

impl Engine for SimEngine {
    fn write(&self, batch: &Batch) -> Result<(), EngineError> {
        self.redb.write(batch)?;
        if self.fails_next_write.swap(false, Ordering::SeqCst) {
            self.disk.fail_sync_at(self.disk.syncs());
            self.redb.flush()?;
        }
        Ok(())
    }

    fn name(&self) -> &'static str {
        self.redb.name()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.redb.get(key)
    }

    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
        self.redb.scan(from, until, visit)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.redb.flush()
    }

    fn usage(&self) -> Result<EngineUsage, EngineError> {
        self.redb.usage()
    }

    fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        self.redb.compact(progress)
    }

    fn compact_step(&self) -> Result<bool, EngineError> {
        self.redb.compact_step()
    }

    fn trim(&self) -> Result<(), EngineError> {
        self.redb.trim()
    }
}

/// redb's file on the simulated disk.
pub struct EngineFile(pub Arc<dyn DiskFile>);

impl std::fmt::Debug for EngineFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EngineFile")
    }
}

impl redb::StorageBackend for EngineFile {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let is_whole = self.0.read_at(offset, out)? == out.len();
        Ok(is_whole.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?)
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        Ok(self.0.write_at(offset, data)?)
    }
}
