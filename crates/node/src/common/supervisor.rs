//! Makes sure that a background task does not fail unnoticed.
//!
//! The server aborts on a panic, but a program that embeds a node keeps running. A task that panics there stops what it
//! belongs to, which is the node or one replica.

use crate::common::error::{Error, FatalError};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use tokio::task::JoinHandle;
use tracing::{Instrument, Span};

/// Watches the tasks of one owner.
pub(crate) struct Supervisor {
    span: Span,
    stop_owner: Arc<dyn Fn(Error) + Send + Sync>,
}

impl Supervisor {
    /// The tasks run in `span`.
    pub fn new(span: Span, stop_owner: impl Fn(Error) + Send + Sync + 'static) -> Self {
        Self { span, stop_owner: Arc::new(stop_owner) }
    }

    /// Runs a task on the current runtime.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.supervise(name, task))
    }

    /// Wraps a task that the caller runs, for example on a thread of its own.
    pub fn supervise(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.supervise_boxed(name, task.boxed())
    }

    /// Not generic, so that this and tokio's code for a task are compiled once instead of for every task.
    fn supervise_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let stop_owner = self.stop_owner.clone();
        let supervised = AssertUnwindSafe(task).catch_unwind().map(move |outcome| {
            // The panic hook has reported the message and the location.
            if outcome.is_err() {
                stop_owner(FatalError::TaskPanicked { name }.into());
            }
        });
        supervised.instrument(self.span.clone()).boxed()
    }
}
