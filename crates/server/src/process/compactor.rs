//! Auto-compaction, which retains either a period of history or a number of revisions. The task runs on every member,
//! but only the leader compacts.

use crate::config::AutoCompaction;
use quorate_core::Revision;
use quorate_node::Node;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The polling interval in revision mode, as in etcd.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Periodic mode samples the revision ten times per period, as in etcd.
const TICKS_PER_PERIOD: u32 = 10;

/// With a longer retention, compaction still runs every hour.
const PERIOD_MAX: Duration = Duration::from_secs(3600);

/// The auto-compaction task.
pub struct Compactor {
    node: Node,
    schedule: Schedule,
}

impl Compactor {
    /// Creates the task; [`Self::run`] starts it.
    pub fn new(node: Node, mode: AutoCompaction) -> Self {
        Self { node, schedule: Schedule::new(mode, Instant::now()) }
    }

    /// Runs until `stop` is cancelled.
    pub async fn run(mut self, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(self.schedule.tick_interval()) => self.tick().await,
            }
        }
    }

    async fn tick(&mut self) {
        let now = Instant::now();
        let status = self.node.status();
        let Some(target) = self.schedule.target(now, status.revision) else { return };
        if status.leader != Some(self.node.header().member_id) || target <= status.compacted {
            return;
        }
        let keyspace = Some(self.node.keyspace_name()).filter(|name| *name != quorate_node::DEFAULT_KEYSPACE);
        match self.node.compact(target, false).await {
            Ok(_) => {
                self.schedule.compacted(now);
                tracing::info!(revision = target.get(), keyspace, "auto-compaction completed");
            }
            Err(error) => tracing::warn!(revision = target.get(), keyspace, %error, "auto-compaction failed"),
        }
    }
}

/// Decides when to compact and to which revision. Does no I/O.
struct Schedule {
    mode: AutoCompaction,
    /// Samples of the current revision, oldest first. Used only in periodic mode, which drops expired samples.
    samples: VecDeque<(Instant, Revision)>,
    next: Instant,
}

impl Schedule {
    fn new(mode: AutoCompaction, now: Instant) -> Self {
        let first = match mode {
            AutoCompaction::Periodic(retention) => retention,
            AutoCompaction::Revision(_) => REVISION_INTERVAL,
        };
        Self { mode, samples: VecDeque::new(), next: now + first }
    }

    fn tick_interval(&self) -> Duration {
        match self.mode {
            AutoCompaction::Periodic(retention) => {
                (retention.min(PERIOD_MAX) / TICKS_PER_PERIOD).max(Duration::from_millis(100))
            }
            AutoCompaction::Revision(_) => REVISION_INTERVAL,
        }
    }

    /// The revision to compact to, if a compaction is due. It stays due until [`Self::compacted`] is called, so one
    /// that failed or fell due while another member was the leader is retried at the next tick, as in etcd.
    fn target(&mut self, now: Instant, revision: Revision) -> Option<Revision> {
        match self.mode {
            AutoCompaction::Revision(keep) => {
                Some(Revision::new(revision.get().saturating_sub(keep))).filter(|target| target.get() > 0)
            }
            AutoCompaction::Periodic(retention) => {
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
        if let AutoCompaction::Periodic(retention) = self.mode {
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
        let mut schedule = Schedule::new(AutoCompaction::Periodic(2 * hour), start);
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
        let mut schedule = Schedule::new(AutoCompaction::Periodic(Duration::from_secs(3600)), start);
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
        let mut schedule = Schedule::new(AutoCompaction::Revision(100), Instant::now());
        assert_eq!(schedule.target(Instant::now(), Revision::new(100)), None);
        assert_eq!(schedule.target(Instant::now(), Revision::new(130)), Some(Revision::new(30)));
    }
}
