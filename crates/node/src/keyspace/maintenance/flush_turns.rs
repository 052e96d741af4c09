//! Spreads the periodic flushes of a member's named keyspaces over time.
//!
//! A flush costs milliseconds however little it writes. Keyspaces that were written together would all be due together,
//! and their flushes would take the cores and the disk from requests. The log holds everything meanwhile.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Clones share the turns.
#[derive(Clone, Debug, Default)]
pub(crate) struct FlushTurns {
    next: Arc<Mutex<Option<Instant>>>,
}

impl FlushTurns {
    /// Returns when the caller may flush. The next turn begins `length` later.
    pub(super) fn take(&self, length: Duration) -> Instant {
        let mut next = self.next.lock();
        let now = Instant::now();
        let turn = next.map_or(now, |next| next.max(now));
        *next = Some(turn + length);
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn flushes_that_are_due_together_follow_each_other_and_a_pause_saves_up_no_turns() {
        let turns = FlushTurns::default();
        for _ in 0..2 {
            let waits = [(); 3].map(|()| (turns.take(Duration::from_millis(100)) - Instant::now()).as_millis());
            assert_eq!(waits, [0, 100, 200]);
            tokio::time::advance(Duration::from_secs(60)).await;
        }
    }
}
