//! Decides whether a disk that is full or hangs makes a replica unfit, so that one disk cannot stop a keyspace.
//!
//! That depends on the other replicas being better off. Disks that fill together therefore raise the NOSPACE alarm, and
//! a large delete that stalls every replica changes nothing. An unfit replica raises no alarm.

use crate::condition::{Contact, Fault};
use crate::keyspace::Group;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_proto::peer as pb;
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, watch};

/// Consecutive rounds, an election timeout apart, after which a stuck replica is unfit, and after which any is fit again.
/// A single slow write or late response must not move the clients.
const ROUNDS_TO_CHANGE: u32 = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Verdict {
    /// There is no fault, or the others have yet to respond.
    #[default]
    Undecided,
    /// The disk is full, and the keyspace cannot do without this replica.
    Needed,
    /// The others can serve the keyspace.
    Unfit(Fault),
}

#[derive(Default)]
pub(in crate::keyspace) struct StorageCheck {
    verdict: watch::Sender<Verdict>,
    has_symptom: Arc<Notify>,
}

impl StorageCheck {
    /// Wakes [`check_storage`], which has no timer while the replica works.
    pub(in crate::keyspace) fn report_symptom(&self) {
        self.has_symptom.notify_one();
    }
}

/// Keeps the replica's verdict up to date.
pub(crate) async fn check_storage(group: Weak<Group>) {
    let mut rounds = 0;
    while let Some(group) = group.upgrade() {
        let symptom = group.storage_symptom();
        let verdict = match symptom {
            Some(Fault::DiskFull) if group.have_others_space().await => Verdict::Unfit(Fault::DiskFull),
            Some(Fault::DiskFull) => Verdict::Needed,
            Some(fault) if group.has_another_applied().await => Verdict::Unfit(fault),
            Some(_) | None => Verdict::Undecided,
        };
        let was_unfit = group.storage_fault().is_some();
        rounds = if matches!(verdict, Verdict::Unfit(_)) == was_unfit { 0 } else { rounds + 1 };
        // Waiting would use up the disk's reserve.
        let is_urgent = symptom == Some(Fault::DiskFull) && !was_unfit;
        if rounds == 0 || rounds == ROUNDS_TO_CHANGE || is_urgent {
            rounds = 0;
            group.set_verdict(verdict);
        }
        let is_settled = symptom.is_none() && group.storage_fault().is_none();
        let has_symptom = group.storage_check.has_symptom.clone();
        let election = group.options.raft.election;
        drop(group);
        if is_settled {
            has_symptom.notified().await;
        } else {
            tokio::time::sleep(election).await;
        }
    }
}

impl Group {
    /// [`Fault::DiskFull`] or [`Fault::NotApplying`], if the other replicas can do without this one.
    pub(in crate::keyspace) fn storage_fault(&self) -> Option<Fault> {
        match *self.storage_check.verdict.borrow() {
            Verdict::Unfit(fault) => Some(fault),
            Verdict::Undecided | Verdict::Needed => None,
        }
    }

    /// Whether this replica's full disk must stop the keyspace's writes. `None` until the others have responded.
    pub(in crate::keyspace) fn full_disk_stops_writes(&self) -> Option<bool> {
        if self.role().is_leader && self.raft.is_sole_voter() {
            return Some(true);
        }
        self.storage_check.report_symptom();
        match *self.storage_check.verdict.borrow() {
            Verdict::Undecided => None,
            Verdict::Needed => Some(true),
            Verdict::Unfit(_) => Some(false),
        }
    }

    /// As [`Self::full_disk_stops_writes`], but waits for the others' responses.
    pub(in crate::keyspace) async fn wait_whether_full_disk_stops_writes(&self) -> bool {
        let mut changes = self.storage_check.verdict.subscribe();
        if let Some(stops_writes) = self.full_disk_stops_writes() {
            return stops_writes;
        }
        // After a timeout, the keyspace cannot count on the others.
        let _ = tokio::time::timeout(self.options.raft.election, changes.changed()).await;
        self.is_disk_full() && self.storage_fault().is_none()
    }

    /// Whether this replica could stand in for one whose disk is full.
    pub(crate) fn has_spare_disk(&self) -> bool {
        !self.space.is_disk_low() && !self.is_disk_full() && self.stall().is_none() && self.state.failure().is_none()
    }

    fn storage_symptom(&self) -> Option<Fault> {
        if self.is_disk_full() {
            return Some(Fault::DiskFull);
        }
        // Clients return only once the replica has caught up.
        let is_catching_up = self.storage_fault().is_some() && self.has_backlog();
        // Entries that do not arrive say nothing about the disk.
        let lacks_entries =
            self.condition().contact != Contact::InTouch && self.state.applied().index >= self.raft.commit_index();
        (self.is_apply_waiting() && !lacks_entries || is_catching_up).then_some(Fault::NotApplying)
    }

    /// A full replica will soon acknowledge no entries, so the others must be a majority.
    async fn have_others_space(&self) -> bool {
        let majority = self.raft.voters_in_log().len() / 2 + 1;
        self.do_other_voters_report(majority, |status| status.has_spare_disk).await
    }

    /// A stuck replica still acknowledges entries, so one other is enough.
    async fn has_another_applied(&self) -> bool {
        let committed = self.known_commit_index();
        self.do_other_voters_report(1, |status| status.applied_index >= committed).await
    }

    async fn do_other_voters_report(&self, mut needed: usize, is_better: impl Fn(pb::MemberStatus) -> bool) -> bool {
        let others = self.raft.voters_in_log().into_iter().filter(|id| *id != self.state.member);
        let mut responses: FuturesUnordered<_> = others.map(|id| self.status_of(id)).collect();
        while needed > 0 && responses.len() >= needed {
            needed -= usize::from(responses.next().await.flatten().is_some_and(&is_better));
        }
        needed == 0
    }

    fn set_verdict(&self, verdict: Verdict) {
        let before = self.storage_fault();
        self.storage_check.verdict.send_replace(verdict);
        self.update_fault();
        match (before, self.storage_fault()) {
            (None, Some(Fault::DiskFull)) => tracing::error!("out of disk space; forwarding calls to other replicas"),
            (None, Some(_)) => {
                tracing::warn!("cannot apply entries, check the data disk; forwarding calls to other replicas");
            }
            (Some(_), None) => tracing::info!("no longer forwarding calls to other replicas"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }
}
