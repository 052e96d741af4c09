//! Waits for a condition, under the one time limit that all tests share.
//!
//! A condition returns a `bool`, an `Option` or a `Result`. With a `Result`, a timeout reports the last error.
//! The limit is in real time, even if the test has paused tokio's clock.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// The limit of every wait, and of every request that must succeed. Only a hang reaches it, even on a starved machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The result of checking a condition once.
pub trait Observation {
    /// What the wait returns.
    type Value;

    /// The value if the condition holds.
    ///
    /// # Errors
    /// Otherwise, a description of what was seen.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Observation for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).ok_or_else(|| "false".to_owned())
    }
}

impl<T> Observation for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "nothing".to_owned())
    }
}

impl<T, E: Debug> Observation for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|seen| format!("{seen:?}"))
    }
}

/// Makes a condition on `seen` that returns it, or that reports it after a timeout.
///
/// # Errors
/// Unless `holds` is true for it.
pub fn accept_if<T>(seen: T, holds: impl FnOnce(&T) -> bool) -> Result<T, T> {
    if holds(&seen) { Ok(seen) } else { Err(seen) }
}

/// Checks `condition` until it holds, and returns its value. `what` completes the words "waiting for".
///
/// # Panics
/// After [`WAIT_TIMEOUT`].
pub async fn eventually<O: Observation>(what: &str, condition: impl AsyncFnMut() -> O) -> O::Value {
    try_eventually(what, condition).await.unwrap_or_else(|error| panic!("{error}"))
}

/// Like [`eventually`], for a program that reports its failures.
///
/// # Errors
/// After [`WAIT_TIMEOUT`].
pub async fn try_eventually<O: Observation>(what: &str, mut condition: impl AsyncFnMut() -> O) -> Result<O::Value> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let start = Instant::now();
        match condition().await.into_result() {
            Ok(value) => return Ok(value),
            Err(seen) => ensure!(Instant::now() < deadline, timed_out(what, &seen)),
        }
        tokio::time::sleep(pause_after(start)).await;
    }
}

/// Like [`eventually`], but blocks the thread.
///
/// # Panics
/// After [`WAIT_TIMEOUT`].
#[track_caller]
pub fn eventually_blocking<O: Observation>(what: &str, mut condition: impl FnMut() -> O) -> O::Value {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let start = Instant::now();
        match condition().into_result() {
            Ok(value) => return value,
            Err(seen) => assert!(Instant::now() < deadline, "{}", timed_out(what, &seen)),
        }
        std::thread::sleep(pause_after(start));
    }
}

/// About as long as the check took, so that one which runs a program leaves the CPU to the servers.
fn pause_after(check_started: Instant) -> Duration {
    check_started.elapsed().clamp(PAUSE_MIN, PAUSE_MAX)
}

fn timed_out(what: &str, seen: &str) -> String {
    format!("timed out after {WAIT_TIMEOUT:?} waiting for {what}; last seen: {seen}")
}
