//! Decides whether the log since the newest base has made a restore too slow.

use crate::format::Base;
use crate::restore_time;
use quorate_node::archive::{ArchiveSource, Volume};
use std::time::Duration;

/// A small keyspace gets no base for less log than this.
const REPLAY_TIME_MIN: Duration = Duration::from_secs(10);

/// Below 1, because writes continue while the next base is uploaded. A restore then takes at most twice as long as
/// that of its base.
const REPLAY_TO_BASE_MAX: f64 = 0.75;

/// What this replica has applied since it started.
#[derive(Clone, Copy)]
struct Applied {
    revisions: u64,
    replay_time: Duration,
}

impl Applied {
    fn of(source: &ArchiveSource) -> Self {
        let (revisions, volume) = source.written();
        Self { revisions, replay_time: restore_time::of_log(volume) }
    }
}

/// The log after one base.
#[derive(Clone, Copy)]
pub(super) struct LogSinceBase {
    pub base_next: u64,
    /// The revisions from the base until this member learned of it, as after an election or a restart.
    earlier_revisions: u64,
    /// As of that moment.
    start: Applied,
}

impl LogSinceBase {
    pub fn new(base: &Base, source: &ArchiveSource) -> Self {
        let earlier_revisions = u64::try_from(source.revisions().end().get() - base.revision.get()).unwrap_or(0);
        Self { base_next: base.next, earlier_revisions, start: Applied::of(source) }
    }

    pub fn needs_base(&self, source: &ArchiveSource) -> bool {
        self.is_too_long(Applied::of(source), || source.stored())
    }

    fn is_too_long(&self, now: Applied, stored: impl FnOnce() -> Volume) -> bool {
        // The earlier revisions are taken to be like those that this replica has seen.
        let earlier = now.replay_time.as_secs_f64() / now.revisions.max(1) as f64 * self.earlier_revisions as f64;
        let seconds = earlier + (now.replay_time - self.start.replay_time).as_secs_f64();
        seconds >= REPLAY_TIME_MIN.as_secs_f64()
            && seconds >= restore_time::of_base(stored()).as_secs_f64() * REPLAY_TO_BASE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(revisions: u64, seconds: u64) -> Applied {
        Applied { revisions, replay_time: Duration::from_secs(seconds) }
    }

    #[test]
    fn a_base_is_due_before_the_log_takes_as_long_as_the_base() {
        let large = Volume { records: 3_000_000, bytes: 30_000_000_000 };
        let base_seconds = restore_time::of_base(large).as_secs();
        let log = LogSinceBase { base_next: 1, earlier_revisions: 0, start: applied(1000, 500) };
        for (seconds, stored, is_due) in [
            (9, Volume::default(), false),
            (10, Volume::default(), true),
            (base_seconds / 2, large, false),
            (base_seconds * 9 / 10, large, true),
        ] {
            assert_eq!(log.is_too_long(applied(2000, 500 + seconds), || stored), is_due, "{seconds} s");
        }
    }

    #[test]
    fn a_restart_does_not_forget_the_log_before_it() {
        let log = LogSinceBase { base_next: 1, earlier_revisions: 900, start: applied(0, 0) };
        assert!(!log.is_too_long(applied(0, 0), Volume::default));
        assert!(!log.is_too_long(applied(200, 1), Volume::default));
        assert!(log.is_too_long(applied(100, 1), Volume::default));
    }
}
