//! Times a request that is repeated with one call in flight. Every function makes at least one call.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use tokio::time::Instant;

/// Runs `work`, and returns its result and its duration.
pub async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    (work.await, start.elapsed())
}

/// The latencies of all calls, including those that failed.
#[derive(Default)]
pub struct Latencies {
    /// Sorted, and never empty.
    all: Vec<Duration>,
    pub failed: u64,
    first_error: Option<anyhow::Error>,
}

impl Latencies {
    pub fn calls(&self) -> u32 {
        self.all.len() as u32
    }

    /// The latency that this share of the calls did not exceed; 1.0 gives the slowest.
    pub fn quantile(&self, share: f64) -> Duration {
        self.all[((self.all.len() as f64 * share).ceil() as usize).saturating_sub(1)]
    }

    /// Returns the first error, if any call failed.
    pub fn check(mut self) -> Result<Latencies> {
        self.first_error.take().map_or(Ok(self), Err)
    }
}

/// Repeats `call` for `time`.
pub async fn repeat(time: Duration, pause: Duration, call: impl AsyncFnMut() -> Result<()>) -> Result<Latencies> {
    let start = Instant::now();
    until(|| start.elapsed() >= time, pause, call).await.check()
}

/// Repeats `call` while `work` runs. The last call is allowed to finish, because it may be the stalled one.
pub async fn beside<T>(
    work: impl Future<Output = T>,
    pause: Duration,
    call: impl AsyncFnMut() -> Result<()>,
) -> (T, Latencies) {
    let done = Cell::new(false);
    let work = async {
        let result = work.await;
        done.set(true);
        result
    };
    tokio::join!(work, until(|| done.get(), pause, call))
}

async fn until(done: impl Fn() -> bool, pause: Duration, mut call: impl AsyncFnMut() -> Result<()>) -> Latencies {
    let mut latencies = Latencies::default();
    loop {
        let (result, latency) = timed(call()).await;
        latencies.all.push(latency);
        if let Err(error) = result {
            latencies.failed += 1;
            latencies.first_error.get_or_insert(error);
        }
        if done() {
            latencies.all.sort();
            return latencies;
        }
        // A timer would round a zero pause up to a millisecond.
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_that_stalls_past_the_work_and_fails_is_the_slowest() {
        let mut calls = 0;
        let call = async || {
            calls += 1;
            sleep(Duration::from_secs(if calls == 3 { 60 } else { 1 })).await;
            anyhow::ensure!(calls < 3, "timed out");
            Ok(())
        };
        let ((), latencies) = beside(sleep(Duration::from_secs(10)), Duration::ZERO, call).await;
        assert_eq!((latencies.calls(), latencies.failed), (3, 1));
        assert_eq!([0.5, 1.0].map(|share| latencies.quantile(share).as_secs()), [1, 60]);
        assert!(latencies.check().is_err());
    }
}
