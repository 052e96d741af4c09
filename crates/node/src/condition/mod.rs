//! The [`Condition`] of a replica, and what follows from it: whether it serves, whether it leads, and who succeeds it.
//! `docs/contributing/adr/2027-01-05-condition.md` gives the design.
//!
//! A replica is unfit only in comparison with others that can do without it. Nothing therefore moves when all members
//! are slow.
//!
//! This folder only keeps measurements and decides. [`crate::peer`] measures the links and exchanges the results, and
//! the [`Monitor`](crate::fleet::Monitor) acts on the decisions.

mod comparison;
mod links;
mod member;
mod successor;
mod syncs;
#[cfg(test)]
mod tests;

pub(crate) use links::ProbeOutcome;
pub(crate) use member::{Conditions, OwnState};
pub(crate) use successor::{Suitability, choose_successor};
pub(crate) use syncs::Syncs;

/// How often a member probes each peer and checks its own condition, per election timeout.
pub(crate) const CHECKS_PER_ELECTION: u32 = 4;

/// A short backlog is applied sooner than this.
const BACKLOG_CHECKS: u32 = 2;

/// How long a leader with a slow disk forwards its calls before it hands over. It then has to sync its vote before it
/// does anything else, and calls that it still had would wait for that.
const FORWARDING_CHECKS: u32 = CHECKS_PER_ELECTION + 1;

/// Why a replica is unfit.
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

/// What a replica's disks, its apply loop and its links have completed lately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    pub fault: Option<Fault>,
    /// The latest check no longer showed the fault.
    pub is_recovering: bool,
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
