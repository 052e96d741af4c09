//! Turns a panic in work that the database can do without, such as the backup, into an error.
//!
//! The server aborts on any other panic. Work in here must not change replicated state except through the node's API.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

thread_local! {
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// The work panicked. The panic's message may quote a credential, so it is not kept.
#[derive(Debug, thiserror::Error)]
#[error("it stopped because of a bug; the member's log has the location")]
#[non_exhaustive]
pub struct Panicked;

/// Whether a panic on this thread will be caught. For panic hooks.
pub fn is_inside() -> bool {
    IS_INSIDE.get()
}

/// Runs `work`.
pub fn run<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let was_inside = IS_INSIDE.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(work));
    IS_INSIDE.set(was_inside);
    outcome.map_err(|_| Panicked)
}

/// As [`run`], for a future. It does not cover the tasks that the future spawns.
pub async fn run_async<T>(work: impl Future<Output = T>) -> Result<T, Panicked> {
    let mut work = pin!(work);
    poll_fn(|context| match run(|| work.as_mut().poll(context)) {
        Ok(progress) => progress.map(Ok),
        Err(panicked) => Poll::Ready(Err(panicked)),
    })
    .await
}
