//! Decides how long to read from a stream that never ends.

use std::time::Duration;

use quorate_testkit::wait::WAIT_TIMEOUT;

/// How long a test looks for more than it expects. Load can hide a surplus, but cannot fail the test.
const SURPLUS_WINDOW: Duration = Duration::from_millis(500);

/// The time to wait for more output, once `received` of `expected` messages or lines have arrived.
pub fn read_timeout(received: usize, expected: usize) -> Duration {
    if received < expected { WAIT_TIMEOUT } else { SURPLUS_WINDOW }
}
