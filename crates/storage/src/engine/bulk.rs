//! The threads of bulk work. They are used only with an engine on a real disk, because a simulation must run on one.

use super::{Batch, Engine};
use crate::EngineError;
use parking_lot::Mutex;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// An engine may reserve twice the size of unflushed data. Flushing this often also keeps the final flush short.
const FLUSH_BYTES: usize = 64 << 20;

/// With more, the one thread that reads the records would be the limit.
const THREADS_MAX: usize = 8;

fn allows_threads(engine: &dyn Engine) -> bool {
    matches!(engine.disk(), Ok(Some(_)))
}

/// How many threads can prepare rows for `engine` if they have the machine to themselves.
pub(crate) fn useful_threads(engine: &dyn Engine) -> usize {
    if allows_threads(engine) { thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX) } else { 1 }
}

/// Runs `work` on every item, on up to `threads` threads including this one.
pub(crate) fn in_parallel<T>(threads: usize, items: impl Iterator<Item = T> + Send, work: impl Fn(T) + Sync) {
    let items = Mutex::new(items);
    let run = || std::iter::from_fn(|| items.lock().next()).for_each(&work);
    thread::scope(|scope| {
        for _ in 1..threads {
            // If the process is at its limit of threads, the others do more.
            let _ = thread::Builder::new().name("quorate-bulk".into()).spawn_scoped(scope, run);
        }
        run();
    });
}

/// Writes a long sequence of batches in order, each while the caller prepares the next.
pub(crate) struct BulkWriter {
    engine: Arc<dyn Engine>,
    uses_threads: bool,
    unflushed_bytes: usize,
    running: Option<JoinHandle<Result<(), EngineError>>>,
}

impl BulkWriter {
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        let uses_threads = allows_threads(engine.as_ref());
        Self { engine, uses_threads, unflushed_bytes: 0, running: None }
    }

    /// Starts writing `batch` once the previous one is written. The error may be that of either.
    pub fn start(&mut self, mut batch: Batch) -> Result<(), EngineError> {
        self.wait()?;
        self.unflushed_bytes += batch.bytes();
        let flushes = self.unflushed_bytes >= FLUSH_BYTES;
        if flushes {
            self.unflushed_bytes = 0;
        }
        let engine = self.engine.clone();
        batch.is_bulk = true;
        let batch = Arc::new(batch);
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
