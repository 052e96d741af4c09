//! Measures how long the WAL takes to make the writes of this member's replicas durable.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How many samples the longest recent write is taken from.
const SAMPLES_MAX: usize = 4;

/// Shared between clones.
#[derive(Clone, Default)]
pub(crate) struct Syncs(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    started: u64,
    /// When each unfinished write began, in that order.
    pending: BTreeMap<u64, Instant>,
    /// Of the writes that have finished since the last sample.
    longest: Option<Duration>,
    samples: VecDeque<Duration>,
    last_sampled: Option<Instant>,
}

/// Times one write until it is dropped.
pub(crate) struct SyncTimer {
    syncs: Syncs,
    number: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SyncSample {
    /// The longest write of the latest sample that had any. One that hangs counts with its age.
    pub latest: Duration,
    /// The same for the latest few samples.
    pub longest: Duration,
    /// The time since that sample, which is zero unless the WAL is idle.
    pub age: Duration,
}

impl Syncs {
    pub fn start(&self) -> SyncTimer {
        let mut state = self.0.lock();
        state.started += 1;
        let number = state.started;
        state.pending.insert(number, Instant::now());
        SyncTimer { syncs: self.clone(), number }
    }

    pub(super) fn sample(&self) -> SyncSample {
        let now = Instant::now();
        let mut state = self.0.lock();
        let oldest_pending = state.pending.first_key_value().map(|(_, began)| now - *began);
        if let Some(latest) = state.longest.take().max(oldest_pending) {
            if state.samples.len() == SAMPLES_MAX {
                state.samples.pop_front();
            }
            state.samples.push_back(latest);
            state.last_sampled = Some(now);
        }
        SyncSample {
            latest: state.samples.back().copied().unwrap_or_default(),
            longest: state.samples.iter().max().copied().unwrap_or_default(),
            age: state.last_sampled.map_or(Duration::MAX, |at| now - at),
        }
    }
}

impl Drop for SyncTimer {
    fn drop(&mut self) {
        let mut state = self.syncs.0.lock();
        let took = state.pending.remove(&self.number).map(|began| began.elapsed());
        state.longest = state.longest.max(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_counts_while_it_hangs_and_an_idle_log_keeps_its_last_sample() {
        let seconds = Duration::from_secs;
        let sample =
            |latest, longest, age| SyncSample { latest: seconds(latest), longest: seconds(longest), age: seconds(age) };
        let syncs = Syncs::default();
        let hung = syncs.start();
        tokio::time::advance(seconds(2)).await;
        assert_eq!(syncs.sample(), sample(2, 2, 0));
        tokio::time::advance(seconds(1)).await;
        drop(hung);
        assert_eq!(syncs.sample(), sample(3, 3, 0));
        tokio::time::advance(seconds(9)).await;
        assert_eq!(syncs.sample(), sample(3, 3, 9));
        drop(syncs.start());
        assert_eq!(syncs.sample(), sample(0, 3, 0));
    }
}
