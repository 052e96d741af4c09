//! Decides which slow requests are logged. In an overload all of them are slow, and a line for each would add to it.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const LINES_PER_SECOND_MAX: u64 = 50;

#[derive(Default)]
pub struct SlowRequests(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    requests: u64,
    /// When the current second began, and the number of its first request.
    second: Option<(Instant, u64)>,
}

impl SlowRequests {
    /// Counts a slow request. Returns its number if it should be logged, so the numbers show how many were left out.
    pub fn admit(&self) -> Option<u64> {
        let mut counts = self.0.lock();
        let number = counts.requests;
        counts.requests += 1;
        counts.second.take_if(|(began, _)| began.elapsed() >= Duration::from_secs(1));
        let (_, first) = counts.second.get_or_insert_with(|| (Instant::now(), number));
        (number - *first < LINES_PER_SECOND_MAX).then_some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_gets_a_few_lines_each_second() {
        let requests = SlowRequests::default();
        for first in [0, 5000, 10_000] {
            assert!((0..5000).filter_map(|_| requests.admit()).eq(first..first + 50));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }
}
