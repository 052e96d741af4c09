//! The server's async runtimes, whose threads fit the process's limit and the member's memory.

use quorate_node::env::allow_handoff;
use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// tokio's default. While a disk hangs, each keyspace may hold a thread.
const BLOCKING_THREADS_MAX: usize = 512;

/// A blocking thread may take over from a worker, and then keeps a deep stack and allocator pages of every size.
const MEMORY_PER_THREAD: u64 = 8 << 20;
/// An idle thread gives up that memory after this long.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The runtime of the clients' connections, which leaves one core to the node. On two cores, a second worker would be
/// woken for nearly every response, and find nothing to do.
pub fn for_connections(memory_bytes: Option<u64>) -> io::Result<Runtime> {
    builder(cores() - 1, memory_bytes).thread_name("quorate").on_thread_start(allow_handoff).build()
}

/// The runtime of large reads, and of the requests that a single worker for connections cannot keep up with.
pub fn for_lists(memory_bytes: Option<u64>) -> io::Result<Runtime> {
    builder(cores(), memory_bytes).thread_name("quorate-list").build()
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// In each of the two runtimes, the workers take at most an eighth of the limit, and blocking work a quarter. The rest is
/// for the dedicated threads.
fn builder(workers: usize, memory_bytes: Option<u64>) -> Builder {
    let allowed = quorate_os::allowed_threads().and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
    let afforded = memory_bytes.and_then(|bytes| usize::try_from(bytes / MEMORY_PER_THREAD).ok()).unwrap_or(usize::MAX);
    let mut builder = Builder::new_multi_thread();
    let workers_max = (allowed / 8).min(afforded / 4).max(2);
    builder.worker_threads(workers.clamp(1, workers_max));
    builder.max_blocking_threads((allowed / 4).min(afforded).clamp(1, BLOCKING_THREADS_MAX));
    builder.thread_keep_alive(THREAD_KEEP_ALIVE).enable_all();
    builder
}
