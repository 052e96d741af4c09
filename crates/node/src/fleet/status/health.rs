//! Decides how healthy a keyspace is, from its record and what the members have reported. Pure.

#[cfg(test)]
mod tests;

use super::problem::Problem;
use crate::common::keyspace_kind::KeyspaceKind;
use crate::fleet::survey::{Condition, Survey};
use crate::fleet::{alarms, settings};
use quorate_core::Revision;
use quorate_proto::fleet_v1::{KeyspaceRecord, Leadership, Replica, ReplicaState};
use quorate_proto::state::{KeyspaceState, ReplicaRole};

pub(super) struct Health {
    pub state: KeyspaceState,
    /// Clients rely on the order: a split brain comes first, and the alarms last.
    pub problems: Vec<Problem>,
}

/// `problems` are those of the keyspace's placement, or of the cluster's membership.
pub(super) fn assess(record: &KeyspaceRecord, survey: &Survey, mut problems: Vec<Problem>) -> Health {
    let (leader, leadership) = survey.leader(record).unzip();
    if leader.is_none() && record.is_ready {
        problems.insert(0, Problem::NoLeader);
    }
    problems.extend(record.replicas.iter().filter_map(|replica| replica_problem(replica, leadership, survey)));
    // Any other problem is the cause of this one, or matters more.
    if problems.is_empty() {
        problems.extend(leader.and_then(|leader| missing_voters(record, leader, survey)));
    }
    // The leader knows best which side serves.
    let mut reports = leader.into_iter().chain(&record.replicas).filter_map(|replica| survey.report(replica));
    if let Some(report) = reports.find(|report| !report.split_brain.is_empty()) {
        problems.insert(0, Problem::SplitBrain(report.split_brain.clone()));
    }
    problems.extend(alarm_problems(record, survey));

    let has_working_leader = leader.and_then(|leader| survey.report(leader)).is_some_and(|it| it.stall.is_empty());
    let state = if record.restore.is_some() {
        KeyspaceState::Restoring
    } else if !record.is_ready {
        KeyspaceState::Creating
    } else if !has_working_leader {
        KeyspaceState::Unavailable
    } else if !problems.is_empty() {
        KeyspaceState::Degraded
    } else if is_moving(record, leader, survey) {
        KeyspaceState::Moving
    } else {
        KeyspaceState::Healthy
    };
    Health { state, problems }
}

pub(super) fn role(replica: &Replica, is_leader: bool, survey: &Survey) -> ReplicaRole {
    match survey.condition(replica) {
        Condition::Running if is_leader => ReplicaRole::Leader,
        Condition::Running if survey.report(replica).is_some_and(|report| report.is_voter) => ReplicaRole::Follower,
        Condition::Running => ReplicaRole::Learner,
        Condition::Starting => ReplicaRole::Starting,
        Condition::Unreachable => ReplicaRole::Unreachable,
        Condition::Lost => ReplicaRole::Failed,
    }
}

/// Why a replica that responds makes no progress, according to itself or to its leader.
pub(super) fn stall<'a>(replica: &Replica, leadership: Option<&Leadership>, survey: &'a Survey) -> Option<&'a str> {
    let report = survey.report(replica).filter(|_| survey.condition(replica) == Condition::Running)?;
    // Without a leader that is the keyspace's problem, and a retired replica is expected to lose its leader.
    let leadership = leadership.filter(|_| replica.state() != ReplicaState::Retired)?;
    if !report.stall.is_empty() {
        return Some(&report.stall);
    }
    let is_stalled = leadership.members.iter().any(|it| it.member_id == replica.member_id && it.is_stalled);
    (is_stalled && !report.is_receiving_snapshot).then_some("it does not acknowledge its leader's entries")
}

/// Whether each of the keyspace's replicas is meant to vote. Otherwise, its learners are standbys.
fn is_placed(record: &KeyspaceRecord) -> bool {
    KeyspaceKind::of_id(record.id).is_in_catalog()
}

fn is_moving(record: &KeyspaceRecord, leader: Option<&Replica>, survey: &Survey) -> bool {
    let is_joining = |replica: &Replica| {
        let role = role(replica, Some(replica) == leader, survey);
        is_placed(record) && matches!(role, ReplicaRole::Starting | ReplicaRole::Learner)
    };
    record.replicas.len() != settings::replicas_wanted(record)
        || record.replicas.iter().any(|replica| replica.state() != ReplicaState::Staying || is_joining(replica))
}

fn replica_problem(replica: &Replica, leadership: Option<&Leadership>, survey: &Survey) -> Option<Problem> {
    let member = survey.name(replica.member_id);
    let report = survey.report(replica);
    match (survey.condition(replica), report) {
        // It counts towards the quorum, but cannot acknowledge a write yet.
        (Condition::Running, Some(report)) if report.is_voter && report.is_receiving_snapshot => {
            Some(Problem::ReceivingSnapshot { member })
        }
        (Condition::Running, _) => match stall(replica, leadership, survey) {
            Some(cause) => Some(Problem::Stalled { member, cause: cause.to_owned() }),
            None if survey.members[&replica.member_id].is_relayed => Some(Problem::Relayed { member }),
            // A backlog of a replica that already serves is usually a brief one, under a burst of writes.
            None => report
                .filter(|report| report.is_voter && report.has_backlog && !report.is_serving)
                .map(|_| Problem::Backlog { member }),
        },
        (Condition::Starting, _) => None,
        (Condition::Unreachable, _) if survey.is_replaced(replica.member_id) => Some(Problem::Wiped { member }),
        (Condition::Unreachable, _) => Some(Problem::Unreachable { member }),
        (Condition::Lost, None) => Some(Problem::Removed { member }),
        (Condition::Lost, Some(report)) => Some(Problem::Failed { member, cause: report.failure.clone() }),
    }
}

/// Reports a named keyspace that tolerates fewer failures than its settings ask for. A lost replica is missing until its
/// successor votes. A planned move is no such problem, because it adds a voter before it removes one.
fn missing_voters(record: &KeyspaceRecord, leader: &Replica, survey: &Survey) -> Option<Problem> {
    if !is_placed(record) || !record.is_ready {
        return None;
    }
    // A new keyspace opens as soon as it has a quorum. Its other founders get until the first write to start.
    let is_new = survey.report(leader)?.revision <= Revision::INITIAL.get();
    let votes = |it: &&Replica| survey.report(it).is_some_and(|report| report.is_voter) || (is_new && !it.is_joining);
    let voters = record.replicas.iter().filter(votes).count();
    let wanted = settings::replicas_wanted(record);
    (voters < wanted).then_some(Problem::MissingVoters { voters, wanted })
}

fn alarm_problems(record: &KeyspaceRecord, survey: &Survey) -> impl Iterator<Item = Problem> {
    let reports = record.replicas.iter().filter_map(|replica| Some((replica.member_id, survey.report(replica)?)));
    alarms::from_reports(reports).into_iter().map(|alarm| {
        let member = if alarm.member_id == 0 { "an unknown member".to_owned() } else { survey.name(alarm.member_id) };
        Problem::Alarm { alarm, member }
    })
}
