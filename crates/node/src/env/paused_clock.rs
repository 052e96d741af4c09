//! Supports callers that have paused tokio's clock, as tests do.
//!
//! Such a clock jumps to the next timer whenever its runtime is idle. The node works on other threads, so every timeout
//! around a call would expire at once.

use super::Env;
use std::pin::pin;
use std::time::Duration;

const STEP: Duration = Duration::from_millis(1);

/// Awaits work that the node's threads do. Meanwhile, a paused clock advances no faster than real time.
pub(crate) async fn in_real_time<T>(env: &dyn Env, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut pacing = None;
    std::future::poll_fn(|context| {
        let poll = work.as_mut().poll(context);
        if poll.is_pending()
            && let Some(pacing) = pacing.get_or_insert_with(|| env.is_callers_clock_paused().then(|| Box::pin(pace())))
        {
            let _ = pacing.as_mut().poll(context);
        }
        poll
    })
    .await
}

#[allow(clippy::disallowed_methods, reason = "only the real environment reports a paused clock")]
async fn pace() {
    loop {
        // The clock does not jump while a blocking task runs.
        let _ = tokio::task::spawn_blocking(|| std::thread::sleep(STEP)).await;
        tokio::time::sleep(STEP).await;
    }
}
