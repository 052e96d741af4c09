//! One attempt to execute a call on this member: its deadline, and whether it can still be taken back.
//!
//! INVARIANT(withdrawn-unsent): a call is executed again, or its client is told to repeat it, only after
//! [`Attempt::withdraw`] has succeeded. The proposer [claims](Attempt::claim) the attempt before it encodes a write, and
//! only one of the two can win.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const OPEN: u8 = 0;
const CLAIMED: u8 = 1;
const WITHDRAWN: u8 = 2;

tokio::task_local! {
    static CURRENT: Option<Attempt>;
}

/// Shared by the code that routes a call, and by each write that the call proposes.
#[derive(Clone)]
pub struct Attempt(Arc<Shared>);

struct Shared {
    state: AtomicU8,
    began: Option<Instant>,
    excluded_millis: AtomicU64,
}

impl Attempt {
    /// All stages of the call count their timeout from `began`. Pass `None` for a call that waits for other clients, whose
    /// stages each count from their own start.
    pub fn new(began: Option<Instant>) -> Self {
        Self(Arc::new(Shared { state: AtomicU8::new(OPEN), began, excluded_millis: AtomicU64::new(0) }))
    }

    /// Postpones the deadline by a time that was not the member's, such as that of the request's upload.
    pub fn exclude(&self, length: Duration) {
        self.0.excluded_millis.fetch_add(length.as_millis() as u64, Ordering::Relaxed);
    }

    /// The time from which the call's timeout counts, if its stages share one.
    pub fn began(&self) -> Option<Instant> {
        Some(self.0.began? + Duration::from_millis(self.0.excluded_millis.load(Ordering::Relaxed)))
    }

    /// The attempt that this task works for. A task that writes for a call must continue its [scope](Self::scope).
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Runs `work` as a part of `attempt`.
    pub fn scope<F: Future>(attempt: Option<Self>, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(attempt, work)
    }

    /// Returns whether the call has changed nothing. It then never will, and its future must be dropped.
    pub fn withdraw(&self) -> bool {
        self.settle(WITHDRAWN)
    }

    /// Returns whether a write of the call may be sent. Its outcome is then in doubt until it is applied.
    pub(crate) fn claim(&self) -> bool {
        self.settle(CLAIMED)
    }

    fn settle(&self, wanted: u8) -> bool {
        let before = self.0.state.compare_exchange(OPEN, wanted, Ordering::AcqRel, Ordering::Acquire);
        before.is_ok() || before == Err(wanted)
    }
}

/// When the current call began, or now if there is none.
pub(crate) fn began() -> Instant {
    CURRENT.try_with(|attempt| attempt.as_ref()?.began()).ok().flatten().unwrap_or_else(Instant::now)
}

/// When the current call has used up `timeout`, over all of its stages.
pub(crate) fn deadline(timeout: Duration) -> Instant {
    began() + timeout
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_is_either_claimed_or_withdrawn() {
        let claimed = Attempt::new(None);
        assert_eq!([claimed.claim(), claimed.withdraw(), claimed.claim()], [true, false, true]);
        let withdrawn = Attempt::new(None);
        assert_eq!([withdrawn.withdraw(), withdrawn.claim()], [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_stages_of_a_call_share_one_deadline() {
        const TIMEOUT: Duration = Duration::from_secs(7);
        for (is_shared, upload_seconds, seconds_left) in [(true, 0, 2), (true, 4, 6), (false, 0, 7)] {
            let attempt = Attempt::new(is_shared.then(Instant::now));
            attempt.exclude(Duration::from_secs(upload_seconds));
            let second_stage = Attempt::scope(Some(attempt), async {
                tokio::time::sleep(Duration::from_secs(5)).await;
                deadline(TIMEOUT) - Instant::now()
            });
            assert_eq!(second_stage.await, Duration::from_secs(seconds_left));
        }
    }
}
