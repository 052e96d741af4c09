//! Handles large values. Copying, checksumming and compressing them must not delay the heartbeats of any keyspace, and
//! writing them takes longer.

use crate::env::blocking;
use std::time::Duration;

/// Above the default request limit, so ordinary writes never pay for a thread handoff.
const INLINE_BYTES_MAX: usize = 4 << 20;

/// Compression is much slower than copying. This is above a step of paced work, and an entry of small writes.
const COMPRESSED_INLINE_BYTES_MAX: usize = 256 << 10;

/// The slowest replication at which a large write still completes within its timeout.
const WRITE_BYTES_PER_SECOND_MIN: usize = 4 << 20;

/// Runs work whose cost is proportional to `bytes`. If that is large, the node's other tasks move to another thread.
pub(crate) fn run<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes > INLINE_BYTES_MAX { blocking(work) } else { work() }
}

/// As [`run`], for work that compresses or decompresses `bytes`.
pub(crate) fn run_compression<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes > COMPRESSED_INLINE_BYTES_MAX { blocking(work) } else { work() }
}

/// What a write of this size adds to the write timeout, in whole seconds. Zero for ordinary writes.
pub(crate) fn extra_timeout(bytes: usize) -> Duration {
    Duration::from_secs((bytes / WRITE_BYTES_PER_SECOND_MIN) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_large_work() {
        let task = tokio::spawn(async {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            run(INLINE_BYTES_MAX + 1, || receiver.recv_timeout(Duration::from_secs(30)))
        });
        assert_eq!(task.await.unwrap(), Ok(()));
    }
}
