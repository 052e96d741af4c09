//! Whether this member is about to stop, because it shuts down or is being removed.
//!
//! Such a member still serves and votes. It fails its readiness checks, so that load balancers leave it, and no check
//! of a quorum counts on it.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct StopNotice(Mutex<State>);

#[derive(Default)]
struct State {
    drain_delay: Duration,
    is_shutting_down: bool,
    removal: Option<Announcements>,
}

#[derive(Clone, Copy)]
struct Announcements {
    first: Instant,
    lapses: Instant,
}

impl State {
    fn removal_announced_since(&self) -> Option<Instant> {
        self.removal.filter(|removal| Instant::now() < removal.lapses).map(|removal| removal.first)
    }
}

impl StopNotice {
    /// Sets how long load balancers need to notice a failed readiness check.
    pub fn set_drain_delay(&self, delay: Duration) {
        self.0.lock().drain_delay = delay;
    }

    pub fn announce_shutdown(&self) {
        self.0.lock().is_shutting_down = true;
    }

    /// A removal that is not announced again within `lapse` was refused or given up. Has no effect without a drain
    /// delay, because the removal then follows at once.
    pub fn announce_removal(&self, lapse: Duration) {
        let mut state = self.0.lock();
        if !state.drain_delay.is_zero() {
            let now = Instant::now();
            state.removal =
                Some(Announcements { first: state.removal_announced_since().unwrap_or(now), lapses: now + lapse });
        }
    }

    pub fn is_stopping(&self) -> bool {
        let state = self.0.lock();
        state.is_shutting_down || state.removal_announced_since().is_some()
    }

    /// Whether a removal should wait for load balancers to leave this member.
    pub fn needs_drain_delay(&self) -> bool {
        let state = self.0.lock();
        state.removal_announced_since().map_or(Duration::ZERO, |since| since.elapsed()) < state.drain_delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAPSE: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn a_removal_waits_for_the_delay_and_lapses_unless_it_is_repeated() {
        let notice = StopNotice::default();
        let state = || (notice.is_stopping(), notice.needs_drain_delay());
        notice.announce_removal(LAPSE);
        assert_eq!(state(), (false, false), "without a delay");

        notice.set_drain_delay(LAPSE * 2);
        assert_eq!(state(), (false, true));
        for _ in 0..4 {
            notice.announce_removal(LAPSE);
            assert_eq!(state(), (true, true));
            tokio::time::advance(LAPSE / 2).await;
        }
        assert_eq!(state(), (true, false));
        tokio::time::advance(LAPSE).await;
        assert_eq!(state(), (false, true));
    }
}
