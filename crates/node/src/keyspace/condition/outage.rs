//! Counts for how long a replica has been out of touch with a leader.
//!
//! Heartbeats alone do not count as contact: the replica must also reach the leader, and get the entries that it knows to
//! be committed. A slow disk is no outage, because nothing here waits for one.

use crate::condition::CHECKS_PER_ELECTION;
use crate::keyspace::Group;
use crate::raft::Role;
use quorate_core::{MemberId, Term};
use std::time::Duration;

/// As of one check.
#[derive(Clone, Copy, Default)]
pub(super) struct Outage {
    pub length: Duration,
    leadership: Option<(Term, MemberId)>,
    last_index: u64,
}

fn leadership(role: &Role) -> Option<(Term, MemberId)> {
    Some((role.term, role.leader?))
}

impl Outage {
    /// Whether `role` has a leader that is new since the check.
    pub fn is_ended_by(&self, role: &Role) -> bool {
        leadership(role).is_some_and(|current| Some(current) != self.leadership)
    }
}

impl Group {
    pub(super) fn next_outage(&self, previous: Outage) -> Outage {
        let election = self.options.raft.election;
        let role = self.role();
        let last_index = self.raft.last_index();
        let before = if previous.is_ended_by(&role) { Duration::ZERO } else { previous.length };
        let continued = before + election / CHECKS_PER_ELECTION;

        let mut length = self.leader_silence().filter(|_| !self.raft.lineage.is_held()).unwrap_or(continued);
        if let Some(leader) = role.leader.filter(|_| !role.is_leader) {
            if last_index == previous.last_index && last_index < self.raft.leader_commit_index() {
                length = length.max(continued);
            }
            if self.peers.conditions.is_down(leader) {
                // Another connection than the probes' may still work.
                length = length.max(self.peers.since_response(leader).unwrap_or(continued));
            }
        }
        // A process that was paused gets until the next check to read the messages that wait for it.
        Outage { length: length.min(before + election), leadership: leadership(&role), last_index }
    }
}
