//! The jump in the log with which a recovery begins, and the decisions that follow from the distance of indexes.
//!
//! In data from before timelines, that jump is the only record of a recovery. A new timeline starts with one too, so
//! that a message from the lost group is rejected even if it does not name its timeline.

use crate::timeline::history::{self, timeline_id};
use quorate_proto::fleet_v1::{LogPosition, Standing};

/// More entries than a replica of a working group ever lags behind.
const INDEX_STEP: u64 = 1 << 40;

/// More elections than the lost group can have held unseen.
const TERM_STEP: u64 = 1 << 20;

/// The entry after which a new timeline starts, if no known replica is beyond `highest`.
///
/// `rank` is the survivor's position among the members. It keeps an earlier version from mixing two survivors' logs.
pub(crate) fn fork_start(highest: LogPosition, rank: usize) -> LogPosition {
    let steps = rank as u64 + 1;
    LogPosition { term: highest.term + steps * TERM_STEP, index: highest.index + steps * INDEX_STEP }
}

/// Whether a sender whose log reaches `index` belongs to a group that was recovered without it.
pub(crate) fn is_fenced(applied_index: u64, index: u64) -> bool {
    applied_index.saturating_sub(index) > INDEX_STEP / 2
}

/// Whether `own` took the latest fork of `other` while it ran an earlier version, which then dropped the history.
pub(crate) fn has_followed(own: &Standing, other: &Standing) -> bool {
    let start = history::of(other).forks.last().and_then(|fork| fork.start);
    let applied = own.applied.unwrap_or_default();
    timeline_id(history::of(own)) == 0 && start.is_some_and(|start| applied.index >= start.index)
}
