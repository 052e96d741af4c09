//! The [`Condition`] of a replica, and what follows from it: who serves its calls, whether it leads, who succeeds it, and
//! what health reports. `docs/contributing/adr/2027-01-05-condition.md` gives the design.
//!
//! A replica is unfit only in comparison with others that can do without it. Nothing therefore moves when all members
//! are slow.
//!
//! This folder only keeps measurements and decides. [`crate::peer`] measures the links and exchanges the results, and
//! the [`Monitor`](crate::fleet::Monitor) acts on the decisions.

mod comparison;
mod links;
mod member;
pub mod serving;
mod successor;
mod syncs;
#[cfg(test)]
mod tests;

pub(crate) use links::{LargePackets, ProbeOutcome};
pub(crate) use member::{Conditions, OwnState};
pub(crate) use successor::{Suitability, choose_successor, rank_targets};
pub(crate) use syncs::Syncs;

use serving::ReplicaState;
use std::time::Duration;

/// How often a member probes each peer and checks its own condition, per election timeout.
pub(crate) const CHECKS_PER_ELECTION: u32 = 4;

/// A short backlog is applied sooner than this.
const BACKLOG_CHECKS: u32 = 2;

/// How long a leader with a slow disk forwards its calls before it hands over. It then has to sync its vote before it
/// does anything else, and calls that it still had would wait for that.
const FORWARDING_CHECKS: u32 = CHECKS_PER_ELECTION + 1;

/// Connected replicas begin an election within 130% of its timeout. The holder of a 5 s lease has just enough time left to
/// try elsewhere.
const CUT_OFF_PERCENT: u32 = 150;

/// As in etcd.
const LOST_ELECTIONS: u32 = 3;

/// Why a replica is unfit. Health reports this text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("its disk is full")]
    DiskFull,
    #[error("it cannot apply entries, as when its data disk hangs")]
    NotApplying,
    #[error("its WAL disk is much slower than the others'")]
    SlowDisk,
    #[error("the path to its peers drops large packets")]
    DropsLargePackets,
    #[error("it lacks a connection to or from most voters")]
    Disconnected,
    #[error("the path to its peers loses packets or has become much slower than theirs")]
    SlowLinks,
}

/// For how long a replica has been unable to complete an exchange with a leader, or to get the committed entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contact {
    #[default]
    InTouch,
    /// For an election timeout. A write that it sent now would only be left in doubt.
    Leaderless,
    /// For longer than an election takes.
    CutOff,
    /// For so long that etcd ends the streams that require a leader.
    Lost,
}

impl Contact {
    pub fn after(outage: Duration, election: Duration) -> Self {
        if outage >= election * LOST_ELECTIONS {
            Self::Lost
        } else if outage >= election * CUT_OFF_PERCENT / 100 {
            Self::CutOff
        } else if outage >= election {
            Self::Leaderless
        } else {
            Self::InTouch
        }
    }
}

/// What a replica's disks, its apply loop and its links have completed lately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    pub fault: Option<Fault>,
    /// The latest check no longer showed the fault, among the voters of this keyspace.
    pub is_recovering: bool,
    pub contact: Contact,
    /// It is out of service, its disk is full or it waits to apply an entry, however briefly.
    pub has_symptom: bool,
    /// It has many committed entries left to apply.
    pub has_backlog: bool,
    /// It has applied none of them for a while, whether or not the others have.
    pub is_stuck: bool,
    /// Its keyspace is quiescent.
    pub is_idle: bool,
    /// The others have had time to elect a leader, and have not. This replica may have the longest log.
    pub is_election_overdue: bool,
}

/// What a replica does with the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    Keep,
    /// Transfer it once this has been the answer of `checks` checks in a row, if a voter is at least that suitable.
    HandOver {
        checks: u32,
        to: Suitability,
    },
    /// Send nothing, so that the others elect a leader. A transfer needs a successor that has received the whole log.
    GoSilent,
}

impl Condition {
    /// What [`serving::who_serves`] makes of the fault.
    pub fn replica_state(self) -> ReplicaState {
        match self.fault {
            None => ReplicaState::Fit,
            Some(Fault::SlowDisk | Fault::SlowLinks) => ReplicaState::Slow,
            Some(Fault::DiskFull) => ReplicaState::Full,
            Some(Fault::NotApplying | Fault::DropsLargePackets | Fault::Disconnected) => ReplicaState::Unfit,
        }
    }

    /// Whether the calls and streams that wait at the replica may have to move.
    pub fn is_in_trouble(self) -> bool {
        self.fault.is_some() || self.contact != Contact::InTouch
    }

    /// Whether the other members should prefer another replica, as a successor and for the calls that they forward. One
    /// that is cut off may still be the best successor, because the fault may be the leader's.
    pub fn is_unsuitable(self) -> bool {
        self.fault.is_some() || self.has_symptom || self.has_backlog
    }

    /// Whether only its small messages reach a majority.
    pub fn loses_entries(self) -> bool {
        self.fault == Some(Fault::DropsLargePackets) && !self.is_recovering
    }

    pub fn leadership(self) -> Leadership {
        let hand_over = |checks, to| Leadership::HandOver { checks, to };
        match self.fault {
            Some(Fault::DiskFull | Fault::NotApplying) => hand_over(1, Suitability::Demoted),
            None if self.has_backlog => hand_over(BACKLOG_CHECKS, Suitability::Demoted),
            None => Leadership::Keep,
            Some(_) if self.is_recovering => Leadership::Keep,
            Some(Fault::DropsLargePackets) => Leadership::GoSilent,
            // No request could wake an idle keyspace.
            Some(Fault::Disconnected) => hand_over(CHECKS_PER_ELECTION, Suitability::Demoted),
            Some(Fault::SlowDisk | Fault::SlowLinks) if self.is_idle => Leadership::Keep,
            Some(Fault::SlowDisk) => hand_over(FORWARDING_CHECKS, Suitability::Demoted),
            // A leader's own traffic can slow its links. That must not send the leadership round in circles.
            Some(Fault::SlowLinks) => hand_over(1, Suitability::Fit),
        }
    }

    /// Whether the replica asks for no votes. It still votes.
    pub fn yields_elections(self) -> bool {
        (self.fault.is_some() || self.is_stuck) && !self.is_election_overdue
    }

    /// Whether it refuses even a transfer that an operator has asked for.
    pub fn refuses_leadership(self) -> bool {
        self.is_stuck && !self.is_election_overdue
    }
}
