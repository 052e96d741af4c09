//! The scrubber slowly rereads the data on disk, to find corruption before the data is needed. Each round covers the
//! sealed WAL segments and then every row of each keyspace's engine.
//!
//! It verifies checksums only. Data cached by the operating system or the engine is read from that cache.

use crate::env::Env;
use crate::keyspace::Group;
use quorate_storage::Scrubber;
use quorate_wal::{SealedSegment, Wal, WalError};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Bytes read per step.
const STEP_BYTES: u64 = 128 << 10;

/// Sleep interval between rounds.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Lists the groups of the member's named keyspaces.
pub(crate) type NamedGroups = Box<dyn Fn() -> Vec<Weak<Group>> + Send + Sync>;

/// Scrubs the member's data on disk. Runs until the default keyspace's group is dropped.
pub(crate) struct Scrub {
    group: Weak<Group>,
    named: NamedGroups,
    wal: Wal,
    env: Arc<dyn Env>,
    bytes_per_second: u64,
    interval: Duration,
    next_round: Instant,
    cursor: Cursor,
}

/// The position within a round.
enum Cursor {
    Idle,
    /// After the WAL segment with this sequence number.
    AfterSegment(u64),
    InSegment(SealedSegment),
    /// In the engine of the last of these groups, which remain in this round.
    InEngine(Vec<Weak<Group>>, Scrubber),
}

impl Scrub {
    /// The first round starts after a tenth of the interval.
    pub(crate) fn new(
        group: &Arc<Group>,
        named: NamedGroups,
        wal: Wal,
        env: Arc<dyn Env>,
        bytes_per_second: u64,
        interval: Duration,
    ) -> Self {
        let next_round = Instant::now() + interval / 10;
        let group = Arc::downgrade(group);
        Self { group, named, wal, env, bytes_per_second, interval, next_round, cursor: Cursor::Idle }
    }

    /// Scrubs until the group is dropped. A rate of 0 disables scrubbing. Blocks on the disk.
    pub(crate) async fn run(mut self) {
        while self.bytes_per_second > 0 {
            let Some(group) = self.group.upgrade() else { return };
            if group.state.failure().is_some() {
                return;
            }
            let bytes = self.step(&group);
            drop(group);
            let delay = match bytes {
                None => IDLE_INTERVAL.min(self.interval),
                Some(bytes) => Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64),
            };
            tokio::time::sleep(delay).await;
        }
    }

    /// Runs one step and returns the bytes read, or `None` if the next round is not due.
    fn step(&mut self, group: &Group) -> Option<u64> {
        let metrics = &group.state.metrics;
        let (next, bytes) = match std::mem::replace(&mut self.cursor, Cursor::Idle) {
            Cursor::Idle => {
                if Instant::now() < self.next_round {
                    return None;
                }
                self.next_round = Instant::now() + self.interval;
                (Cursor::AfterSegment(0), 0)
            }
            Cursor::AfterSegment(before) => match self.wal.sealed_after(before) {
                Ok(Some(segment)) => (Cursor::InSegment(segment), 0),
                Ok(None) => {
                    (Cursor::InEngine([(self.named)(), vec![self.group.clone()]].concat(), Scrubber::default()), 0)
                }
                Err((corrupt, error)) => {
                    log_fault(group, &error);
                    (Cursor::AfterSegment(corrupt), 0)
                }
            },
            Cursor::InSegment(mut segment) => match segment.step(STEP_BYTES) {
                Ok(0) => (Cursor::AfterSegment(segment.sequence()), 0),
                Ok(bytes) => (Cursor::InSegment(segment), bytes),
                Err(error) => {
                    log_fault(group, &error);
                    (Cursor::AfterSegment(segment.sequence()), 0)
                }
            },
            Cursor::InEngine(groups, _) if groups.is_empty() => {
                metrics.scrub_rounds.fetch_add(1, Relaxed);
                metrics.scrub_completed_s.store(self.env.wall_clock_ms() / 1000, Relaxed);
                (Cursor::Idle, 0)
            }
            Cursor::InEngine(mut groups, mut scrubber) => {
                let current = groups.last().and_then(Weak::upgrade).filter(|it| it.state.failure().is_none());
                let (bytes, is_done) = current.map_or((0, true), |it| scrub_engine(group, &it, &mut scrubber));
                if is_done {
                    groups.pop();
                    scrubber = Scrubber::default();
                }
                (Cursor::InEngine(groups, scrubber), bytes)
            }
        };
        self.cursor = next;
        metrics.scrub_bytes.fetch_add(bytes, Relaxed);
        Some(bytes)
    }
}

/// Reports a corrupt segment. The running member has already applied its entries and does not need it.
fn log_fault(group: &Group, error: &WalError) {
    group.state.metrics.scrub_faults.fetch_add(1, Relaxed);
    tracing::error!(
        %error,
        "a sealed segment of the write-ahead log is corrupt. A restart discards it if the storage engines have its \
         entries, and fails otherwise. Check this member's disk, or replace the member (`quorate member replace`)"
    );
}

/// Runs one step in the engine of `scrubbed`, and counts faults in the metrics of `default`. Returns the bytes read,
/// and whether this round is done with the engine.
fn scrub_engine(default: &Group, scrubbed: &Group, scrubber: &mut Scrubber) -> (u64, bool) {
    let store = &scrubbed.state.store;
    let keyspace_id = scrubbed.state.keyspace_id.in_logs();
    let report = |what: String| {
        default.state.metrics.scrub_faults.fetch_add(1, Relaxed);
        tracing::error!(what, keyspace_id, "the storage engine is corrupt");
        store.record_corruption(what);
    };
    match store.scrub(scrubber, STEP_BYTES as usize) {
        Ok(step) => {
            step.faults.iter().for_each(|fault| report(format!("{}: {}", fault.row, fault.problem)));
            return (step.bytes, step.round_done);
        }
        Err(error) if error.is_corruption() => report(error.to_string()),
        Err(error) => tracing::warn!(%error, keyspace_id, "scrubber cannot read the storage engine"),
    }
    (0, true)
}
