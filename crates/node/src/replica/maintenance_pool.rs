//! The threads that run the maintenance of all named keyspaces, so that a replica needs no thread of its own.

use crate::env::{BoxFuture, Env};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const THREADS_MAX: usize = 4;

/// Threads start with their first task. They end once the pool is dropped and their tasks have finished.
#[derive(Default)]
pub(crate) struct MaintenancePool {
    /// Each queue holds at most one task per replica.
    threads: Vec<mpsc::UnboundedSender<BoxFuture<()>>>,
    next: usize,
}

impl MaintenancePool {
    pub fn spawn(&mut self, env: &dyn Env, task: BoxFuture<()>) {
        if self.next == self.threads.len() {
            let (sender, queue) = mpsc::unbounded_channel();
            env.spawn_dedicated("quorate-shared", Box::pin(run(queue)));
            self.threads.push(sender);
        }
        // This fails only if the thread did not start, which ends the process.
        let _ = self.threads[self.next].send(task);
        self.next = (self.next + 1) % THREADS_MAX;
    }
}

async fn run(mut queue: mpsc::UnboundedReceiver<BoxFuture<()>>) {
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            Some(task) = queue.recv() => drop(tasks.spawn(task)),
            Some(_) = tasks.join_next() => {}
            else => return,
        }
    }
}
