//! Chooses the next change to the cluster's membership. Pure.
//!
//! No step lowers the number of reachable voters below what a scale-down asks for, and none is taken unless they are a
//! majority. No member is removed while the catalog lists a replica on it, because that may be a keyspace's only way
//! back. A dead voter with replicas only loses its vote.

#[cfg(test)]
mod tests;

use crate::cluster::autopilot::least_crowded;
use quorate_core::MemberId;
use quorate_proto::quorum::{Vote, Votes};

/// The cluster as the leader sees it, and as it should be.
#[derive(Clone, Debug)]
pub(super) struct View {
    pub members: Vec<MemberView>,
    /// The number of voters that autopilot maintains. `None` if the leader does not run it.
    pub cluster_size: Option<usize>,
    /// The number of voters that a scale-down leaves.
    pub voters_kept: usize,
    pub has_keyspaces: bool,
}

#[derive(Clone, Debug)]
pub(super) struct MemberView {
    pub id: MemberId,
    pub role: Role,
    pub health: Health,
    pub data: Data,
    pub intent: Intent,
    /// Whether the catalog lists a replica of a named keyspace on it.
    pub has_replicas: bool,
    /// Whether it has recently reported that it does.
    pub runs_autopilot: bool,
    /// Empty if it has none or is unreachable.
    pub zone: String,
}

/// What the operator wants for a member. Only one that stays is promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Intent {
    Stay,
    Drain,
    /// A scale-down removes it, after those with a lower `turn`.
    Leave {
        turn: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
    Learner,
    /// Added as a voter by an operator. It is promoted without autopilot once it has caught up.
    PendingVoter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// Unreachable for so long that it is to be replaced.
    Dead,
    Unreachable,
    /// Responding, but lagging or only recently caught up.
    Reachable,
    Stable,
}

/// What a member has of the default keyspace, in order of preference for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Data {
    Full,
    /// A learner that is receiving the data, and is worth waiting for.
    Copying,
    CatalogOnly,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Change(Change),
    /// Removes a member for a scale-down.
    Retire(MemberId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Promote(MemberId),
    /// Removes a dead voter and promotes a learner, in one change.
    Replace {
        voter: MemberId,
        learner: MemberId,
    },
    /// Demotes a voter and promotes a learner, in one change.
    Swap {
        voter: MemberId,
        learner: MemberId,
    },
    Demote(MemberId),
    Remove(MemberId),
    /// Gives a catalog-only learner the data, so that it can vote.
    CopyData(MemberId),
    /// Makes learners catalog-only.
    DropData(Vec<MemberId>),
}

impl Change {
    /// The learner that gets a vote.
    pub fn promoted(&self) -> Option<MemberId> {
        match self {
            Self::Promote(learner) | Self::Replace { learner, .. } | Self::Swap { learner, .. } => Some(*learner),
            Self::Demote(_) | Self::Remove(_) | Self::CopyData(_) | Self::DropData(_) => None,
        }
    }
}

impl MemberView {
    fn is_voter(&self) -> bool {
        matches!(self.role, Role::Leader | Role::Follower)
    }

    fn is_leaving(&self) -> bool {
        matches!(self.intent, Intent::Leave { .. })
    }

    fn is_reachable(&self) -> bool {
        self.health >= Health::Reachable
    }

    /// Whether it is stable, or lags only because of the copy.
    fn is_steady(&self) -> bool {
        self.health == Health::Stable || self.data == Data::Copying
    }

    fn may_be_promoted(&self) -> bool {
        self.role == Role::Learner && self.intent == Intent::Stay
    }
}

pub(super) fn next_step(view: &View) -> Option<Step> {
    let members = &view.members;
    let voters: Vec<_> = members.iter().filter(|member| member.is_voter()).collect();
    if !has_quorum(&voters) {
        return None;
    }
    let step = scale_down(view).or_else(|| maintain_voters(members, &voters, view.cluster_size?).map(Step::Change));
    match step {
        Some(Step::Change(change)) => once_learner_has_data(members, change).map(Step::Change),
        Some(retire @ Step::Retire(_)) => Some(retire),
        None => drop_data(view).map(Step::Change),
    }
}

/// The voters that could take the leadership into `zone`. There are none if it is there already.
pub(super) fn transferees_in_zone(view: &View, zone: &str) -> impl Iterator<Item = MemberId> {
    let in_zone = view.members.iter().filter(move |member| member.zone == zone);
    let is_needed = in_zone.clone().all(|member| member.role != Role::Leader);
    let is_ready =
        |it: &MemberView| it.role == Role::Follower && it.health == Health::Stable && it.intent == Intent::Stay;
    in_zone.filter(move |member| is_needed && is_ready(member)).map(|member| member.id)
}

fn has_quorum(voters: &[&MemberView]) -> bool {
    Votes::from_iter(voters.iter().map(|voter| (voter.id, Vote::new(true, voter.is_reachable())))).has_quorum()
}

/// Delays a promotion until the learner has the default keyspace.
fn once_learner_has_data(members: &[MemberView], change: Change) -> Option<Change> {
    let Some(learner) = change.promoted() else {
        return Some(change);
    };
    match members.iter().find(|member| member.id == learner)?.data {
        Data::Full => Some(change),
        Data::Copying => None,
        Data::CatalogOnly => Some(Change::CopyData(learner)),
    }
}

/// With autopilot and named keyspaces, learners become catalog-only. A spare copy is kept until every voter is stable
/// and staying, because it may be needed soon.
fn drop_data(view: &View) -> Option<Change> {
    let is_spare = |it: &&MemberView| it.role == Role::Learner && it.data != Data::CatalogOnly && it.runs_autopilot;
    let is_settled = view.members.iter().all(|it| !it.is_voter() || (it.health == Health::Stable && !it.is_leaving()));
    let spare: Vec<MemberId> = view.members.iter().filter(is_spare).map(|member| member.id).collect();
    (view.has_keyspaces && is_settled && !spare.is_empty()).then_some(Change::DropData(spare))
}

/// The steady learner from the zone with the fewest of `voters`.
fn best_learner<'a>(learners: impl Iterator<Item = &'a MemberView>, voters: &[&MemberView]) -> Option<MemberId> {
    let zones: Vec<_> = voters.iter().filter(|voter| voter.is_reachable()).map(|voter| voter.zone.as_str()).collect();
    let ready = learners.filter(|member| member.may_be_promoted() && member.is_steady());
    least_crowded(ready.map(|member| ((member.data, member.id), member.zone.as_str())), &zones).map(|(_, id)| id)
}

/// Once all leaving members are empty, promotes their successors and then removes them. Until then, the operator can
/// cancel the scale-down without having lost a member.
fn scale_down(view: &View) -> Option<Step> {
    let (leaving, staying): (Vec<_>, Vec<_>) = view.members.iter().partition(|member| member.is_leaving());
    let next = leaving.iter().min_by_key(|member| member.intent)?;
    if leaving.iter().any(|member| member.has_replicas) {
        return None;
    }
    let voters: Vec<_> = staying.iter().copied().filter(|member| member.is_voter()).collect();
    let may_vote_soon = |it: &&MemberView| it.is_reachable() && (it.may_be_promoted() || it.role == Role::PendingVoter);
    if voters.len() < view.voters_kept && staying.iter().any(may_vote_soon) {
        return best_learner(staying.into_iter(), &voters).map(|learner| Step::Change(Change::Promote(learner)));
    }
    has_quorum(&voters).then_some(Step::Retire(next.id))
}

/// The next change towards `size` healthy voters that are spread over zones, if every learner had the data.
fn maintain_voters(members: &[MemberView], voters: &[&MemberView], size: usize) -> Option<Change> {
    let learner = best_learner(members.iter().filter(|member| member.runs_autopilot), voters);
    let reachable = voters.iter().filter(|voter| voter.is_reachable()).count();
    if let Some(dead) = voters.iter().find(|voter| voter.health == Health::Dead) {
        let voter = dead.id;
        if reachable >= size {
            return Some(if dead.has_replicas { Change::Demote(voter) } else { Change::Remove(voter) });
        }
        if let Some(learner) = learner {
            return Some(if dead.has_replicas {
                Change::Swap { voter, learner }
            } else {
                Change::Replace { voter, learner }
            });
        }
    }
    let pending = members.iter().filter(|member| member.role == Role::PendingVoter).count();
    if let Some(learner) = learner.filter(|_| voters.len() + pending < size) {
        return Some(Change::Promote(learner));
    }
    if let Some(empty) =
        members.iter().find(|member| !member.is_voter() && member.health == Health::Dead && !member.has_replicas)
    {
        return Some(Change::Remove(empty.id));
    }
    rebalance(members, voters, learner?)
}

/// Moves a vote to the learner if that evens out the zones. Only while every voter is stable and labelled.
fn rebalance(members: &[MemberView], voters: &[&MemberView], learner: MemberId) -> Option<Change> {
    fn label(member: &MemberView) -> Option<&str> {
        Some(member.zone.as_str()).filter(|zone| !zone.is_empty() && member.runs_autopilot && member.is_steady())
    }
    let zones: Vec<&str> = voters.iter().map(|voter| label(voter)).collect::<Option<_>>()?;
    let voters_beside = |member: &MemberView| zones.iter().filter(|zone| Some(**zone) == label(member)).count();
    let target = members.iter().find(|member| member.id == learner && label(member).is_some())?;
    let voter = voters.iter().filter(|voter| voter.role == Role::Follower).max_by_key(|voter| voters_beside(voter))?;
    (voters_beside(voter) > voters_beside(target) + 1).then_some(Change::Swap { voter: voter.id, learner })
}
