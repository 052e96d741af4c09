//! Detects a follower that has lost entries which it acknowledged.
//!
//! openraft checks this only with a debug assertion. A release build would stop replicating to that follower silently.

use crate::common::ids::ReplicaId;
use parking_lot::Mutex;
use quorate_core::{MemberId, Term};
use std::collections::BTreeMap;

/// One leader's replication to one replica. What a follower acknowledged counts only within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Replication {
    pub term: Term,
    pub replica: ReplicaId,
}

#[derive(Debug)]
struct Match {
    replication: Replication,
    index: u64,
    is_loss_reported: bool,
}

/// The highest index that each follower has acknowledged.
#[derive(Debug, Default)]
pub(super) struct FollowerMatches(Mutex<BTreeMap<MemberId, Match>>);

impl FollowerMatches {
    pub fn index(&self, member: MemberId, replication: Replication) -> Option<u64> {
        self.0.lock().get(&member).filter(|last| last.replication == replication).map(|last| last.index)
    }

    pub fn record(&self, member: MemberId, replication: Replication, index: u64) {
        let mut matches = self.0.lock();
        if matches.get(&member).is_none_or(|last| (last.replication, last.index) <= (replication, index)) {
            matches.insert(member, Match { replication, index, is_loss_reported: false });
        }
    }

    pub fn has_lost_entries(&self, member: MemberId, replication: Replication) -> bool {
        self.0.lock().get(&member).is_some_and(|last| last.replication == replication && last.is_loss_reported)
    }

    /// Logs the loss, once until the follower has those entries again.
    pub fn report_loss(&self, member: MemberId) {
        let mut matches = self.0.lock();
        let Some(last) = matches.get_mut(&member) else { return };
        if !std::mem::replace(&mut last.is_loss_reported, true) {
            tracing::error!(
                to = format!("{member:x}"),
                index = last.index,
                "follower has lost entries that it acknowledged; unless it repairs itself, replace the member"
            );
        }
    }
}
