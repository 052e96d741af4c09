//! Keeps reads of the storage engine off the async workers.
//!
//! Any such read can wait for as long as the disk hangs, either for its own page or for a lock that a writer holds. A
//! worker that waited with it would stall unrelated requests, such as health probes.

use super::{blocking, is_multi_thread};
use crate::common::error::Error;
use std::cell::Cell;
use tokio::sync::Semaphore;

/// Further reads wait without a thread, so a hung disk cannot use up the runtime's blocking threads.
static THREADS: Semaphore = Semaphore::const_new(16);

thread_local! {
    static ALLOWS_HANDOFF: Cell<bool> = const { Cell::new(false) };
}

/// Runs a short read on a thread that may block. On a single-threaded runtime, as in a simulation, it runs in place.
///
/// # Errors
/// [`Error::Stopped`] if the runtime shuts down.
pub(crate) async fn run<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    if !is_multi_thread() {
        return Ok(read());
    }
    let permit = THREADS.acquire().await.map_err(|_| Error::Stopped)?;
    let read = move || {
        let _permit = permit;
        read()
    };
    tokio::task::spawn_blocking(read).await.map_err(|_| Error::Stopped)
}

/// Like [`run`], for a caller that cannot await. The worker hands its other tasks to another thread if that is
/// [allowed](allow_handoff).
pub(crate) fn run_in_place<T>(read: impl FnOnce() -> T) -> T {
    if ALLOWS_HANDOFF.get() { blocking(read) } else { read() }
}

/// Declares that this thread never runs a `LocalSet`, in which tokio panics at a handoff. The node cannot know that of
/// an embedding program's threads.
pub fn allow_handoff() {
    ALLOWS_HANDOFF.set(true);
}
