//! Crashes processes at specific compaction steps.
//!
//! Many steps run between two engine flushes, so a random crash rarely persists an intermediate state. Here a failpoint
//! flushes the engine at the chosen step, and the process is killed right after.

use super::{Deferred, World};
use quorate_sabotage::{Failpoint, always, has_taken};
use std::time::Duration;

/// Long enough for a purge to reach the WAL, but much shorter than the engine's flush interval.
const PURGE_TIME: Duration = Duration::from_millis(150);

/// A step of MVCC compaction or log compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompactionStep {
    /// Compaction is waiting for the index checkpoint.
    BeforeCheckpoint,
    /// The last record has been removed, but the index checkpoint still has rows for the compacted keys.
    AfterRecords,
    /// The log has been purged as far as allowed.
    LogPurged,
}

impl CompactionStep {
    /// The failpoint that marks this step, followed by those needed to reach it.
    fn paths(self) -> &'static [Failpoint] {
        match self {
            CompactionStep::BeforeCheckpoint => &[Failpoint::FlushBeforeCheckpoint],
            CompactionStep::AfterRecords => &[Failpoint::FlushAfterCompaction, Failpoint::LooseKeysLater],
            CompactionStep::LogPurged => &[Failpoint::SnapshotBeforePurge, Failpoint::LogPurge],
        }
    }

    fn next(self) -> Option<CompactionStep> {
        match self {
            CompactionStep::BeforeCheckpoint => Some(CompactionStep::AfterRecords),
            CompactionStep::AfterRecords | CompactionStep::LogPurged => None,
        }
    }
}

impl World {
    /// Runs a machine for one tick, and schedules a kill if it reached its target compaction step.
    pub(super) fn tick_machine(&mut self, index: usize) {
        let Some(step) = self.states[index].crash_at else {
            return self.machines[index].tick(self.now, self.plan.tick);
        };
        always(step.paths());
        self.machines[index].tick(self.now, self.plan.tick);
        let reached = step.paths().first().is_some_and(|path| has_taken(*path));
        always(&[]);
        if reached {
            self.log(format!("m{index} crashes at compaction step {step:?}"));
            self.states[index].crash_at = step.next();
            let delay = if step == CompactionStep::LogPurged { PURGE_TIME } else { Duration::ZERO };
            self.deferred.push((self.now + delay, Deferred::Kill(index)));
        }
    }
}
