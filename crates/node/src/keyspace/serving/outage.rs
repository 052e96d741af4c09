//! Measures for how long a replica has been out of touch with a leader.
//!
//! Heartbeats alone do not count as contact: the replica must also reach the leader, and get the entries that it knows to
//! be committed. A slow disk is no outage, because nothing here waits for one.

use super::Contact;
use crate::keyspace::Group;
use crate::raft::Role;
use parking_lot::Mutex;
use quorate_core::{MemberId, Term};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How often [`Group::observe_outage`] is called.
pub(crate) const SAMPLES_PER_ELECTION: u32 = 5;

/// Connected replicas begin an election within 130% of its timeout. The holder of a 5 s lease has just enough time left to
/// try elsewhere.
const CUT_OFF_PERCENT: u32 = 150;

/// As in etcd.
const LOST_ELECTIONS: u32 = 3;

#[derive(Default)]
pub(crate) struct Outage {
    /// The length at the last sample. Every call reads it.
    millis: AtomicU64,
    sample: Mutex<Sample>,
    /// Notified at each sample that finds the replica unfit or out of touch.
    trouble: Notify,
    /// When the other replicas were last asked whether one of them serves, and their answer. Held while they are asked.
    pub(crate) served_elsewhere: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    leadership: Option<(Term, MemberId)>,
    last_index: u64,
}

fn leadership(role: &Role) -> Option<(Term, MemberId)> {
    Some((role.term, role.leader?))
}

impl Outage {
    /// Whether the outage has lasted for `length`. A new leader ends it without waiting for the next sample.
    pub(in crate::keyspace) fn has_lasted(&self, length: Duration, role: &watch::Receiver<Role>) -> bool {
        if self.length() < length {
            return false;
        }
        let current = leadership(&role.borrow());
        current.is_none() || current == self.sample.lock().leadership
    }

    fn length(&self) -> Duration {
        Duration::from_millis(self.millis.load(Ordering::Relaxed))
    }
}

impl Group {
    /// Takes a sample, and wakes the waiting calls if the replica is in trouble. Returns whether it is.
    ///
    /// `reaches` tells whether this member's requests get through to a leader.
    pub(crate) fn observe_outage(&self, reaches: impl FnOnce(MemberId) -> bool) -> bool {
        let election = self.options.raft.election;
        let role = self.role();
        let sample = Sample { leadership: leadership(&role), last_index: self.raft.last_index() };
        let previous = *self.outage.sample.lock();
        let has_new_leader = sample.leadership.is_some() && sample.leadership != previous.leadership;
        let before = if has_new_leader { Duration::ZERO } else { self.outage.length() };
        let continued = before + election / SAMPLES_PER_ELECTION;

        let mut length = self.leader_silence().filter(|_| !self.raft.lineage.is_held()).unwrap_or(continued);
        if let Some(leader) = role.leader.filter(|_| !role.is_leader) {
            if sample.last_index == previous.last_index && sample.last_index < self.raft.leader_commit_index() {
                length = length.max(continued);
            }
            if !reaches(leader) {
                // An attempt to connect has already taken that long if it got no response.
                let spent = if self.peers().is_silent(leader) { election } else { Duration::ZERO };
                length = length.max(continued).max(spent);
            }
        }
        // A process that was paused gets until the next sample to read the messages that wait for it.
        let length = length.min(before + election);
        self.outage.millis.store(length.as_millis() as u64, Ordering::Relaxed);
        *self.outage.sample.lock() = sample;

        let is_in_trouble = length >= election || !self.is_fit();
        if is_in_trouble {
            self.outage.trouble.notify_waiters();
        }
        is_in_trouble
    }

    /// Resolves at the next sample that finds the replica unfit, or out of touch for an election timeout.
    pub(crate) async fn wait_for_trouble(&self) {
        self.outage.trouble.notified().await;
    }

    /// Never [`Contact::Leaderless`] unless `requires_leader`, because that costs more and concerns no other call.
    pub(crate) fn contact(&self, requires_leader: bool) -> Contact {
        let election = self.options.raft.election;
        if self.outage.has_lasted(Self::cut_off_after(election), &self.role) {
            return if self.outage.length() >= election * LOST_ELECTIONS { Contact::Lost } else { Contact::CutOff };
        }
        if requires_leader && !self.has_leader() { Contact::Leaderless } else { Contact::InTouch }
    }

    /// The length of an outage from which a replica is [cut off](Contact::CutOff).
    pub(crate) fn cut_off_after(election: Duration) -> Duration {
        election * CUT_OFF_PERCENT / 100
    }
}
