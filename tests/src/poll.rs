//! Waits for a condition.

use std::time::{Duration, Instant};

/// Polls `holds` until it is true.
///
/// # Panics
/// If it is still false after `timeout`.
pub async fn eventually(what: &str, timeout: Duration, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    while !holds().await {
        assert!(Instant::now() < deadline, "{what}: not within {timeout:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
