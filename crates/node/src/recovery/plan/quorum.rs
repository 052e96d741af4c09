//! Tells whether a keyspace with one timeline has lost its quorum, and which replica then survives.

use super::Plan;
use crate::cluster::Member;
use crate::fleet::survey::{Condition, Survey, Surveyed};
use crate::recovery::picture::View;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{KeyspaceRecord, LogPosition, MemberAddress, Replica, ReplicaState};

/// Why a keyspace is not recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::recovery) enum Obstacle {
    NeverServed,
    HasQuorum,
    FollowsLeader,
    ServesElsewhere,
    Electing,
    NoSurvivor,
}

impl Obstacle {
    pub fn describe(self, name: &str) -> String {
        match self {
            Self::NeverServed => format!("keyspace {name:?} has never served a request; delete it and start again"),
            Self::HasQuorum => format!("keyspace {name:?} has a quorum, and needs no recovery"),
            Self::FollowsLeader => format!(
                "a replica of keyspace {name:?} follows a leader that this member cannot reach, so the keyspace has a \
                 quorum; repair the network"
            ),
            Self::ServesElsewhere => format!(
                "keyspace {name:?} serves on members that this one cannot reach, so a recovery would cause a split \
                 brain; repair the network"
            ),
            Self::Electing => {
                format!("a majority of the replicas of keyspace {name:?} is up, and is electing a leader")
            }
            Self::NoSurvivor => format!(
                "no intact replica of keyspace {name:?} responds; start one of its members. If they are lost for \
                 good, delete the keyspace, and use `quorate keyspace restore` if you have a backup of it"
            ),
        }
    }
}

/// The replica with the most recent log, as in an election, and the end of that log.
pub(in crate::recovery) fn choose_survivor<'a>(
    record: &'a KeyspaceRecord,
    survey: &Survey,
) -> Result<(&'a Replica, LogPosition), Obstacle> {
    if !record.is_ready {
        return Err(Obstacle::NeverServed);
    }
    if survey.leader(record).is_some() {
        return Err(Obstacle::HasQuorum);
    }
    if record.replicas.iter().filter_map(|replica| survey.report(replica)).any(|report| report.has_leader) {
        return Err(Obstacle::FollowsLeader);
    }
    let may_elect = |replica: &&Replica| match survey.condition(replica) {
        Condition::Starting => true,
        Condition::Running => survey.report(replica).is_some_and(|report| report.stall.is_empty()),
        Condition::Unreachable | Condition::Lost => false,
    };
    if is_majority(voters(record).filter(may_elect).count(), record) {
        return Err(Obstacle::Electing);
    }
    let survivors = record.replicas.iter().filter_map(|replica| Some((replica, survey.report(replica)?.last_log?)));
    // Index 0 holds only the first membership.
    let survivors = survivors.filter(|(_, last)| last.index > 0);
    survivors.max_by_key(|(_, last)| (last.term, last.index)).ok_or(Obstacle::NoSurvivor)
}

/// What a keyspace needs.
#[derive(PartialEq)]
pub(super) enum Need {
    Nothing,
    /// A recovery, which this obstacle prevents.
    Blocked(String),
    /// A recovery from this survivor.
    Recovery(Replica),
}

/// Also notes in `plan` whether waiting or a backup could change the answer.
pub(super) fn check_quorum(plan: &mut Plan, record: &KeyspaceRecord, survey: &Survey) -> Need {
    let obstacle = match choose_survivor(record, survey) {
        Ok(_) | Err(Obstacle::NoSurvivor) if plan.serving_elsewhere.contains(&record.name) => Obstacle::ServesElsewhere,
        Ok((survivor, _)) => return Need::Recovery(*survivor),
        Err(obstacle) => obstacle,
    };
    match obstacle {
        Obstacle::NeverServed => Need::Nothing,
        Obstacle::HasQuorum => {
            // A leader notices only after an election timeout that it has lost its quorum.
            plan.is_unsettled |= !is_majority_running(record, survey);
            Need::Nothing
        }
        Obstacle::ServesElsewhere => Need::Blocked(obstacle.describe(&record.name)),
        Obstacle::FollowsLeader | Obstacle::Electing => {
            plan.is_unsettled = true;
            Need::Blocked(obstacle.describe(&record.name))
        }
        Obstacle::NoSurvivor => {
            if record.replicas.iter().any(|replica| survey.condition(replica) == Condition::Starting) {
                plan.is_unsettled = true;
            } else {
                plan.without_survivor.push(record.id);
            }
            Need::Blocked(obstacle.describe(&record.name))
        }
    }
}

/// The warning for a survivor at `revision`, if a write could have been acknowledged without any replica that runs.
pub(super) fn possible_loss(record: &KeyspaceRecord, survey: &Survey, revision: i64) -> Option<String> {
    let lost = voters(record).filter(|voter| survey.condition(voter) != Condition::Running);
    let mut names: Vec<_> = lost.map(|voter| survey.name(voter.member_id)).collect();
    names.sort();
    is_majority(names.len(), record)
        .then(|| format!("writes after revision {revision} are left out if they reached only {}", names.join(", ")))
}

fn is_majority_running(record: &KeyspaceRecord, survey: &Survey) -> bool {
    is_majority(voters(record).filter(|voter| survey.condition(voter) == Condition::Running).count(), record)
}

pub(super) fn is_majority(count: usize, record: &KeyspaceRecord) -> bool {
    count > voters(record).count() / 2
}

pub(super) fn voters(record: &KeyspaceRecord) -> impl Iterator<Item = &Replica> {
    record.replicas.iter().filter(|replica| !replica.is_joining && replica.state() != ReplicaState::Retired)
}

/// The members according to `newest`, each with its report if it is among `views`.
pub(super) fn survey<'a>(newest: &View, views: impl Iterator<Item = &'a View>) -> Survey {
    let views: Vec<_> = views.filter(|view| view.standing.cluster_id == newest.standing.cluster_id).collect();
    let members = newest.members.iter().map(|address| {
        let view = views.iter().copied().find(|view| view.member.id == address.id);
        (address.id, survey_member(newest, address, view))
    });
    Survey { members: members.collect() }
}

fn survey_member(newest: &View, address: &MemberAddress, view: Option<&View>) -> Surveyed {
    let member = Member {
        id: MemberId::new(address.id),
        name: view.map_or(&address.name, |view| &view.member.name).clone(),
        peer_urls: address.peer_urls.clone(),
        client_urls: Vec::new(),
        is_learner: !newest.raft_members.iter().any(|member| member.id.get() == address.id && member.voter),
    };
    let Some(view) = view else { return Surveyed::new(member, None) };
    let mut surveyed = Surveyed::new(member, view.report.clone());
    // A replica that is held takes no part in an election.
    for held in view.replicas().filter(|replica| replica.is_held) {
        if let Some(report) = surveyed.replicas.as_mut().and_then(|reports| reports.get_mut(&held.id)) {
            report.stall = "it is out of service".into();
        }
    }
    surveyed
}
