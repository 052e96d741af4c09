//! Spreads the maintenance of a member's named keyspaces over time.
//!
//! A flush, or the training of a compression dictionary, costs milliseconds however little data it covers. Keyspaces that
//! were written together would all be due together, and would take the cores and the disk from requests. Both can wait:
//! the log holds what is not flushed, and records are compressed with the previous dictionary or none.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The pause after a training is this many times as long as the training. On a busy member both take longer, so training
/// then gets less than a tenth of a core.
const TRAINING_PAUSE_FACTOR: u32 = 9;

/// Clones share the turns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns {
    next_flush: Arc<Mutex<Option<Instant>>>,
    /// Locked during a training.
    next_training: Arc<Mutex<Option<Instant>>>,
}

impl Turns {
    /// Returns when the caller may flush. The next turn begins `length` later.
    pub(super) fn take_flush(&self, length: Duration) -> Instant {
        let mut next = self.next_flush.lock();
        let now = Instant::now();
        let turn = next.map_or(now, |next| next.max(now));
        *next = Some(turn + length);
        turn
    }

    /// Runs `training`, unless another one is running or has only just ended.
    pub(super) fn try_train<T>(&self, training: impl FnOnce() -> T) -> Option<T> {
        let began = Instant::now();
        let mut next = self.next_training.try_lock().filter(|next| next.is_none_or(|next| next <= began))?;
        let outcome = training();
        *next = Some(Instant::now() + began.elapsed() * TRAINING_PAUSE_FACTOR);
        Some(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn flushes_that_are_due_together_follow_each_other_and_a_pause_saves_up_no_turns() {
        let turns = Turns::default();
        for _ in 0..2 {
            let waits = [(); 3].map(|()| (turns.take_flush(Duration::from_millis(100)) - Instant::now()).as_millis());
            assert_eq!(waits, [0, 100, 200]);
            advance(Duration::from_secs(60)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn trainings_that_are_always_due_take_a_tenth_of_the_time() {
        let turns = Turns::default();
        let end = Instant::now() + Duration::from_secs(1);
        let mut trainings = 0;
        while Instant::now() < end {
            // The first poll moves the clock.
            let trained = turns.clone().try_train(|| advance(Duration::from_millis(20)).now_or_never());
            trainings += u32::from(trained.is_some());
            advance(Duration::from_millis(1)).await;
        }
        assert_eq!(trainings, 5);
    }
}
