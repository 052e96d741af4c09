//! Lets the other replicas relieve one whose disk is full or hangs, so that one disk cannot stop a keyspace.
//!
//! A relieved replica sends its clients to the others, gives up the leadership and raises no NOSPACE alarm. It still
//! votes, and replicates for as long as it can. Relief depends on the others being better off, so disks that fill
//! together raise the alarm, and a large delete that stalls every replica changes nothing.

use super::Group;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, watch};

/// Consecutive rounds, an election timeout apart, after which a stuck replica is relieved, and after which any relief
/// ends. A single slow write or late response must not move the clients.
const ROUNDS_TO_CHANGE: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    DiskFull,
    /// The replica applies none of the committed entries.
    Stuck,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Verdict {
    /// There is no fault, or the others have yet to respond.
    #[default]
    Undecided,
    /// The disk is full, and the keyspace cannot do without this replica.
    Needed,
    /// The others can serve the keyspace, and `heir` can lead it.
    Relieved { heir: MemberId },
}

#[derive(Default)]
pub(super) struct Relief {
    verdict: watch::Sender<Verdict>,
    has_fault: Arc<Notify>,
}

impl Relief {
    /// Wakes [`seek_relief`], which has no timer while the replica works.
    pub(super) fn report_fault(&self) {
        self.has_fault.notify_one();
    }
}

/// Keeps the replica's verdict up to date.
pub(crate) async fn seek_relief(group: Weak<Group>) {
    let mut rounds = 0;
    while let Some(group) = group.upgrade() {
        let fault = group.fault();
        let heir = match fault {
            Some(fault) => group.find_heir(fault).await,
            None => None,
        };
        let was_relieved = group.is_relieved();
        rounds = if heir.is_some() == was_relieved { 0 } else { rounds + 1 };
        // Waiting would use up the disk's reserve.
        let is_urgent = fault == Some(Fault::DiskFull) && !was_relieved;
        if rounds == 0 || rounds == ROUNDS_TO_CHANGE || is_urgent {
            rounds = 0;
            group.set_verdict(fault, heir);
        }
        let is_settled = fault.is_none() && !group.is_relieved();
        let has_fault = group.relief.has_fault.clone();
        let election = group.options.raft.election;
        drop(group);
        if is_settled {
            has_fault.notified().await;
        } else {
            tokio::time::sleep(election).await;
        }
    }
}

impl Group {
    pub(crate) fn is_relieved(&self) -> bool {
        self.relieving_voter().is_some()
    }

    /// A voter that is fit to lead, if this replica is relieved.
    pub(crate) fn relieving_voter(&self) -> Option<MemberId> {
        match *self.relief.verdict.borrow() {
            Verdict::Relieved { heir } => Some(heir),
            Verdict::Undecided | Verdict::Needed => None,
        }
    }

    /// Whether this replica's full disk must stop the keyspace's writes. `None` until the others have responded.
    pub(super) fn full_disk_stops_writes(&self) -> Option<bool> {
        if self.role().is_leader && self.raft.is_sole_voter() {
            return Some(true);
        }
        self.relief.report_fault();
        match *self.relief.verdict.borrow() {
            Verdict::Undecided => None,
            Verdict::Needed => Some(true),
            Verdict::Relieved { .. } => Some(false),
        }
    }

    /// As [`Self::full_disk_stops_writes`], but waits for the others' responses.
    pub(super) async fn wait_whether_full_disk_stops_writes(&self) -> bool {
        let mut changes = self.relief.verdict.subscribe();
        if let Some(stops_writes) = self.full_disk_stops_writes() {
            return stops_writes;
        }
        // After a timeout, the replica is not relieved.
        let _ = tokio::time::timeout(self.options.raft.election, changes.changed()).await;
        self.is_disk_full() && !self.is_relieved()
    }

    /// Whether this replica could relieve one whose disk is full.
    pub(crate) fn has_spare_disk(&self) -> bool {
        !self.space.is_disk_low() && !self.is_disk_full() && self.stall().is_none() && self.state.failure().is_none()
    }

    fn fault(&self) -> Option<Fault> {
        if self.is_disk_full() {
            return Some(Fault::DiskFull);
        }
        // Clients return only once the replica has caught up.
        (self.is_apply_waiting() || self.is_relieved() && self.has_backlog()).then_some(Fault::Stuck)
    }

    /// One of the other voters, if enough of them are free of this fault. A stuck replica still acknowledges entries, so
    /// one is enough. A full one soon will not, so they must be a majority.
    async fn find_heir(&self, fault: Fault) -> Option<MemberId> {
        let voters = self.raft.voters_in_log();
        let committed = self.known_commit_index();
        let mut needed = match fault {
            Fault::DiskFull => voters.len() / 2 + 1,
            Fault::Stuck => 1,
        };
        let is_fit = |status: pb::MemberStatus| match fault {
            Fault::DiskFull => status.has_spare_disk,
            Fault::Stuck => status.applied_index >= committed,
        };
        let others = voters.into_iter().filter(|id| *id != self.state.member);
        let mut responses: FuturesUnordered<_> = others.map(async |id| (id, self.status_of(id).await)).collect();
        while responses.len() >= needed {
            let (id, status) = responses.next().await?;
            needed -= usize::from(status.is_some_and(is_fit));
            if needed == 0 {
                return Some(id);
            }
        }
        None
    }

    fn set_verdict(&self, fault: Option<Fault>, heir: Option<MemberId>) {
        let was_relieved = self.is_relieved();
        self.relief.verdict.send_replace(match heir {
            Some(heir) => Verdict::Relieved { heir },
            None if fault == Some(Fault::DiskFull) => Verdict::Needed,
            None => Verdict::Undecided,
        });
        match (was_relieved, heir.and(fault)) {
            (false, Some(Fault::DiskFull)) => tracing::error!("out of disk space; forwarding calls to other replicas"),
            (false, Some(Fault::Stuck)) => {
                tracing::warn!("cannot apply entries, check the data disk; forwarding calls to other replicas");
            }
            (true, None) => tracing::info!("no longer forwarding calls to other replicas"),
            (false, None) | (true, Some(_)) => {}
        }
        // Clients resume their watches, which are then forwarded. One may have been opened just as the relief began.
        if heir.is_some() && (!was_relieved || self.is_apply_waiting()) {
            self.state.hub.close_open_streams();
        }
    }
}
