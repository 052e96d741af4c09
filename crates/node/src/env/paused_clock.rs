//! Supports callers that have paused tokio's clock, as tests do.
//!
//! Such a clock jumps to the next timer whenever its runtime is idle. The node works on other threads, so every timeout
//! around a call would expire at once.

use super::Env;
use std::pin::pin;
use std::time::Duration;
use tokio::task::JoinSet;

const STEP: Duration = Duration::from_millis(1);

/// Awaits work that the node's threads do. Meanwhile, a paused clock advances no faster than real time.
pub(crate) async fn in_real_time<T>(env: &dyn Env, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut pacing = None;
    std::future::poll_fn(|context| {
        let poll = work.as_mut().poll(context);
        if poll.is_pending() {
            pacing.get_or_insert_with(|| env.is_callers_clock_paused().then(start_pacing));
        }
        poll
    })
    .await
}

/// Dropping the result stops it. It needs a task of its own: while a node's thread is in the middle of waking the caller's
/// task, other wake-ups of that task have no effect, and the clock would jump.
fn start_pacing() -> JoinSet<()> {
    JoinSet::from_iter([pace()])
}

#[allow(clippy::disallowed_methods, reason = "only the real environment reports a paused clock")]
async fn pace() {
    loop {
        // The clock does not jump while a blocking task runs.
        let _ = tokio::task::spawn_blocking(|| std::thread::sleep(STEP)).await;
        tokio::time::sleep(STEP).await;
    }
}
