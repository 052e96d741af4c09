//! Lets all calls that wait at a replica share one question to the other replicas.
//!
//! Any caller drives the question. With a lock in its place, one stream whose client does not read would block them all.

use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// When it arrived, and what it was.
type Answer = (Instant, bool);

#[derive(Default)]
pub(crate) struct SharedQuestion(Mutex<State>);

#[derive(Default)]
struct State {
    /// Ends with its last caller.
    pending: Option<WeakShared<BoxFuture<'static, Answer>>>,
    latest: Option<Answer>,
}

impl SharedQuestion {
    /// Calls `ask`, unless a question is pending or was answered less than `age_max` ago.
    pub async fn answer<F>(&self, age_max: Duration, ask: impl FnOnce() -> F) -> bool
    where
        F: Future<Output = bool> + Send + 'static,
    {
        let question = {
            let mut state = self.0.lock();
            if let Some((_, answer)) = state.latest.filter(|(at, _)| at.elapsed() < age_max) {
                return answer;
            }
            let pending = state.pending.as_ref().and_then(WeakShared::upgrade).filter(|it| it.peek().is_none());
            let question = pending.unwrap_or_else(|| ask().map(|answer| (Instant::now(), answer)).boxed().shared());
            state.pending = question.downgrade();
            question
        };
        let (at, answer) = question.await;
        let mut state = self.0.lock();
        state.latest = state.latest.max(Some((at, answer)));
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_is_no_longer_polled_holds_up_no_other() {
        let second = Duration::from_secs(1);
        let question = SharedQuestion::default();
        let ask = |answer| move || tokio::time::sleep(second).map(move |()| answer);
        let mut stalled = pin!(question.answer(second, ask(true)));
        assert_eq!(stalled.as_mut().now_or_never(), None);
        assert!(question.answer(second, ask(false)).await, "it shares the first question");
        assert!(question.answer(second, ask(false)).await, "the answer is still fresh");
        tokio::time::advance(second).await;
        assert!(!question.answer(second, ask(false)).await);
    }
}
