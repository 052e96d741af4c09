//! The server's async runtime, whose threads fit the process's limit.

use std::io;
use tokio::runtime::{Builder, Runtime};

/// tokio's default. While a disk hangs, each keyspace may hold a thread.
const BLOCKING_THREADS_MAX: usize = 512;

/// The workers take at most an eighth of the limit, and blocking work half. The rest is for the dedicated threads.
pub(super) fn build() -> io::Result<Runtime> {
    let allowed = quorate_os::allowed_threads().and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
    let mut builder = Builder::new_multi_thread();
    let workers_max = (allowed / 8).max(2);
    if std::thread::available_parallelism().is_ok_and(|cores| cores.get() > workers_max) {
        builder.worker_threads(workers_max);
    }
    builder.max_blocking_threads((allowed / 2).clamp(1, BLOCKING_THREADS_MAX));
    builder.thread_name("quorate").on_thread_start(quorate_node::env::allow_handoff).enable_all().build()
}
