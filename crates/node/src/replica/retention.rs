//! Auto-compaction, which retains either a period of history or a number of revisions. The task runs on every member,
//! but only the leader compacts.

use crate::common::options::Retention;
use crate::keyspace::Group;
use quorate_core::{Command, Revision};
use quorate_proto::quorate_v1::KeyspaceSettings;
use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The polling interval in revision mode, as in etcd.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Periodic mode samples the revision ten times per period, as in etcd.
const TICKS_PER_PERIOD: u32 = 10;

/// With a longer retention, compaction still runs every hour.
const PERIOD_MAX: Duration = Duration::from_secs(3600);

/// The auto-compaction task of one replica.
pub(super) struct AutoCompactor {
    pub group: Weak<Group>,
    pub settings: watch::Receiver<KeyspaceSettings>,
    /// Applies unless the keyspace has a retention of its own.
    pub member_retention: Retention,
}

impl AutoCompactor {
    /// Runs until the replica is dropped. The schedule starts again whenever the retention changes.
    pub async fn run(self) {
        let Self { group, mut settings, member_retention } = self;
        let retention_in = |settings: &KeyspaceSettings| {
            let period = settings.retention_seconds.map(|seconds| Retention::Period(Duration::from_secs(seconds)));
            period.or(settings.retention_revisions.map(Retention::Revisions)).unwrap_or(member_retention)
        };
        loop {
            let retention = retention_in(&settings.borrow());
            tokio::select! {
                biased;
                changed = settings.wait_for(|new| retention_in(new) != retention) => if changed.is_err() { return },
                () = compact_regularly(&group, retention), if retention != Retention::Forever => return,
            }
        }
    }
}

async fn compact_regularly(group: &Weak<Group>, retention: Retention) {
    let mut schedule = Schedule::new(retention, Instant::now());
    loop {
        tokio::time::sleep(schedule.tick_interval()).await;
        let Some(group) = group.upgrade() else { return };
        let now = Instant::now();
        let Some(revision) = schedule.target(now, group.state.store.revision()) else { continue };
        let is_in_service = group.state.quarantine_reason().is_none() && !group.raft.lineage.is_held();
        if !group.role().is_leader || !is_in_service || revision <= group.state.store.compacted() {
            continue;
        }
        // Boxed, so that the task of an idle replica stays small.
        match Box::pin(group.write(Command::Compact { revision })).await {
            Ok(_) => {
                schedule.compacted(now);
                tracing::info!(revision = revision.get(), "auto-compaction completed");
            }
            Err(error) => tracing::warn!(revision = revision.get(), %error, "auto-compaction failed"),
        }
    }
}

/// Decides when to compact and to which revision. Does no I/O.
struct Schedule {
    mode: Retention,
    /// Samples of the current revision, oldest first. Used only in periodic mode, which drops expired samples.
    samples: VecDeque<(Instant, Revision)>,
    next: Instant,
}

impl Schedule {
    fn new(mode: Retention, now: Instant) -> Self {
        Self { mode, samples: VecDeque::new(), next: now }
    }

    fn tick_interval(&self) -> Duration {
        match self.mode {
            Retention::Period(retention) => {
                (retention.min(PERIOD_MAX) / TICKS_PER_PERIOD).max(Duration::from_millis(100))
            }
            Retention::Revisions(_) | Retention::Forever => REVISION_INTERVAL,
        }
    }

    /// The revision to compact to, if a compaction is due. It stays due until [`Self::compacted`] is called, so one
    /// that failed or fell due while another member was the leader is retried at the next tick, as in etcd.
    fn target(&mut self, now: Instant, revision: Revision) -> Option<Revision> {
        match self.mode {
            Retention::Forever => None,
            Retention::Revisions(keep) => {
                Some(Revision::new(revision.get().saturating_sub_unsigned(keep))).filter(|target| target.get() > 0)
            }
            Retention::Period(retention) => {
                self.samples.push_back((now, revision));
                if now < self.next {
                    return None;
                }
                let old = self.samples.iter().take_while(|(at, _)| now.duration_since(*at) >= retention).count();
                self.samples.drain(..old.saturating_sub(1));
                self.samples.front().filter(|_| old > 0).map(|(_, revision)| *revision)
            }
        }
    }

    /// Records that this member compacted at the tick at `now`.
    fn compacted(&mut self, now: Instant) {
        if let Retention::Period(retention) = self.mode {
            self.next = now + retention.min(PERIOD_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_mode_retains_the_configured_period() {
        let start = Instant::now();
        let hour = Duration::from_secs(3600);
        let mut schedule = Schedule::new(Retention::Period(2 * hour), start);
        let interval = schedule.tick_interval();
        assert_eq!(interval, hour / 10);
        let mut compacted = Vec::new();
        // One revision per tick: revision n is written n tenths of an hour after the start.
        for tick in 1..=45 {
            let now = start + interval * tick;
            if let Some(target) = schedule.target(now, Revision::new(tick.into())) {
                compacted.push((tick, target.get()));
                schedule.compacted(now);
            }
        }
        assert_eq!(compacted, [(21, 1), (31, 11), (41, 21)]);
    }

    #[test]
    fn a_missed_compaction_is_retried_at_the_next_tick() {
        let start = Instant::now();
        let mut schedule = Schedule::new(Retention::Period(Duration::from_secs(3600)), start);
        let interval = schedule.tick_interval();
        let mut due = Vec::new();
        for tick in 1..=22 {
            let now = start + interval * tick;
            if let Some(target) = schedule.target(now, Revision::new(tick.into())) {
                due.push((tick, target.get()));
                // Another member was the leader until this tick.
                if tick == 12 {
                    schedule.compacted(now);
                }
            }
        }
        assert_eq!(due, [(11, 1), (12, 2), (22, 12)]);
    }

    #[test]
    fn revision_mode_retains_the_configured_count() {
        let mut schedule = Schedule::new(Retention::Revisions(100), Instant::now());
        assert_eq!(schedule.target(Instant::now(), Revision::new(100)), None);
        assert_eq!(schedule.target(Instant::now(), Revision::new(130)), Some(Revision::new(30)));
    }
}
