//! Moves the excess requests of a busy connection to other tasks, so that it can use several cores.
//!
//! The connection's task handles the first requests of each batch itself, which is cheapest. A longer batch means that
//! the client sends faster than one core responds. The rest then run in groups, whose responses return together and so
//! still share a socket write.

use super::Handler;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The requests of a batch that stay on the connection's task, and the size of each further group.
pub(super) const GROUP_REQUESTS: usize = 32;

/// The groups of all connections that no thread has begun. Their requests have not been charged yet.
static QUEUED_GROUPS: AtomicUsize = AtomicUsize::new(0);
/// With more for each thread, no core is idle, and a connection handles its requests itself.
const QUEUED_GROUPS_PER_THREAD_MAX: usize = 4;

/// Counts a group in [`QUEUED_GROUPS`] until it is dropped.
struct Queued;

impl Drop for Queued {
    fn drop(&mut self) {
        QUEUED_GROUPS.fetch_sub(1, Relaxed);
    }
}

/// Assigns the requests of one connection to tasks.
pub(super) struct Overflow {
    /// Where the groups run.
    runtime: Handle,
    /// The number of requests in the current batch.
    requests: usize,
    group: Vec<BoxFuture<'static, ()>>,
}

impl Overflow {
    pub fn new() -> Self {
        Self { runtime: Handle::current(), requests: 0, group: Vec::new() }
    }

    /// Counts a request, and returns whether it should go to [`spawn`](Self::spawn).
    pub fn is_excess(&mut self, handler: &impl Handler) -> bool {
        self.requests += 1;
        if self.requests <= GROUP_REQUESTS {
            return false;
        }
        if self.threads() == 1
            && let Some(spare) = handler.spare_runtime()
        {
            self.runtime = spare.clone();
        }
        self.threads() > 1 && QUEUED_GROUPS.load(Relaxed) < self.threads() * QUEUED_GROUPS_PER_THREAD_MAX
    }

    fn threads(&self) -> usize {
        self.runtime.metrics().num_workers()
    }

    /// Runs `request` on another task, by the end of the batch. Dropping the receiver cancels it.
    pub fn spawn<F: Future<Output: Send> + Send + 'static>(&mut self, request: F) -> oneshot::Receiver<F::Output> {
        let (mut sender, receiver) = oneshot::channel();
        self.group.push(Box::pin(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                response = request => drop(sender.send(response)),
            }
        }));
        if self.group.len() == GROUP_REQUESTS {
            self.spawn_group();
        }
        receiver
    }

    pub fn finish_batch(&mut self) {
        self.requests = 0;
        if !self.group.is_empty() {
            self.spawn_group();
        }
    }

    fn spawn_group(&mut self) {
        let group = FuturesUnordered::from_iter(std::mem::take(&mut self.group));
        QUEUED_GROUPS.fetch_add(1, Relaxed);
        let queued = Queued;
        self.runtime.spawn(async move {
            drop(queued);
            group.collect::<()>().await;
        });
    }
}
