//! The server's async runtimes, whose threads fit the process's limit and the member's memory.

use super::doorbell::Doorbell;
use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// tokio's default. While a disk hangs, each keyspace may hold a thread.
const BLOCKING_THREADS_MAX: usize = 512;

/// A blocking thread may take over from a worker, and then keeps a deep stack and allocator pages of every size.
const MEMORY_PER_THREAD: u64 = 8 << 20;
/// An idle thread gives up that memory after this long.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

pub fn build(memory_bytes: Option<u64>) -> io::Result<Runtime> {
    Doorbell::build_runtime(builder(memory_bytes).thread_name("quorate").enable_all(), quorate_node::env::allow_handoff)
}

/// The workers take at most an eighth of the limit, and blocking work half. The rest is for the dedicated threads.
pub fn builder(memory_bytes: Option<u64>) -> Builder {
    let allowed = quorate_os::allowed_threads().and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
    let afforded = memory_bytes.and_then(|bytes| usize::try_from(bytes / MEMORY_PER_THREAD).ok()).unwrap_or(usize::MAX);
    let mut builder = Builder::new_multi_thread();
    let workers_max = (allowed / 8).min(afforded / 4).max(2);
    if std::thread::available_parallelism().is_ok_and(|cores| cores.get() > workers_max) {
        builder.worker_threads(workers_max);
    }
    builder.max_blocking_threads((allowed / 2).min(afforded).clamp(1, BLOCKING_THREADS_MAX));
    builder.thread_keep_alive(THREAD_KEEP_ALIVE);
    builder
}
