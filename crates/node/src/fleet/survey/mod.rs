//! [`Survey`]: what all members have reported about their replicas.

mod report;
mod surveyor;

pub(crate) use report::ReplicaReporter;
pub(crate) use surveyor::Surveyor;

use crate::cluster::Member;
use crate::condition::Suitability;
use quorate_proto::fleet_v1::{KeyspaceRecord, Leadership, MemberReport, Replica, ReplicaReport};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Survey {
    pub members: BTreeMap<u64, Surveyed>,
}

/// A member of the cluster.
#[derive(Debug)]
pub(crate) struct Surveyed {
    pub member: Member,
    /// Empty if it has none or did not respond.
    pub zone: String,
    /// Its replicas by ID, or `None` if it did not respond.
    pub replicas: Option<BTreeMap<u32, ReplicaReport>>,
    /// Whether it is unfit, or a fault has made it give up a leadership lately.
    pub is_demoted: bool,
    pub has_client_cert_auth: bool,
    pub is_stopping: bool,
    /// Whether it knows the log entries and catalog fields that 0.5.0 added.
    pub is_newer_than_0_4: bool,
    /// `None` if it is not known.
    pub spare_disk_bytes: Option<u64>,
    pub trash_entries: u32,
    pub strangers: Vec<String>,
    /// Whether it is to be replaced, because Raft has not heard from it for too long. Only the reconciler knows.
    pub is_dead: bool,
    /// Whether its report came through another member, because it does not respond to this one.
    pub is_relayed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Running,
    Starting,
    Unreachable,
    /// It has failed, or its member has left the cluster.
    Lost,
}

impl Surveyed {
    pub fn new(member: Member, report: Option<MemberReport>) -> Self {
        let has_responded = report.is_some();
        let report = report.unwrap_or_default();
        Self {
            member,
            is_newer_than_0_4: report.is_newer_than_0_4,
            zone: report.zone,
            replicas: has_responded.then(|| report.replicas.into_iter().map(|replica| (replica.id, replica)).collect()),
            is_demoted: report.has_slow_disk,
            has_client_cert_auth: report.has_client_cert_auth,
            is_stopping: report.is_stopping,
            spare_disk_bytes: report.spare_disk_bytes,
            trash_entries: report.trash_entries,
            strangers: report.strangers,
            is_dead: false,
            is_relayed: false,
        }
    }

    pub fn is_up(&self) -> bool {
        self.replicas.is_some()
    }
}

impl Survey {
    /// How many members vote in the default keyspace, including those that did not respond.
    pub fn voter_count(&self) -> usize {
        self.members.values().filter(|surveyed| !surveyed.member.is_learner).count()
    }

    pub fn report(&self, replica: &Replica) -> Option<&ReplicaReport> {
        self.members.get(&replica.member_id)?.replicas.as_ref()?.get(&replica.id)
    }

    pub fn condition(&self, replica: &Replica) -> Condition {
        match (self.members.get(&replica.member_id).map(Surveyed::is_up), self.report(replica)) {
            (None, _) => Condition::Lost,
            (Some(false), _) => Condition::Unreachable,
            (Some(true), None) => Condition::Starting,
            (Some(true), Some(report)) if report.failure.is_empty() => Condition::Running,
            (Some(true), Some(_)) => Condition::Lost,
        }
    }

    /// The replica that leads in the highest term. A leader of the group from before a recovery does not count.
    pub fn leader<'a>(&'a self, record: &'a KeyspaceRecord) -> Option<(&'a Replica, &'a Leadership)> {
        let start = record.recovery.and_then(|recovery| recovery.start).unwrap_or_default();
        let leaders = record.replicas.iter().filter_map(|replica| {
            let report = self.report(replica)?;
            Some((report.term, replica, report.leadership.as_ref().filter(|it| it.membership_index >= start.index)?))
        });
        leaders.max_by_key(|(term, ..)| *term).map(|(_, replica, leadership)| (replica, leadership))
    }

    /// If the keyspace's leader is silent but a replica hears from it: each silent member, with that replica's member.
    pub fn routes_to_leader(&self, record: &KeyspaceRecord) -> Vec<(u64, u64)> {
        let hears_leader = |replica: &&Replica| self.report(replica).is_some_and(|report| report.has_leader);
        let follower = record.replicas.iter().find(hears_leader).filter(|_| self.leader(record).is_none());
        let Some(follower) = follower else { return Vec::new() };
        let silent = record.replicas.iter().filter(|replica| self.condition(replica) == Condition::Unreachable);
        silent.map(|replica| (replica.member_id, follower.member_id)).collect()
    }

    /// How well a voter that has the log could lead.
    pub fn suitability(&self, replica: &Replica) -> Suitability {
        let Some(report) = self.report(replica) else { return Suitability::Unreachable };
        let works = report.failure.is_empty() && report.alarms.is_empty() && report.stall.is_empty();
        if !works || !report.is_serving || report.has_backlog || self.is_stopping(replica) {
            Suitability::Unfit
        } else if self.members[&replica.member_id].is_demoted {
            Suitability::Demoted
        } else {
            Suitability::Fit
        }
    }

    /// Whether the keyspace has authentication on, or will once it is set up. `None` if no replica tells.
    ///
    /// A member acknowledges a change only after applying it, so the most advanced replica knows the latest one.
    pub fn is_auth_enabled(&self, record: &KeyspaceRecord) -> Option<bool> {
        let has_root_password = !record.root_password_hash.is_empty();
        if !record.is_ready && (has_root_password || record.restore.is_none()) {
            return Some(has_root_password);
        }
        let with_data = record.replicas.iter().filter(|replica| !replica.is_joining);
        let switches = with_data.filter_map(|replica| self.report(replica)?.auth).filter(|auth| auth.applied_index > 0);
        switches.max_by_key(|auth| auth.applied_index).map(|auth| auth.is_enabled)
    }

    /// Whether its member still runs, but is about to stop.
    pub fn is_stopping(&self, replica: &Replica) -> bool {
        self.members.get(&replica.member_id).is_some_and(|member| member.is_stopping)
    }

    pub fn has_backlog(&self, replica: &Replica) -> bool {
        self.report(replica).is_some_and(|report| report.has_backlog)
    }

    /// Whether a member can store `bytes` more and still keep its reserve. One that does not say is assumed to.
    pub fn has_disk_space(&self, member: u64, bytes: u64) -> bool {
        self.members.get(&member).and_then(|it| it.spare_disk_bytes).is_none_or(|spare| spare > bytes)
    }

    /// The name of a member that has responded, and runs version 0.4.0.
    pub fn member_on_0_4(&self) -> Option<String> {
        let (id, _) = self.members.iter().find(|(_, member)| member.is_up() && !member.is_newer_than_0_4)?;
        Some(self.name(*id))
    }

    /// Whether every member that has responded knows the catalog fields that 0.5.0 added.
    pub fn is_newer_than_0_4(&self) -> bool {
        self.member_on_0_4().is_none()
    }

    /// A member's name, or its ID if it has none.
    pub fn name(&self, member: u64) -> String {
        let name = self.members.get(&member).map(|it| it.member.name.clone()).filter(|name| !name.is_empty());
        name.unwrap_or_else(|| format!("{member:x}"))
    }

    /// Whether a member that responds [replaces](Member::replaces) this one.
    pub fn is_replaced(&self, member: u64) -> bool {
        let Some(Surveyed { member: old, .. }) = self.members.get(&member) else { return false };
        self.members.values().any(|other| other.is_up() && other.member.replaces(old))
    }

    pub fn zone(&self, member: u64) -> &str {
        self.members.get(&member).map_or("", |member| &member.zone)
    }
}
