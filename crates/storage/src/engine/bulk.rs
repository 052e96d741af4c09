//! Writes a long sequence of batches in order, each while the caller prepares the next.

use super::{Batch, Engine};
use crate::EngineError;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// An engine may reserve twice the size of unflushed data. Flushing this often also keeps the final flush short.
const FLUSH_BYTES: usize = 64 << 20;

pub(crate) struct BulkWriter {
    engine: Arc<dyn Engine>,
    /// False for an engine without a real disk, because a simulation must run on one thread.
    uses_threads: bool,
    unflushed_bytes: usize,
    running: Option<JoinHandle<Result<(), EngineError>>>,
}

impl BulkWriter {
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        let uses_threads = matches!(engine.disk(), Ok(Some(_)));
        Self { engine, uses_threads, unflushed_bytes: 0, running: None }
    }

    /// Starts writing `batch` once the previous one is written. The error may be that of either.
    pub fn start(&mut self, batch: Batch) -> Result<(), EngineError> {
        self.wait()?;
        self.unflushed_bytes += batch.bytes();
        let flushes = self.unflushed_bytes >= FLUSH_BYTES;
        if flushes {
            self.unflushed_bytes = 0;
        }
        let engine = self.engine.clone();
        let batch = Arc::new(Batch { is_bulk: true, ..batch });
        let write = move || engine.write(&batch).and_then(|()| if flushes { engine.flush() } else { Ok(()) });
        if self.uses_threads {
            // This fails if the process is at its limit of threads.
            self.running = thread::Builder::new().name("quorate-bulk".into()).spawn(write.clone()).ok();
        }
        if self.running.is_none() { write() } else { Ok(()) }
    }

    /// Waits until the engine has every batch.
    pub fn wait(&mut self) -> Result<(), EngineError> {
        let Some(running) = self.running.take() else { return Ok(()) };
        running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}
