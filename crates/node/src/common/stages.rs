//! Breaks a request's latency down into stages.
//!
//! The caller runs the request in a [`scope`], each stage [`record`]s its duration, and [`recorded`] returns the
//! totals. Nothing is recorded outside a scope. Stages do not overlap, and time between them, such as wakeups and
//! conversions, is not attributed to any.

use std::cell::Cell;
use std::time::Duration;

/// A stage in the processing of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Hashing or verifying a password, including the wait for a permit.
    Password,
    /// A write waits while earlier ones are in flight, or a call waits for its keyspace's rate limit.
    Queue,
    /// The log entry waits for this member's disk. Leader only.
    Wal,
    /// A quorum persists the entry and this member learns of the commit. On a follower, this includes forwarding.
    Replicate,
    /// A read obtains its read index from the leader, which confirms it with a quorum.
    ReadIndex,
    /// The state machine applies the entry. For a read, the wait until its read index is applied locally.
    Apply,
    /// For a read, the lookup in the index, caches and engine. For a write, the wait for write buffer capacity. For a
    /// physical compaction, the wait until the engine has deleted the compacted records.
    Engine,
}

impl Stage {
    /// All stages, in discriminant order.
    pub const ALL: [Self; 7] =
        [Self::Password, Self::Queue, Self::Wal, Self::Replicate, Self::ReadIndex, Self::Apply, Self::Engine];

    /// The name in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Password => "password",
            Self::Queue => "queue",
            Self::Wal => "wal",
            Self::Replicate => "replicate",
            Self::ReadIndex => "read_index",
            Self::Apply => "apply",
            Self::Engine => "engine",
        }
    }
}

/// The duration of each stage in microseconds, saturating at about 71 minutes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stages([u32; Stage::ALL.len()]);

impl Stages {
    /// Adds time to a stage. Rounds up to at least one microsecond, so that every recorded stage shows up.
    pub fn add(&mut self, stage: Stage, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX).max(1);
        let sum = &mut self.0[stage as usize];
        *sum = sum.saturating_add(micros);
    }

    /// The recorded stages and their durations, in the order of [`Stage::ALL`].
    pub fn passed(&self) -> impl Iterator<Item = (Stage, Duration)> {
        let micros = self.0;
        Stage::ALL
            .into_iter()
            .map(move |stage| (stage, micros[stage as usize]))
            .filter(|(_, micros)| *micros > 0)
            .map(|(stage, micros)| (stage, Duration::from_micros(micros.into())))
    }

    /// Adds all stages of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (stage, took) in other.passed() {
            self.add(stage, took);
        }
    }
}

tokio::task_local! {
    static CURRENT: Cell<Stages>;
}

/// Runs a request with stage recording enabled.
pub fn scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(Cell::default(), request)
}

/// The stages recorded so far in the current scope.
pub fn recorded() -> Stages {
    CURRENT.try_with(Cell::get).unwrap_or_default()
}

/// Adds time to a stage in the current scope.
pub fn record(stage: Stage, took: Duration) {
    update(|stages| stages.add(stage, took));
}

/// Adds all of `stages` to the current scope.
pub(crate) fn record_all(stages: &Stages) {
    update(|sum| sum.merge(stages));
}

fn update(change: impl FnOnce(&mut Stages)) {
    // An error means that there is no scope.
    let _ = CURRENT.try_with(|cell| {
        let mut stages = cell.get();
        change(&mut stages);
        cell.set(stages);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stages_are_recorded_only_in_their_own_scope() {
        record(Stage::Apply, Duration::from_secs(1));
        assert_eq!(recorded(), Stages::default());
        let one = scope(async {
            record(Stage::Queue, Duration::from_millis(2));
            tokio::task::yield_now().await;
            record(Stage::Queue, Duration::from_millis(3));
            record(Stage::Engine, Duration::ZERO);
            recorded().passed().collect::<Vec<_>>()
        });
        let other = scope(async {
            tokio::task::yield_now().await;
            recorded()
        });
        let (one, other) = tokio::join!(one, other);
        assert_eq!(one, [(Stage::Queue, Duration::from_millis(5)), (Stage::Engine, Duration::from_micros(1))]);
        assert_eq!(other, Stages::default());
    }

    #[test]
    fn all_is_in_discriminant_order() {
        for (index, stage) in Stage::ALL.into_iter().enumerate() {
            assert_eq!(stage as usize, index);
        }
    }
}
