//! Moves the excess requests of a busy connection to other tasks, so that it can use several cores.
//!
//! The connection's task handles the first requests of each batch itself, which is cheapest. A longer batch means that
//! the client sends faster than one core responds. The rest then run in groups, whose responses return together and so
//! still share a socket write.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The requests of a batch that stay on the connection's task, and the size of each further group.
pub(super) const GROUP_REQUESTS: usize = 32;

/// Assigns the requests of one connection to tasks.
pub(super) struct Overflow {
    has_several_threads: bool,
    /// The number of requests in the current batch.
    requests: usize,
    group: Vec<BoxFuture<'static, ()>>,
}

impl Overflow {
    pub fn new() -> Self {
        Self { has_several_threads: Handle::current().metrics().num_workers() > 1, requests: 0, group: Vec::new() }
    }

    /// Counts a request, and returns whether it should go to [`spawn`](Self::spawn).
    pub fn is_excess(&mut self) -> bool {
        self.requests += 1;
        self.has_several_threads && self.requests > GROUP_REQUESTS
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
        tokio::spawn(FuturesUnordered::from_iter(std::mem::take(&mut self.group)).collect::<()>());
    }
}
