//! Waits for changes that the node does not announce.

use std::time::Duration;
use tokio::time::sleep;

/// How often to check the member's role and for writes that are not archived.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}
